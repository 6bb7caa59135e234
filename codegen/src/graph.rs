//! The messages of all files, and which of them can contain which.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

use crate::walk;

/// Messages by their full names.
#[derive(Debug, Default)]
pub(crate) struct Graph {
    pub(crate) messages: BTreeMap<String, Node>,
}

/// A message.
#[derive(Debug)]
pub(crate) struct Node {
    /// It has none of its nested declarations.
    pub(crate) proto: DescriptorProto,
    pub(crate) package: String,
    pub(crate) is_proto3: bool,
}

impl Graph {
    pub(crate) fn new(files: &[FileDescriptorProto]) -> Self {
        let mut messages = BTreeMap::new();
        for file in files {
            for (at, message) in walk::messages(file) {
                let mut proto = DescriptorProto { nested_type: Vec::new(), enum_type: Vec::new(), ..message.clone() };
                proto.field.sort_by_key(FieldDescriptorProto::number);
                let package = file.package().to_owned();
                let is_proto3 = file.syntax() == "proto3";
                messages.insert(at.name, Node { proto, package, is_proto3 });
            }
        }
        Self { messages }
    }

    /// The fields of a message, in the order of their numbers.
    pub(crate) fn fields(&self, message: &str) -> &[FieldDescriptorProto] {
        self.messages.get(message).map_or(&[], |node| &node.proto.field)
    }

    /// Returns true if this field is a map.
    pub(crate) fn is_map(&self, field: &FieldDescriptorProto) -> bool {
        self.messages.get(field.type_name()).is_some_and(|node| walk::is_map_entry(&node.proto))
    }

    /// The messages for which `has` is true, and all that can contain one of those.
    pub(crate) fn containers(&self, has: impl Fn(&str, &FieldDescriptorProto) -> bool) -> HashSet<String> {
        let mut users = HashMap::<&str, Vec<&str>>::new();
        let mut open = Vec::new();
        for (name, node) in &self.messages {
            node.proto.field.iter().for_each(|field| users.entry(field.type_name()).or_default().push(name));
            if node.proto.field.iter().any(|field| has(name, field)) {
                open.push(name.as_str());
            }
        }
        let mut found = HashSet::new();
        while let Some(name) = open.pop() {
            if found.insert(name.to_owned()) {
                open.extend(users.get(name).into_iter().flatten());
            }
        }
        found
    }

    /// Returns true if `message` would contain itself through `field`, so that the field needs a `Box`.
    pub(crate) fn is_recursive(&self, message: &str, field: &FieldDescriptorProto) -> bool {
        let mut open = vec![field];
        let mut seen = HashSet::new();
        while let Some(field) = open.pop() {
            if is_message(field) && field.label() != Label::Repeated && seen.insert(field.type_name()) {
                open.extend(self.fields(field.type_name()));
            }
        }
        seen.contains(message)
    }

    /// The paths of all recursive fields, as prost's `boxed` takes them. prost itself finds no cycle that has a group.
    pub(crate) fn recursive_fields(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for (name, node) in &self.messages {
            for field in node.proto.field.iter().filter(|field| self.is_recursive(name, field)) {
                let oneof = walk::oneof_of(field).and_then(|index| node.proto.oneof_decl.get(index as usize));
                let oneof = oneof.map(|oneof| format!(".{}", oneof.name())).unwrap_or_default();
                paths.push(format!("{name}{oneof}.{}", field.name()));
            }
        }
        paths
    }
}

/// Returns true for a message or a group.
pub(crate) fn is_message(field: &FieldDescriptorProto) -> bool {
    matches!(field.r#type(), Type::Message | Type::Group)
}

/// Gives each type of a table its index, in the order in which they are asked for.
#[derive(Default)]
pub(crate) struct Table {
    names: Vec<String>,
    indices: HashMap<String, usize>,
}

impl Table {
    pub(crate) fn index(&mut self, message: &str) -> usize {
        *self.indices.entry(message.to_owned()).or_insert_with(|| {
            self.names.push(message.to_owned());
            self.names.len() - 1
        })
    }

    /// Writes the row of each type, also of those that the rows ask for.
    pub(crate) fn rows(mut self, mut row: impl FnMut(&str, &mut Self) -> String) -> String {
        let mut rows = Vec::new();
        while let Some(message) = self.names.get(rows.len()).cloned() {
            rows.push(row(&message, &mut self));
        }
        rows.join(",")
    }
}
