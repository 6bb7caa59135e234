//! Gets fields with similar names past prost-reflect, on which protox and the conversion of JSON are built.
//!
//! `protoc` refuses two fields only if they have the same name in JSON, and in proto2 only if both have chosen that name. prost-reflect
//! refuses the same name in any file, and in proto3 also names that differ only in case or underscores.

use std::collections::{HashMap, HashSet};

use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Label,
};

use crate::{
    file::File,
    walk::{self, number},
};

/// Applies the rule of `protoc` to a parsed file, in which only the fields that choose a JSON name have one.
pub(crate) fn check(file: &FileDescriptorProto) -> Result<(), String> {
    for (at, message) in walk::messages(file) {
        let mut names = HashMap::new();
        let fields = message.field.iter().enumerate();
        for (index, field) in fields.filter(|(_, field)| file.syntax() == "proto3" || field.json_name.is_some()) {
            let name = json_name(field);
            let this = at.inner(field.name(), number::FIELD, index);
            if let Some(first) = names.insert(name.clone(), this.clone()) {
                let first = first.describe(file);
                let this = this.describe(file);
                return Err(format!("{first} and {this} both have the JSON name {name}: give one of them a json_name"));
            }
        }
    }
    Ok(())
}

/// Changes a parsed file so that protox compiles it. [`restore`] undoes this.
pub(crate) fn disguise(file: &mut FileDescriptorProto) {
    if is_too_similar_for_proto3(file) {
        file.syntax = None;
    }
    walk::change_messages(file, |_, message| {
        let mut taken: HashSet<_> = message.field.iter().filter_map(|field| field.json_name.clone()).collect();
        for field in message.field.iter_mut().filter(|field| field.json_name.is_none()) {
            if !taken.insert(json_name(field)) {
                field.json_name = Some(format!("#{}", field.number()));
            }
        }
    });
}

/// Gives a compiled file the syntax and the JSON names that it had when it was `parsed`.
pub(crate) fn restore(compiled: &mut FileDescriptorProto, parsed: &FileDescriptorProto) {
    compiled.syntax.clone_from(&parsed.syntax);
    let mut messages = walk::messages(parsed).into_iter();
    walk::change_messages(compiled, |_, message| {
        let declared = messages.next().into_iter().flat_map(|(_, message)| &message.field);
        for (field, declared) in message.field.iter_mut().zip(declared) {
            field.json_name = Some(json_name(declared));
        }
    });
}

/// The file as the conversion of JSON reads it.
///
/// One with an edition, or with names that are too similar, becomes proto2. There, `proto3_optional = false` marks the fields without
/// presence, and the reserved name `#open` the enums that take any number. Fields that share a JSON name get their own names instead.
pub(crate) fn for_json(file: &File) -> FileDescriptorProto {
    let mut proto = file.proto.clone();
    if file.has_edition || is_too_similar_for_proto3(&proto) {
        proto.syntax = None;
        walk::change_fields(&mut proto, say_what_proto3_implies);
        let mark_open = |scope: &str, enums: &mut [EnumDescriptorProto]| {
            let open = enums.iter_mut().filter(|one| !file.closed_enums.contains(&format!("{scope}.{}", one.name())));
            open.for_each(|one| one.reserved_name.push("#open".to_owned()));
        };
        mark_open(&walk::At::package(&file.proto).name, &mut proto.enum_type);
        walk::change_messages(&mut proto, |at, message| mark_open(&at.name, &mut message.enum_type));
    }
    walk::change_messages(&mut proto, |_, message| while use_own_names(message) {});
    proto
}

fn say_what_proto3_implies(field: &mut FieldDescriptorProto) {
    let has_presence = field.proto3_optional() || field.oneof_index.is_some() || field.extendee.is_some();
    let is_message = !field.type_name().is_empty() && !walk::can_pack(field);
    match field.label() {
        Label::Repeated if walk::can_pack(field) => {
            _ = field.options.get_or_insert_default().packed.get_or_insert(true)
        }
        Label::Optional if !has_presence && !is_message => field.proto3_optional = Some(false),
        _ => {}
    }
}

/// Returns true if it has renamed a field, whose new name may be the JSON name of yet another.
fn use_own_names(message: &mut DescriptorProto) -> bool {
    let mut uses = HashMap::<_, usize>::new();
    message.field.iter().for_each(|field| *uses.entry(json_name(field)).or_default() += 1);
    let mut has_renamed = false;
    for field in message.field.iter_mut().filter(|field| uses[&json_name(field)] > 1) {
        has_renamed |= json_name(field) != field.name();
        field.json_name.clone_from(&field.name);
    }
    has_renamed
}

fn is_too_similar_for_proto3(file: &FileDescriptorProto) -> bool {
    let has_twins = |(_, message): &(_, &DescriptorProto)| {
        let mut names = HashSet::new();
        !message.field.iter().all(|field| names.insert(field.name().replace('_', "").to_ascii_lowercase()))
    };
    file.syntax() == "proto3" && walk::messages(file).iter().any(has_twins)
}

/// The name that a field has chosen, or else its own in camel case.
fn json_name(field: &FieldDescriptorProto) -> String {
    field.json_name.clone().unwrap_or_else(|| {
        let mut words = field.name().split('_');
        let first = words.next().unwrap_or_default().to_owned();
        words
            .filter_map(|word| word.split_at_checked(1))
            .fold(first, |name, (initial, rest)| name + &initial.to_ascii_uppercase() + rest)
    })
}
