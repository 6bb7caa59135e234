//! Keys and records in any order, and lengths that are known only after their content.

use fastrand::Rng;
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_key, skip_field},
};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Value, json};
use ucrpc_json::{Dialect::*, read};

use super::{ALL, echo, from_json, random, to_json};

/// Returns the JSON for `value` with the keys of each object in random order. With `has_decoys`, some keys also come earlier, with a value
/// that the last one must replace.
fn shuffled(value: &Value, rng: &mut Rng, has_decoys: bool) -> String {
    match value {
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(|item| shuffled(item, rng, has_decoys)).collect();
            format!("[{}]", items.join(","))
        }
        Value::Object(object) => {
            let mut members: Vec<_> =
                object.iter().map(|(key, value)| (key, shuffled(value, rng, has_decoys))).collect();
            rng.shuffle(&mut members);
            if has_decoys && !members.is_empty() {
                let replaced = rng.usize(..members.len());
                // Another member's value sometimes fits the field, and sometimes is a fault.
                let decoy = (members[replaced].0, members[rng.usize(..members.len())].1.clone());
                members.insert(rng.usize(..=replaced), decoy);
            }
            let members: Vec<_> = members.iter().map(|(key, value)| format!("{}:{value}", json!(key))).collect();
            format!("{{{}}}", members.join(","))
        }
        _ => value.to_string(),
    }
}

/// The JSON that prost-reflect writes for a serialized message.
fn expected_json(bytes: &[u8]) -> Value {
    let message = DynamicMessage::decode(ALL.clone(), bytes).unwrap();
    serde_json::to_string(&message).unwrap().parse().unwrap()
}

#[test]
fn the_order_of_keys_changes_no_byte() {
    let mut rng = Rng::with_seed(4);
    for _ in 0..200 {
        let json = expected_json(&random::message(&ALL, &mut rng, 3).encode_to_vec());
        let bytes = from_json(&json.to_string(), Protobuf).unwrap();
        assert_eq!(expected_json(&bytes), json);
        for (dialect, has_decoys) in [(Protobuf, false), (Lenient, true)] {
            let text = shuffled(&json, &mut rng, has_decoys);
            assert_eq!(from_json(&text, dialect).as_ref(), Ok(&bytes), "{text}");
        }
    }
}

#[test]
fn the_order_of_keys_changes_no_error() {
    let mut rng = Rng::with_seed(5);
    for (json, expected, within) in [
        (json!({"flag": 1, "i32": "x", "inner": {"x": 1}}), r#"i32: "x" is not an integer"#, "All"),
        (json!({"i32": "x", "z": 1, "y": 1}), "there is no field y in kinds.All", "All"),
        (json!({"left": "x", "right": {}, "z": 1}), "right: left is set, too, and both are in the oneof choice", "All"),
        (json!({"left": 1, "right": {}, "m": 1}), "there is no field m in kinds.All", "All"),
        (json!({"longName": 1, "long_name": "a", "i32": []}), "long_name is given twice", "All"),
        (json!({"old": {"count": "x", "part": 1}}), "the required field old.id is missing", "Old"),
        (json!({"byName": {"b": 1, "a": {"old": {"id": []}}}}), r#"byName["a"].old.id: [] is not an integer"#, "Old"),
        (json!({"byId": [{"key": 7, "value": true}]}), r#"byId["7"]: true is not a number"#, "All"),
        (json!({"any": {"@type": "/kinds.Old", "id": 1, "count": {}}}), "any.count: {} is not an integer", "Old"),
        (json!({"any": {"@type": 1, "inner": {"@type": "/kinds.All"}}}), "any.@type: 1 is not a string", "All"),
    ] {
        for _ in 0..20 {
            let text = shuffled(&json, &mut rng, false);
            let error = read(text.as_bytes(), &ALL, &[], Protobuf).unwrap_err();
            assert_eq!((&*error.to_string(), error.message().unwrap().name()), (expected, within), "{text}");
        }
    }
}

#[test]
fn each_object_is_read_by_its_own_type_and_key() {
    let mut rng = Rng::with_seed(6);
    let duration = json!({"@type": "/google.protobuf.Duration", "value": "1s"});
    let innermost = json!({"any": duration, "object": {"@type": "a", "key": "b"}});
    let mut given = innermost.clone();
    let mut canonical = innermost;
    for key in ["a", "b", "c", "d", "e"] {
        given = json!({"any": {"@type": format!("{key}/kinds.All"), "byName": [{"key": key, "value": given}]}});
        canonical = json!({"any": {"@type": format!("{key}/kinds.All"), "byName": {key: canonical}}});
    }
    for _ in 0..20 {
        let text = shuffled(&json!({"items": [given, given]}), &mut rng, false);
        assert_eq!(echo(&text, Brpc).unwrap().parse::<Value>().unwrap(), json!({"items": [canonical, canonical]}));
    }
}

#[test]
fn lengths_of_every_size_are_those_of_prost() {
    for len in (90..130).chain(990..1030).chain(16_350..16_390) {
        let text = "x".repeat(len);
        let old = json!({"id": 1, "part": [{"label": text}, {}], "count": 2});
        let json = json!({"inner": {"inner": {"longName": text}, "i32": 1}, "old": old, "u32": 1, "names": [text]});
        let expected = DynamicMessage::deserialize(ALL.clone(), &json).unwrap().encode_to_vec();
        assert!(from_json(&json.to_string(), Protobuf).unwrap() == expected, "{len}");
    }
}

/// Takes a value from the front of `rest`, and returns its bytes.
fn take<'a>(rest: &mut &'a [u8], number: u32, wire: WireType) -> &'a [u8] {
    let all = *rest;
    skip_field(wire, number, rest, DecodeContext::default()).unwrap();
    &all[..all.len() - rest.len()]
}

fn record(number: u32, wire: WireType, value: &[u8]) -> Vec<u8> {
    let mut record = Vec::new();
    encode_key(number, wire, &mut record);
    [&record, value].concat()
}

/// Returns a record whose content is all the `parts`.
fn with_length(number: u32, parts: &[Vec<u8>]) -> Vec<u8> {
    let mut record = Vec::new();
    prost::encoding::bytes::encode(number, &parts.concat(), &mut record);
    record
}

/// Returns the records of a message in random order, with those of nested messages and packed lists split up.
fn scattered(mut rest: &[u8], schema: &MessageDescriptor, rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    while !rest.is_empty() {
        let (number, wire) = decode_key(&mut rest).unwrap();
        let mut value = take(&mut rest, number, wire);
        let field = schema.get_field(number).unwrap();
        if wire != WireType::LengthDelimited || matches!(field.kind(), Kind::String | Kind::Bytes) {
            records.push(record(number, wire, value));
        } else {
            decode_varint(&mut value).unwrap();
            records.extend(split(value, &field, rng));
        }
    }
    rng.shuffle(&mut records);
    records
}

/// Returns several records for the `content` of one, which is a message or a packed list.
fn split(mut content: &[u8], field: &FieldDescriptor, rng: &mut Rng) -> Vec<Vec<u8>> {
    let number = field.number();
    let wire = field.kind().wire_type();
    if let Kind::Message(schema) = field.kind() {
        let inner = scattered(content, &schema, rng);
        // The halves of a list's item would be two items, and half an `Any` has no form in JSON.
        let is_whole = field.is_list() || field.is_map() || schema.name() == "Any";
        let (front, back) = inner.split_at(rng.usize(..=inner.len()));
        let parts = if is_whole { vec![&*inner] } else { vec![front, back] };
        return parts.into_iter().map(|part| with_length(number, part)).collect();
    }
    let mut records = vec![with_length(number, &[])];
    while !content.is_empty() {
        let item = take(&mut content, number, wire);
        records.push(if rng.bool() { record(number, wire, item) } else { with_length(number, &[item.to_vec()]) });
    }
    records
}

#[test]
fn shuffled_and_split_records_are_merged_as_in_prost_reflect() {
    let mut rng = Rng::with_seed(7);
    for _ in 0..200 {
        let bytes = [(); 3].map(|()| random::message(&ALL, &mut rng, 3).encode_to_vec()).concat();
        let bytes = scattered(&bytes, &ALL, &mut rng).concat();
        assert_eq!(to_json(&bytes, Protobuf).unwrap().parse::<Value>().unwrap(), expected_json(&bytes));
    }
}
