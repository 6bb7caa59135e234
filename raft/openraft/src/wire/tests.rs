use fastrand::Rng;
use openraft::testing::log_id;
use openraft::type_config::alias::EntryOf;
use openraft::{EntryPayload, Vote};
use serde::Deserialize;

use super::*;
use crate::{Blob, Postcard};

openraft::declare_raft_types!(Types: D = Command);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Command(String, Vec<Option<Blob>>);

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

type Batch = AppendEntriesRequest<Types>;

/// Runs `check` with the seeds from 0, and prints each, so the last line of a failed test has its seed.
fn for_seeds(count: u64, mut check: impl FnMut(&mut Rng)) {
    let factor = if std::env::var_os("UCRPC_LONG").is_some() { 50 } else { 1 };
    for seed in 0..count * factor {
        println!("seed {seed}");
        check(&mut Rng::with_seed(seed));
    }
}

fn noise(len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    Rng::with_seed(1).fill(&mut bytes);
    bytes.into()
}

fn batch(
    first: u64,
    payloads: impl IntoIterator<Item = EntryPayload<Command, openraft::Membership<u64, openraft::BasicNode>>>,
) -> Batch {
    let id = |index| log_id::<Types>(3, 1, index);
    let entries =
        payloads.into_iter().zip(first..).map(|(payload, index)| EntryOf::<Types> { log_id: id(index), payload });
    let prev_log_id = first.checked_sub(1).map(id);
    Batch { vote: Vote::new_committed(3, 1), prev_log_id, entries: entries.collect(), leader_commit: prev_log_id }
}

/// Its blobs are slices of `noise`.
fn random_batch(rng: &mut Rng, noise: &Bytes) -> Batch {
    let blob = |rng: &mut Rng| {
        let len = [0, rng.usize(..20), rng.usize(..noise.len())][rng.usize(..3)];
        let start = rng.usize(..=noise.len() - len);
        (rng.u8(..5) > 0).then(|| Blob(noise.slice(start..start + len)))
    };
    let first = [0, rng.u64(..300), rng.u64(..u64::MAX / 2)][rng.usize(..3)];
    let payloads = (0..rng.usize(..12)).map(|_| match rng.u8(..6) {
        0 => EntryPayload::Blank,
        _ => EntryPayload::Normal(Command("é".repeat(rng.usize(..9)), (0..rng.u8(..4)).map(|_| blob(rng)).collect())),
    });
    batch(first, payloads)
}

fn calls(batch: Batch) -> Vec<Append<Types>> {
    let (mut appends, header) = (Appends::new(batch), header::<Postcard>(&"test".into(), 0, &1));
    std::iter::from_fn(|| appends.next::<Postcard>(&header)).map(Result::unwrap).collect()
}

fn read(request: &Request, blobs: &[Bytes]) -> Result<Batch, Status> {
    decode_append::<Types, Postcard>(request, blobs.concat().into())
}

#[test]
fn the_calls_of_a_batch_add_up_to_it() {
    let (noise, mut split) = (noise(2 << 20), 0);
    for_seeds(150, |rng| {
        let batch = random_batch(rng, &noise);
        let (calls, mut entries, mut prev) = (calls(batch.clone()), Vec::new(), batch.prev_log_id);
        assert!(!calls.is_empty());
        split += usize::from(calls.len() > 1);
        for (number, call) in (1..).zip(&calls) {
            let part = read(&call.request, &call.blobs).unwrap();
            assert_eq!((part.vote, part.leader_commit), (batch.vote, batch.leader_commit));
            assert_eq!((part.prev_log_id, call.prev), (prev, prev));
            prev = part.entries.last().map(|entry| entry.log_id).or(prev);
            assert_eq!(call.last, prev);
            let bytes = call.request.entries.len() + call.blobs.iter().map(Bytes::len).sum::<usize>();
            assert!(bytes >= CALL_BYTES || number == calls.len(), "only the last call may be short");
            assert!(bytes < CALL_BYTES + 3 * noise.len() + 100, "only the last entry may exceed the limit");
            entries.extend(part.entries);
        }
        assert_eq!(entries, batch.entries);
    });
    assert!(split > 10, "only {split} batches were split");
}

#[test]
fn damaged_bytes_are_refused_or_give_consecutive_entries() {
    let (noise, mut accepted, mut refused) = (noise(300), 0, 0);
    for_seeds(5000, |rng| {
        let call = calls(random_batch(rng, &noise)).remove(0);
        let mut parts = [call.request.value.to_vec(), call.request.entries.to_vec(), call.blobs.concat()];
        for _ in 0..rng.u8(1..4) {
            let part = &mut parts[rng.usize(..3)];
            let at = rng.usize(..=part.len());
            match rng.u8(..4) {
                0 => part.truncate(at),
                1 => part.insert(at, rng.u8(..)),
                // The varint of `u64::MAX`, in place of one byte.
                2 => drop(part.splice(at..part.len().min(at + 1), [0xff; 9].into_iter().chain([1]))),
                _ => part.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << rng.u8(..8)),
            }
        }
        let [value, entries, attachment] = parts.map(Bytes::from);
        let Ok(batch) = read(&Request { header: None, value, entries }, &[attachment]) else { return refused += 1 };
        accepted += 1;
        let indexes = batch.entries.iter().map(|entry| entry.log_id.index);
        assert!(indexes.zip(0..).all(|(index, offset)| index - offset == batch.prev_log_id.next_index()));
    });
    assert!(accepted > 100 && refused > 100, "{accepted} were accepted and {refused} refused");
}

#[test]
fn a_call_has_a_bounded_number_of_entries() {
    let mut calls = calls(batch(0, vec![EntryPayload::Blank; CALL_ENTRIES + 1]));
    let counts: Vec<_> = calls.iter().map(|call| read(&call.request, &[]).unwrap().entries.len()).collect();
    assert_eq!(counts, [CALL_ENTRIES, 1]);
    calls[0].request.entries = [&calls[0].request.entries[..], &calls[1].request.entries].concat().into();
    assert!(read(&calls[0].request, &[]).unwrap_err().message().contains("more than 65,536 entries"));
}

#[test]
fn the_last_index_is_refused() {
    let mut last = batch(u64::MAX - 1, []);
    last.prev_log_id = Some(log_id::<Types>(3, 1, u64::MAX));
    assert!(read(&calls(last).remove(0).request, &[]).unwrap_err().message().contains("malformed head"));
}

/// Sends `result` as the reply to a call with the entries 6 to 9.
fn replied(result: AppendResult<Types>, has_prev: bool) -> Result<AppendResult<Types>, Status> {
    let reply: Appended<Types> = decode::<Postcard, _>(&encode::<Postcard>(&Appended::new(result))?)?;
    reply.into_result(has_prev.then(|| log_id::<Types>(3, 1, 5)), Some(log_id::<Types>(3, 1, 9)))
}

fn conflict(hint: Option<impl IntoIterator<Item = u64>>) -> AppendResult<Types> {
    let hint =
        hint.map(|indexes| ConflictHint::new(indexes.into_iter().map(|index| log_id::<Types>(2, 1, index)).collect()));
    Err(AppendError::Conflict { log_id: log_id::<Types>(3, 1, 5), hint })
}

#[test]
fn a_reply_keeps_its_meaning() {
    let accepted = Ok(Some(log_id::<Types>(3, 1, 9)));
    let outvoted = Err(AppendError::HigherVote(Vote::new(4, 2)));
    for result in [accepted, outvoted, conflict(None::<[u64; 0]>), conflict(Some([])), conflict(Some(0..8))] {
        assert_eq!(replied(result.clone(), true).unwrap(), result);
    }
    assert_eq!(replied(conflict(Some(0..20)), true).unwrap(), conflict(Some(12..20)), "the end of the log must stay");
}

#[test]
fn an_impossible_conflict_is_refused() {
    assert!(replied(conflict(Some([1])), false).is_err());
    assert!(replied(conflict(Some([1, u64::MAX])), true).is_err());
}

#[test]
fn a_blob_is_plain_bytes_outside_a_call_even_after_a_panic() {
    let blob = Blob::from(vec![7, 8]);
    assert!(std::panic::catch_unwind(|| blob::collect(|_| panic!("in Serialize"))).is_err());
    assert_eq!(encode::<Postcard>(&blob).unwrap(), [2, 7, 8][..]);
    assert!(std::panic::catch_unwind(|| blob::resolve(Bytes::new(), || panic!("in Deserialize"))).is_err());
    assert_eq!(decode::<Postcard, Blob>(&[2, 7, 8]).unwrap(), blob);
    assert_eq!(serde_json::from_str::<Blob>(&serde_json::to_string(&blob).unwrap()).unwrap(), blob);
}
