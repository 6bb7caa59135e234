//! From JSON to a serialized message.
//!
//! serde_json checks the syntax, and splits one object or list at a time into the texts of its parts. So numbers keep all
//! their digits, and `@type` may come last.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, general_purpose::PAD},
};
use prost::{Message, encoding::WireType};
use prost_reflect::{DescriptorPool, DynamicMessage, EnumDescriptor, Kind, MessageDescriptor};
use serde::{
    Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::{
    error::{Error, Place, Step, short},
    numbers,
    records::Record,
    schema::{Dialect, EMPTY, Field, Form, NULL_VALUE, find_type, is_wrapped, require_fields},
};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// How many messages may lie around a nested one. prost decodes no more.
const MAX_NESTING: usize = 100;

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
    let mut reader = Reader { dialect, others, nesting: 0 };
    if text.trim_ascii().is_empty() && dialect != Dialect::Tool {
        return reader.fields(&Members::new(), schema, &Place::default());
    }
    let json: &RawValue = serde_json::from_slice(text).map_err(Error::new)?;
    reader.message(json.get(), schema, &Place::default())
}

/// Splits a text into the JSON values that follow each other in it.
pub fn values(text: &str) -> impl Iterator<Item = Result<&str, Error>> {
    let values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    values.map(|value| value.map(RawValue::get).map_err(Error::new))
}

/// The keys of an object, and their values as JSON.
type Members<'j> = BTreeMap<String, &'j str>;

/// Reads an object, and the first key that it has twice.
struct Object;

impl<'j> Visitor<'j> for Object {
    type Value = (Members<'j>, Option<String>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let (mut members, mut twice) = (Members::new(), None);
        while let Some((key, value)) = entries.next_entry::<String, &RawValue>()? {
            if twice.is_none() && members.contains_key(&key) {
                twice = Some(key.clone());
            }
            members.insert(key, value.get());
        }
        Ok((members, twice))
    }
}

/// All its functions take JSON whose syntax is known to be right, without space around it.
struct Reader<'a> {
    dialect: Dialect,
    others: &'a [DescriptorPool],
    /// How many messages lie around the one that is being read.
    nesting: usize,
}

impl Reader<'_> {
    /// Fails with a fault that only the lenient dialect ignores.
    fn doubt(&self, fault: fmt::Arguments<'_>) -> Result<(), Error> {
        if self.dialect == Dialect::Lenient {
            return Ok(());
        }
        let mut error = Error::new(fault);
        error.is_ignorable = true;
        Err(error)
    }

    fn given_twice(&self, at: &Place<'_>) -> Result<(), Error> {
        self.doubt(format_args!("{at} is given twice"))
    }

    /// Reads a message within the current one, or an entry of a map. The tool leaves the limit to its server.
    fn nested<T>(&mut self, at: &Place<'_>, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.nesting == MAX_NESTING && self.dialect != Dialect::Tool {
            return Err(at.error(format_args!(
                "each level of a Struct takes three messages, and these are nested more than {MAX_NESTING} deep"
            )));
        }
        self.nesting += 1;
        let result = read(self);
        self.nesting -= 1;
        result
    }

    /// Each level is scanned once more than its parent, so the depth bounds the time as well as the stack.
    fn check_depth(&self, at: &Place<'_>) -> Result<(), Error> {
        let most = if self.dialect == Dialect::Tool { 128 } else { 60 };
        if at.depth < most { Ok(()) } else { Err(at.error(format_args!("it is nested more than {most} deep"))) }
    }

    fn members<'j>(&mut self, json: &'j str, at: &Place<'_>) -> Result<Members<'j>, Error> {
        self.check_depth(at)?;
        let object = serde_json::Deserializer::from_str(json).deserialize_map(Object);
        let (members, twice) = object.map_err(|_| is_not(json, "an object", at))?;
        if let Some(key) = twice {
            self.given_twice(&at.then(Step::Field(&key)))?;
        }
        Ok(members)
    }

    fn items<'j>(&self, json: &'j str, at: &Place<'_>) -> Result<Vec<&'j RawValue>, Error> {
        self.check_depth(at)?;
        serde_json::from_str(json).map_err(|_| is_not(json, "a list", at))
    }

    fn message(&mut self, json: &str, schema: &MessageDescriptor, at: &Place<'_>) -> Result<Vec<u8>, Error> {
        let only = match Form::of(schema) {
            Form::Object => return self.members(json, at).and_then(|members| self.fields(&members, schema, at)),
            Form::Any => return self.any(json, schema, at),
            Form::Text => {
                let text = serde_json::Value::String(string(json, at)?);
                let wrong = |why| at.error(format_args!("{} is not a {}: {why}", short(json), schema.name()));
                return Ok(DynamicMessage::deserialize(schema.clone(), text).map_err(wrong)?.encode_to_vec());
            }
            // brpc's list of entries is no form of a `Struct`.
            Form::Only(only) if only.is_map && !json.starts_with('{') => return Err(is_not(json, "an object", at)),
            Form::Only(only) => only,
            Form::Value => {
                let name = match json.as_bytes().first() {
                    Some(b'n') => "null_value",
                    Some(b'"') => "string_value",
                    Some(b't' | b'f') => "bool_value",
                    Some(b'{') => "struct_value",
                    Some(b'[') => "list_value",
                    _ => "number_value",
                };
                (&schema.get_field_by_name(name).ok_or_else(|| at.error("the schema of Value is incomplete"))?).into()
            }
        };
        let mut out = Vec::new();
        self.field(json, &only, at, &mut out).map(|()| out)
    }

    fn any(&mut self, json: &str, any: &MessageDescriptor, at: &Place<'_>) -> Result<Vec<u8>, Error> {
        let (mut members, mut out) = (self.members(json, at)?, Vec::new());
        if members.is_empty() {
            return Ok(out);
        }
        let url = members.remove("@type").ok_or_else(|| at.error("an Any needs the key @type"))?;
        let url = string(url, &at.then(Step::Field("@type")))?;
        let unknown =
            || at.error(format_args!("no schema has the type {}", short(url.rsplit('/').next().unwrap_or(""))));
        let schema = find_type(&url, any, self.others).ok_or_else(unknown)?;
        // Some libraries, such as prost-reflect, write a value for `Empty`.
        let value = if is_wrapped(&schema) || schema.full_name() == EMPTY {
            let value = members.remove("value").or((schema.full_name() == EMPTY).then_some("{}"));
            let value = value.ok_or_else(|| at.error(format_args!("an Any with a {} needs a value", schema.name())))?;
            members.keys().try_for_each(|key| self.unknown(any.full_name(), &at.then(Step::Field(key))))?;
            self.message(value, &schema, &at.then(Step::Field("value")))?
        } else {
            self.fields(&members, &schema, at)?
        };
        Record::new(1, WireType::LengthDelimited, 0, url.as_bytes()).put(&mut out);
        if !value.is_empty() {
            Record::new(2, WireType::LengthDelimited, 0, &value).put(&mut out);
        }
        Ok(out)
    }

    fn unknown(&self, within: &str, at: &Place<'_>) -> Result<(), Error> {
        self.doubt(format_args!("there is no field {at} in {within}"))
    }

    fn fields(&mut self, members: &Members<'_>, schema: &MessageDescriptor, at: &Place<'_>) -> Result<Vec<u8>, Error> {
        let mut out = Vec::new();
        let done = self.given(members, schema, at).and_then(|given| {
            given
                .values()
                .try_for_each(|(field, key, json)| self.field(json, field, &at.then(Step::Field(key)), &mut out))
        });
        done.map(|()| out).map_err(|mut error| {
            error.message.get_or_insert_with(|| schema.clone());
            error
        })
    }

    /// The fields that an object sets, by their numbers, with their keys and values.
    fn given<'m>(
        &mut self,
        members: &'m Members<'_>,
        schema: &MessageDescriptor,
        at: &Place<'_>,
    ) -> Result<BTreeMap<u32, (Field, &'m str, &'m str)>, Error> {
        let mut given = BTreeMap::<_, (Field, _, _)>::new();
        for (key, json) in members {
            let at = at.then(Step::Field(key));
            let field = schema.get_field_by_json_name(key).or_else(|| schema.get_field_by_name(key));
            let extension = || schema.get_extension_by_json_name(key).as_ref().map(Field::from);
            let Some(field) = field.as_ref().map(Field::from).or_else(extension) else {
                self.unknown(schema.full_name(), &at)?;
                continue;
            };
            if is_absent(json, &field) {
                continue;
            }
            if given.contains_key(&field.number) {
                self.given_twice(&at)?;
            } else if let Some(oneof) = &field.oneof
                && let Some((_, other, _)) = oneof.fields().find_map(|one| given.get(&one.number()))
            {
                return Err(at.error(format_args!("{other} is set, too, and both are in the oneof {}", oneof.name())));
            }
            given.insert(field.number, (field, key.as_str(), *json));
        }
        require_fields(schema, self.dialect, at, |number| given.contains_key(&number))?;
        Ok(given)
    }

    fn field(&mut self, json: &str, field: &Field, at: &Place<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        if !field.is_list && !field.is_map {
            return self.value(json, field, at, out);
        }
        if let Some(entry) = (field.is_map || json.starts_with('{')).then(|| field.entry()).flatten() {
            return self.map(json, field, &entry, at, out);
        }
        let mut packed = Vec::new();
        for (index, item) in self.items(json, at)?.into_iter().enumerate() {
            let at = at.then(Step::Index(index));
            self.value(item.get(), field, &at, if field.is_packed { &mut packed } else { &mut *out })?;
        }
        if !packed.is_empty() {
            Record::new(field.number, WireType::LengthDelimited, 0, &packed).put(out);
        }
        Ok(())
    }

    fn map(
        &mut self,
        json: &str,
        field: &Field,
        (key_field, value_field): &(Field, Field),
        at: &Place<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let entries = if json.starts_with('[') { self.listed(json, at)? } else { self.members(json, at)? };
        // Different texts may mean the same number, such as `1` and `1.0`.
        let mut numbers = BTreeSet::new();
        for (key, json) in entries {
            let (at, mut entry) = (at.then(Step::Key(&key)), Vec::new());
            let is_literal = key_field.kind == Kind::Bool && matches!(&*key, "true" | "false");
            let key = if is_literal { key.clone() } else { serde_json::Value::from(key.as_str()).to_string() };
            if key_field.kind != Kind::String && !numbers.insert(bits(&key, &key_field.kind, &at)?) {
                self.given_twice(&at)?;
            }
            self.nested(&at, |reader| {
                reader.value(&key, key_field, &at, &mut entry)?;
                if !field.is_map && is_absent(json, value_field) {
                    return Ok(());
                }
                reader.field(json, value_field, &at, &mut entry)
            })?;
            Record::new(field.number, field.wire(), 0, &entry).put(out);
        }
        Ok(())
    }

    /// Reads brpc's form of a map: a list of objects with `key` and `value`.
    fn listed<'j>(&mut self, json: &'j str, at: &Place<'_>) -> Result<Members<'j>, Error> {
        let mut entries = Members::new();
        for (index, item) in self.items(json, at)?.into_iter().enumerate() {
            let inner = at.then(Step::Index(index));
            let members = self.members(item.get(), &inner)?;
            let entry = members.get("key").filter(|key| !key.starts_with(['n', '[', '{'])).zip(members.get("value"));
            let (key, value) = entry.ok_or_else(|| inner.error("each entry of a map needs a key and a value"))?;
            let mut others = members.keys().filter(|name| !matches!(name.as_str(), "key" | "value"));
            others.try_for_each(|name| self.unknown("an entry of a map", &inner.then(Step::Field(name))))?;
            let key = unquoted(key, &inner)?;
            if entries.insert(key.clone(), value).is_some() {
                self.given_twice(&at.then(Step::Key(&key)))?;
            }
        }
        Ok(entries)
    }

    /// Writes one value of a field. That of a packed list has no key.
    fn value(&mut self, json: &str, field: &Field, at: &Place<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        let (bits, bytes) = match &field.kind {
            Kind::Message(schema) => (0, self.nested(at, |reader| reader.message(json, schema, at))?),
            Kind::String => (0, string(json, at)?.into_bytes()),
            Kind::Bytes => (0, bytes(json, at)?),
            kind => (bits(json, kind, at)?, Vec::new()),
        };
        let record = Record::new(field.number, field.wire(), bits, &bytes);
        if field.is_packed {
            record.put_value(out);
        } else if field.is_list || field.has_presence || !record.is_zero() {
            record.put(out);
        }
        Ok(())
    }
}

/// What the wire has for a number, a boolean or an enum.
fn bits(json: &str, kind: &Kind, at: &Place<'_>) -> Result<u64, Error> {
    let text = unquoted(json, at)?;
    // Only a string may stand for infinity.
    let float = |read: Option<(u64, bool)>| match read {
        Some((_, true)) if !json.starts_with('"') => Err(at.error(format_args!("{} is too large", short(json)))),
        read => read.map(|(bits, _)| bits).ok_or_else(|| is_not(json, "a number", at)),
    };
    let (is_signed, width) = match kind {
        Kind::Double => return float(text.parse().ok().map(|it: f64| (it.to_bits(), it.is_infinite()))),
        Kind::Float => return float(text.parse().ok().map(|it: f32| (it.to_bits().into(), it.is_infinite()))),
        Kind::Bool => return json.parse::<bool>().map(u64::from).map_err(|_| is_not(json, "true or false", at)),
        Kind::Enum(schema) => return enum_number(json, schema, at).map(|number| number as u64),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => (true, 32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => (true, 64),
        Kind::Uint32 | Kind::Fixed32 => (false, 32),
        _ => (false, 64),
    };
    let number = numbers::integer(&text).ok_or_else(|| is_not(json, "an integer", at))?;
    let (least, sign) = if is_signed { (-1_i128 << (width - 1), "with") } else { (0, "without") };
    if !(least..least + (1 << width)).contains(&number) {
        return Err(at.error(format_args!("{} does not fit into {width} bits {sign} a sign", short(json))));
    }
    Ok(if matches!(kind, Kind::Sint32 | Kind::Sint64) { (number << 1) ^ (number >> 127) } else { number } as u64)
}

/// `null` leaves a field unset, unless it is a value of the field's type.
fn is_absent(json: &str, field: &Field) -> bool {
    let takes_null = match &field.kind {
        Kind::Message(schema) => matches!(Form::of(schema), Form::Value),
        kind => kind.as_enum().is_some_and(|schema| schema.full_name() == NULL_VALUE),
    };
    json == "null" && (field.is_list || !takes_null)
}

fn is_not(json: &str, what: &str, at: &Place<'_>) -> Error {
    at.error(format_args!("{} is not {what}", short(json)))
}

fn string(json: &str, at: &Place<'_>) -> Result<String, Error> {
    serde_json::from_str(json).map_err(|_| is_not(json, if json.starts_with('"') { "Unicode" } else { "a string" }, at))
}

fn unquoted(json: &str, at: &Place<'_>) -> Result<String, Error> {
    if json.starts_with('"') { string(json, at) } else { Ok(json.to_owned()) }
}

/// Reads base64 in either alphabet, also with the line breaks that the program `base64` writes.
fn bytes(json: &str, at: &Place<'_>) -> Result<Vec<u8>, Error> {
    let standard = |letter| match letter {
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        _ => Some(letter).filter(|letter| !letter.is_ascii_whitespace()),
    };
    let letters: Vec<u8> = string(json, at)?.bytes().filter_map(standard).collect();
    BASE64.decode(letters).map_err(|_| is_not(json, "base64", at))
}

fn enum_number(json: &str, schema: &EnumDescriptor, at: &Place<'_>) -> Result<i32, Error> {
    if json == "null" && schema.full_name() == NULL_VALUE {
        return Ok(0);
    }
    let text = unquoted(json, at)?;
    let named = schema.get_value_by_name(&text).filter(|_| json.starts_with('"')).map(|value| value.number());
    let number = named.or_else(|| numbers::integer(&text)?.try_into().ok());
    number.ok_or_else(|| at.error(format_args!("{} has no value {}", schema.full_name(), short(json))))
}
