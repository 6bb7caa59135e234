//! Visits the declarations of a file, and says where they are.

use std::io;

use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Type};

/// The numbers of fields in `descriptor.proto`. The path of a declaration consists of such numbers and of indices.
pub(crate) mod number {
    pub(crate) const FILE_IMPORT: i32 = 3;
    pub(crate) const FILE_MESSAGE: i32 = 4;
    pub(crate) const FILE_ENUM: i32 = 5;
    pub(crate) const FILE_SERVICE: i32 = 6;
    pub(crate) const FILE_EXTENSION: i32 = 7;
    pub(crate) const FIELD: i32 = 2;
    pub(crate) const NESTED_MESSAGE: i32 = 3;
    pub(crate) const NESTED_ENUM: i32 = 4;
    pub(crate) const NESTED_EXTENSION: i32 = 6;
    pub(crate) const ONEOF: i32 = 8;
    pub(crate) const METHOD: i32 = 2;
    pub(crate) const ENUM_VALUE: i32 = 2;
}

/// A declaration's full name, with a leading dot, and its path in the file's `SourceCodeInfo`.
#[derive(Debug, Clone)]
pub(crate) struct At {
    pub(crate) name: String,
    pub(crate) path: Vec<i32>,
}

impl At {
    /// The scope of the file's own declarations.
    pub(crate) fn package(file: &FileDescriptorProto) -> Self {
        let name = if file.package().is_empty() { String::new() } else { format!(".{}", file.package()) };
        Self { name, path: Vec::new() }
    }

    /// The declaration `name` inside this one, which has `index` in the list with this `number`.
    pub(crate) fn inner(&self, name: &str, number: i32, index: usize) -> Self {
        Self { name: format!("{}.{name}", self.name), path: [&self.path[..], &[number, index as i32]].concat() }
    }

    /// `package.Name (file.proto:3:1)`.
    pub(crate) fn describe(&self, file: &FileDescriptorProto) -> String {
        format!("{} ({})", &self.name[1..], place(file, &self.path))
    }
}

/// All messages of a file, each before those inside it.
pub(crate) fn messages(file: &FileDescriptorProto) -> Vec<(At, &DescriptorProto)> {
    fn add<'a>(outside: &At, number: i32, list: &'a [DescriptorProto], all: &mut Vec<(At, &'a DescriptorProto)>) {
        for (index, message) in list.iter().enumerate() {
            let at = outside.inner(message.name(), number, index);
            all.push((at.clone(), message));
            add(&at, number::NESTED_MESSAGE, &message.nested_type, all);
        }
    }
    let mut all = Vec::new();
    add(&At::package(file), number::FILE_MESSAGE, &file.message_type, &mut all);
    all
}

/// Changes all messages of a file, each before those inside it.
pub(crate) fn change_messages(file: &mut FileDescriptorProto, mut change: impl FnMut(&At, &mut DescriptorProto)) {
    fn visit(
        outside: &At,
        number: i32,
        list: &mut [DescriptorProto],
        change: &mut dyn FnMut(&At, &mut DescriptorProto),
    ) {
        for (index, message) in list.iter_mut().enumerate() {
            let at = outside.inner(message.name(), number, index);
            change(&at, message);
            visit(&at, number::NESTED_MESSAGE, &mut message.nested_type, change);
        }
    }
    visit(&At::package(file), number::FILE_MESSAGE, &mut file.message_type, &mut change);
}

/// Changes all fields and extensions of a file.
pub(crate) fn change_fields(file: &mut FileDescriptorProto, mut change: impl FnMut(&mut FieldDescriptorProto)) {
    file.extension.iter_mut().for_each(&mut change);
    change_messages(file, |_, message| message.field.iter_mut().chain(&mut message.extension).for_each(&mut change));
}

/// All enums of a file.
pub(crate) fn enums(file: &FileDescriptorProto) -> Vec<(At, &prost_types::EnumDescriptorProto)> {
    let nested = messages(file).into_iter().map(|(at, message)| (at, number::NESTED_ENUM, &message.enum_type));
    let mut all = Vec::new();
    for (outside, number, list) in [(At::package(file), number::FILE_ENUM, &file.enum_type)].into_iter().chain(nested) {
        all.extend(list.iter().enumerate().map(|(index, one)| (outside.inner(one.name(), number, index), one)));
    }
    all
}

/// Returns true for the message that stands for an entry of a map.
pub(crate) fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| options.map_entry())
}

/// Returns true if a list of this field's values has a packed form.
pub(crate) fn can_pack(field: &FieldDescriptorProto) -> bool {
    !matches!(field.r#type(), Type::String | Type::Bytes | Type::Message | Type::Group)
}

/// The index of the oneof that the file declares for a field. proto3's `optional` makes another kind, which means nothing.
pub(crate) fn oneof_of(field: &FieldDescriptorProto) -> Option<i32> {
    field.oneof_index.filter(|_| !field.proto3_optional())
}

/// `file.proto:3:1`, as protox names the place of an error.
pub(crate) fn place(file: &FileDescriptorProto, path: &[i32]) -> String {
    let places = file.source_code_info.iter().flat_map(|info| &info.location);
    match places.into_iter().find(|place| place.path == path).map(|place| &place.span[..]) {
        Some([line, column, ..]) => format!("{}:{}:{}", file.name(), line + 1, column + 1),
        _ => file.name().to_owned(),
    }
}

/// The error for a mistake in the schema, or in the way to it.
pub(crate) fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}
