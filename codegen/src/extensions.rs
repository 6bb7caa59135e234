//! Makes each extension a field of the message that it extends. prost would drop its value.

use std::collections::HashMap;

use prost_types::{
    FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Label, source_code_info::Location,
};

use crate::{
    paths::Extern,
    walk::{self, At, number},
};

/// The extensions that a file declares, without custom options.
pub(crate) fn declared(file: &FileDescriptorProto) -> Vec<(At, &FieldDescriptorProto)> {
    let nested =
        walk::messages(file).into_iter().map(|(at, message)| (at, number::NESTED_EXTENSION, &message.extension));
    let mut all = Vec::new();
    for (scope, number, list) in
        [(At::package(file), number::FILE_EXTENSION, &file.extension)].into_iter().chain(nested)
    {
        all.extend(list.iter().enumerate().map(|(index, field)| (scope.inner(field.name(), number, index), field)));
    }
    all.retain(|(_, field)| !field.extendee().starts_with(".google.protobuf."));
    all
}

/// An extension on its way into its message.
struct Moved {
    field: FieldDescriptorProto,
    comments: Location,
    description: String,
}

/// Moves the extensions, and returns a warning for each one that gets no code.
pub(crate) fn move_into_messages(files: &mut [FileDescriptorProto], elsewhere: &Extern) -> Vec<String> {
    let mut by_message = HashMap::<String, Vec<Moved>>::new();
    for file in &*files {
        for (at, field) in declared(file) {
            let mut places = file.source_code_info.iter().flat_map(|info| &info.location);
            let comments = places.find(|place| place.path == at.path).cloned().unwrap_or_default();
            let moved = Moved { field: as_field(field, file), comments, description: at.describe(file) };
            by_message.entry(field.extendee().to_owned()).or_default().push(moved);
        }
    }
    let mut warnings = Vec::new();
    for file in files {
        let mut places = Vec::new();
        walk::change_messages(file, |at, message| {
            let is_set = message.options.as_ref().is_some_and(|options| options.message_set_wire_format());
            let obstacle = match elsewhere.has(&at.name) {
                true => Some("comes from an extern_path"),
                false => is_set.then_some("has message_set_wire_format"),
            };
            for Moved { field, comments, description } in by_message.remove(&at.name).unwrap_or_default() {
                if let Some(obstacle) = obstacle {
                    let message = &at.name[1..];
                    warnings.push(format!("the extension {description} gets no code, because {message} {obstacle}"));
                    continue;
                }
                // prost expects a place for each field.
                places.push(Location { path: at.inner("", number::FIELD, message.field.len()).path, ..comments });
                message.field.push(field);
            }
        });
        if let Some(info) = &mut file.source_code_info {
            info.location.append(&mut places);
        }
    }
    warnings
}

/// Spells out what the syntax of its own file says about an extension, because the message's file may have another.
fn as_field(extension: &FieldDescriptorProto, file: &FileDescriptorProto) -> FieldDescriptorProto {
    let mut field = FieldDescriptorProto { extendee: None, ..extension.clone() };
    if field.label() != Label::Repeated {
        field.proto3_optional = Some(true);
    } else if walk::can_pack(&field) {
        field.options.get_or_insert_default().packed.get_or_insert(file.syntax() == "proto3");
    }
    field
}
