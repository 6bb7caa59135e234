//! From a serialized message to JSON.
//!
//! Records may come in any order, and later ones override or extend earlier ones. So the writer first steps over the records of a
//! message, without looking into them, and then converts those that count. Besides the output, it holds only where the fields of the open
//! messages are, and the entries of an open map.
//!
//! A group has no length, so stepping over one also steps over the groups directly within it. prost allows 100 levels of those.

mod index;
mod map;
mod scalar;
mod well_known;
mod writer;

use jiter::{CompactFormat, JsonFormat, JsonWriter, PrettyFormat};
use prost_reflect::{DescriptorPool, MessageDescriptor};

use self::{index::Index, writer::Writer};
use crate::{
    dialect::Dialect,
    error::{Error, Place},
    schema::pools::{Others, schema_of},
};

/// The first allocation for the JSON has room for the whole message as base64, and this many more bytes for a few keys.
const SPARE: usize = 256;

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
    let mut json = match layout {
        Layout::Line => formatted(message, schema, others, dialect, CompactFormat),
        Layout::Indented => formatted(message, schema, others, dialect, PrettyFormat::new(2)),
    }?;
    if dialect == Dialect::Tool {
        return Ok(without_controls(&String::from_utf8_lossy(&json)).into_bytes());
    }
    json.shrink_to_fit();
    Ok(json)
}

fn formatted(
    message: &[u8],
    descriptor: &MessageDescriptor,
    others: &[DescriptorPool],
    dialect: Dialect,
    format: impl JsonFormat,
) -> Result<Vec<u8>, Error> {
    let schema = &*schema_of(descriptor.parent_pool());
    let others = &Others::new(others);
    let mut json = Vec::with_capacity(message.len() + message.len() / 3 + SPARE);
    let out = JsonWriter::with_format(&mut json, format);
    let mut writer = Writer { out, index: &mut Index::new(), schema, others, dialect, level: 0 };
    writer.whole_message(message, schema.described_by(descriptor), &Place::default())?;
    writer.out.finish();
    Ok(json)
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
