//! Admits the frames that have arrived together, so that the connection counts them once.
//!
//! An allowance takes only frames that are clearly within the limits. The first one that it leaves gets the full checks, which report
//! what is wrong.

use crate::wire::header::Credit;

/// What a run of frames may take, and what it has taken.
#[derive(Debug)]
pub struct Allowance {
    first_number: u32,
    room: Credit,
    max_len: u64,
    taken: Credit,
    longest: u64,
}

impl Allowance {
    #[inline]
    pub fn new(first_number: u32, room: Credit, max_len: u64) -> Self {
        Self { first_number, room, max_len, taken: Credit::default(), longest: 0 }
    }

    #[inline]
    pub fn first_number(&self) -> u32 {
        self.first_number
    }

    /// The number that the next frame must have.
    #[inline]
    pub fn next_number(&self) -> u32 {
        self.first_number.wrapping_add(self.taken.messages)
    }

    /// Admits a frame of `len` bytes, or returns false.
    #[inline]
    #[must_use = "a frame that is not admitted must stay where it is"]
    pub fn take(&mut self, len: usize) -> bool {
        let len = len as u64;
        let Credit { messages, bytes } = self.taken;
        let fits = len <= self.max_len && messages < self.room.messages && bytes + len <= self.room.bytes;
        if fits {
            self.taken = Credit { messages: messages + 1, bytes: bytes + len };
            self.longest = self.longest.max(len);
        }
        fits
    }

    #[inline]
    pub fn taken(&self) -> Credit {
        self.taken
    }

    /// The length of the longest frame that was taken.
    #[inline]
    pub fn longest(&self) -> u64 {
        self.longest
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::connection::{Agreed, Connection, Settings};

    fn open(window: Credit) -> Connection<&'static str> {
        let mut connection =
            Connection::new(&Settings { recv_window_frames: 1024, ..Settings::default() }, Instant::now());
        connection.open(Agreed { granted: Some(window), ..Agreed::default() }, Instant::now());
        connection
    }

    /// How many of the frames with these lengths an allowance takes.
    fn admit(connection: &mut Connection<&str>, most: u32, max_len: u64, lengths: &[usize]) -> usize {
        let mut allowance = connection.allowance(most, max_len);
        let count = lengths.iter().take_while(|len| allowance.take(**len)).count();
        connection.admit_taken(&allowance);
        count
    }

    #[test]
    fn an_allowance_ends_exactly_at_each_limit() {
        let taken =
            |most, max_len, lengths| admit(&mut open(Credit { messages: 4, bytes: 100 }), most, max_len, lengths);
        assert_eq!(taken(9, 50, &[0; 5]), 4, "the window's frames");
        assert_eq!(taken(9, 50, &[50, 50, 1]), 2, "the window's bytes");
        assert_eq!(taken(9, 30, &[30, 31]), 1, "the longest frame");
        assert_eq!(taken(3, 50, &[0; 5]), 3, "the turn's budget");
    }

    #[test]
    fn an_allowance_overtakes_no_frame_that_waits_for_an_earlier_one() {
        let mut connection = open(Credit { messages: 4, bytes: 100 });
        assert!(connection.on_frame(1, Some("second")).expect("within the window").is_none());
        assert_eq!(admit(&mut connection, 9, 50, &[1]), 0);
    }

    #[test]
    fn frames_that_are_admitted_together_count_as_they_do_one_by_one() {
        let mut random = fastrand::Rng::with_seed(47);
        let mut ends = [0; 2];
        for _ in 0..2_000 {
            let window = Credit { messages: random.u32(1..40), bytes: random.u64(1..2_000) };
            let (mut together, mut alone) = (open(window), open(window));
            let lengths: Vec<_> = (0..random.usize(..30)).map(|_| random.usize(..150)).collect();
            let mut admit_alone = |len: usize| alone.admit(len as u64).is_ok();
            let expected = lengths.iter().take_while(|len| admit_alone(**len)).count();
            let mut next = 0;
            while next < lengths.len() {
                assert_eq!(together.allowance(1, 0).first_number() as usize, next);
                next += admit(&mut together, random.u32(..10), random.u64(..200), &lengths[next..]);
                if lengths.get(next).is_none_or(|len| together.admit(*len as u64).is_err()) {
                    break;
                }
                together.in_order(next as u32).expect("the next number");
                next += 1;
            }
            assert_eq!(next, expected, "{window:?} {lengths:?}");
            ends[usize::from(next == lengths.len())] += 1;
        }
        assert!(ends.iter().all(|count| *count > 200), "peers within and beyond their credit: {ends:?}");
    }
}
