//! Frames that wait for capacity in the transport. Requests that must keep their order wait in the channel's queue instead.
//!
//! The connection's reader sends them in order. If each caller tried by itself, the last to be woken would never find capacity. And
//! if they took turns, a caller that does not poll its call would hold up the others.

use std::collections::BTreeMap;

use ucrpc_transport::Frame;

/// Which connection a frame waits for. Small requests wait behind those of the side lane only on a congested connection over RDMA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Main,
    Side,
}

/// How far the request of an attempt had come.
pub(super) enum Request {
    /// Drop it after the table's lock is free, because it may contain memory with a destructor of the application's.
    Unsent(Frame),
    /// The reader is handing it to the transport.
    BeingSent,
    Sent,
}

/// Ids grow, so the first frame of a lane has waited longest. A cancel waits under the id of its call, and the reset of a stream under
/// the negative id of that stream. `None` keeps the place of the frame that the reader is sending, so that no other thread overtakes it.
#[derive(Default)]
pub(super) struct SendQueue {
    frames: BTreeMap<(Lane, i64), Option<Frame>>,
    /// Both lanes wait for the main connection, and take it in the order of their calls.
    pub(super) keeps_order: bool,
}

impl SendQueue {
    /// Returns true if frames wait in this lane. A new request then joins its end.
    #[inline]
    pub(super) fn has_frames(&self, lane: Lane) -> bool {
        !self.frames.is_empty() && self.first(lane).is_some()
    }

    fn first(&self, lane: Lane) -> Option<i64> {
        self.frames.range((lane, i64::MIN)..=(lane, i64::MAX)).next().map(|((_, id), _)| *id)
    }

    /// Returns true if a new small request must join the main lane.
    #[inline]
    pub(super) fn holds_up_requests(&self) -> bool {
        !self.frames.is_empty() && (self.keeps_order || self.first(Lane::Main).is_some())
    }

    /// The lane of the frame that has waited longest.
    pub(super) fn older_lane(&self) -> Option<Lane> {
        [Lane::Main, Lane::Side]
            .into_iter()
            .filter_map(|lane| Some((self.first(lane)?, lane)))
            .min()
            .map(|(_, lane)| lane)
    }

    pub(super) fn push(&mut self, lane: Lane, id: i64, frame: Frame) {
        self.frames.insert((lane, id), Some(frame));
    }

    /// Moves the requests of at least `len` bytes to the side lane, and returns their ids.
    pub(super) fn move_large(&mut self, len: u64) -> Vec<i64> {
        let main = self.frames.range((Lane::Main, 0)..=(Lane::Main, i64::MAX));
        let ids: Vec<i64> =
            main.filter(|(_, frame)| frame.as_ref().is_some_and(|it| it.len() >= len)).map(|(key, _)| key.1).collect();
        for id in &ids {
            let frame = self.frames.remove(&(Lane::Main, *id)).flatten();
            self.frames.insert((Lane::Side, *id), frame);
        }
        ids
    }

    pub(super) fn resets(&self) -> usize {
        self.frames.range(..(Lane::Main, 0)).count()
    }

    fn key(&self, id: i64) -> Option<(Lane, i64)> {
        [(Lane::Main, id), (Lane::Side, id)].into_iter().find(|key| self.frames.contains_key(key))
    }

    /// Whether an attempt's request is still waiting to be sent.
    pub(super) fn contains(&self, id: i64) -> bool {
        self.key(id).is_some()
    }

    /// Takes an attempt's request out, if it still waits.
    pub(super) fn take_unsent(&mut self, id: i64) -> Option<Frame> {
        let key = self.key(id).filter(|key| self.frames[key].is_some())?;
        self.frames.remove(&key)?
    }

    /// Takes an attempt out, because its caller has given up.
    pub(super) fn leave(&mut self, id: i64) -> Request {
        let place = self.key(id).and_then(|key| self.frames.remove(&key));
        place.map_or(Request::Sent, |request| request.map_or(Request::BeingSent, Request::Unsent))
    }

    /// Takes the frame that has waited longest. It keeps its place until [`Self::after_sending`].
    pub(super) fn next(&mut self, lane: Lane) -> Option<(i64, Frame)> {
        self.frames
            .range_mut((lane, i64::MIN)..=(lane, i64::MAX))
            .find_map(|((_, id), frame)| Some((*id, frame.take()?)))
    }

    /// Frees the place of that frame, or puts it back if it is `unsent`. It comes back if its caller has given up meanwhile.
    pub(super) fn after_sending(&mut self, lane: Lane, id: i64, unsent: Option<Frame>) -> Option<Frame> {
        match self.frames.get_mut(&(lane, id)) {
            Some(place @ None) if unsent.is_some() => *place = unsent,
            Some(None) => drop(self.frames.remove(&(lane, id))),
            Some(Some(_)) | None => return unsent,
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_keeps_its_place_while_it_is_being_sent() {
        let mut queue = SendQueue::default();
        queue.push(Lane::Main, 1, Frame::from(&b"request"[..]));
        let (id, request) = queue.next(Lane::Main).expect("a request");
        assert!(queue.has_frames(Lane::Main), "a new request would overtake it");
        assert!(matches!(queue.leave(id), Request::BeingSent));
        queue.push(Lane::Main, id, Frame::from(&b"cancel"[..]));
        assert!(queue.after_sending(Lane::Main, id, Some(request)).is_some(), "its caller has given up");
        assert_eq!(queue.next(Lane::Main).expect("the cancel").1.head, "cancel");
        assert!(queue.after_sending(Lane::Main, id, None).is_none() && !queue.has_frames(Lane::Main));
    }

    #[test]
    fn a_queue_that_keeps_order_lets_no_small_request_pass() {
        let mut queue = SendQueue { keeps_order: true, ..SendQueue::default() };
        assert!(!queue.holds_up_requests());
        queue.push(Lane::Side, 2, Frame::from(&b"large"[..]));
        assert!(queue.holds_up_requests());

        [1, 3].into_iter().for_each(|id| queue.push(Lane::Main, id, Frame::from(&b"small"[..])));
        for (id, lane) in [(1, Lane::Main), (2, Lane::Side), (3, Lane::Main)] {
            assert_eq!(queue.older_lane(), Some(lane));
            queue.take_unsent(id).expect("it waits");
        }
        assert_eq!(queue.older_lane(), None);
    }

    #[test]
    fn a_large_request_holds_up_no_small_one_and_can_be_taken_back() {
        let mut queue = SendQueue::default();
        queue.push(Lane::Side, 1, Frame::from(&b"large"[..]));
        assert!(!queue.has_frames(Lane::Main) && queue.next(Lane::Main).is_none());
        assert_eq!(queue.take_unsent(1).expect("it waits").head, "large");
        assert!(!queue.has_frames(Lane::Side));
    }
}
