//! Random messages that have a form in JSON.

use fastrand::Rng;
use prost::Message;
use prost_reflect::{Cardinality, DynamicMessage, Kind, MessageDescriptor, Value};

pub(crate) fn message(schema: &MessageDescriptor, rng: &mut Rng, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(schema.clone());
    let mut set = |number, value| message.set_field_by_number(number, value);
    match schema.name() {
        "Timestamp" | "Duration" => {
            set(1, Value::I64(rng.i64(0..4_000_000_000)));
            set(2, Value::I32(rng.i32(0..1_000_000) * 1000));
        }
        "FieldMask" => set(1, Value::List(vec![Value::String("long_name.a".to_owned())])),
        "Any" => {
            let inner = schema.parent_pool().get_message_by_name("kinds.All").unwrap();
            set(1, Value::String("type.googleapis.com/kinds.All".to_owned()));
            // It is never empty, so that it replaces an earlier one.
            set(2, Value::Bytes([self::message(&inner, rng, depth).encode_to_vec(), vec![8, 1]].concat().into()));
        }
        "Value" => {
            let field = schema.get_field(rng.u32(1..if depth == 0 { 5 } else { 7 })).unwrap();
            set(field.number(), value(&field.kind(), rng, depth));
        }
        _ => {
            for field in schema.fields() {
                let (kind, odds) = (field.kind(), schema.fields().len().min(6));
                let is_wanted = rng.usize(..odds) == 0 && (depth > 0 || kind.as_message().is_none());
                if !is_wanted && field.cardinality() != Cardinality::Required {
                    continue;
                }
                let count = 0..rng.usize(..3);
                let content = match &kind {
                    Kind::Message(entry) if field.is_map() => {
                        let kinds = [entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind()];
                        let entries = count.map(|_| kinds.each_ref().map(|kind| value(kind, rng, depth)));
                        Value::Map(entries.map(|[key, value]| (key.into_map_key().unwrap(), value)).collect())
                    }
                    _ if field.is_list() => Value::List(count.map(|_| value(&kind, rng, depth)).collect()),
                    _ => value(&kind, rng, depth),
                };
                set(field.number(), content);
            }
        }
    }
    message
}

fn value(kind: &Kind, rng: &mut Rng, depth: usize) -> Value {
    let bits = [0, 1, u64::MAX, 1 << 63, 1 << 31, rng.u64(..), rng.u64(..)][rng.usize(..7)];
    // prost-reflect loses the sign of zero, and has no form for NaN in a wrapper.
    let float = |float: f64| if float.is_normal() { float } else { 0.0 };
    match kind {
        Kind::Message(schema) => Value::Message(message(schema, rng, depth - 1)),
        Kind::Enum(schema) => Value::EnumNumber(rng.choice(schema.values().collect::<Vec<_>>()).unwrap().number()),
        Kind::Double => Value::F64(float(f64::from_bits(bits))),
        Kind::Float => Value::F32(float(f32::from_bits(bits as u32).into()) as f32),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(bits as i32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(bits as i64),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(bits as u32),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(bits),
        Kind::Bool => Value::Bool(rng.bool()),
        // Around these lengths, the reader changes how it makes room for the length of a record.
        Kind::String if rng.usize(..4) == 0 => Value::String("x".repeat([128, 1024][rng.usize(..2)] - rng.usize(..16))),
        Kind::String => Value::String(["", "a", "\"{\\\n", "\u{fc}\u{1f980}"][rng.usize(..4)].to_owned()),
        Kind::Bytes => Value::Bytes(bits.to_le_bytes()[..rng.usize(..8)].to_vec().into()),
    }
}
