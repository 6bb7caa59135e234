//! Changes what prost would turn into Rust that does not compile.

use std::collections::HashMap;

use prost_types::FileDescriptorProto;

use crate::walk;

/// Replaces each default that is an alias with the first name of its number, which is the only one that gets a variant.
pub(crate) fn resolve_aliases(files: &mut [FileDescriptorProto]) {
    let mut first_names = HashMap::new();
    for (at, one) in files.iter().flat_map(walk::enums).filter(|(_, one)| one.options.is_some()) {
        let mut by_number = HashMap::new();
        for value in &one.value {
            let first = *by_number.entry(value.number()).or_insert(value.name());
            first_names.insert((at.name.clone(), value.name().to_owned()), first.to_owned());
        }
    }
    for file in files {
        walk::change_fields(file, |field| {
            let Some(default) = field.default_value.clone() else { return };
            if let Some(first) = first_names.get(&(field.type_name().to_owned(), default)) {
                field.default_value = Some(first.clone());
            }
        });
    }
}

/// Removes what rustc refuses in a comment: the marks that change the direction of text, and a carriage return.
pub(crate) fn clean_comments(file: &mut FileDescriptorProto) {
    for place in file.source_code_info.iter_mut().flat_map(|info| &mut info.location) {
        let attached = place.leading_comments.iter_mut().chain(&mut place.trailing_comments);
        for comment in attached.chain(&mut place.leading_detached_comments) {
            comment.retain(|c| !matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\r'));
        }
    }
}
