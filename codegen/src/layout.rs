//! Writes the table with which a server estimates the memory of a request before it decodes it.
//!
//! The sizes are upper bounds for prost's types on a 64-bit machine. They come from the schema, because the generator cannot name
//! the Rust type of each message that a request may contain.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost_types::{
    FieldDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

use crate::{
    graph::{Graph, Table, is_message},
    walk,
};

const POINTER: u32 = 8;
/// A `Vec` or a `String`.
const VECTOR: u32 = 24;
const BYTES: u32 = 32;
const HASH_MAP: u32 = 48;
/// What the allocator adds to a block at most.
const BLOCK: u32 = 32;

/// The layouts of all messages.
#[derive(Debug, Default)]
pub(crate) struct Layouts {
    /// The messages whose size in memory has no bound in their length, because they can contain a list, a map or themselves.
    growing: HashSet<String>,
    sizes: HashMap<String, u32>,
}

impl Layouts {
    pub(crate) fn new(graph: &Graph) -> Self {
        let growing =
            graph.containers(|name, field| field.label() == Label::Repeated || graph.is_recursive(name, field));
        Self { growing, sizes: HashMap::new() }
    }

    /// The expression for the `RequestLayout` of a message, in a module that has imported `rpc`. `None` if it needs none.
    pub(crate) fn expression(&mut self, graph: &Graph, request: &str) -> Option<String> {
        let mut table = Table::default();
        table.index(self.growing.get(request)?);
        let rows = table.rows(|message, table| {
            let parts = graph.fields(message).iter().filter_map(|field| self.part(graph, message, field, table));
            format!("&[{}]", parts.collect::<Vec<_>>().join(","))
        });
        Some(format!("rpc::RequestLayout::new(const {{ &[{rows}] }})"))
    }

    /// `None` for a single number, which takes no memory outside its message.
    fn part(
        &mut self,
        graph: &Graph,
        message: &str,
        field: &FieldDescriptorProto,
        table: &mut Table,
    ) -> Option<String> {
        let holds = match field.r#type() {
            Type::Message | Type::Group => format!("Messages({})", table.index(field.type_name())),
            Type::String | Type::Bytes => "Text".to_owned(),
            _ if field.label() != Label::Repeated => return None,
            Type::Float | Type::Fixed32 | Type::Sfixed32 => "Fixed(4)".to_owned(),
            Type::Double | Type::Fixed64 | Type::Sfixed64 => "Fixed(8)".to_owned(),
            _ => "Varints".to_owned(),
        };
        let kept = match field.label() {
            Label::Repeated if graph.is_map(field) => format!("Map({})", self.value(graph, field)),
            Label::Repeated => format!("List({})", self.value(graph, field)),
            _ if graph.is_recursive(message, field) => format!("Boxed({})", self.value(graph, field)),
            _ => "Inline".to_owned(),
        };
        Some(format!("rpc::Part::new({}, rpc::Kept::{kept}, rpc::Holds::{holds})", field.number()))
    }

    /// The size of one value of a field.
    fn value(&mut self, graph: &Graph, field: &FieldDescriptorProto) -> u32 {
        match field.r#type() {
            Type::Message | Type::Group => self.message(graph, field.type_name()),
            Type::String => VECTOR,
            Type::Bytes => BYTES,
            Type::Bool => 1,
            Type::Double | Type::Int64 | Type::Uint64 | Type::Sint64 | Type::Fixed64 | Type::Sfixed64 => 8,
            _ => 4,
        }
    }

    fn message(&mut self, graph: &Graph, name: &str) -> u32 {
        if let Some(size) = self.sizes.get(name) {
            return *size;
        }
        let mut size = 0_u32;
        let mut oneofs = BTreeMap::<i32, u32>::new();
        for field in graph.fields(name) {
            let inline = self.inline(graph, name, field);
            match walk::oneof_of(field) {
                Some(oneof) => _ = oneofs.entry(oneof).and_modify(|most| *most = inline.max(*most)).or_insert(inline),
                None => size = size.saturating_add(inline),
            }
        }
        // A oneof is as large as its largest member, and has a tag.
        let size = oneofs.values().fold(size, |sum, most| sum.saturating_add(aligned(*most).saturating_add(POINTER)));
        *self.sizes.entry(name.to_owned()).or_insert(aligned(size))
    }

    /// What a field takes in a message that does not set it.
    fn inline(&mut self, graph: &Graph, message: &str, field: &FieldDescriptorProto) -> u32 {
        let node = &graph.messages[message];
        let is_option = field.label() == Label::Optional
            && walk::oneof_of(field).is_none()
            && !walk::is_map_entry(&node.proto)
            && (is_message(field) || field.proto3_optional() || !node.is_proto3);
        match field.r#type() {
            _ if graph.is_map(field) => HASH_MAP,
            _ if field.label() == Label::Repeated => VECTOR,
            _ if graph.is_recursive(message, field) => POINTER,
            // `Default` copies the default of a required string.
            Type::String | Type::Bytes if field.label() == Label::Required && field.default_value.is_some() => {
                BYTES + BLOCK + field.default_value().len() as u32
            }
            Type::Message | Type::Group if is_option => self.value(graph, field).saturating_add(POINTER),
            _ if is_option && walk::can_pack(field) => 2 * self.value(graph, field),
            _ => self.value(graph, field),
        }
    }
}

fn aligned(size: u32) -> u32 {
    size.checked_next_multiple_of(POINTER).unwrap_or(u32::MAX)
}
