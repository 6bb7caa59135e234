//! From JSON to a serialized message.
//!
//! Each value is converted when the parser reaches it. The result does not depend on the order of an object's keys: when the object
//! ends, its records are put into the order of their numbers, and one of its faults is chosen in a fixed order.

mod any;
mod cursor;
mod faults;
mod lookahead;
mod map;
mod numbers;
mod object;
mod output;
mod reader;
mod scalar;

use prost_reflect::{DescriptorPool, MessageDescriptor};
use serde_json::value::RawValue;

use self::{cursor::Cursor, faults::Fault, reader::Reader};
use crate::{
    dialect::Dialect,
    error::{Error, Place},
    schema::pools::{Others, schema_of},
};

/// Converts one JSON value to a serialized message. An `Any` may also have a type from the `others`.
///
/// # Errors
///
/// If the text is no JSON, or does not fit the schema.
pub fn read(
    text: &[u8],
    schema: &MessageDescriptor,
    others: &[DescriptorPool],
    dialect: Dialect,
) -> Result<Vec<u8>, Error> {
    let text = text.trim_prefix("\u{feff}".as_bytes());
    let is_empty = text.trim_ascii().is_empty() && dialect != Dialect::Tool;
    let tables = schema_of(schema.parent_pool());
    let others = Others::new(others);
    let message = tables.described_by(schema);
    let at = Place::default();
    let mut explained = Fault::FIRST;
    // This runs a second time only if the fault that counts is not the first one that was met.
    loop {
        let json = Cursor::new(if is_empty { b"{}" } else { text })?;
        let mut reader = Reader::new(json, &tables, &others, dialect, explained);
        let done = if is_empty { reader.fields(message, false, &at) } else { reader.message(message, &at) };
        reader.json.finish()?;
        match done {
            Ok(()) => return Ok(reader.out.finish()),
            Err(fault) => match reader.faults.explanation(fault) {
                Some(error) => return Err(error),
                None => explained = fault,
            },
        }
    }
}

/// Splits a text into the JSON values that follow each other in it.
pub fn values(text: &str) -> impl Iterator<Item = Result<&str, Error>> {
    let values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    values.map(|value| value.map(RawValue::get).map_err(Error::new))
}
