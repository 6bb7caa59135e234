//! Draws `.proto` files from a seed, for the comparison with protobuf's Python runtime in `tests/grpc/drawn.rs`.

use std::fmt::Write;

use fastrand::Rng;

/// The messages of each file.
pub(crate) const MESSAGES: usize = 16;

const KEYS: [&str; 12] = [
    "int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64", "sfixed32", "sfixed64", "bool",
    "string",
];

/// A type, which may be one of the first `messages`. The flag says whether a list of it can be packed.
fn draw_type(random: &mut Rng, messages: usize) -> (String, bool) {
    let scalar = match random.u8(..10) {
        0..=2 if messages > 0 => return (format!("M{}", random.usize(..messages)), false),
        3 => "Kind",
        4 => random.choice(["bytes", "float", "double"]).unwrap(),
        _ => random.choice(KEYS).unwrap(),
    };
    (scalar.to_owned(), !["string", "bytes"].contains(&scalar))
}

/// The fields of the message with this index, whose numbers are below 100.
fn draw_fields(random: &mut Rng, index: usize, is_proto2: bool) -> String {
    let mut fields = String::new();
    let mut number = 0;
    for _ in 0..random.usize(1..8) {
        number += random.u32(2..12);
        let (kind, can_pack) = draw_type(random, MESSAGES);
        let field = match random.u8(..9) {
            // A required message comes earlier in the file, so that some value is valid.
            0..=2 if is_proto2 => format!("required {} f{number} = {number};", draw_type(random, index).0),
            0..=2 => format!("{kind} f{number} = {number};"),
            3 | 4 if can_pack => format!("repeated {kind} f{number} = {number} [packed = {}];", random.bool()),
            3 | 4 => format!("repeated {kind} f{number} = {number};"),
            5 => format!("map<{}, {kind}> f{number} = {number};", random.choice(KEYS).unwrap()),
            6 => {
                let other = draw_type(random, MESSAGES).0;
                let next = number + 1;
                format!("oneof o{number} {{ {kind} f{number} = {number}; {other} f{next} = {next}; }}")
            }
            7 if is_proto2 => {
                format!("optional group G{number} = {number} {{ required sint32 a = 1; optional {kind} b = 2; }}")
            }
            _ => format!("optional {kind} f{number} = {number};"),
        };
        writeln!(fields, "  {field}").unwrap();
    }
    fields
}

/// A file with the package `drawn2` or `drawn3`, after the `syntax`.
pub(crate) fn draw(seed: u64, syntax: u8) -> String {
    let mut random = Rng::with_seed(seed + u64::from(syntax));
    let mut file =
        format!("syntax = \"proto{syntax}\";\npackage drawn{syntax};\nenum Kind {{ A = 0; B = 5; C = -1; }}\n");
    for index in 0..MESSAGES {
        let fields = draw_fields(&mut random, index, syntax == 2);
        if syntax == 2 && random.bool() {
            let kind = draw_type(&mut random, MESSAGES).0;
            writeln!(file, "message M{index} {{\n{fields}  extensions 100 to 199;\n}}").unwrap();
            writeln!(file, "extend M{index} {{ optional {kind} e{index} = 100; }}").unwrap();
        } else {
            writeln!(file, "message M{index} {{\n{fields}}}").unwrap();
        }
    }
    file
}
