//! Writes the values that are no messages.

use core::fmt::NumBuffer;
use std::collections::TryReserveError;

use base64::{Engine, prelude::BASE64_STANDARD};
use jiter::{JsonFormat, JsonWriter};
use ucrpc_rpc::__private::wire::Record;

use crate::{
    dialect::Dialect,
    error::{Error, Place},
    schema::{Enum, Integer, Kind},
};

#[inline(always)]
pub(super) fn scalar(
    out: &mut JsonWriter<'_, impl JsonFormat>,
    record: &Record<'_>,
    kind: &Kind,
    dialect: Dialect,
    at: &Place<'_>,
) -> Result<(), Error> {
    let Record { bits, bytes, .. } = *record;
    let written = match kind {
        Kind::String => string(out, text(bytes, at)?),
        Kind::Bytes | Kind::Message(_) => base64(out, bytes),
        Kind::Bool => out.write_bool(bits != 0),
        Kind::Float => single(out, f32::from_bits(bits as u32)),
        Kind::Double => double(out, f64::from_bits(bits)),
        Kind::Enum(schema) => enum_value(out, bits as i32, schema, dialect),
        Kind::Integer(kind) => whole(out, bits, *kind, dialect),
    };
    Ok(written?)
}

pub(super) fn string(out: &mut JsonWriter<'_, impl JsonFormat>, text: &str) -> Result<(), TryReserveError> {
    out.write_str(text)
}

fn base64(out: &mut JsonWriter<'_, impl JsonFormat>, bytes: &[u8]) -> Result<(), TryReserveError> {
    string(out, &BASE64_STANDARD.encode(bytes))
}

fn single(out: &mut JsonWriter<'_, impl JsonFormat>, number: f32) -> Result<(), TryReserveError> {
    if number.is_finite() { out.write_f32(number) } else { string(out, not_finite(number.into())) }
}

fn double(out: &mut JsonWriter<'_, impl JsonFormat>, number: f64) -> Result<(), TryReserveError> {
    if number.is_finite() { out.write_f64(number) } else { string(out, not_finite(number)) }
}

fn enum_value(
    out: &mut JsonWriter<'_, impl JsonFormat>,
    number: i32,
    schema: &Enum,
    dialect: Dialect,
) -> Result<(), TryReserveError> {
    match schema.name(number, dialect) {
        _ if schema.is_null => out.write_null(),
        Some(name) => string(out, name),
        None => out.write_i64(number.into()),
    }
}

fn whole(
    out: &mut JsonWriter<'_, impl JsonFormat>,
    bits: u64,
    kind: Integer,
    dialect: Dialect,
) -> Result<(), TryReserveError> {
    let number = integer(bits, kind);
    if kind.width == 64 && !dialect.is_brpc() {
        string(out, number.format_into(&mut NumBuffer::new()))
    } else if kind.is_signed {
        out.write_i64(number as i64)
    } else {
        out.write_u64(number as u64)
    }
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
