//! The converter against protobuf's JSON mapping, prost-reflect's converter and Python's `json_format`.

#[allow(unreachable_pub, reason = "the fuzz target uses it from another crate")]
#[path = "../../../fuzz/src/json.rs"]
mod checks;
mod order;
mod random;

use std::process::Command;

use checks::ALL;
use fastrand::Rng;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, SerializeOptions,
    prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Type},
};
use serde_json::Value;
use ucrpc_json::{Dialect, Dialect::*, Layout, read, write};

fn to_json(message: &[u8], dialect: Dialect) -> Result<String, String> {
    let json = write(message, &ALL, &[], (dialect, Layout::Line));
    json.map(|json| String::from_utf8(json).unwrap()).map_err(|error| error.to_string())
}

fn from_json(json: &str, dialect: Dialect) -> Result<Vec<u8>, String> {
    read(json.as_bytes(), &ALL, &[], dialect).map_err(|error| error.to_string())
}

fn echo(json: &str, dialect: Dialect) -> Result<String, String> {
    to_json(&from_json(json, dialect)?, Protobuf)
}

/// JSON that the mapping allows, and its canonical form if that is another.
const ALLOWED: &[(&str, &str)] = &[
    (r#"{"i32":-2147483648,"i64":"-9223372036854775808","u32":4294967295,"u64":"18446744073709551615"}"#, ""),
    (r#"{"s32":-2147483648,"s64":"9223372036854775807","f32":1,"f64":"2","sf32":-3,"sf64":"-4"}"#, ""),
    (r#"{"i32":"7","i64":1e18,"u32":1.0,"u64":1.5e1}"#, r#"{"i32":7,"i64":"1000000000000000000","u32":1,"u64":"15"}"#),
    (r#"{"single":0.1,"ratio":0.30000000000000004}"#, ""),
    (r#"{"single":"NaN","ratio":"-Infinity","boxedRatio":"Infinity"}"#, ""),
    (r#"{"ratio":-0.0}"#, ""),
    (r#"{"ratio":"1.5"}"#, r#"{"ratio":1.5}"#),
    (r#"{"long_name":"\ud83e\udd80\n","renamed":"b"}"#, "{\"longName\":\"\u{1f980}\\n\",\"other\":\"b\"}"),
    (r#"{"data":"-_8"}"#, r#"{"data":"+/8="}"#),
    (r#"{"data":"AAEC\r\nAwQF\r\n"}"#, r#"{"data":"AAECAwQF"}"#),
    (r#"{"colour":1,"colours":["RED",-1,9,"1"]}"#, r#"{"colour":"BLUE","colours":["RED","DARK",9,"BLUE"]}"#),
    (r#"{"i32":0,"longName":"","inner":null,"items":[],"byName":{},"names":null}"#, "{}"),
    (r#"{"maybe":0,"left":0,"right":null}"#, r#"{"maybe":0,"left":0}"#),
    (r#"{"byName":{"":{}},"byNumber":{"-1":"RED"},"byFlag":{"false":"","true":"AA=="},"byId":{"0":0.0}}"#, ""),
    (r#"{"any":{}}"#, ""),
    (r#"{"any":{"i32":1,"@type":"x/kinds.All"}}"#, r#"{"any":{"@type":"x/kinds.All","i32":1}}"#),
    (r#"{"any":{"@type":"x/google.protobuf.Duration","value":"1.500s"}}"#, ""),
    (r#"{"any":{"@type":"x/google.protobuf.Empty"}}"#, ""),
    (r#"{"at":"1972-01-01T11:00:20.021+01:00"}"#, r#"{"at":"1972-01-01T10:00:20.021Z"}"#),
    (r#"{"took":"-0.000000001s","mask":"user.displayName,photo"}"#, ""),
    (r#"{"object":{"a":[1.5,null,{"b":true}],"c":""},"value":null,"values":[null,[]]}"#, ""),
    (r#"{"boxed":"0","boxedData":"","nothing":{}}"#, ""),
    (r#"{"old":{"id":0,"count":7,"part":[{"label":"a"},{}],"[kinds.size]":"LARGE"}}"#, ""),
];

/// JSON that the mapping forbids, and our error.
const FORBIDDEN: &[(&str, &str)] = &[
    (r#"{"items":[{"i32":1},{"i32":"x"}]}"#, r#"items[1].i32: "x" is not an integer"#),
    (r#"{"i32":1.5}"#, "i32: 1.5 is not an integer"),
    (r#"{"i32":""}"#, r#"i32: "" is not an integer"#),
    (r#"{"i32":2147483648}"#, "i32: 2147483648 does not fit into 32 bits with a sign"),
    (r#"{"u64":-1}"#, "u64: -1 does not fit into 64 bits without a sign"),
    (r#"{"i64":1e99}"#, "i64: 1e99 does not fit into 64 bits with a sign"),
    (r#"{"single":1e39}"#, "single: 1e39 is too large"),
    (r#"{"flag":"true"}"#, r#"flag: "true" is not true or false"#),
    (r#"{"long_name":1}"#, "long_name: 1 is not a string"),
    (r#"{"longName":"\ud800"}"#, r#"longName: "\ud800" is not Unicode"#),
    (r#"{"data":"A"}"#, r#"data: "A" is not base64"#),
    (r#"{"byName":{"a":{"colour":"PINK"}}}"#, r#"byName["a"].colour: kinds.Colour has no value "PINK""#),
    (r#"{"byNumber":{"x":1}}"#, r#"byNumber["x"]: "x" is not an integer"#),
    (r#"{"names":"a"}"#, r#"names: "a" is not a list"#),
    (r#"{"names":["a",null]}"#, "names[1]: null is not a string"),
    (r#"{"inner":1}"#, "inner: 1 is not an object"),
    (r#"{"inner":{"nam":1}}"#, "there is no field inner.nam in kinds.All"),
    (r#"{"left":1,"right":{}}"#, "right: left is set, too, and both are in the oneof choice"),
    (r#"{"any":{"i32":1}}"#, "any: an Any needs the key @type"),
    (r#"{"any":{"@type":"x/far.Away"}}"#, "any: no schema has the type far.Away"),
    (r#"{"any":{"@type":"x/kinds.All","colour":"PINK"}}"#, r#"any.colour: kinds.Colour has no value "PINK""#),
    (r#"{"at":"2020-01-02"}"#, r#"at: "2020-01-02" is not a Timestamp: "#),
    (r#"{"took":"1"}"#, r#"took: "1" is not a Duration: "#),
    (r#"{"object":[]}"#, "object: [] is not an object"),
    (r#"{"i32":1,}"#, "key must be a string at line 1 column 10"),
];

#[test]
fn what_the_mapping_allows_is_read_and_written_in_its_canonical_form() {
    // Debian's Python refuses these, although the mapping or brpc allows them.
    let more = [
        (r#"{"i32":"1e2","i64":9007199254740993.0}"#, r#"{"i32":100,"i64":"9007199254740993"}"#),
        (r#"{"i32":0e99999999999,"u32":"+07","u64":100e-2}"#, r#"{"u32":7,"u64":"1"}"#),
        (r#"{"single":3.4028235e+38}"#, ""),
        (r#"{"any":{"@type":"x/google.protobuf.Empty","value":{}}}"#, r#"{"any":{"@type":"x/google.protobuf.Empty"}}"#),
        (r#"{"values":null}"#, "{}"),
        (r#"{"byNumber":[{"key":2,"value":1}]}"#, r#"{"byNumber":{"2":"BLUE"}}"#),
        (r#"{"old":{"id":1,"pairs":{"a":1}}}"#, r#"{"old":{"id":1,"pairs":[{"key":"a","value":1}]}}"#),
        // The nearest `f64` to both numbers lies halfway between two `f32`.
        (
            r#"{"singles":[1.0000000596046447753906251,1.0000001788139343261718749]}"#,
            r#"{"singles":[1.0000001,1.0000001]}"#,
        ),
        (r#"{"single":7.0064923216240853546186479164495806565e-46}"#, r#"{"single":1e-45}"#),
        ("\u{feff} {}\r\n", "{}"),
    ];
    for (json, canonical) in ALLOWED.iter().chain(&more) {
        for dialect in [Brpc, Lenient, Protobuf, Tool] {
            assert_eq!(echo(json, dialect).as_deref(), Ok(*if canonical.is_empty() { json } else { canonical }));
        }
    }
}

#[test]
fn invalid_nanoseconds_are_written_in_normalised_form() {
    let written = |field, seconds, nanos| {
        // A `Timestamp` has the same fields.
        let time = prost_reflect::prost_types::Duration { seconds, nanos };
        let mut message = Vec::new();
        prost::encoding::message::encode(ALL.get_field_by_name(field).unwrap().number(), &time, &mut message);
        to_json(&message, Protobuf).unwrap()
    };

    assert_eq!(written("took", 1, -1), r#"{"took":"0.999999999s"}"#);
    assert_eq!(written("took", -1, 1), r#"{"took":"-0.999999999s"}"#);
    assert_eq!(written("at", 1, -1), r#"{"at":"1970-01-01T00:00:00.999999999Z"}"#);
    assert_eq!(written("at", 1, 1_000_000_000), r#"{"at":"1970-01-01T00:00:02Z"}"#);
}

#[test]
fn errors_name_the_field() {
    let deep = r#"{"inner":"#.repeat(60) + "{}" + &"}".repeat(60);
    let more = [
        (r#"{"i64":9007199254740993.5}"#, "i64: 9007199254740993.5 is not an integer"),
        (r#"{"items":[{"old":{}}]}"#, "the required field items[0].old.id is missing"),
        (&*deep, "...inner.inner.inner.inner.inner.inner.inner.inner: it is nested more than 60 deep"),
    ];
    for (json, expected) in FORBIDDEN.iter().chain(&more) {
        let error = from_json(json, Protobuf).expect_err(json);
        assert!(error.starts_with(expected), "{json}: {error}");
    }
    assert!(from_json(&deep[9..deep.len() - 1], Protobuf).is_ok() && from_json(&deep, Tool).is_ok());
    assert!(from_json(&format!(r#"{{"value":{}{}}}"#, "[".repeat(9999), "]".repeat(9999)), Tool).is_err());
}

#[test]
fn only_the_lenient_dialect_reads_other_values_than_were_written() {
    for (json, meaning, fault) in [
        (r#"{"i32":1,"i32":2}"#, r#"{"i32":2}"#, "i32 is given twice"),
        (r#"{"longName":"a","long_name":"b"}"#, r#"{"longName":"b"}"#, "long_name is given twice"),
        (r#"{"byNumber":{"1":0,"1.0":1}}"#, r#"{"byNumber":{"1":"BLUE"}}"#, r#"byNumber["1.0"] is given twice"#),
        (r#"{"longname":"a"}"#, "{}", "there is no field longname in kinds.All"),
        (r#"{"colour":"NEW","i32":1}"#, r#"{"i32":1}"#, r#"colour: kinds.Colour has no value "NEW""#),
        (r#"{"colours":["NEW","BLUE","NEW"]}"#, r#"{"colours":["BLUE"]}"#, "colours[0]: kinds.Colour has no value"),
        (r#"{"inner":{"colour":"NEW"}}"#, r#"{"inner":{}}"#, "inner.colour: kinds.Colour has no value"),
        (
            r#"{"byNumber":{"1":"NEW","2":1,"3":"NEW"}}"#,
            r#"{"byNumber":{"2":"BLUE"}}"#,
            r#"byNumber["1"]: kinds.Colour has"#,
        ),
        (r#"{"byNumber":{"1":"NEW"}}"#, "{}", r#"byNumber["1"]: kinds.Colour has no value"#),
        (
            r#"{"old":{"id":1,"[kinds.size]":9}}"#,
            r#"{"old":{"id":1}}"#,
            "old.[kinds.size]: kinds.Old.Size has no value 9",
        ),
        (r#"{"any":{"@type":"/kinds.All","x":1}}"#, r#"{"any":{"@type":"/kinds.All"}}"#, "there is no field any.x"),
        (
            r#"{"byNumber":[{"key":2,"value":1,"x":0}]}"#,
            r#"{"byNumber":{"2":"BLUE"}}"#,
            "there is no field byNumber[0].x",
        ),
    ] {
        assert_eq!(echo(json, Lenient).as_deref(), Ok(meaning));
        for dialect in [Brpc, Protobuf, Tool] {
            let error = read(json.as_bytes(), &ALL, &[], dialect).expect_err(json);
            assert!(error.is_ignorable() && error.to_string().starts_with(fault), "{json}: {error}");
        }
    }
}

#[test]
fn an_ignored_value_only_has_to_be_json() {
    let deep = "[".repeat(9999) + &"]".repeat(9999);
    let long = "1".repeat(5000);
    for value in [r#""\ud800""#, r#"{"a":1, "\udc00" : [2]}"#, &deep, &long] {
        for key in ["unknown", "inner", "i32", "byName", "value"] {
            let json = format!(r#"{{"any":{{"{key}":{value},"{key}":null,"value":null,"@type":"/kinds.All"}}}}"#);
            assert_eq!(echo(&json, Lenient).as_deref(), Ok(r#"{"any":{"@type":"/kinds.All","value":null}}"#), "{key}");
        }
    }
    for value in ["01", "1.", "NaN", "[1,]", r#"{"a"}"#, r#""\x""#, "\"\n\"", "nul", "1} {"] {
        for key in ["unknown", "inner", "ratio", "names", "any", "value"] {
            let json = format!(r#"{{"i32":"x","{key}":{value},"{key}":null}}"#);
            assert!(from_json(&json, Lenient).unwrap_err().contains(" at line "), "{json}");
        }
    }
}

#[test]
fn pools_with_the_same_names_stay_apart() {
    let types = (1..=300).map(|number| {
        let field = FieldDescriptorProto {
            name: Some("a".to_owned()),
            number: Some(number),
            r#type: Some(Type::Bool.into()),
            ..Default::default()
        };
        let message = DescriptorProto { name: Some("M".to_owned()), field: vec![field], ..Default::default() };
        let file =
            FileDescriptorProto { name: Some("m".to_owned()), message_type: vec![message], ..Default::default() };
        let mut pool = DescriptorPool::new();
        pool.add_file_descriptor_proto(file).unwrap();
        (number as u32, pool.get_message_by_name("M").unwrap())
    });
    // There are more pools than the converter keeps tables for, so the second round makes them again.
    for (number, schema) in types.collect::<Vec<_>>().iter().cycle().take(600) {
        let mut expected = Vec::new();
        prost::encoding::bool::encode(*number, &true, &mut expected);
        assert_eq!(read(br#"{"a":true}"#, schema, &[], Protobuf).unwrap(), expected);
    }
}

#[test]
fn no_dialect_drops_or_rounds_a_value() {
    for (json, fault) in [
        (r#"{"i32":1.00000000000000000001}"#, "i32: 1.00000000000000000001 is not an integer"),
        (r#"{"colour":true}"#, "colour: kinds.Colour has no value true"),
        (r#"{"colour":2147483648}"#, "colour: kinds.Colour has no value 2147483648"),
        (r#"{"any":{"@type":"/kinds.Old"}}"#, "the required field any.id"),
        (r#"{"at":"2027-05-06T07:08:60Z"}"#, r#"at: "2027-05-06T07:08:60Z" is not a Timestamp: it has a leap second"#),
        (r#"{"at":"2027-05-06T07:08:09.0000000019Z"}"#, r#"at: "2027-05-06T07:08:09.0000000019Z" is not a Timestamp"#),
        (r#"{"took":"1.0000000019s"}"#, r#"took: "1.0000000019s" is not a Duration: it has more than nine decimals"#),
    ] {
        for dialect in [Brpc, Lenient, Protobuf, Tool] {
            let error = read(json.as_bytes(), &ALL, &[], dialect).expect_err(json);
            assert!(!error.is_ignorable() && error.to_string().starts_with(fault), "{json}: {error}");
        }
    }
}

#[test]
fn a_server_refuses_exactly_the_values_that_are_too_deep_for_prost() {
    for (open, close, most) in [(r#"{"a":"#, "}", 33), ("[", "]", 49)] {
        for levels in [most, most + 1] {
            let json = format!(r#"{{"value":{}1{}}}"#, open.repeat(levels), close.repeat(levels));
            // Generated code counts a map's entry as a level, unlike `DynamicMessage`.
            let bytes = from_json(&json, Tool).unwrap();
            let mut record = &bytes[..];
            let mut value = prost_reflect::prost_types::Value::default();
            let (_, wire) = prost::encoding::decode_key(&mut record).unwrap();
            let decoded = prost::encoding::message::merge(wire, &mut value, &mut record, Default::default());
            assert_eq!(decoded.is_ok(), levels == most, "{json}");
            let is_named = from_json(&json, Brpc).err().map(|error| error.ends_with("nested more than 100 deep"));
            assert_eq!(is_named, (levels > most).then_some(true), "{json}");
        }
    }
}

#[test]
fn an_any_may_have_a_type_of_another_schema() {
    let json = br#"{"any":{"@type":"x/google.protobuf.SourceContext","fileName":"a"}}"#;
    let others = [DescriptorPool::global()];
    let message = read(json, &ALL, &others, Protobuf).unwrap();
    assert_eq!(write(&message, &ALL, &others, (Protobuf, Layout::Line)).unwrap(), json);
    assert!(to_json(&message, Protobuf).unwrap_err().starts_with("any: no schema has the type"));
    let plain = r#""any":{"typeUrl":"x/google.protobuf.SourceContext","value":"CgFh"}"#;
    assert!(to_json(&message, Tool).unwrap().contains(plain));
}

#[test]
fn a_message_without_a_required_field_is_not_written() {
    let mut message = DynamicMessage::new(ALL.clone());
    message.get_field_by_name_mut("old");
    assert_eq!(to_json(&message.encode_to_vec(), Tool).unwrap_err(), "the required field old.id is missing");
}

#[test]
fn a_message_that_contains_itself_too_often_is_refused() {
    let wrap = |inner: Vec<u8>, _| [&b"\x8a\x01"[..], &prost_length(inner.len()), &inner].concat();
    assert!(to_json(&(0..100).fold(Vec::new(), wrap), Tool).is_ok());
    assert!(to_json(&(0..2000).fold(Vec::new(), wrap), Tool).unwrap_err().ends_with(" deep"));
}

#[test]
fn well_known_types_are_refused_before_the_stack_overflows() {
    let wrap = |key: &[u8], inner: Vec<u8>| [key, &prost_length(inner.len()), &inner].concat();
    let lists = (0..300).fold(Vec::new(), |value, _| wrap(b"\x32", wrap(b"\x0a", value)));
    let objects = (0..300).fold(Vec::new(), |value, _| wrap(b"\x2a", wrap(b"\x0a", wrap(b"\x12", value))));
    let anys = (0..300).fold(Vec::new(), |any, _| wrap(b"\x0a\x14/google.protobuf.Any\x12", any));
    for message in [wrap(b"\xa2\x02", lists), wrap(b"\xa2\x02", objects), wrap(b"\xfa\x01", anys)] {
        assert!(to_json(&message, Protobuf).unwrap_err().ends_with("nested more than 202 deep"));
    }
    for (key, open, close) in [
        ("value", r#"{"a":"#, "}"),
        ("any", r#"{"value":"#, r#","@type":"/google.protobuf.Any"}"#),
        ("inner", r#"{"byName":[{"value":"#, r#","key":""}]}"#),
    ] {
        let json = format!(r#"{{"{key}":{}{{}}{}}}"#, open.repeat(9999), close.repeat(9999));
        assert!(from_json(&json, Tool).unwrap_err().ends_with("nested more than 128 deep"), "{key}");
    }
}

fn prost_length(len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encode_length_delimiter(len, &mut bytes).unwrap();
    bytes
}

#[test]
fn random_messages_convert_as_in_prost_reflect() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..200 {
        // Two messages in a row are one, in which the second overrides and extends the first.
        let bytes = [(); 2].map(|()| random::message(&ALL, &mut rng, 3).encode_to_vec()).concat();
        let message = DynamicMessage::decode(ALL.clone(), &*bytes).unwrap();
        for dialect in [Brpc, Protobuf, Tool] {
            let options = SerializeOptions::new().use_proto_field_name(dialect == Brpc);
            let options = options.stringify_64_bit_integers(dialect != Brpc).skip_default_fields(dialect != Tool);
            let mut theirs = serde_json::Serializer::new(Vec::new());
            message.serialize_with_options(&mut theirs, &options).unwrap();
            let theirs = String::from_utf8(theirs.into_inner()).unwrap();
            let ours = to_json(&bytes, dialect).unwrap();
            assert_eq!(ours.parse::<Value>().unwrap(), theirs.parse::<Value>().unwrap());
            assert_eq!(to_json(&from_json(&theirs, dialect).unwrap(), dialect).unwrap(), ours);
        }
    }
}

#[test]
fn the_tool_prints_no_control_character() {
    let json = r#"{"value":"\u001b\u007f\u009bé"}"#;
    assert!(to_json(&from_json(json, Tool).unwrap(), Tool).unwrap().contains(&json[1..json.len() - 1]));
}

#[test]
fn indented_json_looks_as_usual() {
    let message = from_json(r#"{"inner":{},"object":{"a":[],"b":[true,{"c":"["}]}}"#, Protobuf).unwrap();
    let json = String::from_utf8(write(&message, &ALL, &[], (Protobuf, Layout::Indented)).unwrap()).unwrap();
    assert_eq!(json, format!("{:#}", json.parse::<Value>().unwrap()));
}

#[test]
fn the_tool_indents_a_value_without_form_like_its_neighbours() {
    // The `Any` has a `kinds.All` whose list of names ends with a string that is not UTF-8.
    let message = b"\xfa\x01\x16\x0a\x0a/kinds.All\x12\x08\xd2\x01\x01a\xd2\x01\x01\xff";
    let json = String::from_utf8(write(message, &ALL, &[], (Tool, Layout::Indented)).unwrap()).unwrap();
    let any =
        "\n  \"any\": {\n    \"typeUrl\": \"/kinds.All\",\n    \"value\": \"0gEBYdIBAf8=\"\n  },\n  \"values\": []\n}";
    assert!(json.ends_with(any), "{json}");
}

#[test]
fn the_corpus_is_read_as_its_names_say_and_no_change_of_it_breaks_the_converter() {
    let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/json")).unwrap();
    for file in folder.map(Result::unwrap) {
        let (name, bytes) = (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap());
        // The fuzzer's own files have no such name.
        let Some((verdict, _)) = name.split_once('-') else { continue };
        assert_eq!(checks::check(&bytes), verdict == "ok", "{name}");
        let mut rng = Rng::with_seed(2);
        for _ in 0..1000 {
            let mut changed = bytes.clone();
            for _ in 0..rng.usize(1..3) {
                changed[rng.usize(..bytes.len())] =
                    if rng.bool() { rng.u8(..) } else { bytes[rng.usize(..bytes.len())] };
            }
            checks::check(&changed);
            // prost-reflect also accepts a missing required field, a repeated key, and a fraction that a `double` rounds away.
            let Ok(json) = serde_json::from_slice::<Value>(&changed) else { continue };
            if let (Ok(_), Err(error)) =
                (DynamicMessage::deserialize(ALL.clone(), json), read(&changed, &ALL, &[], Protobuf))
            {
                let is_expected =
                    ["required", "given twice", "not an integer"].map(|fault| error.to_string().contains(fault));
                assert!(is_expected.contains(&true), "{}: {error}", changed.escape_ascii());
            }
        }
    }
}

#[test]
#[ignore = "needs python3-protobuf"]
fn python_reads_and_writes_the_same() {
    let mut rng = Rng::with_seed(3);
    let random = (0..300).map(|_| to_json(&random::message(&ALL, &mut rng, 3).encode_to_vec(), Protobuf).unwrap());
    let lines: Vec<_> = ALLOWED.iter().chain(FORBIDDEN).map(|(json, _)| (*json).to_owned()).chain(random).collect();
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("schema"), ALL.parent_pool().encode_to_vec()).unwrap();
    std::fs::write(folder.path().join("lines"), lines.join("\n")).unwrap();
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/json_format.py");
    let mut python = Command::new("/usr/bin/python3");
    let output = python.args(["-BI", program, "schema", "lines"]).current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let answers = String::from_utf8(output.stdout).unwrap();
    assert_eq!(answers.lines().count(), lines.len());
    let mut differences = Vec::new();
    for (json, answer) in lines.iter().zip(answers.lines()) {
        let ours = echo(json, Protobuf);
        let is_same = match answer.split_once(' ').unwrap() {
            ("refused", _) => ours.is_err(),
            (hex, written) => {
                let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
                ours == to_json(&bytes.collect::<Vec<_>>(), Protobuf) && ours == echo(written, Protobuf)
            }
        };
        differences.extend((!is_same).then(|| format!("{json}\n  Python: {answer}\n  ours: {ours:?}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn an_enum_of_an_edition_is_open_and_has_its_chosen_strings() {
    let mut file = ALL.parent_pool().get_file_by_name("old.proto").unwrap().file_descriptor_proto().clone();
    file.message_type[0].enum_type[0].reserved_name = vec!["#json:LARGE=x=l".to_owned(), "#open".to_owned()];
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_proto(file).unwrap();
    let old = pool.get_message_by_name("kinds.Old").unwrap();
    for (given, dialect, written) in [
        (r#""LARGE""#, Protobuf, r#""x=l""#),
        (r#""x=l""#, Protobuf, r#""x=l""#),
        (r#""x=l""#, Brpc, r#""LARGE""#),
        ("9", Protobuf, "9"),
    ] {
        let json = |size| format!(r#"{{"id":1,"[kinds.size]":{size}}}"#).into_bytes();
        let message = read(&json(given), &old, &[], dialect).unwrap();
        assert_eq!(write(&message, &old, &[], (dialect, Layout::Line)).unwrap(), json(written));
    }
}
