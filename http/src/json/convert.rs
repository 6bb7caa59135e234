//! Between JSON and serialized messages.

use bytes::Bytes;
use prost_reflect::{
    Cardinality, DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions,
    prost::Message,
};
use serde_json::{Map, Value};
use ucrpc_rpc::{Code, Status};

/// How deep objects and arrays may be nested.
const MAX_DEPTH: usize = 60;
/// The most characters of the reason why JSON is refused. It may quote the request.
const MAX_REASON: usize = 300;

/// The messages of this file stand for any JSON, so their keys are no fields.
const ANY_JSON: &str = "google/protobuf/struct.proto";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mapping {
    /// Names as in the `.proto` file, and 64-bit integers as numbers. Unknown fields are ignored.
    Brpc,
    /// Names in camel case, and 64-bit integers as strings. Unknown fields are refused.
    Protobuf,
}

pub(crate) fn from_json(text: &[u8], schema: &MessageDescriptor, mapping: Mapping) -> Result<Bytes, Status> {
    parse(text, schema, mapping).map_err(|reason| {
        let reason: String = reason.chars().filter(|letter| !letter.is_control()).take(MAX_REASON).collect();
        Status::new(Code::EREQUEST, format!("the body is not JSON for {}: {reason}", schema.full_name()))
    })
}

fn parse(text: &[u8], schema: &MessageDescriptor, mapping: Mapping) -> Result<Bytes, String> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    if text.trim_ascii().is_empty() {
        return prepare(&mut Map::new().into(), schema).map(|()| Bytes::new());
    }
    let mut json: Value = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    if depth(&json) > MAX_DEPTH {
        return Err(format!("it is nested more than {MAX_DEPTH} deep"));
    }
    prepare(&mut json, schema)?;
    let options = DeserializeOptions::new().deny_unknown_fields(mapping == Mapping::Protobuf);
    let message = DynamicMessage::deserialize_with_options(schema.clone(), json, &options);
    Ok(message.map_err(|error| error.to_string())?.encode_to_vec().into())
}

/// The parser's own limit of 128 bounds the recursion.
fn depth(json: &Value) -> usize {
    match json {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Rewrites brpc's forms of maps, and refuses what prost-reflect would lose without a word.
fn prepare(json: &mut Value, schema: &MessageDescriptor) -> Result<(), String> {
    let Some(fields) = json.as_object_mut().filter(|_| schema.parent_file().name() != ANY_JSON) else { return Ok(()) };
    for field in schema.fields().filter(|field| field.cardinality() == Cardinality::Required) {
        if [field.name(), field.json_name()].iter().all(|name| fields.get(*name).is_none_or(Value::is_null)) {
            return Err(format!("the required field {} is missing", field.name()));
        }
    }
    for (key, value) in fields {
        if let Some(field) = schema.get_field_by_name(key).or_else(|| schema.get_field_by_json_name(key)) {
            prepare_field(value, &field).map_err(|reason| format!("{key}: {reason}"))?;
        }
    }
    Ok(())
}

fn prepare_field(json: &mut Value, field: &FieldDescriptor) -> Result<(), String> {
    let kind = field.kind();
    match (&mut *json, &kind) {
        (Value::Array(entries), _) if field.is_map() => {
            let entries = entries.iter_mut().map(key_and_value).collect::<Option<Map<_, _>>>();
            *json = entries.ok_or("each entry of a map needs a key and a value")?.into();
        }
        (Value::Object(entries), Kind::Message(entry)) if field.is_list() && is_entry(entry) => {
            let entry = |(key, value): (String, _)| Value::from_iter([("key", Value::from(key)), ("value", value)]);
            *json = std::mem::take(entries).into_iter().map(entry).collect();
        }
        _ => {}
    }
    match (json, &kind) {
        (Value::Object(entries), Kind::Message(entry)) if field.is_map() => {
            entries.values_mut().try_for_each(|value| prepare_value(value, &entry.map_entry_value_field().kind()))
        }
        (Value::Array(items), _) if field.is_list() => items.iter_mut().try_for_each(|item| prepare_value(item, &kind)),
        (json, _) => prepare_value(json, &kind),
    }
}

fn prepare_value(json: &mut Value, kind: &Kind) -> Result<(), String> {
    // Above this, the parser may have rounded a number that it could not read as an integer.
    const EXACT: f64 = (1_u64 << 53) as f64;
    match (kind, json) {
        (Kind::Message(schema), json) => prepare(json, schema),
        (Kind::Enum(schema), Value::String(name)) if schema.get_value_by_name(name).is_none() => {
            Err(format!("{} has no value {name:?}", schema.full_name()))
        }
        (Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint64 | Kind::Fixed64, Value::Number(number))
            if number.is_f64() && number.as_f64().is_some_and(|number| number.abs() >= EXACT) =>
        {
            Err("the number is not an exact integer of 64 bits".to_owned())
        }
        _ => Ok(()),
    }
}

fn key_and_value(entry: &mut Value) -> Option<(String, Value)> {
    let key = match entry.get_mut("key")?.take() {
        Value::String(key) => key,
        key @ (Value::Number(_) | Value::Bool(_)) => key.to_string(),
        _ => return None,
    };
    Some((key, entry.get_mut("value")?.take()))
}

/// Whether brpc takes a list of such messages for a map.
fn is_entry(schema: &MessageDescriptor) -> bool {
    let has_key = schema.get_field(1).is_some_and(|key| key.name() == "key" && key.kind() == Kind::String);
    has_key && schema.get_field(2).is_some_and(|value| value.name() == "value") && schema.fields().len() == 2
}

pub(crate) fn to_json(message: Bytes, schema: &MessageDescriptor, mapping: Mapping) -> Result<Bytes, Status> {
    let failed = |reason: String| Status::new(Code::ERESPONSE, format!("the response has no form in JSON: {reason}"));
    let message = DynamicMessage::decode(schema.clone(), message).map_err(|error| failed(error.to_string()))?;
    let is_brpc = mapping == Mapping::Brpc;
    let options = SerializeOptions::new().use_proto_field_name(is_brpc).stringify_64_bit_integers(!is_brpc);
    let mut out = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut out, &options).map_err(|error| failed(error.to_string()))?;
    Ok(out.into_inner().into())
}
