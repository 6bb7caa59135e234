//! The text of a `.proto` file, as editors and old projects save it.

use std::fmt;

use prost::Message;
use prost_types::{
    EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption, field_descriptor_proto::Type,
};
use protox::{Error, file::File};

use crate::walk::{self, number};

/// What becomes of custom options. They mean nothing to Rust's generated code, but Python's descriptors have them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CustomOptions {
    Dropped,
    Kept,
}

/// Parses a file.
pub(crate) fn parse(name: &str, bytes: &[u8], options: CustomOptions) -> Result<FileDescriptorProto, Error> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    // Comments may have any encoding. `protoc` does not read them.
    let text = String::from_utf8_lossy(bytes);
    let text = as_protox_reads(&text);
    if tokens(&text).find(|token| is_code(token)) == Some("edition") {
        return Err(failure(format!(
            "{name} uses an edition of Protobuf, which only protoc reads. Name the descriptor set that it makes instead: \
             protoc --include_imports --include_source_info -o {}.binpb {name}",
            name.trim_end_matches(".proto")
        )));
    }
    let mut file: FileDescriptorProto = File::from_source(name, &text)?.into();
    change_options(&mut file, |list| match options {
        CustomOptions::Dropped => list.retain(|option| !option.name.iter().any(|part| part.is_extension)),
        CustomOptions::Kept => list.iter_mut().for_each(allow_float),
    });
    walk::change_fields(&mut file, shorten_default);
    mark_empty_bodies(&mut file, &text);
    let is_text = std::str::from_utf8(bytes).is_ok();
    if !is_text {
        let places = file.source_code_info.take();
        let replaced = file.encode_to_vec().windows(3).any(|three| three == "\u{fffd}".as_bytes());
        if replaced {
            return Err(failure(format!("{name} has text outside of comments that is not UTF-8")));
        }
        file.source_code_info = places;
    }
    Ok(file)
}

/// Changes each list of options in a file. Those of extension ranges are dropped: they are only for `protoc`, and protox does not read all.
fn change_options(file: &mut FileDescriptorProto, change: impl Fn(&mut Vec<UninterpretedOption>)) {
    let enums = |enums: &mut [EnumDescriptorProto]| {
        for one in enums {
            one.options.iter_mut().for_each(|o| change(&mut o.uninterpreted_option));
            one.value.iter_mut().flat_map(|value| &mut value.options).for_each(|o| change(&mut o.uninterpreted_option));
        }
    };
    file.options.iter_mut().for_each(|o| change(&mut o.uninterpreted_option));
    enums(&mut file.enum_type);
    walk::change_fields(file, |field| field.options.iter_mut().for_each(|o| change(&mut o.uninterpreted_option)));
    walk::change_messages(file, |_, message| {
        message.options.iter_mut().for_each(|o| change(&mut o.uninterpreted_option));
        message.extension_range.iter_mut().for_each(|range| range.options = None);
        let oneofs = message.oneof_decl.iter_mut().flat_map(|one| &mut one.options);
        oneofs.for_each(|o| change(&mut o.uninterpreted_option));
        enums(&mut message.enum_type);
    });
    for service in &mut file.service {
        service.options.iter_mut().for_each(|o| change(&mut o.uninterpreted_option));
        let methods = service.method.iter_mut().flat_map(|method| &mut method.options);
        methods.for_each(|o| change(&mut o.uninterpreted_option));
    }
}

/// Lets `inf` and `nan` be numbers in an option. They stay names too, because only the option's type says which they are.
fn allow_float(option: &mut UninterpretedOption) {
    match option.identifier_value() {
        "inf" => option.double_value = Some(f64::INFINITY),
        "nan" => option.double_value = Some(f64::NAN),
        _ => {}
    }
}

/// Writes the default of a float as `protoc` does. protox writes all its digits, which may be more than Python's protobuf reads.
fn shorten_default(field: &mut FieldDescriptorProto) {
    let Some(value) = field.default_value.as_ref().and_then(|text| text.parse::<f64>().ok()) else { return };
    let single = value as f32;
    field.default_value = Some(match field.r#type() {
        // Until protox has resolved the name of an enum, its field has no type, which reads as a double.
        _ if field.type_name.is_some() || value.is_nan() => return,
        Type::Double => {
            Some(with_digits(value, 15)).filter(|it| it.parse() == Ok(value)).unwrap_or_else(|| with_digits(value, 17))
        }
        Type::Float => Some(with_digits(single.into(), 6))
            .filter(|it| it.parse() == Ok(single))
            .unwrap_or_else(|| with_digits(single.into(), 9)),
        _ => return,
    });
}

/// Formats a number as C's `%g` does with this precision.
fn with_digits(value: f64, digits: i32) -> String {
    let trimmed = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    let scientific = format!("{value:.*e}", digits as usize - 1);
    // Infinity has no exponent.
    let Some((mantissa, Ok(exponent))) = scientific.split_once('e').map(|(it, rest)| (it, rest.parse::<i32>())) else {
        return scientific;
    };
    match exponent {
        -4.. if exponent < digits => trimmed(&format!("{value:.*}", (digits - 1 - exponent) as usize)),
        _ => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}

/// Gives empty options to each method that ends with `{}`, as `protoc` does. Python's protobuf compares such details.
fn mark_empty_bodies(file: &mut FileDescriptorProto, text: &str) {
    let lines: Vec<_> = text.split('\n').collect();
    for place in file.source_code_info.iter().flat_map(|info| &info.location) {
        if let [number::FILE_SERVICE, service, number::METHOD, method] = place.path[..]
            && let [line, _, end] | [_, _, line, end] = place.span[..]
            && lines.get(line as usize).and_then(|line| line.get(..end as usize)).is_some_and(|it| it.ends_with('}'))
        {
            file.service[service as usize].method[method as usize].options.get_or_insert_default();
        }
    }
}

/// Writes in another way what protox does not read: `extensions 100 [...]` as `extensions 100 to 100 [...]`, `-inf` and `-nan` in custom
/// options as `-1e999` and `nan`, and `import "./a.proto"` without the dot.
fn as_protox_reads(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    // The last words or signs.
    let mut before = ["", "", ""];
    for token in tokens(text) {
        match (before, token) {
            ([_, "extensions" | ",", number], "[") if number.starts_with(|c: char| c.is_ascii_digit()) => {
                out.push_str(&format!(" to {number} ["));
            }
            ([option, "=", "-"], "inf") if option != "default" => out.push_str("1e999"),
            ([option, "=", "-"], "nan") if option != "default" => {
                if let Some(minus) = out.rfind('-') {
                    out.replace_range(minus..=minus, " ");
                }
                out.push_str(token);
            }
            ([_, _, "import" | "public" | "weak"], name) if name.starts_with("\"./") || name.starts_with("'./") => {
                out.push_str(&name[..1]);
                out.push_str(&name[3..]);
            }
            _ => out.push_str(token),
        }
        if is_code(token) {
            before = [before[1], before[2], token];
        }
    }
    out
}

/// Splits a text into comments, strings, words, spaces and signs.
fn tokens(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (token, rest) = text.split_at(token_len(text));
        text = rest;
        (!token.is_empty()).then_some(token)
    })
}

fn is_code(token: &str) -> bool {
    !token.starts_with(char::is_whitespace) && !token.starts_with("//") && !token.starts_with("/*")
}

/// The length of the comment, string, word, space or sign at the beginning of `text`.
fn token_len(text: &str) -> usize {
    let until = |end: &str, from: usize| text[from..].find(end).map_or(text.len(), |at| from + at + end.len());
    let is_word = |c: char| c.is_alphanumeric() || "_.".contains(c);
    let Some(first) = text.chars().next() else { return 0 };
    match first {
        '/' if text.starts_with("//") => until("\n", 2),
        '/' if text.starts_with("/*") => until("*/", 2),
        '"' | '\'' => {
            let mut escaped = false;
            let end = text[1..].find(|c| {
                let ends = !escaped && (c == first || c == '\n');
                escaped = !escaped && c == '\\';
                ends
            });
            end.map_or(text.len(), |at| at + 2)
        }
        c if is_word(c) => text.find(|c| !is_word(c)).unwrap_or(text.len()),
        c => c.len_utf8(),
    }
}

/// An error with a text of our own. protox prints the long form.
pub(crate) fn failure(text: String) -> Error {
    struct Text(String);
    impl fmt::Debug for Text {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(&self.0)
        }
    }
    impl fmt::Display for Text {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(&self.0)
        }
    }
    impl std::error::Error for Text {}
    Error::new(Text(text))
}
