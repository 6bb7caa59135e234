//! Merges the responses of a call's parts without losing a value.
//!
//! protobuf's own merge keeps only the last value of a field that is not repeated. A response's type does not say which fields those
//! are, so this finds out by watching what the type does with a record that it gets twice.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, key_len};

use crate::call::decode::decode_response_message;
use crate::call::{RawResponse, Unmerged};
use crate::wire::record;
use crate::{Code, Status};

impl RawResponse {
    /// If this is the response of a merged call, compares its parts now that their type is known.
    #[inline]
    pub(crate) fn finish_merge<M: Message + Default>(&mut self) -> Result<(), Status> {
        self.unmerged.take().map_or(Ok(()), |parts| parts.merge_into::<M>(&mut self.message))
    }
}

impl Unmerged {
    /// Returns the messages in a row, which is protobuf's own merge, and the parts as slices of that.
    pub(crate) fn join(parts: &[Bytes]) -> (Bytes, Self) {
        let joined = Bytes::from(parts.concat());
        let mut rest = joined.clone();
        (joined, Self(parts.iter().map(|part| rest.split_to(part.len())).collect()))
    }

    /// Replaces the joined `message` with the result of [`merge`]. A message that a layer has replaced stays as it is.
    #[cold]
    pub(crate) fn merge_into<M: Message + Default>(self, message: &mut Bytes) -> Result<(), Status> {
        let rest = self.0.iter().try_fold(&message[..], |rest, part| rest.strip_prefix(&part[..]));
        if rest.is_some_and(<[u8]>::is_empty) {
            *message = merge::<M>(self.0)?;
        }
        Ok(())
    }
}

/// One value of a field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Record<'a> {
    /// With its key.
    whole: &'a [u8],
    /// Without its key and its length.
    value_len: usize,
}

/// Returns the first record with its field's number, and the bytes behind it. `None` if they do not begin with a record.
fn split_first(start: &[u8]) -> Option<(u32, Record<'_>, &[u8])> {
    let mut rest = start;
    let record::Record { number, wire, bytes, .. } = record::Record::take(&mut rest)?;
    let whole = &start[..start.len() - rest.len()];
    let value_len = if wire == WireType::LengthDelimited { bytes.len() } else { whole.len() - key_len(number) };
    Some((number, Record { whole, value_len }, rest))
}

/// The records of each field. `None` if the bytes are no message.
fn fields(mut bytes: &[u8]) -> Option<BTreeMap<u32, Vec<Record<'_>>>> {
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    while !bytes.is_empty() {
        let (number, record, rest) = split_first(bytes)?;
        bytes = rest;
        fields.entry(number).or_default().push(record);
    }
    Some(fields)
}

/// What an empty `M` becomes with these records. Those that it refuses have no effect.
fn with<'a, M: Message + Default>(records: impl IntoIterator<Item = &'a [u8]>) -> M {
    let mut message = M::default();
    for mut record in records {
        _ = decode_key(&mut record)
            .and_then(|(number, wire)| message.merge_field(number, wire, &mut record, DecodeContext::default()));
    }
    message
}

/// Returns true if `M` writes several records for the field that gets `record` twice. Only a list does, unless it is packed.
fn is_list<M: Message + Default>(number: u32, record: Record<'_>) -> bool {
    let twice = with::<M>([record.whole; 2]).encode_to_vec();
    fields(&twice).is_some_and(|fields| fields.get(&number).is_some_and(|kept| kept.len() > 1))
}

/// Returns true if the field with these `records` is a list, or a map that keeps all of them.
fn keeps_all<M: Message + Default>(number: u32, records: &[Record<'_>]) -> bool {
    let all = records.iter().map(|record| record.whole);
    let once = with::<M>(all.clone()).encoded_len();
    let twice = with::<M>(all.clone().chain(all)).encoded_len();
    if twice > once && twice - once >= records.iter().map(|record| record.value_len).sum() {
        return true;
    }

    let mut empty = Vec::new();
    prost::encoding::bytes::encode(number, &Bytes::new(), &mut empty);
    let count = |more: Option<&[u8]>| {
        let merged = with::<M>(records.iter().map(|record| record.whole).chain(more)).encode_to_vec();
        fields(&merged).and_then(|mut fields| fields.remove(&number)).map_or(0, |kept| kept.len())
    };
    let kept = count(None);
    (kept > 1 || count(Some(&empty)) > 1) && kept == BTreeSet::from_iter(records).len()
}

/// The serialized message that has the lists of all `parts`, and the values in which they agree.
///
/// # Errors
///
/// [`Code::ERESPONSE`] if the parts differ in a field that is not repeated. A part that is no valid `M` fails here, or when the result is
/// decoded.
pub(crate) fn merge<M: Message + Default>(parts: Vec<Bytes>) -> Result<Bytes, Status> {
    // Lists are most of a large response. They cannot disagree, so they are joined without being decoded.
    let (mut merged, mut lists) = (Vec::with_capacity(parts.iter().map(Bytes::len).sum()), BTreeMap::new());
    let without_lists = |part: &Bytes| {
        let (mut bytes, mut others) = (&part[..], Vec::new());
        while let Some((number, record, rest)) = split_first(bytes) {
            let is_list = *lists.entry(number).or_insert_with(|| is_list::<M>(number, record));
            if is_list { &mut merged } else { &mut others }.extend_from_slice(record.whole);
            bytes = rest;
        }
        others.extend_from_slice(bytes);
        Bytes::from(others)
    };
    let others = parts.iter().map(without_lists).collect();
    merge_values::<M>(others, merged)
}

/// Appends the fields of `parts` to `merged`, after comparing those that are not repeated.
fn merge_values<M: Message + Default>(parts: Vec<Bytes>, mut merged: Vec<u8>) -> Result<Bytes, Status> {
    // Equal values must have equal bytes, and unknown fields must not count.
    let again = |part| decode_response_message::<M>(part).map(|message| message.encode_to_vec());
    let parts = parts.into_iter().map(again).collect::<Result<Vec<_>, _>>()?;
    let Some(by_part) = parts.iter().map(|part| fields(part)).collect::<Option<Vec<_>>>() else {
        merged.extend(parts.concat());
        return Ok(merged.into());
    };

    for number in BTreeSet::from_iter(by_part.iter().flat_map(BTreeMap::keys).copied()) {
        let values = Vec::from_iter(by_part.iter().map(|fields| fields.get(&number).map_or_default(Vec::as_slice)));
        let mut records = values.concat();
        if !keeps_all::<M>(number, &records) {
            if let Some(part) = values.iter().position(|value| *value != values[0]) {
                return Err(differ(number, part));
            }
            records = values[0].to_vec();
        }
        records.iter().for_each(|record| merged.extend_from_slice(record.whole));
    }
    Ok(merged.into())
}

fn differ(number: u32, part: usize) -> Status {
    let text = format!(
        "parts 0 and {part} differ in the response's field {number}, and merging would keep only one value: \
         use `each()`, or `Parallel::keep_last_values`"
    );
    Status::new(Code::ERESPONSE, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct Answer {
        #[prost(uint64, tag = "1")]
        count: u64,
        #[prost(string, tag = "2")]
        name: String,
        #[prost(string, repeated, tag = "3")]
        keys: Vec<String>,
        #[prost(uint32, repeated, tag = "4")]
        sizes: Vec<u32>,
        #[prost(btree_map = "string, uint32", tag = "5")]
        by_kind: BTreeMap<String, u32>,
        #[prost(message, optional, boxed, tag = "6")]
        inner: Option<Box<Self>>,
    }

    fn merged(parts: impl IntoIterator<Item = Answer>) -> Result<Answer, Status> {
        let parts = parts.into_iter().map(|part| part.encode_to_vec().into()).collect();
        merge::<Answer>(parts).and_then(decode_response_message)
    }

    fn with(change: impl FnOnce(&mut Answer)) -> Answer {
        let mut answer = Answer::default();
        change(&mut answer);
        answer
    }

    #[test]
    fn lists_and_maps_are_joined_and_equal_values_stay_once() {
        let inner = Some(Box::new(with(|it| (it.count, it.sizes) = (1, vec![9]))));
        let part = |keys: &[&str], sizes: &[u32], kinds: &[(&str, u32)]| Answer {
            count: 7,
            name: "store".into(),
            keys: keys.iter().map(ToString::to_string).collect(),
            sizes: sizes.to_vec(),
            by_kind: kinds.iter().map(|(kind, count)| (kind.to_string(), *count)).collect(),
            inner: inner.clone(),
        };
        let parts = [part(&["", "a"], &[1], &[("x", 1)]), part(&[], &[], &[]), part(&["a"], &[1, 2], &[("y", 2)])];
        assert_eq!(merged(parts).unwrap(), part(&["", "a", "a"], &[1, 1, 2], &[("x", 1), ("y", 2)]));
        assert_eq!(merged([part(&[], &[], &[]), part(&[], &[], &[("x", 1)])]).unwrap(), part(&[], &[], &[("x", 1)]));
    }

    #[test]
    fn a_nested_list_in_the_first_part_hides_no_value_of_later_parts() {
        let inner = |count| Answer { count, keys: vec!["a".into()], ..Answer::default() };
        let part = |count| with(|it| it.inner = Some(Box::new(inner(count))));
        let status = merged([0, 10, 20].map(part)).unwrap_err();
        assert!(status.message().contains("field 6,"), "{status}");
        assert_eq!(merged([0, 0, 0].map(part)).unwrap().inner.unwrap().keys, ["a"; 3]);
    }

    #[test]
    fn joining_lists_without_decoding_them_changes_no_result() {
        let mut random = fastrand::Rng::with_seed(139);
        let mut outcomes = [0; 2];
        for _ in 0..2000 {
            // Records in any order and number, also unknown and invalid ones, as other writers than prost may send them.
            let record = |random: &mut fastrand::Rng| match random.u8(..40) {
                0 => vec![3 << 3 | 2, 1, 0xff],
                1 => vec![3 << 3 | 2, 9],
                2 => with(|it| it.count = random.u64(..2)).encode_to_vec(),
                3 => with(|it| it.by_kind = [("x".repeat(random.usize(..3)), random.u32(..2))].into()).encode_to_vec(),
                4..8 => vec![9 << 3, random.u8(..9)],
                8..12 => vec![4 << 3, random.u8(..9)],
                12..16 => with(|it| it.sizes = vec![random.u32(..); random.usize(..3)]).encode_to_vec(),
                16..18 => with(|it| it.inner = Some(with(|it| it.keys = vec!["k".into()]).into())).encode_to_vec(),
                _ => with(|it| it.keys = vec!["k".repeat(random.usize(..3))]).encode_to_vec(),
            };
            let part = |_| Bytes::from_iter((0..random.usize(..6)).flat_map(|_| record(&mut random)));
            let parts: Vec<_> = (0..3).map(part).collect();

            let decoded = |merged: Result<Bytes, Status>| merged.and_then(decode_response_message::<Answer>).ok();
            let plain = decoded(merge_values::<Answer>(parts.clone(), Vec::new()));
            assert_eq!(decoded(merge::<Answer>(parts.clone())), plain, "{parts:?}");
            outcomes[usize::from(plain.is_some())] += 1;
        }
        assert!(outcomes.iter().all(|count| *count > 200), "{outcomes:?}");
    }

    #[test]
    fn no_value_hides_another() {
        type Change = fn(&mut Answer, u32);
        let changes: [(u32, Change); 4] = [
            (1, |it, value| it.count = value.into()),
            (2, |it, value| it.name = "n".repeat(value as usize)),
            (5, |it, value| it.by_kind = [("x".into(), value), ("y".into(), 1)].into()),
            (6, |it, value| {
                it.inner = Some(Box::new(with(|it| (it.count, it.sizes) = (9 + u64::from(value), vec![1]))))
            }),
        ];
        for (number, change) in changes {
            for values in [[10, 20], [1, 0], [0, 1]] {
                let status = merged(values.map(|value| with(|it| change(it, value)))).unwrap_err();
                assert!(status.message().contains(&format!("field {number},")), "{status}");
            }
        }
    }
}
