//! Reads descriptor sets, which `protoc` makes of `.proto` files. They are the way around for editions, which only `protoc` reads.

use std::{fs, io, path::Path};

use prost::{
    Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use prost_types::FileDescriptorProto;

use crate::{editions, file::File};

/// A `FileDescriptorSet` whose files stay serialized.
#[derive(Message)]
pub(crate) struct Set {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub(crate) files: Vec<Vec<u8>>,
    /// Our own addition to the set that a server embeds: another set, for [the conversion of JSON](crate::similar::for_json).
    /// `ucrpc-http` reads it. It is left out if it would be the same.
    #[prost(bytes = "vec", optional, tag = "2047")]
    pub(crate) for_json: Option<Vec<u8>>,
}

/// The number of the field `source_code_info` of a file.
const SOURCE_CODE_INFO: u32 = 9;

/// Reads a descriptor set. `None` if the file is a `.proto` file.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<File>>> {
    if path.extension().is_some_and(|end| end == "proto") || !path.is_file() {
        return Ok(None);
    }
    // A text is hardly a valid message, and never one with these names.
    let Ok(set) = Set::decode(&fs::read(path)?[..]) else { return Ok(None) };
    Ok(set.files.into_iter().map(file).collect::<Option<Vec<_>>>().filter(|files| !files.is_empty()))
}

fn file(mut declared: Vec<u8>) -> Option<File> {
    let proto = FileDescriptorProto::decode(&declared[..]).or_else(|_| {
        // `protoc` copies comments in any encoding, and prost takes only UTF-8.
        declared = without_comments(&declared);
        FileDescriptorProto::decode(&declared[..])
    });
    let mut proto = proto.ok().filter(|proto| !proto.name().is_empty())?;
    if proto.syntax() != "editions" {
        return Some(File::new(proto, declared));
    }
    let closed_enums = editions::spell_out(&mut proto, &declared).ok()?;
    Some(File { proto, declared, has_edition: true, closed_enums })
}

/// Removes the comments and the places from a serialized file, and keeps all other bytes.
pub(crate) fn without_comments(mut file: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    while !file.is_empty() {
        let before = file;
        let skipped = decode_key(&mut file)
            .and_then(|(number, wire)| skip_field(wire, number, &mut file, DecodeContext::default()).map(|()| number));
        match skipped {
            Ok(SOURCE_CODE_INFO) => {}
            Ok(_) => kept.extend(&before[..before.len() - file.len()]),
            Err(_) => return [&kept, before].concat(),
        }
    }
    kept
}
