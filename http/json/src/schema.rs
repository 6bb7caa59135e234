//! What both directions need to know about types and fields.

use prost::encoding::WireType;
use prost_reflect::{
    Cardinality, DescriptorPool, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor,
};

use crate::error::{Error, Place, Step};

/// The flavour of JSON. Each one reads both spellings of a name, and integers as numbers or as strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Names are as in the `.proto` file, and 64-bit integers are numbers.
    Brpc,
    /// As `Brpc`, but unknown fields are ignored, and the last value of a repeated key counts. All others refuse both.
    Lenient,
    /// Names are in camel case, and 64-bit integers are strings.
    Protobuf,
    /// As `Protobuf`, for a person at a terminal. Fields with default values are written, and a value that has no form in JSON is
    /// written as an object with its fields.
    Tool,
}

impl Dialect {
    pub(crate) fn is_brpc(self) -> bool {
        matches!(self, Self::Brpc | Self::Lenient)
    }

    pub(crate) fn name(self, field: &FieldDescriptor) -> &str {
        if self.is_brpc() { field.name() } else { field.json_name() }
    }
}

/// Fails unless the message `at` this place `has` the number of each required field.
pub(crate) fn require_fields(
    schema: &MessageDescriptor,
    dialect: Dialect,
    at: &Place<'_>,
    has: impl Fn(u32) -> bool,
) -> Result<(), Error> {
    let missing = schema.fields().find(|field| field.cardinality() == Cardinality::Required && !has(field.number()));
    let Some(field) = missing else { return Ok(()) };
    Err(Error::new(format_args!("the required field {} is missing", at.then(Step::Field(dialect.name(&field))))))
}

/// A field or an extension.
pub(crate) struct Field {
    pub(crate) number: u32,
    pub(crate) kind: Kind,
    pub(crate) is_list: bool,
    pub(crate) is_map: bool,
    pub(crate) is_packed: bool,
    pub(crate) is_group: bool,
    pub(crate) has_presence: bool,
    pub(crate) oneof: Option<OneofDescriptor>,
}

/// Returns true if a field that is set to its default differs from one that is not set.
///
/// prost-reflect takes no editions, so `ucrpc-build` gives it such a file as proto2, and marks the fields without presence.
pub(crate) fn has_presence(field: &FieldDescriptor) -> bool {
    field.supports_presence() && field.field_descriptor_proto().proto3_optional != Some(false)
}

impl From<&FieldDescriptor> for Field {
    fn from(field: &FieldDescriptor) -> Self {
        Self {
            number: field.number(),
            kind: field.kind(),
            is_list: field.is_list(),
            is_map: field.is_map(),
            is_packed: field.is_packed(),
            is_group: field.is_group(),
            has_presence: has_presence(field),
            oneof: field.containing_oneof(),
        }
    }
}

impl From<&ExtensionDescriptor> for Field {
    fn from(field: &ExtensionDescriptor) -> Self {
        Self {
            number: field.number(),
            kind: field.kind(),
            is_list: field.is_list(),
            is_map: field.is_map(),
            is_packed: field.is_packed(),
            is_group: field.is_group(),
            has_presence: field.supports_presence(),
            oneof: None,
        }
    }
}

impl Field {
    /// How the wire has one of its values.
    pub(crate) fn wire(&self) -> WireType {
        if self.is_group { WireType::StartGroup } else { self.kind.wire_type() }
    }

    /// Returns true if a record of this list holds packed numbers. A reader must take both forms, whatever the schema says.
    pub(crate) fn is_packed_in(&self, wire: WireType) -> bool {
        wire == WireType::LengthDelimited && self.kind.wire_type() != WireType::LengthDelimited
    }

    /// The key and the value, if this is a map or a list of messages that brpc takes for a map.
    pub(crate) fn entry(&self) -> Option<(Self, Self)> {
        let entry = self.kind.as_message()?;
        let (key, value) = entry.get_field(1).zip(entry.get_field(2))?;
        let has_names = key.name() == "key" && value.name() == "value" && entry.fields().len() == 2;
        (self.is_map || (has_names && key.kind() == Kind::String)).then(|| ((&key).into(), (&value).into()))
    }
}

/// How protobuf's mapping writes a type of message.
pub(crate) enum Form {
    /// It is an object with its fields.
    Object,
    /// It is a string: `Timestamp`, `Duration` and `FieldMask`.
    Text,
    /// It is its only field: the wrappers, `Struct` and `ListValue`.
    Only(Field),
    Value,
    Any,
}

impl Form {
    pub(crate) fn of(schema: &MessageDescriptor) -> Self {
        match schema.full_name().strip_prefix("google.protobuf.").unwrap_or_default() {
            "Timestamp" | "Duration" | "FieldMask" => Self::Text,
            "Struct" | "ListValue" | "DoubleValue" | "FloatValue" | "Int64Value" | "UInt64Value" | "Int32Value"
            | "UInt32Value" | "BoolValue" | "StringValue" | "BytesValue" => {
                schema.get_field(1).map_or(Self::Object, |only| Self::Only((&only).into()))
            }
            "Value" => Self::Value,
            "Any" => Self::Any,
            _ => Self::Object,
        }
    }
}

pub(crate) const EMPTY: &str = "google.protobuf.Empty";
pub(crate) const NULL_VALUE: &str = "google.protobuf.NullValue";

/// Returns true if an `Any` has a message of this type under the key `value`, and not as fields next to `@type`.
pub(crate) fn is_wrapped(schema: &MessageDescriptor) -> bool {
    !matches!(Form::of(schema), Form::Object)
}

/// Finds the type that the URL in an `Any` names.
pub(crate) fn find_type(url: &str, any: &MessageDescriptor, others: &[DescriptorPool]) -> Option<MessageDescriptor> {
    let name = url.rsplit('/').next()?;
    std::iter::once(any.parent_pool()).chain(others).find_map(|pool| pool.get_message_by_name(name))
}
