//! From a serialized message to JSON.
//!
//! A message is a list of pieces, because protobuf merges the occurrences of a field that holds one. Besides the output, the
//! writer holds only where the fields of the open messages are, and the entries of an open map.

use std::{collections::BTreeMap, io::Write};

use base64::{display::Base64Display, prelude::BASE64_STANDARD};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, prost_types::Duration};
use serde::Serialize;

use crate::{
    error::{Error, Place, Step, short},
    records::{Record, records},
    schema::{Dialect, Field, Form, NULL_VALUE, find_type, is_wrapped, require_fields},
};

/// How deep objects and lists may be nested. prost decodes 100 levels of messages, and each may be in a list.
const MAX_DEPTH: usize = 202;

/// How JSON is spread over lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// It is one line without spaces.
    Line,
    /// Each field and item has a line.
    Indented,
}

/// Converts a message. An `Any` may also have a type from the `others`.
///
/// # Errors
///
/// If the message does not fit the schema, or has a value for which protobuf's mapping has no form.
pub fn write(
    message: &[u8],
    schema: &MessageDescriptor,
    others: &[DescriptorPool],
    (dialect, layout): (Dialect, Layout),
) -> Result<Vec<u8>, Error> {
    let mut writer = Writer { dialect, layout, others, out: Vec::new(), level: 0 };
    writer.message(&[message], schema, &Place::default())?;
    if dialect == Dialect::Tool {
        return Ok(without_controls(&String::from_utf8_lossy(&writer.out)).into_bytes());
    }
    writer.out.shrink_to_fit();
    Ok(writer.out)
}

/// Escapes the control characters that JSON allows in its strings, but on which a terminal acts.
fn without_controls(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '\u{7f}'..='\u{9f}' => out += &format!("\\u{:04x}", u32::from(c)),
            _ => out.push(c),
        }
    }
    out
}

type Pieces<'m> = Vec<&'m [u8]>;

/// Finds the records of each field. Those that follow each other are one piece.
fn index<'m>(
    message: &[&'m [u8]],
    schema: &MessageDescriptor,
    at: &Place<'_>,
) -> Result<BTreeMap<u32, Pieces<'m>>, Error> {
    let mut fields = BTreeMap::<u32, Pieces<'m>>::new();
    for piece in message {
        let (mut rest, mut run) = (*piece, (0, *piece));
        while !rest.is_empty() {
            let from = rest;
            let number = Record::take(&mut rest).ok_or_else(|| at.error("the bytes are not protobuf"))?.number;
            if number == run.0 {
                fields.entry(number).or_default().pop();
            } else {
                run = (number, from);
                let oneof = schema.get_field(number).and_then(|field| field.containing_oneof());
                for other in oneof.iter().flat_map(|oneof| oneof.fields()).filter(|one| one.number() != number) {
                    fields.remove(&other.number());
                }
            }
            fields.entry(number).or_default().push(&run.1[..run.1.len() - rest.len()]);
        }
    }
    Ok(fields)
}

/// The value that counts for a field which is no list.
fn last<'m>(pieces: &[&'m [u8]], field: &Field) -> Record<'m> {
    records(pieces).filter(|record| record.number == field.number).last().unwrap_or_else(|| {
        let default = field.kind.as_enum().map_or(0, |schema| schema.default_value().number());
        Record::new(field.number, field.wire(), default as u64, &[])
    })
}

/// The value of an integer or a boolean.
fn integer(bits: u64, kind: &Kind) -> i128 {
    let unzig = |bits: u64| i128::from(bits >> 1) ^ -i128::from(bits & 1);
    match kind {
        Kind::Int32 | Kind::Sfixed32 => (bits as i32).into(),
        Kind::Int64 | Kind::Sfixed64 => (bits as i64).into(),
        Kind::Uint32 | Kind::Fixed32 => (bits as u32).into(),
        Kind::Sint32 => unzig((bits as u32).into()),
        Kind::Sint64 => unzig(bits),
        Kind::Bool => (bits != 0).into(),
        _ => bits.into(),
    }
}

fn text<'m>(bytes: &'m [u8], at: &Place<'_>) -> Result<&'m str, Error> {
    std::str::from_utf8(bytes).map_err(|_| at.error("the string is not UTF-8"))
}

fn check_wire(record: &Record<'_>, field: &Field, at: &Place<'_>) -> Result<(), Error> {
    if record.wire == field.wire() { Ok(()) } else { Err(at.error("the bytes have another type than the schema")) }
}

/// Returns true if JSON leaves the field out because it has its default value.
fn is_default(pieces: &[&[u8]], field: &Field) -> bool {
    if field.is_list || field.is_map {
        return records(pieces).all(|record| record.is_zero() && field.is_packed_in(record.wire));
    }
    let record = last(pieces, field);
    !field.has_presence && record.is_zero() && record.wire == field.wire()
}

struct Writer<'a> {
    dialect: Dialect,
    layout: Layout,
    others: &'a [DescriptorPool],
    out: Vec<u8>,
    /// How many objects and lists are open.
    level: usize,
}

impl Writer<'_> {
    fn json(&mut self, value: impl Serialize) {
        serde_json::to_writer(&mut self.out, &value).expect("strings and numbers have a form, and a Vec takes all");
    }

    fn open(&mut self, bracket: u8, at: &Place<'_>) -> Result<(), Error> {
        self.out.push(bracket);
        self.level += 1;
        if self.level <= MAX_DEPTH {
            Ok(())
        } else {
            Err(at.error(format_args!("it is nested more than {MAX_DEPTH} deep")))
        }
    }

    fn is_just_opened(&self) -> bool {
        matches!(self.out.last(), Some(b'{' | b'['))
    }

    fn new_line(&mut self) {
        if self.layout == Layout::Indented {
            self.out.push(b'\n');
            self.out.resize(self.out.len() + 2 * self.level, b' ');
        }
    }

    fn item(&mut self) {
        if !self.is_just_opened() {
            self.out.push(b',');
        }
        self.new_line();
    }

    fn key(&mut self, key: &str) {
        self.item();
        self.json(key);
        self.out.extend(if self.layout == Layout::Indented { ": " } else { ":" }.as_bytes());
    }

    fn close(&mut self, bracket: u8) {
        self.level -= 1;
        if !self.is_just_opened() {
            self.new_line();
        }
        self.out.push(bracket);
    }

    fn message(&mut self, message: &[&[u8]], schema: &MessageDescriptor, at: &Place<'_>) -> Result<(), Error> {
        let before = (self.out.len(), self.level);
        let special = match Form::of(schema) {
            Form::Object => None,
            Form::Text => Some(self.as_text(message, schema, at)),
            Form::Any => Some(self.any(message, schema, at)),
            Form::Value => Some(self.any_json(message, schema, at)),
            Form::Only(only) => {
                Some(self.field(&index(message, schema, at)?.remove(&only.number).unwrap_or_default(), &only, at))
            }
        };
        match special {
            Some(Err(error)) if error.has_no_form && self.dialect == Dialect::Tool => {
                self.out.truncate(before.0);
                self.level = before.1;
            }
            Some(result) => return result,
            None => {}
        }
        self.open(b'{', at)?;
        self.fields(message, schema, at).map(|()| self.close(b'}'))
    }

    fn as_text(&mut self, message: &[&[u8]], schema: &MessageDescriptor, at: &Place<'_>) -> Result<(), Error> {
        let mut bytes = message.concat();
        if schema.name() == "Duration" {
            // Its text has one sign, so seconds and nanoseconds must agree.
            let duration = Duration::decode(&*bytes).map_err(|error| at.error(error))?;
            if duration.nanos.unsigned_abs() < 1_000_000_000 {
                bytes = duration.normalized().encode_to_vec();
            }
        }
        let message = DynamicMessage::decode(schema.clone(), &*bytes).map_err(|error| at.error(error))?;
        serde_json::to_writer(&mut self.out, &message).map_err(|error| at.no_form(error))
    }

    /// Writes a `google.protobuf.Value`.
    fn any_json(&mut self, message: &[&[u8]], schema: &MessageDescriptor, at: &Place<'_>) -> Result<(), Error> {
        let mut fields = index(message, schema, at)?.into_iter();
        let set = fields.find_map(|(number, pieces)| Some((Field::from(&schema.get_field(number)?), pieces)));
        let Some((field, pieces)) = set else {
            self.json(());
            return Ok(());
        };
        if field.kind == Kind::Double && !f64::from_bits(last(&pieces, &field).bits).is_finite() {
            return Err(at.no_form("the number in a Value must be finite"));
        }
        self.field(&pieces, &field, at)
    }

    fn any(&mut self, message: &[&[u8]], any: &MessageDescriptor, at: &Place<'_>) -> Result<(), Error> {
        let fields = index(message, any, at)?;
        let [url, value] = [1, 2].map(|number| fields.get(&number).and_then(|pieces| records(pieces).last()));
        let [url, value] = [url, value].map(|record| record.map_or(&[][..], |record| record.bytes));
        self.open(b'{', at)?;
        if !url.is_empty() || !value.is_empty() {
            let url = text(url, at)?;
            let unknown = || at.no_form(format_args!("no schema has the type {:?}", short(url)));
            let schema = find_type(url, any, self.others).ok_or_else(unknown)?;
            self.key("@type");
            self.json(url);
            let written = if is_wrapped(&schema) {
                self.key("value");
                self.message(&[value], &schema, &at.then(Step::Field("value")))
            } else {
                self.fields(&[value], &schema, at)
            };
            // The `Any` is valid whatever its bytes are.
            written.map_err(|mut error| {
                error.has_no_form = true;
                error
            })?;
        }
        self.close(b'}');
        Ok(())
    }

    fn fields(&mut self, message: &[&[u8]], schema: &MessageDescriptor, at: &Place<'_>) -> Result<(), Error> {
        let (mut fields, has_defaults) = (index(message, schema, at)?, self.dialect == Dialect::Tool);
        require_fields(schema, self.dialect, at, |number| fields.contains_key(&number))?;
        if has_defaults {
            let plain = schema.fields().filter(|field| !crate::schema::has_presence(field));
            plain.for_each(|field| _ = fields.entry(field.number()).or_default());
        }
        for (number, pieces) in fields {
            let (declared, dialect) = (schema.get_field(number), self.dialect);
            let extension = declared.is_none().then(|| schema.get_extension(number)).flatten();
            let (field, name) = match (&declared, &extension) {
                (Some(field), _) => (Field::from(field), dialect.name(field)),
                (_, Some(field)) => (Field::from(field), field.json_name()),
                _ => continue,
            };
            if has_defaults || !is_default(&pieces, &field) {
                self.key(name);
                self.field(&pieces, &field, &at.then(Step::Field(name)))?;
            }
        }
        Ok(())
    }

    /// Writes a field, given the pieces that have its records.
    fn field(&mut self, pieces: &[&[u8]], field: &Field, at: &Place<'_>) -> Result<(), Error> {
        if let Some(entry) = field.is_map.then(|| field.entry()).flatten() {
            return self.map(pieces, field, &entry, at);
        }
        if field.is_list {
            return self.list(pieces, field, at);
        }
        let own = || records(pieces).filter(|record| record.number == field.number);
        own().try_for_each(|record| check_wire(&record, field, at))?;
        match &field.kind {
            Kind::Message(schema) => {
                self.message(&own().map(|record| record.bytes).collect::<Pieces<'_>>(), schema, at)
            }
            kind => self.value(&last(pieces, field), kind, at),
        }
    }

    fn list(&mut self, pieces: &[&[u8]], field: &Field, at: &Place<'_>) -> Result<(), Error> {
        self.open(b'[', at)?;
        let mut count = 0;
        let mut add = |record: Record<'_>| {
            let at = at.then(Step::Index(count));
            count += 1;
            check_wire(&record, field, &at)?;
            self.item();
            self.value(&record, &field.kind, &at)
        };
        for record in records(pieces) {
            if !field.is_packed_in(record.wire) {
                add(record)?;
                continue;
            }
            let mut rest = record.bytes;
            while !rest.is_empty() {
                let item = Record::take_value(field.number, field.wire(), &mut rest);
                add(item.ok_or_else(|| at.error("the list ends inside a number"))?)?;
            }
        }
        self.close(b']');
        Ok(())
    }

    fn map(&mut self, pieces: &[&[u8]], field: &Field, entry: &(Field, Field), at: &Place<'_>) -> Result<(), Error> {
        let (key_field, value_field) = entry;
        let mut entries = Pieces::new();
        for record in records(pieces) {
            check_wire(&record, field, at)?;
            let mut rest = record.bytes;
            while !rest.is_empty() {
                Record::take(&mut rest).ok_or_else(|| at.error("the bytes are not protobuf"))?;
            }
            check_wire(&last(&[record.bytes], key_field), key_field, at)?;
            entries.push(record.bytes);
        }
        // Of the entries with one key, the last counts.
        entries.reverse();
        entries.sort_by_key(|entry| key_of(entry, key_field));
        entries.dedup_by_key(|entry| key_of(entry, key_field));
        self.open(b'{', at)?;
        for entry in entries {
            let (number, bytes) = key_of(entry, key_field);
            let key = match key_field.kind {
                Kind::String => text(bytes, at)?.to_owned(),
                Kind::Bool => (number != 0).to_string(),
                _ => number.to_string(),
            };
            self.key(&key);
            self.field(&[entry], value_field, &at.then(Step::Key(&key)))?;
        }
        self.close(b'}');
        Ok(())
    }

    fn value(&mut self, record: &Record<'_>, kind: &Kind, at: &Place<'_>) -> Result<(), Error> {
        let Record { bits, bytes, .. } = *record;
        let (single, double) = (f32::from_bits(bits as u32), f64::from_bits(bits));
        match kind {
            Kind::Message(schema) => return self.message(&[bytes], schema, at),
            Kind::String => self.json(text(bytes, at)?),
            Kind::Bytes => _ = write!(self.out, "\"{}\"", Base64Display::new(bytes, &BASE64_STANDARD)),
            Kind::Bool => self.json(bits != 0),
            Kind::Float if single.is_finite() => self.json(single),
            Kind::Double if double.is_finite() => self.json(double),
            Kind::Float => self.json(not_finite(single.into())),
            Kind::Double => self.json(not_finite(double)),
            Kind::Enum(schema) if schema.full_name() == NULL_VALUE => self.json(()),
            Kind::Enum(schema) => match schema.get_value(bits as i32) {
                Some(value) => self.json(value.name()),
                None => self.json(bits as i32),
            },
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint64 | Kind::Fixed64 if !self.dialect.is_brpc() => {
                _ = write!(self.out, "\"{}\"", integer(bits, kind));
            }
            _ => self.json(integer(bits, kind)),
        }
        Ok(())
    }
}

fn key_of<'m>(entry: &'m [u8], field: &Field) -> (i128, &'m [u8]) {
    let key = last(&[entry], field);
    (integer(key.bits, &field.kind), key.bytes)
}

fn not_finite(number: f64) -> &'static str {
    match number {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}
