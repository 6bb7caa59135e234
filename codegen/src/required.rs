//! Makes the messages that can lack a `required` field check that when they are decoded.
//!
//! This edits prost's code before it is formatted, where each item begins a line and is indented by its depth. Each such message derives
//! from `ucrpc::__generated::checked` instead of prost, and gets a row in its package's table of rules.

use std::collections::{HashMap, HashSet};

use prost_types::{FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Label};

use crate::{
    graph::{Graph, Table, is_message},
    paths::PROST_PATH,
    rust_names::{camel, has_getter, snake},
    walk,
};

const CHECKED: &str = "::ucrpc::__generated::checked";

/// The checks of all messages.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// The messages that have a required field, or can contain a message with one.
    checked: HashSet<String>,
    /// The numbers of each closed enum, in ascending order.
    closed: HashMap<String, Vec<i32>>,
}

impl Checks {
    pub(crate) fn new(graph: &Graph, files: &[FileDescriptorProto], closed_enums: &HashSet<&String>) -> Self {
        let mut closed = HashMap::new();
        for (at, one) in files.iter().flat_map(walk::enums).filter(|(at, _)| closed_enums.contains(&at.name)) {
            let mut numbers: Vec<_> = one.value.iter().map(|value| value.number()).collect();
            numbers.sort_unstable();
            numbers.dedup();
            closed.insert(at.name, numbers);
        }
        Self { checked: graph.containers(|_, field| field.label() == Label::Required), closed }
    }

    /// Adds the checks to all the `code` of a package.
    pub(crate) fn add_to(&self, code: &mut String, graph: &Graph, package: &str) {
        let own = self.checked.iter().filter(|name| graph.messages[*name].package == package);
        let own = own.filter(|name| !walk::is_map_entry(&graph.messages[*name].proto));
        let by_path: HashMap<_, _> = own.map(|name| (rust_path(name, package), name)).collect();
        if by_path.is_empty() {
            return;
        }
        let rules = format!("__RULES_{}", package.replace('.', "_").to_uppercase());
        let mut out = String::new();
        let mut table = Table::default();
        // The modules around the current line, and what follows the current struct.
        let mut modules = Vec::new();
        let mut after = None;
        for line in code.split_inclusive('\n') {
            out.push_str(line);
            let item = line.trim_start_matches(' ');
            let depth = (line.len() - item.len()) / 4;
            let name = |keyword| item.strip_prefix(keyword)?.strip_suffix(" {\n");
            if let Some(module) = name("pub mod ") {
                modules.truncate(depth);
                modules.push(module);
            } else if let Some(name) = name("pub struct ") {
                modules.truncate(depth);
                let Some(message) = by_path.get(&[&modules[..], &[name]].concat().join("::")) else { continue };
                let at = out.rfind(&format!("\"{PROST_PATH}\"")).expect("prost names its path before each struct") + 1;
                out.replace_range(at..at + PROST_PATH.len(), CHECKED);
                let rules = format!("{}{rules}", "super::".repeat(depth));
                after = Some(implementation(graph, message, name, &rules, table.index(message)));
            } else if item == "}\n" {
                out.extend(after.take());
            }
        }
        let rows = table.rows(|message, table| self.row(graph, message, table));
        if !rows.is_empty() {
            out += &format!(
                "const {rules}: &[{CHECKED}::Rules] = {{\n#[allow(unused_imports)] use {CHECKED}::{{Label, Rule, Rules, Value}};\n&[{rows}] }};\n"
            );
        }
        *code = out;
    }

    fn row(&self, graph: &Graph, message: &str, table: &mut Table) -> String {
        let fields = graph.fields(message);
        let is_checked = |field: &&FieldDescriptorProto| self.checked.contains(field.type_name());
        let oneofs: HashSet<_> = fields.iter().filter(is_checked).filter_map(walk::oneof_of).collect();
        let is_entry = walk::is_map_entry(&graph.messages[message].proto);
        let rule = |field: &FieldDescriptorProto| {
            // An entry without a value has an empty one.
            let is_needed = is_entry && graph.fields(field.type_name()).iter().any(|it| it.label() == Label::Required);
            let label = match walk::oneof_of(field).filter(|oneof| oneofs.contains(oneof)) {
                Some(oneof) => format!("Oneof({oneof})"),
                None if field.label() == Label::Required || is_needed => "Required".to_owned(),
                None if !is_checked(&field) => return None,
                None if field.label() == Label::Repeated => "Repeated".to_owned(),
                None => "Optional".to_owned(),
            };
            let value = match self.closed.get(field.type_name()) {
                Some(numbers) if field.label() == Label::Required => format!("Enum(&{numbers:?})"),
                _ if is_checked(&field) => format!("Message({})", table.index(field.type_name())),
                _ => "Any".to_owned(),
            };
            Some(format!("Rule::new({}, {:?}, Label::{label}, Value::{value})", field.number(), field.name()))
        };
        format!("Rules::new(const {{ &[{}] }})", fields.iter().filter_map(rule).collect::<Vec<_>>().join(","))
    }
}

/// The path of a message's struct inside the module of its package.
fn rust_path(message: &str, package: &str) -> String {
    let mut parts: Vec<_> = message[1 + package.len()..].trim_start_matches('.').split('.').collect();
    let name = parts.pop().map(camel);
    parts.into_iter().map(snake).chain(name).collect::<Vec<_>>().join("::")
}

/// What follows the struct `name` of a message, whose rules are `rules[index]`.
fn implementation(graph: &Graph, message: &str, name: &str, rules: &str, index: usize) -> String {
    let mut code = format!("{CHECKED}::message!({name}, {rules}, {index});\n");
    // The derive calls `clear` on each required message as a method. For one that is not checked, prost's trait must be in scope. One
    // that is checked then has the method from two traits, and an inherent one decides between them.
    let node = &graph.messages[message];
    if node.proto.field.iter().any(|field| is_message(field) && field.label() == Label::Required) {
        code += &format!("#[allow(unused_imports)]\nuse {PROST_PATH}::Message as _;\n");
    }
    if !node.proto.field.iter().any(|field| snake(field.name()) == "clear" && has_getter(field, node.is_proto3)) {
        code += &format!(
            "impl {name} {{\n#[doc(hidden)] #[allow(dead_code)] pub fn clear(&mut self) {{ {CHECKED}::Message::clear(self) }}\n}}\n"
        );
    }
    code
}
