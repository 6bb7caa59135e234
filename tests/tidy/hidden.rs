//! No new export is hidden from the documentation. A hidden one is public all the same, and stays for ever.

use std::fs;

use super::{fail, root, sources};

/// The words that may stand before the name of a declaration.
const KEYWORDS: &[&str] = &[
    "pub",
    "async",
    "const",
    "enum",
    "extern",
    "fn",
    "macro_rules",
    "mod",
    "static",
    "struct",
    "trait",
    "type",
    "union",
    "unsafe",
];

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The names of the items, fields and re-exports that `code` hides.
fn hidden_names(code: &str) -> Vec<String> {
    let (mut names, mut lines) = (Vec::new(), code.lines().map(str::trim));
    while lines.any(|line| line.starts_with('#') && line.contains("doc(hidden)")) {
        let mut rest = lines.clone().skip_while(|line| line.starts_with(['#', '/'])).peekable();
        let first = rest.peek().copied().unwrap_or_default();
        if first.starts_with("pub use ") {
            let statement: String = rest.collect();
            let paths = statement.split(';').next().unwrap_or_default().split(',');
            names.extend(paths.filter_map(|path| words(path).last()).map(str::to_owned));
        } else {
            names.push(words(first).find(|word| !KEYWORDS.contains(word)).unwrap_or("?").to_owned());
        }
    }
    names
}

#[test]
fn only_released_exports_are_hidden() {
    let listed = fs::read_to_string(root().join("tests/tidy/hidden.txt")).expect("the list of hidden exports");
    let mut unused: Vec<&str> = listed.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut new = Vec::new();
    for source in sources().iter().filter(|s| !s.is_test && !s.path.contains("/__private")) {
        let Some((folder, _)) = source.path.split_once("src/") else { continue };
        for name in hidden_names(&source.code).into_iter().filter(|name| name != "__private") {
            match unused.iter().position(|line| *line == format!("{folder}src {name}")) {
                Some(at) => drop(unused.swap_remove(at)),
                None => new.push(format!("{} hides {name}", source.path)),
            }
        }
    }
    fail("what another of our crates needs goes into the module `__private`", &new);
    let unused: Vec<_> = unused.into_iter().map(str::to_owned).collect();
    fail("these are not hidden any more: remove them from tests/tidy/hidden.txt", &unused);
}

#[test]
fn every_form_of_a_hidden_export_is_found() {
    let code = "#[doc(hidden)]\n#[must_use]\n/// Text.\npub const fn a() {}\npub fn shown() {}\n    #[doc(hidden)]\n    pub b: u8,\n\
        #[cfg_attr(unix, doc(hidden))]\npub use x::{\n    c, y::z as d,\n};\n// #[doc(hidden)]\npub struct Shown;\n";
    assert_eq!(hidden_names(code), ["a", "b", "c", "d"]);
}
