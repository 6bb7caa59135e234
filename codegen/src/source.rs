//! The text of a `.proto` file, as editors and old projects save it.

use std::fmt;

use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use protox::{Error, file::File};

/// Parses a file.
pub(crate) fn parse(name: &str, bytes: &[u8]) -> Result<FileDescriptorProto, Error> {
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
    drop_custom_options(&mut file);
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

/// Custom options mean nothing to generated code, and protox does not read all of them.
fn drop_custom_options(file: &mut FileDescriptorProto) {
    fn keep(options: &mut Vec<UninterpretedOption>) {
        options.retain(|option| !option.name.iter().any(|part| part.is_extension));
    }
    fn fields(fields: &mut [FieldDescriptorProto]) {
        fields.iter_mut().flat_map(|field| &mut field.options).for_each(|o| keep(&mut o.uninterpreted_option));
    }
    fn enums(enums: &mut [EnumDescriptorProto]) {
        for one in enums {
            one.options.iter_mut().for_each(|o| keep(&mut o.uninterpreted_option));
            one.value.iter_mut().flat_map(|value| &mut value.options).for_each(|o| keep(&mut o.uninterpreted_option));
        }
    }
    fn messages(all: &mut [DescriptorProto]) {
        for message in all {
            message.options.iter_mut().for_each(|o| keep(&mut o.uninterpreted_option));
            message.extension_range.iter_mut().for_each(|range| range.options = None);
            message
                .oneof_decl
                .iter_mut()
                .flat_map(|one| &mut one.options)
                .for_each(|o| keep(&mut o.uninterpreted_option));
            fields(&mut message.field);
            fields(&mut message.extension);
            enums(&mut message.enum_type);
            messages(&mut message.nested_type);
        }
    }
    file.options.iter_mut().for_each(|o| keep(&mut o.uninterpreted_option));
    messages(&mut file.message_type);
    fields(&mut file.extension);
    enums(&mut file.enum_type);
    for service in &mut file.service {
        service.options.iter_mut().for_each(|o| keep(&mut o.uninterpreted_option));
        service
            .method
            .iter_mut()
            .flat_map(|method| &mut method.options)
            .for_each(|o| keep(&mut o.uninterpreted_option));
    }
}

/// Writes in another way what protox does not read: `extensions 100 [...]` as `extensions 100 to 100 [...]`, and `-inf` and `-nan` as
/// `-0` in custom options, which are dropped, and `import "./a.proto"` without the dot.
fn as_protox_reads(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    // The last words or signs.
    let mut before = ["", "", ""];
    for token in tokens(text) {
        match (before, token) {
            ([_, "extensions" | ",", number], "[") if number.starts_with(|c: char| c.is_ascii_digit()) => {
                out.push_str(&format!(" to {number} ["));
            }
            ([option, "=", "-"], "inf" | "nan") if option != "default" => out.push('0'),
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
