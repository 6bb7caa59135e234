//! The schema that a server embeds.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::FileDescriptorProto;

use crate::{
    file::File,
    set::{Set, without_comments},
    similar,
};

/// The serialized set of the file that declares a service, and of all that it imports. Comments stay private.
pub(crate) fn descriptors(all: &[File], package: &str, service: &str) -> Vec<u8> {
    let declares =
        |file: &&File| file.proto.package() == package && file.proto.service.iter().any(|one| one.name() == service);
    let mut open: Vec<_> = all.iter().filter(declares).collect();
    let mut needed = BTreeSet::new();
    while let Some(file) = open.pop() {
        if needed.insert(file.proto.name()) {
            let imports = &file.proto.dependency;
            open.extend(all.iter().filter(|other| imports.iter().any(|name| name == other.proto.name())));
        }
        // JSON and reflection must also know the extensions that have become fields of these files' messages.
        if open.is_empty() {
            open.extend(
                all.iter().filter(|other| !needed.contains(other.proto.name()) && extends(other, all, &needed)),
            );
        }
    }
    let needed = || all.iter().filter(|file| needed.contains(file.proto.name()));
    let files: Vec<_> = needed().map(|file| without_comments(&file.declared)).collect();
    let for_json = |file| FileDescriptorProto { source_code_info: None, ..similar::for_json(file) }.encode_to_vec();
    let for_json = Some(needed().map(for_json).collect()).filter(|for_json| *for_json != files);
    Set { files, for_json: for_json.map(|files| Set { files, for_json: None }.encode_to_vec()) }.encode_to_vec()
}

/// Returns true if `file` extends an ordinary message of one of the files with these `names`.
fn extends(file: &File, all: &[File], names: &BTreeSet<&str>) -> bool {
    crate::extensions::declared(&file.proto).iter().any(|(_, extension)| {
        let files = all.iter().filter(|file| names.contains(file.proto.name()));
        files.flat_map(|file| crate::walk::messages(&file.proto)).any(|(at, _)| at.name == extension.extendee())
    })
}
