//! What both directions need to know about types and fields.
//!
//! prost-reflect's descriptors hash a name or count a reference for nearly every question, which costs more than converting a value.
//! So the answers are put into tables when a type is first used.

pub(crate) mod pools;

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use prost::encoding::WireType;
use prost_reflect::{DescriptorPool, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, MessageDescriptor, Syntax};
use rustc_hash::FxHashMap;

use crate::dialect::Dialect;

/// The tables for the types of one pool. Only the schema chooses the keys of their maps, so a peer cannot cause collisions.
pub(crate) struct Schema {
    pool: DescriptorPool,
    /// The index in `messages` for each full name.
    ids: FxHashMap<Box<str>, usize>,
    messages: Vec<(MessageDescriptor, OnceLock<Box<Message>>)>,
    enums: Mutex<FxHashMap<Box<str>, Arc<Enum>>>,
}

impl Schema {
    fn new(pool: &DescriptorPool) -> Self {
        Self {
            pool: pool.clone(),
            ids: pool.all_messages().enumerate().map(|(id, message)| (message.full_name().into(), id)).collect(),
            messages: pool.all_messages().map(|message| (message, OnceLock::new())).collect(),
            enums: Mutex::default(),
        }
    }

    /// Returns the type that a [`Kind::Message`] of this schema refers to.
    pub(crate) fn message(&self, id: usize) -> &Message {
        let (descriptor, message) = &self.messages[id];
        message.get_or_init(|| Box::new(Message::new(descriptor, self)))
    }

    /// Returns the type for a descriptor, which must belong to this schema's pool.
    pub(crate) fn described_by(&self, descriptor: &MessageDescriptor) -> &Message {
        self.message(self.ids[descriptor.full_name()])
    }

    /// Returns the type of the entries, if `field` is a map or a list of messages that brpc takes for a map. Its first field is
    /// the key, and its second one the value.
    pub(crate) fn entry(&self, field: &Field) -> Option<&Message> {
        let Kind::Message(id) = field.kind else { return None };
        let entry = self.message(id);
        let [key, value, more @ ..] = &*entry.fields else { return None };
        let is_pair = || {
            let has_names = &*key.name == "key" && &*value.name == "value";
            has_names && matches!(key.kind, Kind::String) && more.iter().all(|field| field.is_extension)
        };
        (key.number == 1 && value.number == 2 && (field.is_map || is_pair())).then_some(entry)
    }

    fn kind(&self, kind: &prost_reflect::Kind) -> Kind {
        use prost_reflect::Kind as Declared;
        let integer = |width, is_signed, is_zigzag| Kind::Integer(Integer { width, is_signed, is_zigzag });
        match kind {
            Declared::Double => Kind::Double,
            Declared::Float => Kind::Float,
            Declared::Int32 | Declared::Sfixed32 => integer(32, true, false),
            Declared::Int64 | Declared::Sfixed64 => integer(64, true, false),
            Declared::Uint32 | Declared::Fixed32 => integer(32, false, false),
            Declared::Uint64 | Declared::Fixed64 => integer(64, false, false),
            Declared::Sint32 => integer(32, true, true),
            Declared::Sint64 => integer(64, true, true),
            Declared::Bool => Kind::Bool,
            Declared::String => Kind::String,
            Declared::Bytes => Kind::Bytes,
            Declared::Message(message) => Kind::Message(self.ids[message.full_name()]),
            Declared::Enum(declared) => {
                let mut enums = self.enums.lock().unwrap_or_else(PoisonError::into_inner);
                let known = enums.entry(declared.full_name().into()).or_insert_with(|| Arc::new(Enum::new(declared)));
                Kind::Enum(known.clone())
            }
        }
    }
}

/// A type of message.
pub(crate) struct Message {
    pub(crate) descriptor: MessageDescriptor,
    pub(crate) form: Form,
    /// The fields and extensions, sorted by number. A *slot* is an index into this list.
    pub(crate) fields: Vec<Field>,
    /// The slots of the required fields.
    pub(crate) required: Vec<usize>,
    /// The keys that an object may have, sorted by slot. A *rank* is an index into this list.
    pub(crate) keys: Vec<Key>,
    /// The rank of each key.
    pub(crate) ranks: FxHashMap<Box<str>, usize>,
    /// The names of the oneofs that have several fields.
    pub(crate) oneofs: Vec<Box<str>>,
}

/// One spelling of a field's name.
pub(crate) struct Key {
    pub(crate) name: Box<str>,
    pub(crate) slot: usize,
}

impl Message {
    fn new(descriptor: &MessageDescriptor, schema: &Schema) -> Self {
        let oneofs = descriptor.oneofs().filter(|oneof| oneof.fields().len() > 1);
        let oneofs: Vec<Box<str>> = oneofs.map(|oneof| oneof.name().into()).collect();
        let declared = descriptor.fields().map(|field| Field::declared(&field, &oneofs, schema));
        let extensions = descriptor.extensions().map(|field| Field::extension(&field, schema));
        let mut fields: Vec<_> = declared.chain(extensions).collect();
        fields.sort_by_key(|field| field.number);
        fields.dedup_by_key(|field| field.number);

        let mut keys = Vec::new();
        let mut ranks = FxHashMap::default();
        for (slot, field) in fields.iter().enumerate() {
            for name in [&field.json_name, &field.name] {
                // One field's name may be another's name in JSON, which then has priority.
                let owner = descriptor.get_field_by_json_name(name).or_else(|| descriptor.get_field_by_name(name));
                if owner.is_none_or(|owner| owner.number() == field.number) && !ranks.contains_key(name) {
                    ranks.insert(name.clone(), keys.len());
                    keys.push(Key { name: name.clone(), slot });
                }
            }
        }

        let required = (0..fields.len()).filter(|slot| fields[*slot].is_required).collect();
        Self { descriptor: descriptor.clone(), form: Form::of(descriptor), fields, required, keys, ranks, oneofs }
    }

    /// Returns the field or extension with this number.
    pub(crate) fn field(&self, number: u32) -> Option<&Field> {
        // Most messages number their fields from 1 without gaps.
        let likely = self.fields.get((number as usize).wrapping_sub(1)).filter(|field| field.number == number);
        likely.or_else(|| Some(&self.fields[self.fields.binary_search_by_key(&number, |field| field.number).ok()?]))
    }
}

/// A field or an extension.
pub(crate) struct Field {
    pub(crate) number: u32,
    /// The name in the `.proto` file. For an extension, it is the same as `json_name`.
    name: Box<str>,
    json_name: Box<str>,
    pub(crate) kind: Kind,
    /// How the wire has one of its values.
    pub(crate) wire: WireType,
    pub(crate) is_list: bool,
    pub(crate) is_map: bool,
    pub(crate) is_packed: bool,
    pub(crate) is_extension: bool,
    is_required: bool,
    /// The field differs from an unset one when it is set to its default.
    pub(crate) has_presence: bool,
    /// `null` is a value of this field. It leaves any other field unset.
    pub(crate) takes_null: bool,
    /// An index into [`Message::oneofs`].
    pub(crate) oneof: Option<usize>,
}

impl Field {
    fn declared(field: &FieldDescriptor, oneofs: &[Box<str>], schema: &Schema) -> Self {
        let kind = field.kind();
        Self {
            number: field.number(),
            name: field.name().into(),
            json_name: field.json_name().into(),
            kind: schema.kind(&kind),
            wire: if field.is_group() { WireType::StartGroup } else { kind.wire_type() },
            is_list: field.is_list(),
            is_map: field.is_map(),
            is_packed: field.is_packed(),
            is_extension: false,
            is_required: field.is_required(),
            // prost-reflect takes no editions, so `ucrpc-build` gives it such a file as proto2, and marks the fields without presence.
            has_presence: field.supports_presence() && field.field_descriptor_proto().proto3_optional != Some(false),
            takes_null: !field.is_list() && has_null(&kind),
            oneof: field.containing_oneof().and_then(|oneof| oneofs.iter().position(|name| **name == *oneof.name())),
        }
    }

    fn extension(field: &ExtensionDescriptor, schema: &Schema) -> Self {
        let kind = field.kind();
        Self {
            number: field.number(),
            name: field.json_name().into(),
            json_name: field.json_name().into(),
            kind: schema.kind(&kind),
            wire: if field.is_group() { WireType::StartGroup } else { kind.wire_type() },
            is_list: field.is_list(),
            is_map: field.is_map(),
            is_packed: field.is_packed(),
            is_extension: true,
            is_required: false,
            has_presence: field.supports_presence(),
            takes_null: !field.is_list() && has_null(&kind),
            oneof: None,
        }
    }

    /// The name that `dialect` writes.
    pub(crate) fn name(&self, dialect: Dialect) -> &str {
        if dialect.is_brpc() { &self.name } else { &self.json_name }
    }

    pub(crate) fn is_repeated(&self) -> bool {
        self.is_list || self.is_map
    }

    /// Returns true if a record of this list holds packed numbers. A reader must take both forms, whatever the schema says.
    pub(crate) fn is_packed_in(&self, wire: WireType) -> bool {
        wire == WireType::LengthDelimited && !matches!(self.wire, WireType::LengthDelimited | WireType::StartGroup)
    }
}

const NULL_VALUE: &str = "google.protobuf.NullValue";

/// Returns true if `null` is a value of this type.
fn has_null(kind: &prost_reflect::Kind) -> bool {
    kind.as_message().is_some_and(|message| Form::of(message) == Form::Value)
        || kind.as_enum().is_some_and(|declared| declared.full_name() == NULL_VALUE)
}

/// The type of a field's values.
pub(crate) enum Kind {
    Double,
    Float,
    Integer(Integer),
    Bool,
    String,
    Bytes,
    Enum(Arc<Enum>),
    /// [`Schema::message`] returns the type for this number.
    Message(usize),
}

/// A type of integer.
#[derive(Clone, Copy)]
pub(crate) struct Integer {
    /// The number of bits, which is 32 or 64.
    pub(crate) width: u8,
    pub(crate) is_signed: bool,
    pub(crate) is_zigzag: bool,
}

/// A type of enum.
pub(crate) struct Enum {
    pub(crate) full_name: Box<str>,
    /// It is `google.protobuf.NullValue`, whose form is `null`.
    pub(crate) is_null: bool,
    /// It takes only its declared numbers.
    is_closed: bool,
    pub(crate) default: i32,
    pub(crate) numbers: FxHashMap<Box<str>, i32>,
    names: FxHashMap<i32, Box<str>>,
    /// The strings that values have chosen for JSON, as edition 2026 allows.
    chosen: FxHashMap<i32, Box<str>>,
}

impl Enum {
    fn new(descriptor: &EnumDescriptor) -> Self {
        // Of the aliases for a number, prost-reflect chooses the one that is written.
        let written = || descriptor.values().filter_map(|value| descriptor.get_value(value.number()));
        // prost-reflect takes no editions, so `ucrpc-build` notes their features as reserved names: `#open`, and `#json:NAME=STRING`.
        let is_open = descriptor.reserved_names().any(|note| note == "#open");
        let strings = descriptor.reserved_names().filter_map(|note| note.strip_prefix("#json:")?.split_once('='));
        let strings: FxHashMap<_, _> = strings.collect();
        let by_string =
            descriptor.values().filter_map(|value| Some(((*strings.get(value.name())?).into(), value.number())));
        let by_name = descriptor.values().map(|value| (value.name().into(), value.number()));
        Self {
            full_name: descriptor.full_name().into(),
            is_null: descriptor.full_name() == NULL_VALUE,
            is_closed: descriptor.parent_file().syntax() == Syntax::Proto2 && !is_open,
            default: descriptor.default_value().number(),
            numbers: by_string.chain(by_name).collect(),
            names: written().map(|value| (value.number(), value.name().into())).collect(),
            chosen: written()
                .filter_map(|value| Some((value.number(), (*strings.get(value.name())?).into())))
                .collect(),
        }
    }

    /// Returns true if a field of this type can have `number`.
    pub(crate) fn takes(&self, number: i32) -> bool {
        !self.is_closed || self.names.contains_key(&number)
    }

    /// The string that `dialect` writes for a declared number.
    pub(crate) fn name(&self, number: i32, dialect: Dialect) -> Option<&str> {
        let chosen = self.chosen.get(&number).filter(|_| !dialect.is_brpc());
        chosen.or_else(|| self.names.get(&number)).map(|name| &**name)
    }
}

/// How protobuf's mapping writes a type of message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// It is an object with its fields.
    Object,
    /// It is a string: `Timestamp`, `Duration` and `FieldMask`.
    Text,
    /// It is its first and only field: the wrappers, `Struct` and `ListValue`.
    Only,
    Value,
    Any,
}

impl Form {
    fn of(descriptor: &MessageDescriptor) -> Self {
        match descriptor.full_name().strip_prefix("google.protobuf.").unwrap_or_default() {
            "Timestamp" | "Duration" | "FieldMask" => Self::Text,
            "Struct" | "ListValue" | "DoubleValue" | "FloatValue" | "Int64Value" | "UInt64Value" | "Int32Value"
            | "UInt32Value" | "BoolValue" | "StringValue" | "BytesValue" => {
                descriptor.get_field(1).map_or(Self::Object, |_| Self::Only)
            }
            "Value" => Self::Value,
            "Any" => Self::Any,
            _ => Self::Object,
        }
    }
}
