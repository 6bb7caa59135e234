//! Steps through the values of a JSON text.
//!
//! jiter parses the text, and serde_json decides what is JSON. They differ in half surrogate pairs, in numbers with thousands of digits
//! and in depth, which jiter refuses. Those are no faults in a value that is ignored, and elsewhere their error must name the field.

use std::borrow::Cow;

use jiter::{Jiter, Peek};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::error::Error;

/// A key, or a value that is taken as a whole.
pub(super) enum Token<'j> {
    /// A string without its quotes and escapes.
    Quoted(Cow<'j, str>),
    /// A string that has half of a surrogate pair.
    NotUnicode,
    /// The nearest `f64` to a number, and the text of that number.
    Float(f64, &'j str),
    /// The text of any other value.
    Bare(&'j str),
}

/// A position in a JSON text. After a syntax error it acts as if all lists and objects ended, and [`Self::finish`] reports the error.
pub(super) struct Cursor<'j> {
    text: &'j str,
    /// It parses the text from `offset` on.
    parser: Jiter<'j>,
    offset: usize,
    /// The first byte of the value at the cursor.
    first: Peek,
    /// The verdict on the whole text, which is sought once jiter has refused something.
    syntax: Option<serde_json::Result<()>>,
}

/// What stands for the first byte of a value where the text has none.
const NOTHING: Peek = Peek::new(0);

impl<'j> Cursor<'j> {
    /// Puts a cursor at the first value. This fails if `text` is not UTF-8.
    pub(super) fn new(text: &'j [u8]) -> Result<Self, Error> {
        let not_utf8 = |error| check_syntax(text).map_or_else(Error::new, |()| Error::new(error));
        let text = simdutf8::basic::from_utf8(text).map_err(not_utf8)?;
        let mut cursor = Self { text, parser: Jiter::new(text.as_bytes()), offset: 0, first: NOTHING, syntax: None };
        cursor.find_value();
        Ok(cursor)
    }

    /// Fails if the text is not one JSON value. The cursor must have passed that value.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        if self.parser.finish().is_err() {
            self.can_recover();
        }
        self.syntax.take().unwrap_or(Ok(())).map_err(Error::new)
    }

    /// The first byte of the value at the cursor.
    pub(super) fn first(&self) -> Peek {
        self.first
    }

    pub(super) fn position(&self) -> usize {
        self.offset + self.parser.current_index()
    }

    /// The text from the position `start` up to the cursor.
    pub(super) fn since(&self, start: usize) -> &'j str {
        &self.text[start..self.position()]
    }

    /// Moves to the value at `position`.
    pub(super) fn go_to(&mut self, position: usize) {
        self.restart(position);
        self.find_value();
    }

    fn restart(&mut self, position: usize) {
        let buffer = std::mem::replace(&mut self.parser, Jiter::new(&[])).into_tape();
        self.parser = Jiter::with_tape(&self.text.as_bytes()[position..], buffer);
        self.offset = position;
    }

    fn find_value(&mut self) {
        self.first = self.parser.peek().unwrap_or(NOTHING);
    }

    /// Returns true if the text is JSON although a parser has failed. Otherwise it moves to the end of the text.
    #[cold]
    fn can_recover(&mut self) -> bool {
        let is_json = self.syntax.get_or_insert_with(|| check_syntax(self.text.as_bytes())).is_ok();
        if !is_json {
            self.go_to(self.text.len());
        }
        is_json
    }

    /// Passes the value at the cursor, and returns its text.
    pub(super) fn skip(&mut self) -> &'j str {
        let start = self.position();
        let Ok(value) = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(&self.text[start..])) else {
            self.can_recover();
            return "";
        };
        self.restart(start + value.get().len());
        value.get()
    }

    /// Passes the value at the cursor, and returns it.
    #[inline(always)]
    pub(super) fn token(&mut self) -> Token<'j> {
        let start = self.position();
        let is_read = match self.first {
            Peek::String => match self.parser.known_str() {
                Ok(string) => return Token::Quoted(borrowed_from(self.text, string)),
                Err(_) => false,
            },
            Peek::True | Peek::False => self.parser.known_bool(self.first).is_ok(),
            Peek::Null => self.parser.known_null().is_ok(),
            Peek::Array | Peek::Object => false,
            first => first.is_num() && self.parser.known_number_bytes(first).is_ok(),
        };
        if is_read { Token::Bare(self.since(start)) } else { self.unusual_token(start) }
    }

    /// Works like [`Self::token`], but returns a number as a [`Token::Float`].
    #[inline]
    pub(super) fn float_token(&mut self) -> Token<'j> {
        let start = self.position();
        match self.first.is_num().then(|| self.parser.known_float(self.first)) {
            Some(Ok(number)) => Token::Float(number, self.since(start)),
            _ => self.token(),
        }
    }

    #[cold]
    fn unusual_token(&mut self, start: usize) -> Token<'j> {
        self.restart(start);
        let json = self.skip();
        if json.starts_with('"') { Token::NotUnicode } else { Token::Bare(json) }
    }

    /// Moves to the next item of a list, or passes the list's end and returns false. With `is_first`, the cursor is at the list.
    #[inline]
    pub(super) fn next_item(&mut self, is_first: bool) -> bool {
        match if is_first { self.parser.known_array() } else { self.parser.array_step() } {
            Ok(Some(first)) => {
                self.first = first;
                true
            }
            Ok(None) => false,
            Err(_) => {
                self.can_recover();
                false
            }
        }
    }

    /// Moves to the next value of an object and returns its key, or passes the object's end. With `is_first`, the cursor is at the object.
    #[inline(always)]
    pub(super) fn next_key(&mut self, is_first: bool) -> Option<Token<'j>> {
        let start = self.position();
        let key = if is_first { self.parser.known_object() } else { self.parser.next_key() };
        let Ok(key) = key else { return self.unusual_key(start) };
        let key = borrowed_from(self.text, key?);
        self.find_value();
        Some(Token::Quoted(key))
    }

    /// Passes the first key after `start`, which jiter has refused.
    #[cold]
    fn unusual_key(&mut self, start: usize) -> Option<Token<'j>> {
        if !self.can_recover() {
            return None;
        }
        self.restart(start + self.text[start..].find('"')?);
        self.skip();
        let end = self.position();
        self.go_to(end + self.text[end..].find(':')? + 1);
        Some(Token::NotUnicode)
    }
}

fn check_syntax(text: &[u8]) -> serde_json::Result<()> {
    serde_json::from_slice::<&RawValue>(text).map(drop)
}

/// Detaches a string from the parser. It is a part of `text` unless it had escapes.
#[inline]
fn borrowed_from<'j>(text: &'j str, string: &str) -> Cow<'j, str> {
    text.substr_range(string).map_or_else(|| string.to_owned().into(), |range| text[range].into())
}
