//! Spells out the features of a file with an edition, for prost, which knows only proto2 and proto3.
//!
//! The result is proto3 with `proto3_optional` on each field that has presence, and with required fields, groups and defaults where the
//! file has them. `protoc` would refuse that mixture, but prost reads each field by itself.

use prost::{DecodeError, Message};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

use crate::walk::{self, At};

/// Changes `file`, whose bytes are `declared`, and returns the full names of its closed enums.
pub(crate) fn spell_out(file: &mut FileDescriptorProto, declared: &[u8]) -> Result<Vec<String>, DecodeError> {
    let of_file = OfFile::decode(declared)?;
    let chosen = of_file.options.and_then(|options| options.features).unwrap_or_default();
    let package = At::package(file).name;
    let mut closed = Vec::new();
    file.syntax = Some("proto3".to_owned());
    spell_out_fields(&mut file.extension, &of_file.extension, chosen, &[]);
    spell_out_enums(&package, &mut file.enum_type, &of_file.enum_type, chosen, &mut closed);
    for (message, features) in file.message_type.iter_mut().zip(&of_file.message_type) {
        spell_out_message(&package, message, features, chosen, &mut closed);
    }
    Ok(closed)
}

fn spell_out_message(
    scope: &str,
    message: &mut DescriptorProto,
    features: &OfMessage,
    outside: Features,
    closed: &mut Vec<String>,
) {
    // A map has one form on the wire, whatever the features say.
    if walk::is_map_entry(message) {
        return;
    }
    let name = format!("{scope}.{}", message.name());
    let chosen = outside.with(features.options.and_then(|options| options.features));
    let entries = message.nested_type.iter().filter(|inner| walk::is_map_entry(inner));
    let maps: Vec<_> = entries.map(|entry| format!("{name}.{}", entry.name())).collect();
    spell_out_fields(&mut message.field, &features.field, chosen, &maps);
    spell_out_fields(&mut message.extension, &features.extension, chosen, &[]);
    spell_out_enums(&name, &mut message.enum_type, &features.enum_type, chosen, closed);
    for (inner, features) in message.nested_type.iter_mut().zip(&features.nested_type) {
        spell_out_message(&name, inner, features, chosen, closed);
    }
}

/// Leaves out the fields whose types are the entries of `maps`.
fn spell_out_fields(fields: &mut [FieldDescriptorProto], features: &[OfField], outside: Features, maps: &[String]) {
    for (field, features) in fields.iter_mut().zip(features) {
        if !maps.iter().any(|entry| entry == field.type_name()) {
            spell_out_field(field, outside.with(features.options.and_then(|options| options.features)));
        }
    }
}

fn spell_out_field(field: &mut FieldDescriptorProto, features: Features) {
    let is_message = field.r#type() == Type::Message;
    if field.label() == Label::Repeated {
        if walk::can_pack(field) {
            field.options.get_or_insert_default().packed = Some(features.repeated_field_encoding != Some(EXPANDED));
        }
    } else if field.oneof_index.is_none() {
        match features.field_presence {
            Some(LEGACY_REQUIRED) => field.set_label(Label::Required),
            Some(IMPLICIT) if !is_message && field.extendee.is_none() => {}
            _ => field.proto3_optional = Some(true),
        }
    }
    if is_message && features.message_encoding == Some(DELIMITED) {
        field.set_type(Type::Group);
    }
}

/// prost's types have no field for the string that a value chooses for JSON, so that becomes a reserved name, which `ucrpc-json` reads.
fn spell_out_enums(
    scope: &str,
    enums: &mut [EnumDescriptorProto],
    features: &[OfEnum],
    outside: Features,
    closed: &mut Vec<String>,
) {
    for (one, features) in enums.iter_mut().zip(features) {
        let strings = one.value.iter().zip(&features.value).filter_map(|(value, declared)| {
            let string = declared.options.as_ref()?.json.as_ref()?.string.as_ref()?;
            Some(format!("#json:{}={string}", value.name()))
        });
        one.reserved_name.extend(strings);
        if outside.with(features.options.and_then(|options| options.features)).enum_type == Some(CLOSED) {
            closed.push(format!("{scope}.{}", one.name()));
        }
    }
}

const IMPLICIT: i32 = 2;
const LEGACY_REQUIRED: i32 = 3;
const CLOSED: i32 = 2;
const EXPANDED: i32 = 2;
const DELIMITED: i32 = 2;

impl Features {
    /// These features, except where `inner` has others.
    fn with(self, inner: Option<Self>) -> Self {
        let inner = inner.unwrap_or_default();
        Self {
            field_presence: inner.field_presence.or(self.field_presence),
            enum_type: inner.enum_type.or(self.enum_type),
            repeated_field_encoding: inner.repeated_field_encoding.or(self.repeated_field_encoding),
            message_encoding: inner.message_encoding.or(self.message_encoding),
        }
    }
}

// What `google/protobuf/descriptor.proto` says about features. prost's types do not have them.

/// `None` stands for the default, which is the same in the editions 2023, 2024 and 2026.
#[derive(Clone, Copy, Message)]
struct Features {
    #[prost(int32, optional, tag = "1")]
    field_presence: Option<i32>,
    #[prost(int32, optional, tag = "2")]
    enum_type: Option<i32>,
    #[prost(int32, optional, tag = "3")]
    repeated_field_encoding: Option<i32>,
    #[prost(int32, optional, tag = "5")]
    message_encoding: Option<i32>,
}

#[derive(Message)]
struct OfFile {
    #[prost(message, repeated, tag = "4")]
    message_type: Vec<OfMessage>,
    #[prost(message, repeated, tag = "5")]
    enum_type: Vec<OfEnum>,
    #[prost(message, repeated, tag = "7")]
    extension: Vec<OfField>,
    #[prost(message, optional, tag = "8")]
    options: Option<FileOptions>,
}

#[derive(Clone, Copy, Message)]
struct FileOptions {
    #[prost(message, optional, tag = "50")]
    features: Option<Features>,
}

#[derive(Message)]
struct OfMessage {
    #[prost(message, repeated, tag = "2")]
    field: Vec<OfField>,
    #[prost(message, repeated, tag = "3")]
    nested_type: Vec<Self>,
    #[prost(message, repeated, tag = "4")]
    enum_type: Vec<OfEnum>,
    #[prost(message, repeated, tag = "6")]
    extension: Vec<OfField>,
    #[prost(message, optional, tag = "7")]
    options: Option<MessageOptions>,
}

#[derive(Clone, Copy, Message)]
struct MessageOptions {
    #[prost(message, optional, tag = "12")]
    features: Option<Features>,
}

#[derive(Message)]
struct OfEnum {
    #[prost(message, repeated, tag = "2")]
    value: Vec<OfValue>,
    #[prost(message, optional, tag = "3")]
    options: Option<EnumOptions>,
}

#[derive(Clone, Copy, Message)]
struct EnumOptions {
    #[prost(message, optional, tag = "7")]
    features: Option<Features>,
}

#[derive(Message)]
struct OfValue {
    #[prost(message, optional, tag = "3")]
    options: Option<ValueOptions>,
}

#[derive(Message)]
struct ValueOptions {
    /// The extension `pb.enumvalue.json`.
    #[prost(message, optional, tag = "998")]
    json: Option<JsonOptions>,
}

#[derive(Message)]
struct JsonOptions {
    #[prost(string, optional, tag = "1")]
    string: Option<String>,
}

#[derive(Message)]
struct OfField {
    #[prost(message, optional, tag = "8")]
    options: Option<FieldOptions>,
}

#[derive(Clone, Copy, Message)]
struct FieldOptions {
    #[prost(message, optional, tag = "21")]
    features: Option<Features>,
}
