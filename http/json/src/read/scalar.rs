//! Reads the values that are no messages.

use std::{borrow::Cow, fmt};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, general_purpose::PAD},
};

use super::{cursor::Token, numbers};
use crate::{
    error::{Error, Place, short},
    schema::{Enum, Integer, Kind},
};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why a value does not fit its type.
#[derive(Clone, Copy)]
pub(super) enum Wrong<'a> {
    /// It is not what this text names, such as "a list".
    IsNot(&'static str),
    TooLarge,
    OutOfRange(Integer),
    NoValueOf(&'a Enum),
}

impl Wrong<'_> {
    pub(super) const NOT_UNICODE: Self = Self::IsNot("Unicode");

    /// The error for the value whose text is `json`.
    pub(super) fn error(self, json: &str, at: &Place<'_>) -> Error {
        let json = short(json);
        at.error(fmt::from_fn(|f| match self {
            Self::IsNot(what) => write!(f, "{json} is not {what}"),
            Self::TooLarge => write!(f, "{json} is too large"),
            Self::OutOfRange(Integer { width, is_signed, .. }) => {
                write!(f, "{json} does not fit into {width} bits {} a sign", if is_signed { "with" } else { "without" })
            }
            Self::NoValueOf(schema) => write!(f, "{} has no value {json}", schema.full_name),
        }))
    }
}

/// Reads a value that is no message, and returns the `bits` and the `bytes` of its record.
#[inline(always)]
pub(super) fn scalar<'t, 'k>(token: &'t Token<'_>, kind: &'k Kind) -> Result<(u64, Cow<'t, [u8]>), Wrong<'k>> {
    let (text, is_quoted) = match token {
        Token::Quoted(text) => (&**text, true),
        Token::Bare(text) | Token::Float(_, text) => (*text, false),
        Token::NotUnicode => return Err(Wrong::NOT_UNICODE),
    };
    let double = || if let Token::Float(number, _) = token { Some(*number) } else { text.parse().ok() };
    // Only a string may stand for infinity.
    let float = |read: Option<(u64, bool)>| match read {
        Some((_, true)) if !is_quoted => Err(Wrong::TooLarge),
        read => read.map(|(bits, _)| bits).ok_or(Wrong::IsNot("a number")),
    };
    let bits = match kind {
        Kind::String => return Ok((0, string(token)?.as_bytes().into())),
        Kind::Bytes => return Ok((0, bytes(string(token)?).ok_or(Wrong::IsNot("base64"))?.into())),
        Kind::Double => float(double().map(|it| (it.to_bits(), it.is_infinite())))?,
        Kind::Float => {
            float(double().and_then(|it| single(it, text)).map(|it| (it.to_bits().into(), it.is_infinite())))?
        }
        Kind::Integer(kind) => integer(text, *kind)?,
        Kind::Bool => text.parse::<bool>().ok().filter(|_| !is_quoted).ok_or(Wrong::IsNot("true or false"))?.into(),
        Kind::Enum(schema) => enum_number(text, is_quoted, schema).ok_or(Wrong::NoValueOf(schema))? as u64,
        Kind::Message(_) => return Err(Wrong::IsNot("an object")),
    };
    Ok((bits, Cow::Borrowed(&[])))
}

pub(super) fn string<'t>(token: &'t Token<'_>) -> Result<&'t str, Wrong<'static>> {
    match token {
        Token::Quoted(text) => Ok(text),
        Token::NotUnicode => Err(Wrong::NOT_UNICODE),
        Token::Bare(_) | Token::Float(..) => Err(Wrong::IsNot("a string")),
    }
}

/// Returns the nearest `f32` to the number `text`, whose nearest `f64` is `double`.
///
/// Rounding twice goes wrong only if `double` lies halfway between two `f32`, and then the digits must decide. The same is done for NaN
/// and for subnormal numbers, in which other bits mark the halfway point.
#[inline]
fn single(double: f64, text: &str) -> Option<f32> {
    const DROPPED_BITS: u32 = f64::MANTISSA_DIGITS - f32::MANTISSA_DIGITS;
    let is_halfway = double.to_bits().trailing_zeros() == DROPPED_BITS - 1;
    let is_plain = double == 0.0 || (double.abs() >= f32::MIN_POSITIVE.into() && !is_halfway);
    if is_plain { Some(double as f32) } else { text.parse().ok() }
}

fn integer(text: &str, kind: Integer) -> Result<u64, Wrong<'static>> {
    let number = numbers::integer(text).ok_or(Wrong::IsNot("an integer"))?;
    let fits = match (kind.width, kind.is_signed) {
        (32, true) => i32::try_from(number).is_ok(),
        (32, false) => u32::try_from(number).is_ok(),
        (_, true) => i64::try_from(number).is_ok(),
        (_, false) => u64::try_from(number).is_ok(),
    };
    if !fits {
        return Err(Wrong::OutOfRange(kind));
    }
    Ok(if kind.is_zigzag { (number << 1) ^ (number >> 127) } else { number } as u64)
}

/// Reads base64 in either alphabet, also with the line breaks that the program `base64` writes.
fn bytes(text: &str) -> Option<Vec<u8>> {
    let standard = |letter| match letter {
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        _ => Some(letter).filter(|letter| !letter.is_ascii_whitespace()),
    };
    BASE64.decode(text).or_else(|_| BASE64.decode(text.bytes().filter_map(standard).collect::<Vec<_>>())).ok()
}

fn enum_number(text: &str, is_quoted: bool, schema: &Enum) -> Option<i32> {
    let named =
        if is_quoted { schema.numbers.get(text).copied() } else { (schema.is_null && text == "null").then_some(0) };
    named.or_else(|| numbers::integer(text)?.try_into().ok().filter(|number| schema.takes(*number)))
}

/// Returns true if a newer version of an enum could have this value.
pub(super) fn may_be_enum(token: &Token<'_>) -> bool {
    match token {
        Token::Quoted(_) => true,
        Token::Bare(text) => numbers::integer(text).is_some_and(|number| i32::try_from(number).is_ok()),
        Token::Float(..) | Token::NotUnicode => false,
    }
}
