//! Finds the records that count for each field of a message.

use std::ops::{Deref, Range};

use prost::encoding::WireType;
use ucrpc_rpc::__private::wire::Record;

use crate::{
    error::{Error, Place},
    schema::{Field, Kind, Message},
};

/// The records for which the index allocates at first. Few messages need more.
const FIRST_CAPACITY: usize = 16;

/// A stack with the records of the open messages. Whoever adds records removes them after use.
///
/// Records of a repeated field that follow each other take one item, whose `bytes` are all of them, with their keys.
pub(super) struct Index<'m>(Vec<Record<'m>>);

impl<'m> Deref for Index<'m> {
    type Target = [Record<'m>];

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<'m> Index<'m> {
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(FIRST_CAPACITY))
    }

    /// Adds a serialized message, and returns it as a range of one piece.
    pub(super) fn add_piece(&mut self, bytes: &'m [u8]) -> Range<usize> {
        self.0.push(Record::new(0, WireType::LengthDelimited, 0, bytes));
        self.len() - 1..self.len()
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.0.truncate(len);
    }

    /// Adds the records of a message, sorted by number, and returns their range. Unknown and overridden fields are left out.
    ///
    /// The message consists of the `bytes` of several `pieces`, because protobuf merges the occurrences of a field that holds one.
    pub(super) fn add_fields(
        &mut self,
        pieces: Range<usize>,
        message: &Message,
        at: &Place<'_>,
    ) -> Result<Range<usize>, Error> {
        let base = self.len();
        let mut is_sorted = true;
        let mut highest = 0;
        for piece in pieces {
            let mut rest = self[piece].bytes;
            // These are the number of the previous record, and the bytes from the first one in a row with that number.
            let mut previous = 0;
            let mut run = rest;
            while !rest.is_empty() {
                let from = rest;
                let mut record = Record::take(&mut rest).ok_or_else(|| at.error("the bytes are not protobuf"))?;
                let continues = std::mem::replace(&mut previous, record.number) == record.number;
                let Some(field) = message.field(record.number) else { continue };
                if !continues {
                    run = from;
                    is_sorted &= highest <= record.number;
                    highest = record.number;
                }
                if field.is_repeated() {
                    record.bytes = &run[..run.len() - rest.len()];
                }
                match self.0.last_mut() {
                    Some(last) if continues && is_replaced(last, &record, field) => *last = record,
                    _ => self.0.push(record),
                }
            }
        }
        if !message.oneofs.is_empty() && self.len() > base + 1 {
            self.choose_in_oneofs(base, message);
        }
        if !is_sorted {
            self.0[base..].sort_by_key(|record| record.number);
        }
        Ok(base..self.len())
    }

    /// Removes each record after `base` that is followed by one of another field in its oneof.
    fn choose_in_oneofs(&mut self, base: usize, message: &Message) {
        let oneof_of = |record: &Record<'_>| message.field(record.number)?.oneof;
        if self[base..].iter().filter_map(oneof_of).nth(1).is_none() {
            return;
        }
        // Going backwards, a oneof has the number of its last field, and then 0 once another field has been met.
        let mut chosen = vec![None; message.oneofs.len()];
        self.0[base..].reverse();
        let overridden = self.0.extract_if(base.., |record| {
            let Some(oneof) = oneof_of(record) else { return false };
            let number = chosen[oneof].get_or_insert(record.number);
            if *number != record.number {
                *number = 0;
            }
            *number == 0
        });
        overridden.for_each(drop);
        self.0[base..].reverse();
    }

    /// Returns the records with this `number` among the sorted `fields`.
    pub(super) fn find(&self, fields: &Range<usize>, number: u32) -> Range<usize> {
        let start = fields.start + self[fields.clone()].partition_point(|record| record.number < number);
        self.run(start..fields.end, number)
    }

    /// Returns the records with this `number` at the front of `fields`.
    pub(super) fn run(&self, fields: Range<usize>, number: u32) -> Range<usize> {
        fields.start..fields.start + self[fields].iter().take_while(|record| record.number == number).count()
    }

    /// Returns the value that counts for a field that is not repeated, given its `records`.
    pub(super) fn value(&self, records: Range<usize>, field: &Field) -> Record<'m> {
        self[records].last().copied().unwrap_or_else(|| {
            let default = if let Kind::Enum(schema) = &field.kind { schema.default } else { 0 };
            Record::new(field.number, field.wire, default as u64, &[])
        })
    }
}

/// Returns true if the item `earlier` is of no use next to `later`, which follows it directly. One with another wire type stays, because
/// it is an error.
fn is_replaced(earlier: &Record<'_>, later: &Record<'_>, field: &Field) -> bool {
    field.is_repeated() || (earlier.wire == later.wire && !matches!(field.kind, Kind::Message(_)))
}
