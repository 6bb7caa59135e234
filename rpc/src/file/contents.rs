//! Refuses the messages of a stream that their sender has not meant as the data of a file.

use prost::Message;

use crate::Status;
use crate::codec::arrow;
use crate::wire::Segments;

/// What a stream has carried so far.
#[derive(Default)]
pub(crate) struct Contents {
    blocks: u64,
    has_batch: bool,
}

impl Contents {
    /// Fails if writing only `attachment` would lose data, or would make a file of typed values.
    ///
    /// Each of Arrow's batches travels as a whole stream of the IPC format, and only that tells it from a block. One such stream is a valid
    /// file, but a reader would find only the first of several.
    pub(crate) fn check(&mut self, message: &impl Message, attachment: &Segments) -> Result<(), Status> {
        let has_content = message.encoded_len() > 0;
        if attachment.is_empty() {
            return if has_content { Err(unattached_message()) } else { Ok(()) };
        }
        // Every such stream begins with this byte. Joining the pieces may copy them.
        let may_be_batch = attachment.pieces().iter().find_map(|piece| piece.first()) == Some(&0xff);
        self.has_batch |= may_be_batch && arrow::is_whole_stream(&attachment.clone().into_bytes());
        self.blocks += 1;
        let is_typed =
            (self.has_batch && self.blocks > 1) || (has_content && describes_arrow(&message.encode_to_vec()));
        if is_typed { Err(typed_values()) } else { Ok(()) }
    }
}

/// Returns true for an item of Python whose arrays are its attachment. It has a line of JSON, and one that describes Arrow's data.
fn describes_arrow(item: &[u8]) -> bool {
    let mut lines = item.split(|byte| *byte == b'\n').skip(1);
    let is_description =
        |line: &[u8]| line.starts_with(b"[") && str::from_utf8(line).is_ok_and(|it| it.contains("\"arrow\""));
    lines.next().is_some_and(is_description) && lines.eq([b""])
}

/// The error for a message that would be lost. Its sender has probably put the data into it.
fn unattached_message() -> Status {
    Status::failed_precondition(
        "a message of the stream has content but no attachment, and `write_to` writes only attachments, as `save_to` does: \
         send the data as a file or as attachments, or read this message first",
    )
}

/// The error for typed values that have arrived where a file was expected.
pub fn typed_values() -> Status {
    Status::failed_precondition(
        "the sender has sent values, such as bytes, arrays or Arrow's data, and a file takes only the bytes of a file: \
         receive the values and write them yourself, or let the sender attach a file",
    )
}
