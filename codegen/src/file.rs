//! A compiled `.proto` file, whether protox or `protoc` has read it.

use prost_types::FileDescriptorProto;

use crate::walk;

/// A compiled file.
#[derive(Debug)]
pub(crate) struct File {
    /// The file as prost reads it. One with an edition is [spelt out](crate::editions), which is not valid for other tools.
    pub(crate) proto: FileDescriptorProto,
    /// The serialized file as it is declared, with all that prost's types have no field for.
    pub(crate) declared: Vec<u8>,
    pub(crate) has_edition: bool,
    /// The full names of its enums that take only their declared numbers.
    pub(crate) closed_enums: Vec<String>,
}

impl File {
    /// A file in proto2 or proto3.
    pub(crate) fn new(proto: FileDescriptorProto, declared: Vec<u8>) -> Self {
        let closed = walk::enums(&proto).into_iter().filter(|_| proto.syntax() != "proto3");
        let closed_enums = closed.map(|(at, _)| at.name).collect();
        Self { proto, declared, has_edition: false, closed_enums }
    }
}
