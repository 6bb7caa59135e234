//! The schema that a server embeds.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::{FileDescriptorProto, FileDescriptorSet};

/// The serialized set of the file that declares a service, and of all that it imports. Comments stay private.
pub(crate) fn descriptors(all: &FileDescriptorSet, package: &str, service: &str) -> Vec<u8> {
    let declares =
        |file: &&FileDescriptorProto| file.package() == package && file.service.iter().any(|one| one.name() == service);
    let mut open: Vec<_> = all.file.iter().filter(declares).collect();
    let mut needed = BTreeSet::new();
    while let Some(file) = open.pop() {
        if needed.insert(file.name()) {
            open.extend(all.file.iter().filter(|other| file.dependency.iter().any(|name| name == other.name())));
        }
    }
    let files = all.file.iter().filter(|file| needed.contains(file.name()));
    let file = files.map(|file| FileDescriptorProto { source_code_info: None, ..file.clone() }).collect();
    FileDescriptorSet { file }.encode_to_vec()
}
