//! What must hold when the JSON converter gets any bytes, as JSON and as protobuf.

use std::{path::Path, sync::LazyLock};

use prost_reflect::{DynamicMessage, MessageDescriptor};
use ucrpc_json::{Dialect, Layout, read, write};

/// The message `kinds.All`, which has each kind of field.
pub static ALL: LazyLock<MessageDescriptor> = LazyLock::new(|| {
    // The two packages that use this file lie at different depths.
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|above| above.join("http/json/tests"));
    let folder = folders.find(|folder| folder.is_dir()).expect("the package is in the repository");
    let mut compiler = protox::Compiler::new([folder]).expect("the folder exists");
    compiler.open_file("kinds.proto").expect("the schema is valid");
    compiler.descriptor_pool().get_message_by_name("kinds.All").expect("the schema has it")
});

/// Returns true if the bytes are JSON for [`ALL`].
pub fn check(bytes: &[u8]) -> bool {
    let mut is_json = false;
    for dialect in [Dialect::Brpc, Dialect::Lenient, Dialect::Protobuf, Dialect::Tool] {
        let to_json = |message: &[u8]| write(message, &ALL, &[], (dialect, Layout::Line));
        if let Ok(json) = to_json(bytes) {
            assert!(ucrpc_json::values(std::str::from_utf8(&json).unwrap()).map(Result::unwrap).count() == 1);
        }
        let message = match read(bytes, &ALL, &[], dialect) {
            Ok(message) => message,
            Err(error) => {
                assert!(error.to_string().len() < 8000 && !error.to_string().contains(char::is_control), "{error}");
                continue;
            }
        };
        is_json |= dialect == Dialect::Protobuf;
        // The tool may exceed prost's limit.
        if let Err(error) = DynamicMessage::decode(ALL.clone(), &*message) {
            assert!(dialect == Dialect::Tool && error.to_string().contains("recursion limit"), "{error}");
        }
        // Some field masks can be read, but not written.
        let Ok(json) = to_json(&message) else { continue };
        // The output may be deeper than the input, because it has brpc's maps as lists.
        match read(&json, &ALL, &[], dialect) {
            Ok(again) => assert_eq!(to_json(&again).unwrap(), json),
            Err(error) => assert!(dialect == Dialect::Tool || error.to_string().ends_with(" deep"), "{error}"),
        }
    }
    is_json
}
