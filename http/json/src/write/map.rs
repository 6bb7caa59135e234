//! Writes a map as an object with sorted keys.

use core::fmt::NumBuffer;
use std::{cmp::Reverse, ops::Range};

use jiter::JsonFormat;
use ucrpc_rpc::__private::wire::{Record, records};

use super::{
    scalar::{integer, text},
    writer::{Writer, check_wire},
};
use crate::{
    error::{Error, Place, Step},
    schema::{Field, Kind, Message},
};

/// The key of an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key<'m> {
    /// An integer or a boolean, less the [`origin`] of its type. It sorts like the number, and takes less memory than an `i128`.
    Number(u64),
    Text(&'m [u8]),
}

impl<'m> Key<'m> {
    fn new(record: &Record<'m>, kind: &Kind) -> Self {
        match kind {
            Kind::String => Self::Text(record.bytes),
            Kind::Integer(of) => Self::Number((integer(record.bits, *of) - origin(kind)) as u64),
            _ => Self::Number((record.bits != 0).into()),
        }
    }
}

/// A number that is not above any key of this type.
fn origin(kind: &Kind) -> i128 {
    if matches!(kind, Kind::Integer(kind) if kind.is_signed) { i64::MIN.into() } else { 0 }
}

impl<'a, F: JsonFormat> Writer<'_, 'a, F> {
    /// Writes a map whose entries have the type `pair`, given its `own` records.
    pub(super) fn map(
        &mut self,
        own: Range<usize>,
        field: &Field,
        pair: &'a Message,
        at: &Place<'_>,
    ) -> Result<(), Error> {
        let key_field = &pair.fields[0];
        let value_field = &pair.fields[1];
        let base = self.index.len();
        let count = self.index[own.clone()].iter().map(|run| records(run.bytes).count()).sum();
        let mut entries = Vec::with_capacity(count);
        for run in own {
            for record in records(self.index[run].bytes) {
                check_wire(&record, field, at)?;
                let keys = self.in_entry(record.bytes, pair, key_field, at)?;
                let key = self.index.value(keys, key_field);
                check_wire(&key, key_field, at)?;
                entries.push((Key::new(&key, &key_field.kind), record.bytes));
                self.index.truncate(base);
            }
        }
        // Of the entries with one key, the last counts. All lie in one buffer, so their addresses tell their order.
        entries.sort_unstable_by_key(|(key, entry)| (*key, Reverse(entry.as_ptr())));
        entries.dedup_by_key(|(key, _)| *key);

        self.open_object(at)?;
        let mut digits = NumBuffer::new();
        for (key, entry) in entries {
            let key = match (key, &key_field.kind) {
                (Key::Text(bytes), _) => text(bytes, at)?,
                (Key::Number(0), Kind::Bool) => "false",
                (Key::Number(_), Kind::Bool) => "true",
                (Key::Number(number), kind) => (i128::from(number) + origin(kind)).format_into(&mut digits),
            };
            self.key(key)?;
            let values = self.in_entry(entry, pair, value_field, at)?;
            self.field(values, value_field, &at.then(Step::Key(key)))?;
            self.index.truncate(base);
        }
        self.close_object()
    }

    /// Adds an `entry` to the index, and returns the records of one of its two fields.
    fn in_entry(
        &mut self,
        entry: &'a [u8],
        pair: &Message,
        field: &Field,
        at: &Place<'_>,
    ) -> Result<Range<usize>, Error> {
        let piece = self.index.add_piece(entry);
        let all = self.index.add_fields(piece, pair, at)?;
        Ok(self.index.find(&all, field.number))
    }
}
