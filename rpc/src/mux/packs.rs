//! Writing and receiving [packs](crate::wire::pack). Each side says in its settings whether it reads them.

use std::sync::Arc;

use bytes::Bytes;

use super::core::StreamCore;
use super::state::{SendState, StreamState};
use crate::wire::StreamFrameMeta;
use crate::wire::pack::{Contents, MAX_PACK, PACK, PackWriter};
use crate::{Code, Status};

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
        state.take_credit(&self.stream.table, bytes);
        state.note_written(messages);
        self.stream.write_frame(state, data.place_in_stream(&StreamFrameMeta::new(PACK, meta.stream_id, None)));
    }
}

impl StreamState {
    /// Returns true if this side has allowed packs, and takes messages now.
    pub(super) fn reads_packs(&self) -> bool {
        self.wire.config().packs && !self.wire.is_opening() && self.end.is_none()
    }
}

impl StreamCore {
    /// Begins a pack, if the peer reads packs. The caller must have the stream's next message.
    pub(crate) fn packer(self: &Arc<Self>) -> Option<Packer<'_>> {
        let state = self.lock();
        if state.send() != SendState::Open || !self.may_ask_ahead() || !state.has_credit(&self.table, MAX_PACK) {
            return None;
        }

        let limit = |room: u64| room.min(MAX_PACK as u64) as usize;
        let messages = limit(state.grants.room());
        let bytes = limit(state.wire.room_for_packs()?);
        Some(Packer { stream: self, pack: PackWriter::new(Contents { messages, bytes }) })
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
