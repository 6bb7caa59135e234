//! The field with which a frame on a side connection says where its turn starts. It comes first in the meta, whose decoders skip it.

use bytes::Bytes;
use ucrpc_transport::__private::flows::Turn;

use super::first_field;

/// The tag of the field 2044, a `fixed64`.
const TAG: [u8; 2] = [0xe1, 0x7f];

/// Adds the field to the head of a frame. `None` if it has no header, or the frame would be too long for one.
pub(crate) fn with_turn(head: &[u8], start: u64) -> Option<Bytes> {
    first_field::insert(head, TAG, start)
}

/// The turn of the frame with this head, if it has one. The header says how long it is, because the transport may have skipped the body.
pub(crate) fn turn_of(head: &[u8]) -> Option<Turn> {
    first_field::read(head, TAG).map(|(header, start)| Turn::new(start, header.frame_len()))
}

/// For the fuzzer: reads the turn of any bytes, and checks that a new one comes back.
pub fn check_turn(head: &[u8]) {
    let start = turn_of(head).map_or(0, |turn| turn.end);
    if let Some(head) = with_turn(head, start) {
        assert_eq!(turn_of(&head).map(|turn| turn.start), Some(start));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Limits, Step, StreamFrameKind, StreamFrameMeta, parse};

    #[test]
    fn a_turn_comes_back_and_leaves_the_rest_of_its_frame_as_it_is() {
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..2000 {
            let (start, len) = (random.u64(..), random.usize(..1 << 20) >> random.u32(..20));
            let meta = StreamFrameMeta::new(StreamFrameKind::Data, random.i64(..), None);
            let plain = meta.encode_head(len, &Limits::DEFAULT).unwrap();
            let head = with_turn(&plain, start).unwrap();
            assert_eq!((turn_of(&plain), turn_of(&head)), (None, Some(Turn::new(start, (head.len() + len) as u64))));

            let Ok(Step::Strm(parsed)) = parse(&head, &Limits::DEFAULT) else { panic!("{head:?}") };
            assert_eq!((parsed.meta, parsed.layout.frame_len()), (meta, (head.len() + len) as u64));

            let (mut damaged, at) = (head.to_vec(), random.usize(..head.len()));
            damaged[at] = random.u8(..);
            check_turn(&damaged);
            check_turn(&damaged[..at]);
        }
    }
}
