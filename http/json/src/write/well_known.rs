//! Writes the well-known types whose form is not an object with their fields.

use std::ops::Range;

use jiter::JsonFormat;
use prost::Message as _;
use prost_reflect::{DynamicMessage, prost_types::Duration};

use super::{
    scalar::{string, text},
    writer::Writer,
};
use crate::{
    error::{Error, Place, Step, short},
    schema::{Form, Kind, Message},
};

impl<'a, F: JsonFormat> Writer<'_, 'a, F> {
    /// Writes a message in its special form. After an error, the output is as it was before.
    pub(super) fn well_known(
        &mut self,
        pieces: Range<usize>,
        message: &'a Message,
        at: &Place<'_>,
    ) -> Result<(), Error> {
        let Self { schema, others, dialect, level, .. } = *self;
        let base = self.index.len();
        let mut trial = Writer { out: self.out.nested(), index: self.index, schema, others, dialect, level };
        let done = trial.special_form(pieces, message, at).map(|()| trial.out.position());
        self.index.truncate(base);
        done.map(|position| self.out.resume(position))
    }

    fn special_form(&mut self, pieces: Range<usize>, message: &'a Message, at: &Place<'_>) -> Result<(), Error> {
        if message.form == Form::Text {
            return self.as_text(pieces, message, at);
        }
        let all = self.index.add_fields(pieces, message, at)?;
        match message.form {
            Form::Any => self.any(&all, at),
            Form::Value => self.any_json(all, message, at),
            _ => self.field(self.index.run(all, message.fields[0].number), &message.fields[0], at),
        }
    }

    fn as_text(&mut self, pieces: Range<usize>, message: &Message, at: &Place<'_>) -> Result<(), Error> {
        let mut bytes = Vec::new();
        self.index[pieces].iter().for_each(|piece| bytes.extend_from_slice(piece.bytes));
        if message.descriptor.name() == "Duration" {
            // Its text has one sign, so seconds and nanoseconds must agree.
            let duration = Duration::decode(&*bytes).map_err(|error| at.error(error))?;
            if duration.nanos.unsigned_abs() < 1_000_000_000 {
                bytes = duration.normalized().encode_to_vec();
            }
        }
        let message = DynamicMessage::decode(message.descriptor.clone(), &*bytes).map_err(|error| at.error(error))?;
        Ok(self.out.write_raw(&serde_json::to_string(&message).map_err(|error| at.no_form(error))?)?)
    }

    /// Writes a `google.protobuf.Value`, given `all` its records.
    fn any_json(&mut self, all: Range<usize>, message: &'a Message, at: &Place<'_>) -> Result<(), Error> {
        let Some(field) = self.index[all.clone()].first().and_then(|record| message.field(record.number)) else {
            return Ok(self.out.write_null()?);
        };
        let own = self.index.run(all, field.number);
        if matches!(field.kind, Kind::Double) && !f64::from_bits(self.index.value(own.clone(), field).bits).is_finite()
        {
            return Err(at.no_form("the number in a Value must be finite"));
        }
        self.field(own, field, at)
    }

    /// Writes a `google.protobuf.Any`, given `all` its records.
    fn any(&mut self, all: &Range<usize>, at: &Place<'_>) -> Result<(), Error> {
        let last = |number| self.index[self.index.find(all, number)].last().map_or(&[][..], |record| record.bytes);
        let url = last(1);
        let value = last(2);
        self.open_object(at)?;
        if !url.is_empty() || !value.is_empty() {
            let url = text(url, at)?;
            let unknown = || at.no_form(format_args!("no schema has the type {:?}", short(url)));
            let (schema, message) = self.others.find(url, self.schema).ok_or_else(unknown)?;
            self.key("@type")?;
            string(&mut self.out, url)?;
            let home = std::mem::replace(&mut self.schema, schema);
            let piece = self.index.add_piece(value);
            let written = if message.form == Form::Object {
                self.fields(piece, message, at)
            } else {
                self.key("value")?;
                self.message(piece, message, &at.then(Step::Field("value")))
            };
            self.schema = home;
            // The `Any` is valid whatever its bytes are.
            written.map_err(|mut error| {
                error.has_no_form = true;
                error
            })?;
        }
        self.close_object()
    }
}
