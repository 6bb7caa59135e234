//! `.proto` files as projects have them: many packages, old encodings, options of all kinds, and descriptor sets.

use std::{env, fs, path::PathBuf, process::Command};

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

#[test]
fn fields_are_refused_for_their_json_names_only_as_protoc_refuses_them() {
    let read = |text: &str| Files::new(&[("a.proto", text.as_bytes())]).read(&["a.proto"]);
    let json_names = |text| {
        let file = read(text).unwrap().file.remove(0);
        let names: Vec<_> = file.message_type[0].field.iter().map(|field| field.json_name()).collect();
        format!("{} {}", file.syntax(), names.join(" "))
    };
    assert_eq!(
        json_names("syntax = 'proto3'; message M { bool row_set = 1; bool rowset = 2; }"),
        "proto3 rowSet rowset"
    );
    assert_eq!(json_names("message M { optional bool rowSet = 1; optional bool row_set = 2; }"), " rowSet rowSet");
    for text in [
        "syntax = 'proto3'; message M { bool rowSet = 1;\nbool row_set = 2; }",
        "message M { optional bool rowSet = 1 [json_name = 'x'];\noptional bool row_set = 2 [json_name = 'x']; }",
    ] {
        let error = read(text).unwrap_err();
        assert!(error.contains("M.rowSet (a.proto:1:") && error.contains("M.row_set (a.proto:2:"), "{error}");
    }
}

#[test]
fn declarations_that_would_share_a_name_in_rust_are_both_named() {
    let compile = |text: &str, builder: ucrpc_build::Builder| {
        let files =
            Files::new(&[("a.proto", format!("syntax = 'proto3'; package a; message M {{}} {text}").as_bytes())]);
        builder.out_dir(files.0.path()).emit_rerun_if_changed(false).compile(&["a.proto"], &[files.0.path()])
    };
    let prefixes = "enum Hue { HUE_RED = 0;\nRED = 1; }";
    for (text, first, second) in [
        ("message URLSet {}\nenum UrlSet { A = 0; }", "URLSet", "UrlSet"),
        ("message N { message a_b {}\nmessage AB_ {} message A_B {} }", "N.a_b", "N.A_B"),
        ("message N { oneof a_b { bool x = 1; }\noneof aB { bool y = 2; } }", "N.a_b", "N.aB"),
        ("service S { rpc GetID(M) returns (M);\nrpc GetId(M) returns (M); }", "S.GetID", "S.GetId"),
        ("message LogClient { message N {} }\nservice Log {}", "LogClient", "Log"),
        (prefixes, "Hue.HUE_RED", "Hue.RED"),
    ] {
        let error = compile(text, ucrpc_build::configure()).unwrap_err().to_string();
        let names = |name, line| error.contains(&format!("a.{name} (a.proto:{line}:"));
        assert!(names(first, 1) && names(second, 2), "{error}");
    }
    // Only what is generated can collide.
    compile("message LogClient { message N {} } service Log {}", ucrpc_build::configure().build_client(false)).unwrap();
    compile("message URLSet {} message UrlSet {}", ucrpc_build::configure().extern_path(".a.URLSet", "::b::Set"))
        .unwrap();
    compile(prefixes, ucrpc_build::configure().prost_config(|config| _ = config.retain_enum_prefix())).unwrap();
}

#[test]
fn defaults_of_floats_are_written_as_protoc_writes_them() {
    for (kind, written, expected) in [
        ("double", "1.7976931348623157e308", "1.7976931348623157e+308"),
        ("double", "5e-324", "4.94065645841247e-324"),
        ("double", "-100", "-100"),
        ("double", "0.0001", "0.0001"),
        ("double", "-inf", "-inf"),
        ("float", "0.1", "0.1"),
        ("float", "9e9", "9e+09"),
        ("float", "16777216", "16777216"),
        ("float", "nan", "nan"),
    ] {
        let text = format!("message M {{ optional {kind} a = 1 [default = {written}]; }}");
        let set = Files::new(&[("a.proto", text.as_bytes())]).read(&["a.proto"]).unwrap();
        assert_eq!(set.file[0].message_type[0].field[0].default_value(), expected);
    }
}

/// Runs in another process, which has a folder of its own and whose output Cargo would read.
#[test]
fn a_build_script_names_a_file_in_any_way_and_watches_only_what_it_has_read() {
    const NAME: &str = "a_build_script_names_a_file_in_any_way_and_watches_only_what_it_has_read";
    if let (Ok(file), Ok(folder)) = (env::var("UCRPC_TEST_PROTO"), env::var("UCRPC_TEST_INCLUDE")) {
        let builder = ucrpc_build::configure().out_dir(".").extern_path(".base", "::base");
        return builder.compile(&[file], &[folder]).unwrap_or_else(|error| println!("refused: {error}"));
    }
    let files = Files::new(&[
        (
            "api/v1/key.proto",
            b"import 'base.proto'; import 'google/protobuf/empty.proto';\nextend base.B { optional bool mine = 9; }",
        ),
        ("shared/base.proto", b"package base; message B { extensions 9; }"),
        ("api/unused.proto", b""),
    ]);
    std::os::unix::fs::symlink("../shared/base.proto", files.path("api/base.proto")).unwrap();
    std::os::unix::fs::symlink("api", files.path("link")).unwrap();
    let build = |file: &str, folder: &str| {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", NAME, "--nocapture"]).current_dir(files.0.path());
        let output = command.env("UCRPC_TEST_PROTO", file).env("UCRPC_TEST_INCLUDE", folder).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let absolute = |name| files.path(name).display().to_string();
    for (file, folder) in [
        ("v1/key.proto", "api"),
        ("./api/v1/key.proto", "api"),
        (&absolute("api/v1/key.proto"), "api"),
        ("api/v1/key.proto", &absolute("api")),
        ("api/v1/key.proto", "link"),
        ("shared/../api/v1/key.proto", "api"),
    ] {
        let output = build(file, folder);
        let watched: Vec<_> =
            output.split("cargo:rerun-if-changed=").skip(1).flat_map(|it| it.lines().next()).collect();
        assert_eq!(watched, [format!("{folder}/base.proto"), format!("{folder}/v1/key.proto")], "{output}");
        assert!(output.contains("cargo:warning=the extension mine (v1/key.proto:2:"), "{output}");
    }
    assert!(build(&absolute("api/base.proto"), "api").contains("=api/base.proto\n"), "a link counts by its own name");
    assert!(build("shared/base.proto", "api").contains("refused: shared/base.proto is not in any include path: api"));
}

#[test]
fn json_learns_the_open_enums_of_an_edition_and_the_strings_of_their_values() {
    fn record(number: u32, parts: &[&[u8]]) -> Vec<u8> {
        let mut record = Vec::new();
        prost::encoding::bytes::encode(number, &parts.concat(), &mut record);
        record
    }
    // The first enum has `ON = 0 [(pb.enumvalue.json).string = "a=b"]`, and the second `features.enum_type = CLOSED`.
    let chosen = record(3, &[&record(998, &[&record(1, &[b"a=b"])])]);
    let open = record(5, &[&record(1, &[b"Open"]), &record(2, &[&record(1, &[b"ON"]), b"\x10\x00", &chosen])]);
    let features = record(3, &[&record(7, &[b"\x10\x02"])]);
    let closed = record(5, &[&record(1, &[b"Closed"]), &record(2, &[&record(1, &[b"OFF"]), b"\x10\x00"]), &features]);
    let set = record(1, &[&record(1, &[b"a.proto"]), &open, &closed, &record(12, &[b"editions"])]);

    let files = Files::new(&[("a.binpb", &set)]);
    let read = ucrpc_build::__private::read_for_json(&[files.path("a.binpb")], &[]).unwrap();
    let notes: Vec<_> = read.file[0].enum_type.iter().map(|one| one.reserved_name.join(" ")).collect();
    assert_eq!(notes, ["#json:ON=a=b #open", ""]);
}
