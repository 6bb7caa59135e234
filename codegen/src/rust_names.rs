//! Keeps declarations apart whose names differ in a `.proto` file, but become the same in Rust.
//!
//! A field gets its number as a suffix. For anything else, the error names both declarations.

use std::{
    collections::{HashMap, HashSet},
    io,
};

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

use crate::{
    paths::Extern,
    walk::{self, At, invalid, number},
};

/// The name that prost gives to a field, a method or a module.
pub(crate) fn snake(name: &str) -> String {
    // prost's function is private, but it names packages with it.
    let module = prost_build::Module::from_protobuf_package_name(name);
    module.parts().next().unwrap_or_default().to_owned()
}

/// The name that prost gives to a type or a variant.
pub(crate) fn camel(name: &str) -> String {
    match name.to_upper_camel_case() {
        name if name == "Self" => "Self_".to_owned(),
        name if name.starts_with(char::is_numeric) => format!("_{name}"),
        name => name,
    }
}

/// Renames the fields of a file that would take the name of another field, or of one of its accessors.
pub(crate) fn separate_fields(file: &mut FileDescriptorProto) {
    let is_proto3 = file.syntax() == "proto3";
    walk::change_messages(file, |_, message| {
        let oneofs = message.field.iter().filter_map(walk::oneof_of);
        let oneofs = oneofs.filter_map(|index| message.oneof_decl.get(index as usize));
        let mut taken: HashSet<_> = oneofs.map(|oneof| Claim::Field(oneof.name().to_snake_case())).collect();
        // A field whose name needs no change keeps it.
        let mut order: Vec<_> = (0..message.field.len()).collect();
        order.sort_by_key(|&index| message.field[index].name() != message.field[index].name().to_snake_case());
        for index in order {
            let is_enum_map = is_enum_map(message, &message.field[index]);
            let field = &mut message.field[index];
            // prost cannot make the accessors of such a map if its name is a keyword.
            let is_unfit = |name: &str| snake(name).is_empty() || (is_enum_map && snake(name).starts_with("r#"));
            while is_unfit(field.name()) || claims(field, is_proto3, is_enum_map).iter().any(|it| taken.contains(it)) {
                field.name = Some(format!("{}_{}", field.name(), field.number()));
            }
            taken.extend(claims(field, is_proto3, is_enum_map));
        }
    });
}

#[derive(PartialEq, Eq, Hash)]
enum Claim {
    Field(String),
    Method(String),
    Variant(i32, String),
}

/// The names that prost's code takes for a field.
fn claims(field: &FieldDescriptorProto, is_proto3: bool, is_enum_map: bool) -> Vec<Claim> {
    if let Some(oneof) = walk::oneof_of(field) {
        return vec![Claim::Variant(oneof, camel(field.name()))];
    }
    let name = field.name().to_snake_case();
    let prefixes: &[&str] = match (field.r#type(), field.label()) {
        _ if is_enum_map => &["get_", "insert_"],
        (Type::Enum, Label::Repeated) => &["", "push_"],
        (Type::Enum, _) => &["", "set_"],
        _ if has_getter(field, is_proto3) => &[""],
        _ => &[],
    };
    let methods = prefixes.iter().map(|prefix| Claim::Method(format!("{prefix}{name}")));
    methods.chain([Claim::Field(name.clone())]).collect()
}

/// Returns true if prost gives a message a method with the name of this field.
pub(crate) fn has_getter(field: &FieldDescriptorProto, is_proto3: bool) -> bool {
    match field.r#type() {
        _ if walk::oneof_of(field).is_some() => false,
        Type::Enum => true,
        Type::Message | Type::Group => false,
        _ => field.label() == Label::Optional && (field.proto3_optional() || !is_proto3),
    }
}

fn is_enum_map(message: &DescriptorProto, field: &FieldDescriptorProto) -> bool {
    let name = field.type_name().rsplit('.').next();
    let mut entries =
        message.nested_type.iter().filter(|inner| walk::is_map_entry(inner) && Some(inner.name()) == name);
    entries.any(|entry| entry.field.iter().any(|part| part.r#type() == Type::Enum))
}

/// What decides which items are generated, and what they are called.
pub(crate) struct Naming<'a> {
    pub(crate) elsewhere: &'a Extern,
    pub(crate) client: bool,
    pub(crate) server: bool,
    pub(crate) strips_enum_prefix: bool,
}

/// The Rust paths that are taken, each with the declaration that has it.
#[derive(Default)]
struct Paths<'a>(HashMap<String, (At, &'a FileDescriptorProto)>);

impl<'a> Paths<'a> {
    fn take(&mut self, scope: &str, name: &str, at: At, file: &'a FileDescriptorProto) -> io::Result<()> {
        let Some((first, its_file)) = self.0.insert(format!("{scope}::{name}"), (at.clone(), file)) else {
            return Ok(());
        };
        let first = first.describe(its_file);
        let second = at.describe(file);
        Err(invalid(format!("{first} and {second} would both be called {name} in Rust: rename one of them")))
    }
}

/// The Rust module that has the items for the declarations inside `scope`.
fn module_of(scope: &str) -> String {
    scope.split('.').map(snake).collect::<Vec<_>>().join("::")
}

fn outside(at: &At) -> String {
    module_of(at.name.rsplit_once('.').map_or("", |(outside, _)| outside))
}

impl Naming<'_> {
    /// Fails if two types, modules, variants or methods would have the same name.
    pub(crate) fn check(&self, files: &[FileDescriptorProto]) -> io::Result<()> {
        let mut paths = Paths::default();
        for file in files {
            for (at, message) in walk::messages(file) {
                if !walk::is_map_entry(message) && !self.elsewhere.has(&at.name) {
                    check_message(&at, message, file, &mut paths)?;
                }
            }
            for (at, one) in walk::enums(file).into_iter().filter(|(at, _)| !self.elsewhere.has(&at.name)) {
                self.check_enum(&at, one, file, &mut paths)?;
            }
            self.check_services(file, &mut paths)?;
        }
        Ok(())
    }

    fn check_enum<'a>(
        &self,
        at: &At,
        one: &EnumDescriptorProto,
        file: &'a FileDescriptorProto,
        paths: &mut Paths<'a>,
    ) -> io::Result<()> {
        let name = camel(one.name());
        let mut numbers = HashSet::new();
        paths.take(&outside(at), &name, at.clone(), file)?;
        // An alias gets no variant.
        for (index, value) in one.value.iter().enumerate().filter(|(_, value)| numbers.insert(value.number())) {
            let whole = camel(value.name());
            let short = whole.strip_prefix(&name).filter(|rest| rest.starts_with(char::is_uppercase));
            let variant = short.filter(|_| self.strips_enum_prefix).unwrap_or(&whole);
            paths.take(&at.name, variant, at.inner(value.name(), number::ENUM_VALUE, index), file)?;
        }
        Ok(())
    }

    fn check_services<'a>(&self, file: &'a FileDescriptorProto, paths: &mut Paths<'a>) -> io::Result<()> {
        let sides = [("client", self.client), ("server", self.server)].into_iter().filter(|(_, is_wanted)| *is_wanted);
        for (index, service) in file.service.iter().enumerate().filter(|_| self.client || self.server) {
            let at = At::package(file).inner(service.name(), number::FILE_SERVICE, index);
            for (side, _) in sides.clone() {
                paths.take(
                    &outside(&at),
                    &format!("{}_{side}", module_name(&camel(service.name()))),
                    at.clone(),
                    file,
                )?;
            }
            for (index, method) in service.method.iter().enumerate() {
                paths.take(&at.name, &snake(method.name()), at.inner(method.name(), number::METHOD, index), file)?;
            }
        }
        Ok(())
    }
}

fn check_message<'a>(
    at: &At,
    message: &DescriptorProto,
    file: &'a FileDescriptorProto,
    paths: &mut Paths<'a>,
) -> io::Result<()> {
    paths.take(&outside(at), &camel(message.name()), at.clone(), file)?;
    let mut has_module = !message.enum_type.is_empty() || !message.nested_type.iter().all(walk::is_map_entry);
    let types =
        message.nested_type.iter().map(|inner| inner.name()).chain(message.enum_type.iter().map(|it| it.name()));
    for (index, oneof) in message.oneof_decl.iter().enumerate() {
        if message.field.iter().any(|field| walk::oneof_of(field) == Some(index as i32)) {
            let suffix = if types.clone().any(|name| camel(name) == camel(oneof.name())) { "OneOf" } else { "" };
            let name = camel(oneof.name()) + suffix;
            paths.take(&module_of(&at.name), &name, at.inner(oneof.name(), number::ONEOF, index), file)?;
            has_module = true;
        }
    }
    if has_module {
        paths.take(&outside(at), &snake(message.name()), at.clone(), file)?;
    }
    Ok(())
}

/// The service's name in snake case, as prost names modules.
pub(crate) fn module_name(service: &str) -> String {
    let mut out = String::new();
    let mut previous: Option<char> = None;
    let mut letters = service.trim_start_matches("r#").chars().peekable();
    while let Some(letter) = letters.next() {
        let after_lower = previous.is_some_and(|c| c.is_lowercase() || c.is_ascii_digit());
        let ends_acronym =
            previous.is_some_and(char::is_uppercase) && letters.peek().is_some_and(|next| next.is_lowercase());
        if letter.is_uppercase() && (after_lower || ends_acronym) {
            out.push('_');
        }
        out.extend(letter.to_lowercase());
        previous = Some(letter);
    }
    out
}
