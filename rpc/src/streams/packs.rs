//! Offering, writing and receiving [packs](crate::wire::pack). Each direction of a stream agrees on them by itself.

use std::sync::Arc;

use bytes::Bytes;

use super::core::StreamCore;
use super::state::{SendState, StreamState};
use crate::wire::StreamFrameMeta;
use crate::wire::pack::{Contents, MAX_PACK, PACK, PackWriter};
use crate::{Code, Status};

/// A reader offers packs from this message on, as soon as two wait. So short and interactive streams cost no further frame.
const OFFER_FROM: u64 = 16;

/// Collects messages without the stream's lock. Dropping it writes them, also if their producer panics.
///
/// Nothing else takes its room meanwhile, because a producer [sends in turn](StreamCore::send_in_turn) only when all its earlier
/// messages are written.
pub(crate) struct Packer<'a> {
    stream: &'a Arc<StreamCore>,
    pub(crate) pack: PackWriter,
}

impl Drop for Packer<'_> {
    fn drop(&mut self) {
        let Contents { messages, bytes } = self.pack.contents();
        if messages == 0 {
            return;
        }
        let data = self.pack.finish();

        // If the stream has ended meanwhile, the writer's next step finds that out.
        let state = &mut *self.stream.lock();
        let Some(meta) = state.wire.write_pack(bytes).filter(|_| state.send() == SendState::Open) else { return };
        state.grants.note_packed(messages);
        self.stream.write_frame(state, data.place_in_stream(&StreamFrameMeta::new(PACK, meta.stream_id, None)));
    }
}

impl StreamCore {
    /// Begins a pack, if the peer reads packs. The caller must have the stream's next message.
    pub(crate) fn packer(self: &Arc<Self>) -> Option<Packer<'_>> {
        let state = self.lock();
        if !state.peer_reads_packs || state.send() != SendState::Open || !self.may_ask_ahead() {
            return None;
        }

        let limit = |room: u64| room.min(MAX_PACK as u64) as usize;
        let messages = limit(state.grants.room());
        let bytes = limit(state.wire.room_with_frames_of(MAX_PACK)?);
        Some(Packer { stream: self, pack: PackWriter::new(Contents { messages, bytes }) })
    }

    /// Offers packs to the peer, if that is due after the message that has just arrived.
    #[inline]
    pub(super) fn offer_packs(self: &Arc<Self>, state: &mut StreamState) {
        let unread = state.received.len() as u64;
        if unread < 2 || state.has_offered_packs || state.grants.taken() + unread < OFFER_FROM || state.is_gated() {
            return;
        }

        let Some(peer) = state.wire.takes_grants() else { return };
        if state.wire.config().max_message.min(state.outbox.room(&self.table.limits)) >= MAX_PACK {
            state.has_offered_packs = true;
            self.tell(state, &StreamFrameMeta::new(PACK, peer, None));
        }
    }

    /// Adds the messages of a pack to those that wait.
    pub(super) fn receive_pack(self: &Arc<Self>, state: &mut StreamState, data: Bytes) -> Result<(), Status> {
        let Some(contents) = Contents::of(&data).filter(|_| !state.wire.is_inside_message()) else {
            return Err(Status::new(Code::EREQUEST, "the peer has sent an invalid pack of messages"));
        };
        state.wire.count_received(contents.bytes).map_err(|error| state.violation(error))?;

        let data = self.count_unread(state, data);
        state.received.push_pack(data, contents.messages);
        Ok(())
    }
}
