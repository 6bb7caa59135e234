//! The part of the fuzz target for files and transfers.

use raft_log::codeq::Decode;

use super::directory::parse_identity;
use super::file::FORMAT;
use super::record::Stored;
use super::snapshot::parse_piece;
use super::state;
use crate::machine::{Effect, Machine, check};
use crate::proto::{self, Identity};
use crate::types::{Entry, Payload};

/// Gives `data` to each parser, as it is and behind a right checksum, which a fuzzer would never find. Entries that pass the leader's
/// check must stay inside the volume.
pub(crate) fn fuzz(data: &[u8]) {
    let (volume, crc) = (Identity { size: 1 << 30, ..Identity::default() }, crc32c::crc32c(data).to_le_bytes());
    let _ =
        (parse_identity(data), state::decode(data), parse_piece(volume.size, data), Stored::<Payload>::decode(data));
    let _ = super::mark::decode(data);
    assert!(super::tear::first_damage(data).is_none_or(|offset| offset < data.len() as u64));
    if let Ok((offset, bytes)) = parse_piece(volume.size, &[&crc, data].concat()) {
        assert!(offset + bytes.len() as u64 <= volume.size);
    }
    if let Ok(patch) = proto::Patch::unseal(volume.size, &[&crc, data].concat().into()) {
        assert!(patch.runs.iter().all(|run| run.offset + run.hole.max(run.data.len() as u64) <= volume.size));
        assert!(patch.damaged.iter().all(|block| *block < volume.size));
    }
    let state = state::decode(&[b"ucblkvol", &FORMAT.to_le_bytes()[..], &crc, data].concat()).unwrap_or_default();
    let mut machine = Machine::from(state.machine.unwrap_or_default());
    assert_eq!(Machine::from(proto::Machine::from(&machine)), machine);
    for message in data.split(|byte| *byte == b'|') {
        let lengths = [(message.len() as u32).to_le_bytes(), [0; 4]].concat();
        let record = [&lengths, &crc32c::crc32c(&lengths).to_le_bytes()[..], message].concat();
        let Ok(Stored(payload)) = Stored::<Payload>::decode(&record[..]) else { continue };
        if matches!(&payload, Payload::Normal(command) if check(volume.size, command).is_err()) {
            continue;
        }
        match machine.apply(Entry { log_id: proto::LogId::default().into(), payload }).1 {
            Some(Effect::Write { offset, data }) => assert!(offset + data.len() as u64 <= volume.size),
            Some(Effect::Zero(range) | Effect::Checksum { range, .. }) => assert!(range.end <= volume.size),
            Some(Effect::Grow(_)) | None => {}
        }
    }
}
