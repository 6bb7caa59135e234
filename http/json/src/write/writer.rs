//! The state of one writing, and the conversion of messages and their fields.

use std::ops::Range;

use jiter::{JsonFormat, JsonWriter};
use ucrpc_rpc::__private::wire::{Record, records};

use super::{index::Index, scalar::scalar};
use crate::{
    dialect::Dialect,
    error::{Error, Place, Step},
    schema::{Field, Form, Kind, Message, Schema, pools::Others},
};

/// How deep objects and lists may be nested. prost decodes 100 levels of messages, and each may be in a list.
const MAX_DEPTH: usize = 202;

/// Converts a message. The ranges that its functions take refer to `index`.
pub(super) struct Writer<'w, 'a, F> {
    pub(super) out: JsonWriter<'w, F>,
    pub(super) index: &'w mut Index<'a>,
    /// The schema of the message that is being written.
    pub(super) schema: &'a Schema,
    pub(super) others: &'a Others<'a>,
    pub(super) dialect: Dialect,
    /// How many objects and lists are open.
    pub(super) level: usize,
}

impl<'a, F: JsonFormat> Writer<'_, 'a, F> {
    fn descend(&mut self, at: &Place<'_>) -> Result<(), Error> {
        self.level += 1;
        if self.level <= MAX_DEPTH {
            Ok(())
        } else {
            Err(at.error(format_args!("it is nested more than {MAX_DEPTH} deep")))
        }
    }

    pub(super) fn open_object(&mut self, at: &Place<'_>) -> Result<(), Error> {
        self.descend(at)?;
        Ok(self.out.start_object()?)
    }

    pub(super) fn close_object(&mut self) -> Result<(), Error> {
        self.level -= 1;
        Ok(self.out.end_object()?)
    }

    fn open_list(&mut self, at: &Place<'_>) -> Result<(), Error> {
        self.descend(at)?;
        Ok(self.out.start_array()?)
    }

    fn close_list(&mut self) -> Result<(), Error> {
        self.level -= 1;
        Ok(self.out.end_array()?)
    }

    pub(super) fn key(&mut self, key: &str) -> Result<(), Error> {
        Ok(self.out.write_key(key)?)
    }

    /// Writes a message that has one piece.
    pub(super) fn whole_message(&mut self, bytes: &'a [u8], message: &'a Message, at: &Place<'_>) -> Result<(), Error> {
        let piece = self.index.add_piece(bytes);
        self.message(piece.clone(), message, at)?;
        self.index.truncate(piece.start);
        Ok(())
    }

    /// Writes the message that consists of these `pieces` in the form of its type.
    pub(super) fn message(&mut self, pieces: Range<usize>, message: &'a Message, at: &Place<'_>) -> Result<(), Error> {
        if message.form != Form::Object {
            match self.well_known(pieces.clone(), message, at) {
                Err(error) if error.has_no_form && self.dialect == Dialect::Tool => {}
                done => return done,
            }
        }
        self.open_object(at)?;
        self.fields(pieces, message, at)?;
        self.close_object()
    }

    /// Writes the fields of a message into the open object.
    pub(super) fn fields(&mut self, pieces: Range<usize>, message: &'a Message, at: &Place<'_>) -> Result<(), Error> {
        let all = self.index.add_fields(pieces, message, at)?;
        let mut required = message.required.iter().map(|slot| &message.fields[*slot]);
        if let Some(missing) = required.find(|field| self.index.find(&all, field.number).is_empty()) {
            return Err(at.missing(missing.name(self.dialect)));
        }
        // The tool goes through all fields of the type, and other dialects through those that have records.
        let (has_defaults, mut declared, mut rest) =
            (self.dialect == Dialect::Tool, message.fields.iter(), all.clone());
        loop {
            let given = || message.field(self.index[rest.clone()].first()?.number);
            let Some(field) = (if has_defaults { declared.next() } else { given() }) else { break };
            let own = self.index.run(rest.clone(), field.number);
            rest.start = own.end;
            let is_written = if has_defaults {
                !own.is_empty() || !(field.has_presence || field.is_extension)
            } else {
                !is_default(&self.index[own.clone()], field)
            };
            if is_written {
                let name = field.name(self.dialect);
                self.key(name)?;
                self.field(own, field, &at.then(Step::Field(name)))?;
            }
        }
        self.index.truncate(all.start);
        Ok(())
    }

    /// Writes a field, given its `own` records.
    #[inline(always)]
    pub(super) fn field(&mut self, own: Range<usize>, field: &'a Field, at: &Place<'_>) -> Result<(), Error> {
        if field.is_map
            && let Some(pair) = self.schema.entry(field)
        {
            return self.map(own, field, pair, at);
        }
        if field.is_repeated() {
            return self.list(own, field, at);
        }
        self.index[own.clone()].iter().try_for_each(|record| check_wire(record, field, at))?;
        match &field.kind {
            Kind::Message(id) => self.message(own, self.schema.message(*id), at),
            kind => scalar(&mut self.out, &self.index.value(own, field), kind, self.dialect, at),
        }
    }

    #[inline(never)]
    fn list(&mut self, own: Range<usize>, field: &'a Field, at: &Place<'_>) -> Result<(), Error> {
        self.open_list(at)?;
        let mut count = 0;
        for run in own {
            for record in records(self.index[run].bytes) {
                if !field.is_packed_in(record.wire) {
                    let at = at.then(Step::Index(count));
                    check_wire(&record, field, &at)?;
                    match &field.kind {
                        Kind::Message(id) => self.whole_message(record.bytes, self.schema.message(*id), &at)?,
                        kind => scalar(&mut self.out, &record, kind, self.dialect, &at)?,
                    }
                    count += 1;
                    continue;
                }
                let mut rest = record.bytes;
                while !rest.is_empty() {
                    let item = Record::take_value(field.number, field.wire, &mut rest);
                    let item = item.ok_or_else(|| at.error("the list ends inside a number"))?;
                    scalar(&mut self.out, &item, &field.kind, self.dialect, at)?;
                    count += 1;
                }
            }
        }
        self.close_list()
    }
}

#[inline]
pub(super) fn check_wire(record: &Record<'_>, field: &Field, at: &Place<'_>) -> Result<(), Error> {
    if record.wire == field.wire { Ok(()) } else { Err(at.error("the bytes have another type than the schema")) }
}

/// Returns true if JSON leaves the field out because its `own` records amount to its default value.
#[inline(always)]
fn is_default(own: &[Record<'_>], field: &Field) -> bool {
    if field.is_repeated() {
        let is_empty = |record: Record<'_>| record.is_zero() && field.is_packed_in(record.wire);
        return own.iter().all(|run| field.is_packed_in(run.wire) && records(run.bytes).all(is_empty));
    }
    !field.has_presence && own.last().is_none_or(|record| record.is_zero() && record.wire == field.wire)
}
