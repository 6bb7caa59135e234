//! Writes the values that are no messages.

use core::fmt::NumBuffer;

use base64::{Engine, prelude::BASE64_STANDARD};
use jiter::{JsonFormat, JsonWriter};

use crate::{
    dialect::Dialect,
    error::{Error, Place},
    records::Record,
    schema::{Integer, Kind},
};

pub(super) fn scalar(
    out: &mut JsonWriter<'_, impl JsonFormat>,
    record: &Record<'_>,
    kind: &Kind,
    dialect: Dialect,
    at: &Place<'_>,
) -> Result<(), Error> {
    let Record { bits, bytes, .. } = *record;
    let (single, double) = (f32::from_bits(bits as u32), f64::from_bits(bits));
    let written = match kind {
        Kind::String => out.write_str(text(bytes, at)?),
        Kind::Bytes | Kind::Message(_) => out.write_str(&BASE64_STANDARD.encode(bytes)),
        Kind::Bool => out.write_bool(bits != 0),
        Kind::Float if single.is_finite() => out.write_f32(single),
        Kind::Double if double.is_finite() => out.write_f64(double),
        Kind::Float => out.write_str(not_finite(single.into())),
        Kind::Double => out.write_str(not_finite(double)),
        Kind::Enum(schema) if schema.is_null => out.write_null(),
        Kind::Enum(schema) => match schema.names.get(&(bits as i32)) {
            Some(name) => out.write_str(name),
            None => out.write_i64((bits as i32).into()),
        },
        Kind::Integer(kind) => match (integer(bits, *kind), kind.width == 64 && !dialect.is_brpc()) {
            (number, true) => out.write_str(number.format_into(&mut NumBuffer::new())),
            (number, false) if kind.is_signed => out.write_i64(number as i64),
            (number, false) => out.write_u64(number as u64),
        },
    };
    Ok(written?)
}

/// The value of an integer whose record has these `bits`.
#[inline]
pub(super) fn integer(bits: u64, kind: Integer) -> i128 {
    let bits = if kind.width == 32 { (bits as u32).into() } else { bits };
    match kind {
        Integer { is_zigzag: true, .. } => ((bits >> 1) as i64 ^ -((bits & 1) as i64)).into(),
        Integer { is_signed: false, .. } => bits.into(),
        Integer { width: 32, .. } => (bits as i32).into(),
        _ => (bits as i64).into(),
    }
}

#[inline]
pub(super) fn text<'m>(bytes: &'m [u8], at: &Place<'_>) -> Result<&'m str, Error> {
    simdutf8::basic::from_utf8(bytes).map_err(|_| at.error("the string is not UTF-8"))
}

fn not_finite(number: f64) -> &'static str {
    match number {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}
