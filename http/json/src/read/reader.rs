//! The state of one reading, and the conversion of each form of value.

use std::{borrow::Cow, fmt, ops::Range};

use jiter::Peek;
use prost::{Message as _, encoding::WireType};
use prost_reflect::DynamicMessage;
use ucrpc_rpc::__private::wire::Record;

use super::{
    cursor::{Cursor, Token},
    faults::{Fault, Faults},
    lookahead::Lookahead,
    output::Output,
    scalar::{Wrong, may_be_enum, scalar, string},
};
use crate::{
    dialect::Dialect,
    error::{Error, Place, Step, short},
    schema::{Field, Form, Kind, Message, Schema, pools::Others},
};

/// How many messages may lie around a nested one. prost decodes no more.
const MAX_NESTING: usize = 100;

/// The bytes of output that are allocated at first. Most requests need no more.
const FIRST_CAPACITY: usize = 256;

/// A key that an open object has, and what has become of its last value.
pub(super) struct Member {
    /// The position of the key among those that the object may have.
    pub(super) rank: usize,
    /// Where the output has its records.
    pub(super) span: Range<usize>,
    /// It is `None` if the value sets no field.
    pub(super) done: Option<Result<(), Fault>>,
}

/// Converts JSON. A function that reads the value at the cursor passes all of it, even if it fails.
pub(super) struct Reader<'a> {
    pub(super) json: Cursor<'a>,
    pub(super) lookahead: Lookahead,
    pub(super) out: Output,
    pub(super) faults: Faults,
    /// The members of all open objects. Those of the innermost one come last.
    pub(super) members: Vec<Member>,
    /// The schema of the message that is being read.
    pub(super) schema: &'a Schema,
    pub(super) others: &'a Others<'a>,
    pub(super) dialect: Dialect,
    /// How many messages lie around the one that is being read.
    nesting: usize,
    /// The lenient dialect has ignored an unknown value of an enum.
    has_ignored: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        json: Cursor<'a>,
        schema: &'a Schema,
        others: &'a Others<'a>,
        dialect: Dialect,
        explained: Fault,
    ) -> Self {
        Self {
            json,
            lookahead: Lookahead::default(),
            out: Output::with_capacity(FIRST_CAPACITY),
            faults: Faults::new(explained),
            members: Vec::new(),
            schema,
            others,
            dialect,
            nesting: 0,
            has_ignored: false,
        }
    }

    pub(super) fn fail(&mut self, at: &Place<'_>, reason: impl fmt::Display) -> Fault {
        self.faults.add(|| at.error(reason))
    }

    /// Fails with a fault that only the lenient dialect ignores.
    fn doubt(&mut self, explain: impl FnOnce() -> Error) -> Result<(), Fault> {
        if self.dialect == Dialect::Lenient {
            return Ok(());
        }
        Err(self.faults.add(|| {
            let mut error = explain();
            error.is_ignorable = true;
            error
        }))
    }

    pub(super) fn given_twice(&mut self, at: &Place<'_>) -> Result<(), Fault> {
        self.doubt(|| Error::new(format_args!("{at} is given twice")))
    }

    /// Refuses the `key`, if there is one, as unknown in the object at `at`, whose type is named `within`.
    pub(super) fn unknown(&mut self, key: Option<&str>, within: &str, at: &Place<'_>) -> Result<(), Fault> {
        let Some(key) = key else { return Ok(()) };
        self.doubt(|| Error::new(format_args!("there is no field {} in {within}", at.then(Step::Field(key)))))
    }

    /// Refuses the value that lies between the position `start` and the cursor.
    fn refuse(&mut self, start: usize, wrong: Wrong<'_>, at: &Place<'_>) -> Fault {
        let json = self.json.since(start);
        self.faults.add(|| wrong.error(json, at))
    }

    /// Passes and refuses the value at the cursor, because it is not `what` it should be.
    fn is_not(&mut self, what: &'static str, at: &Place<'_>) -> Fault {
        let json = self.json.skip();
        self.faults.add(|| Wrong::IsNot(what).error(json, at))
    }

    /// Reads a message within the current one, or an entry of a map. The tool leaves the limit to its server.
    pub(super) fn nested(
        &mut self,
        at: &Place<'_>,
        read: impl FnOnce(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        if self.nesting == MAX_NESTING && self.dialect != Dialect::Tool {
            self.json.skip();
            let reason = "each level of a Struct takes three messages, and these are nested more than";
            return Err(self.fail(at, format_args!("{reason} {MAX_NESTING} deep")));
        }
        self.nesting += 1;
        let done = read(self);
        self.nesting -= 1;
        done
    }

    /// Fails if a list or an object at `at` is too deep. The limit bounds the stack.
    pub(super) fn check_depth(&mut self, at: &Place<'_>) -> Result<(), Fault> {
        let most = if self.dialect == Dialect::Tool { 128 } else { 60 };
        if at.depth < most { Ok(()) } else { Err(self.fail(at, format_args!("it is nested more than {most} deep"))) }
    }

    /// Calls `read` with the cursor at each item of a list, until that fails.
    pub(super) fn each_item(
        &mut self,
        at: &Place<'_>,
        mut read: impl FnMut(&mut Self, &Place<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.check_depth(at).inspect_err(|_| _ = self.json.skip())?;
        if self.json.first() != Peek::Array {
            return Err(self.is_not("a list", at));
        }
        let mut index = 0;
        let mut done = Ok(());
        while self.json.next_item(index == 0) {
            match done {
                Ok(()) => done = read(self, &at.then(Step::Index(index))),
                Err(_) => _ = self.json.skip(),
            }
            index += 1;
        }
        done
    }

    /// Calls `read` with each key of an object, and with the cursor at its value.
    pub(super) fn each_key(
        &mut self,
        at: &Place<'_>,
        mut read: impl FnMut(&mut Self, Cow<'a, str>),
    ) -> Result<(), Fault> {
        self.check_depth(at).inspect_err(|_| _ = self.json.skip())?;
        if self.json.first() != Peek::Object {
            return Err(self.is_not("an object", at));
        }
        let start = self.json.position();
        let mut is_first = true;
        let mut is_unicode = true;
        while let Some(key) = self.json.next_key(std::mem::take(&mut is_first)) {
            if let Token::Quoted(key) = key {
                read(self, key);
            } else {
                is_unicode = false;
                self.json.skip();
            }
        }
        if is_unicode { Ok(()) } else { Err(self.refuse(start, Wrong::IsNot("an object"), at)) }
    }

    /// Reads a message in the form of its type, and writes its records.
    pub(super) fn message(&mut self, message: &'a Message, at: &Place<'_>) -> Result<(), Fault> {
        let only = match message.form {
            Form::Object => return self.fields(message, false, at),
            Form::Any => return self.any(message, at),
            Form::Text => return self.text(message, at),
            // brpc's list of entries is no form of a `Struct`.
            Form::Only if message.fields[0].is_map && self.json.first() != Peek::Object => {
                return Err(self.is_not("an object", at));
            }
            Form::Only => &message.fields[0],
            Form::Value => {
                let name = match self.json.first() {
                    Peek::Null => "null_value",
                    Peek::String => "string_value",
                    Peek::True | Peek::False => "bool_value",
                    Peek::Object => "struct_value",
                    Peek::Array => "list_value",
                    _ => "number_value",
                };
                let Some(rank) = message.ranks.get(name) else {
                    self.json.skip();
                    return Err(self.fail(at, "the schema of Value is incomplete"));
                };
                &message.fields[message.keys[*rank].slot]
            }
        };
        self.field(only, at)
    }

    /// Reads a message whose form is a string.
    fn text(&mut self, message: &Message, at: &Place<'_>) -> Result<(), Fault> {
        let start = self.json.position();
        let token = self.json.token();
        let text = string(&token).map_err(|wrong| self.refuse(start, wrong, at))?;
        let exact = match lost_precision(text, message) {
            Some(why) => Err(serde::de::Error::custom(why)),
            None => Ok(serde::de::value::StrDeserializer::<serde_json::Error>::new(text)),
        };
        let read =
            exact.and_then(|text| DynamicMessage::deserialize(message.descriptor.clone(), text)).map_err(|why| {
                let json = self.json.since(start);
                let name = message.descriptor.name();
                self.faults.add(|| at.error(format_args!("{} is not a {name}: {why}", short(json))))
            })?;
        self.out.put_records(&read.encode_to_vec());
        Ok(())
    }

    /// Passes a `null` that leaves `field` unset, and returns true if there is one.
    #[inline(always)]
    pub(super) fn skip_absent(&mut self, field: &Field) -> bool {
        let is_absent = self.json.first() == Peek::Null && !field.takes_null;
        if is_absent {
            self.json.token();
        }
        is_absent
    }

    /// Reads all values of a field.
    #[inline(always)]
    pub(super) fn field(&mut self, field: &'a Field, at: &Place<'_>) -> Result<(), Fault> {
        if field.is_repeated() { self.repeated(field, at) } else { self.value(field, at) }
    }

    /// As [`Self::field`], but returns `None` if the field stays unset, because its one value is unknown to its enum and is ignored.
    #[inline(always)]
    pub(super) fn field_if_known(&mut self, field: &'a Field, at: &Place<'_>) -> Option<Result<(), Fault>> {
        self.has_ignored = false;
        let done = self.field(field, at);
        let is_unset = self.has_ignored && !field.is_repeated() && matches!(field.kind, Kind::Enum(_));
        (!is_unset).then_some(done)
    }

    #[inline(never)]
    fn repeated(&mut self, field: &'a Field, at: &Place<'_>) -> Result<(), Fault> {
        if (field.is_map || self.json.first() == Peek::Object)
            && let Some(entry) = self.schema.entry(field)
        {
            return self.map(field, entry, at);
        }
        let packed = field.is_packed.then(|| self.out.open(field.number, WireType::LengthDelimited));
        self.each_item(at, |reader, at| reader.value(field, at))?;
        if let Some(packed) = packed {
            self.out.close(packed, false);
        }
        Ok(())
    }

    /// Reads one value of a field.
    fn value(&mut self, field: &'a Field, at: &Place<'_>) -> Result<(), Fault> {
        if let Kind::Message(id) = field.kind {
            let message = self.schema.message(id);
            let record = self.out.open(field.number, field.wire);
            self.nested(at, |reader| reader.message(message, at))?;
            self.out.close(record, field.is_list || field.has_presence);
            return Ok(());
        }
        let start = self.json.position();
        let is_float = matches!(field.kind, Kind::Double | Kind::Float);
        let token = if is_float { self.json.float_token() } else { self.json.token() };
        match scalar(&token, &field.kind) {
            Ok((bits, bytes)) => self.put(field, bits, &bytes),
            Err(wrong @ Wrong::NoValueOf(_)) if may_be_enum(&token) => {
                let json = self.json.since(start);
                self.doubt(|| wrong.error(json, at))?;
                self.has_ignored = true;
            }
            Err(wrong) => return Err(self.refuse(start, wrong, at)),
        }
        Ok(())
    }

    /// Writes a value that is no message, unless it is a default that the wire leaves out.
    #[inline(always)]
    pub(super) fn put(&mut self, field: &Field, bits: u64, bytes: &[u8]) {
        let record = Record::new(field.number, field.wire, bits, bytes);
        if field.is_packed {
            self.out.put_value(&record);
        } else if field.is_list || field.has_presence || !record.is_zero() {
            self.out.put(&record);
        }
    }
}

/// Why the `text` of a `Timestamp` or a `Duration` has no exact value. prost-reflect would cut it instead.
fn lost_precision(text: &str, message: &Message) -> Option<&'static str> {
    let name = message.descriptor.name();
    let decimals = text.split_once('.').map_or(0, |(_, rest)| rest.bytes().take_while(u8::is_ascii_digit).count());
    if name != "FieldMask" && decimals > 9 {
        Some("it has more than nine decimals")
    } else {
        (name == "Timestamp" && text.get("YYYY-MM-DDThh:mm".len()..).is_some_and(|rest| rest.starts_with(":60")))
            .then_some("it has a leap second")
    }
}
