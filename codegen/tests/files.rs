//! `.proto` files as projects have them: many packages, old encodings, options of all kinds, and descriptor sets.

use std::{fs, path::PathBuf};

use prost::Message;
use tempfile::TempDir;

/// A folder with these files.
struct Files(TempDir);

impl Files {
    fn new(files: &[(&str, &[u8])]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Self(folder)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, names: &[&str]) -> Result<prost_types::FileDescriptorSet, String> {
        let files: Vec<_> = names.iter().map(|name| self.path(name)).collect();
        ucrpc_build::read_protos(&files, &[self.0.path()]).map_err(|error| error.to_string())
    }

    /// Generates code, and returns that of one package.
    fn generate(
        &self,
        name: &str,
        package: &str,
        change: impl Fn(ucrpc_build::Builder) -> ucrpc_build::Builder,
    ) -> String {
        let out = tempfile::tempdir().unwrap();
        let builder = change(ucrpc_build::configure()).out_dir(out.path()).emit_rerun_if_changed(false);
        builder.compile(&[self.path(name)], &[self.0.path()]).unwrap();
        fs::read_to_string(out.path().join(format!("{package}.rs"))).unwrap()
    }
}

#[test]
fn only_imported_files_decide_what_a_name_means() {
    let files = Files::new(&[
        ("base.proto", b"syntax = \"proto3\"; package shop.config; message Limit {}"),
        // For `api.proto`, `config` is `shop.config`, because it does not import this file.
        ("other.proto", b"syntax = \"proto3\"; package shop.web.config; message Colour {}"),
        (
            "api.proto",
            b"syntax = \"proto3\"; package shop.web.api; import \"./base.proto\"; message Query { config.Limit limit = 1; }",
        ),
        (
            "main.proto",
            b"syntax = \"proto3\"; package shop; import \"other.proto\"; import \"api.proto\";
              message All { web.api.Query query = 1; web.config.Colour colour = 2; }
              service Main { rpc Get(All) returns (web.api.Query); }",
        ),
    ]);
    for names in [&["other.proto", "api.proto"][..], &["api.proto", "other.proto"], &["main.proto"]] {
        let set = files.read(names).unwrap();
        let api = set.file.iter().find(|file| file.name() == "api.proto").unwrap();
        assert_eq!(api.message_type[0].field[0].type_name(), ".shop.config.Limit", "{names:?}");
    }
    // A name that is not imported is an error with its line.
    fs::write(files.path("bad.proto"), "syntax = \"proto3\";\npackage bad;\nmessage A { shop.config.Limit x = 1; }")
        .unwrap();
    let error = files.read(&["base.proto", "bad.proto"]).unwrap_err();
    assert!(error.contains("bad.proto:3") && error.contains("shop.config.Limit"), "{error}");
    fs::write(files.path("bad.proto"), "syntax = \"proto3\";\nimport \"no/such.proto\";").unwrap();
    let error = files.read(&["bad.proto"]).unwrap_err();
    assert!(error.contains("bad.proto:2") && error.contains("no/such.proto"), "{error}");
    assert!(files.read(&["absent.proto"]).unwrap_err().contains("there is no file"));
}

#[test]
fn options_and_extensions_of_all_kinds_are_read() {
    let files = Files::new(&[(
        "a.proto",
        b"syntax = \"proto2\"; package a; import \"google/protobuf/descriptor.proto\";
          extend google.protobuf.FieldOptions { optional double least = 50001; }
          message Q {
            optional double level = 1 [(least) = -inf, deprecated = true];
            optional int32 extensions = 5 [deprecated = true];
            extensions 100 [verification = UNVERIFIED]; // extensions 100 [
            extensions 110, 120 to 130, 140 [verification = UNVERIFIED];
            optional string text = 2 [default = \"extensions 100 [\"];
          }",
    )]);
    let set = files.read(&["a.proto"]).unwrap();
    let message = &set.file.last().unwrap().message_type[0];
    let ranges: Vec<_> = message.extension_range.iter().map(|range| (range.start(), range.end())).collect();
    assert_eq!(ranges, [(100, 101), (110, 111), (120, 131), (140, 141)]);
    assert!(message.field[0].options.as_ref().unwrap().deprecated());
    assert_eq!(message.field[2].default_value(), "extensions 100 [");
}

#[test]
fn comments_may_have_any_encoding_and_files_any_line_ends() {
    let text = b"\xef\xbb\xbfsyntax = \"proto3\";\r\npackage a;\r\n// caf\xe9 \xc4\xe3\xba\xc3\r\nmessage Q { string name = 1; }\r\n";
    let files = Files::new(&[
        ("a.proto", text),
        ("b.proto", b"syntax = \"proto2\"; message Q { optional string a = 1 [default = \"\xe9\"]; }"),
    ]);
    assert_eq!(files.read(&["a.proto"]).unwrap().file[0].message_type[0].name(), "Q");
    assert!(files.read(&["b.proto"]).unwrap_err().contains("outside of comments"));
}

#[test]
fn strings_can_be_generated_as_bytes() {
    let files = Files::new(&[(
        "a.proto",
        b"syntax = \"proto2\"; package a; message Q { optional string name = 1; optional string other = 2; map<string, string> all = 3; }",
    )]);
    let code = |path: &str| {
        files
            .generate("a.proto", "a", |builder| builder.strings_as_bytes(path))
            .replace(char::is_whitespace, "")
            .replace(",>", ">")
    };
    let has = |code: &str, field: &str, kind: &str| {
        code.contains(&format!("pub{field}:::core::option::Option<::ucrpc::__generated::prost::{kind}>"))
    };
    let one = code(".a.Q.name");
    assert!(has(&one, "name", "bytes::Bytes") && has(&one, "other", "alloc::string::String"), "{one}");
    let all = code(".");
    assert!(has(&all, "other", "bytes::Bytes") && all.contains("map=\"string,bytes\""), "{all}");
}

#[test]
fn a_descriptor_set_takes_the_place_of_files_that_only_protoc_reads() {
    let files = Files::new(&[
        ("new.proto", b"// For everyone.\nedition = \"2023\"; package a; message Q { string name = 1; }"),
        ("a.proto", b"syntax = \"proto3\"; package a; message Q { string name = 1; repeated int32 sizes = 2; }"),
    ]);
    let error = files.read(&["new.proto"]).unwrap_err();
    assert!(error.contains("edition") && error.contains("protoc --include_imports"), "{error}");

    let mut set = files.read(&["a.proto"]).unwrap();
    set.file[0].syntax = Some("editions".to_owned());
    let file = set.file[0].encode_to_vec();
    // `option features.field_presence = IMPLICIT;`, which prost's types do not have.
    let implicit = [&file[..], &[0x42, 5, 0x92, 3, 2, 8, 2]].concat();
    for (file, kind) in [(file, "::core::option::Option<"), (implicit, "")] {
        let mut bytes = vec![0x0a];
        prost::encode_length_delimiter(file.len(), &mut bytes).unwrap();
        fs::write(files.path("a.binpb"), [bytes, file].concat()).unwrap();
        let code = files.generate("a.binpb", "a", |builder| builder).replace(char::is_whitespace, "");
        assert!(code.contains(&format!("pubname:{kind}::ucrpc")), "{code}");
        assert!(!code.contains("packed=\"false\""), "{code}");
    }
}

#[test]
fn only_methods_without_side_effects_may_run_twice() {
    for (level, marks) in [("IDEMPOTENT", 0), ("NO_SIDE_EFFECTS", 1), ("IDEMPOTENCY_UNKNOWN", 0)] {
        let text = format!(
            "syntax = \"proto3\"; package p; message M {{}}
             service S {{ rpc Get(M) returns (M) {{ option idempotency_level = {level}; }} rpc Add(M) returns (M); }}"
        );
        let code = Files::new(&[("p.proto", text.as_bytes())]).generate("p.proto", "p", |builder| builder);
        let (get, add) = code.split_once("pub fn add(").unwrap();
        assert_eq!([get, add].map(|code| code.matches(".repeatable(true)").count()), [marks, 0], "{level}");
    }
}
