//! Which file of a crate uses which, as far as a scan of the sources can tell.
//!
//! A name is followed to the file that defines it, through re-exports: `crate::Error` is an import of `error.rs`, not of `lib.rs`. A
//! re-export counts as an import only if the file also uses the name.

use std::collections::{BTreeMap, BTreeSet};

type Module = Vec<String>;

/// One source file.
#[derive(Default)]
struct File {
    path: String,
    code: String,
    /// Names that it defines.
    items: BTreeSet<String>,
    /// Names that it takes from elsewhere, and whether it hands them on.
    uses: Vec<Use>,
}

#[derive(Clone)]
struct Use {
    /// As it is called here; `*` for all names.
    name: String,
    path: Module,
    public: bool,
}

/// The files of one crate and their uses of each other.
pub(crate) struct Imports {
    files: BTreeMap<Module, File>,
}

impl Imports {
    /// From the path of each file below the crate's `src/`, and its code without tests.
    pub(crate) fn new<'a>(sources: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut files = BTreeMap::new();
        for (path, code) in sources {
            let name = path.strip_suffix(".rs").expect("a Rust file");
            let module: Module =
                if ["lib", "main"].contains(&name) { Vec::new() } else { name.split('/').map(str::to_owned).collect() };
            let code = without_comments(code);
            let (uses, rest) = split_uses(&code, &module);
            let items = items(&rest);
            files.insert(module, File { path: path.to_owned(), code: rest, items, uses });
        }
        Self { files }
    }

    /// Each file with those that it uses.
    pub(crate) fn edges(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        self.files.iter().map(|(module, file)| (file.path.as_str(), self.used_by(module, file))).collect()
    }

    fn used_by(&self, module: &Module, file: &File) -> BTreeSet<&str> {
        let mut found = BTreeSet::new();
        let mut add = |path: &[String]| {
            // What is taken out of an imported module counts, not the module.
            if self.files.contains_key(path) {
                return;
            }
            if let Some(target) = self.resolve(path, 8).filter(|target| *target != module) {
                found.insert(self.files[target].path.as_str());
            }
        };
        let words: BTreeSet<&str> = file.code.split(|c| !is_name(c)).collect();
        for import in &file.uses {
            if import.name == "*" {
                let others = words.iter().filter(|word| !word.is_empty() && !file.items.contains(**word));
                others.map(|word| [&import.path[..], &[(*word).to_owned()]].concat()).for_each(|path| add(&path));
            } else if !import.public || words.contains(import.name.as_str()) {
                add(&import.path);
            }
        }
        for path in paths(&file.code) {
            let (first, rest) = path.split_first().expect("two names at least");
            let known = file.uses.iter().find(|import| import.name == *first && !import.path.is_empty());
            match known {
                Some(import) => add(&[&import.path[..], rest].concat()),
                None => {
                    if let Some(path) = absolute(&path, module) {
                        add(&path);
                    } else if self.files.contains_key(&[&module[..], &path[..1]].concat()) {
                        add(&[&module[..], &path[..]].concat());
                    }
                }
            }
        }
        found
    }

    /// The module that defines what a path from the crate's root names.
    fn resolve(&self, path: &[String], depth: usize) -> Option<&Module> {
        let mut at = Module::new();
        for (index, name) in path.iter().enumerate() {
            let mut child = at.clone();
            child.push(name.clone());
            if self.files.contains_key(&child) {
                at = child;
                continue;
            }
            let (module, file) = self.files.get_key_value(&at)?;
            let follow = |import: &Use| {
                // The names of another crate would lead back to this file, again and again.
                if import.name == "*" && !self.files.contains_key(&import.path) {
                    return None;
                }
                let more = if import.name == "*" { &path[index..] } else { &path[index + 1..] };
                let path = [&import.path[..], more].concat();
                (depth > 0).then(|| self.resolve(&path, depth - 1)).flatten()
            };
            // A method may have the name of something that the file re-exports, so imports come first.
            let imported = |name: &str| file.uses.iter().filter(|import| import.name == name).find_map(follow);
            // What a file re-exports from another crate is that file's own. But `ucrpc-proto` is below all files.
            let adopts = |import: &Use| import.name == *name && !self.is_of_proto(import);
            let is_own = file.items.contains(name) || file.uses.iter().any(adopts);
            return imported(name).or_else(|| is_own.then_some(module)).or_else(|| imported("*"));
        }
        self.files.get_key_value(&at).map(|(module, _)| module)
    }

    /// Returns true if the import comes from `ucrpc-proto`, directly or through re-exports.
    fn is_of_proto(&self, import: &Use) -> bool {
        let Some((name, module)) = import.path.split_last() else { return false };
        let mut there = self.files.get(module).into_iter().flat_map(|file| &file.uses);
        module.iter().any(|part| part == "ucrpc_proto")
            || there.any(|next| next.name == *name && next.path != import.path && self.is_of_proto(next))
    }

    /// Sets of files that all use each other, directly or not: the largest first.
    pub(crate) fn cycles(&self) -> Vec<Vec<&str>> {
        let edges = self.edges();
        let mut reached = BTreeMap::new();
        for file in edges.keys() {
            let (mut seen, mut next) = (BTreeSet::new(), vec![*file]);
            while let Some(file) = next.pop() {
                next.extend(edges[file].iter().copied().filter(|used| seen.insert(*used)));
            }
            reached.insert(*file, seen);
        }
        let mut cycles: Vec<Vec<&str>> = Vec::new();
        for (file, from_here) in &reached {
            if cycles.iter().any(|cycle| cycle.contains(file)) || !from_here.contains(file) {
                continue;
            }
            cycles.push(from_here.iter().copied().filter(|other| reached[other].contains(file)).collect());
        }
        cycles.sort_by_key(|cycle| std::cmp::Reverse(cycle.len()));
        cycles
    }
}

fn without_comments(code: &str) -> String {
    code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Names of what a file defines at its top, or in its `impl`s, which does no harm.
fn items(code: &str) -> BTreeSet<String> {
    let kinds = ["struct ", "enum ", "trait ", "type ", "const ", "static ", "fn ", "macro_rules! ", "union "];
    let mut found = BTreeSet::new();
    for line in code.lines() {
        for kind in kinds {
            let starts = line.match_indices(kind).filter(|(at, _)| !line[..*at].ends_with(is_name));
            for (at, _) in starts {
                let name: String = line[at + kind.len()..].chars().take_while(|c| is_name(*c)).collect();
                found.insert(name);
            }
        }
    }
    found
}

/// `super::a` and the like from the crate's root; `None` for what begins elsewhere.
fn absolute(path: &[String], module: &Module) -> Option<Module> {
    let (first, rest) = path.split_first()?;
    match first.as_str() {
        "crate" => Some(rest.to_vec()),
        "self" => Some([&module[..], rest].concat()),
        "super" => {
            let parent: Module = module[..module.len().saturating_sub(1)].to_vec();
            absolute(rest, &parent)
                .filter(|_| rest.first().is_some_and(|name| name == "super"))
                .or(Some([&parent[..], rest].concat()))
        }
        _ => None,
    }
}

/// The `use` statements of a file, and the rest of its code.
fn split_uses(code: &str, module: &Module) -> (Vec<Use>, String) {
    let (mut uses, mut rest, mut at) = (Vec::new(), String::new(), 0);
    for (start, _) in code.match_indices("use ") {
        let line = code[..start].rfind('\n').map_or(0, |newline| newline + 1);
        let before = code[line..start].trim();
        if start < at || !(before.is_empty() || before.starts_with("pub")) {
            continue;
        }
        let Some(end) = code[start..].find(';') else { continue };
        let mut leaves = Vec::new();
        tree(&code[start + 4..start + end], &mut Vec::new(), &mut leaves);
        for (name, path) in leaves {
            // Any other path begins with a child module, or with another crate, for which no file is found later.
            let path = absolute(&path, module).unwrap_or_else(|| [&module[..], &path[..]].concat());
            uses.push(Use { name, path, public: !before.is_empty() });
        }
        rest.push_str(&code[at..line]);
        at = start + end + 1;
    }
    rest.push_str(&code[at..]);
    (uses, rest)
}

/// The names that `a::{b, c::d as e}` brings, each with its path.
fn tree(text: &str, prefix: &mut Module, leaves: &mut Vec<(String, Module)>) {
    let (mut depth, mut start) = (0, 0);
    let mut parts = Vec::new();
    for (at, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    for part in parts.into_iter().map(str::trim).filter(|part| !part.is_empty()) {
        let (path, group) = part.split_once('{').map_or((part, None), |(path, group)| (path, Some(group)));
        let (path, renamed) = path.split_once(" as ").map_or((path, None), |(path, name)| (path, Some(name.trim())));
        let names: Vec<String> = path.split("::").map(str::trim).filter(|n| !n.is_empty()).map(str::to_owned).collect();
        let len = prefix.len();
        prefix.extend(names);
        if let Some(group) = group {
            tree(group.trim_suffix('}'), prefix, leaves);
        } else {
            let mut path = prefix.clone();
            if path.last().is_some_and(|name| name == "self" || name == "*") && path.len() > 1 {
                let last = path.pop();
                let name = if last.as_deref() == Some("*") { "*".to_owned() } else { path[path.len() - 1].clone() };
                leaves.push((renamed.map_or(name, str::to_owned), path));
            } else {
                leaves.push((renamed.map_or_else(|| path[path.len() - 1].clone(), str::to_owned), path));
            }
        }
        prefix.truncate(len);
    }
}

/// Paths of two names or more that stand in the code.
fn paths(code: &str) -> Vec<Module> {
    let mut found = Vec::new();
    let mut rest = code;
    while let Some(at) = rest.find("::") {
        let start = rest[..at].rfind(|c: char| !is_name(c)).map_or(0, |before| before + 1);
        let end = rest[start..].find(|c: char| !is_name(c) && c != ':').map_or(rest.len(), |end| start + end);
        let path: Module = rest[start..end].split("::").filter(|name| !name.is_empty()).map(str::to_owned).collect();
        if path.len() > 1 && start < at {
            found.push(path);
        }
        rest = &rest[end.max(at + 2)..];
    }
    found
}

#[test]
fn names_are_followed_to_where_they_are_defined() {
    let sources = [
        ("lib.rs", "mod a;\nmod b;\npub use a::{Thing, inner::Deep};\n"),
        ("a.rs", "pub(crate) mod inner;\npub struct Thing;\n"),
        ("a/inner.rs", "use super::Thing;\npub struct Deep(Thing);\n"),
        ("b.rs", "use crate::{Deep, a};\nfn f() { a::inner::g(); } // crate::Thing\n"),
    ];
    let imports = Imports::new(sources.into_iter());
    let edges = imports.edges();
    assert_eq!(edges["lib.rs"], BTreeSet::new());
    assert_eq!(edges["a/inner.rs"], ["a.rs"].into());
    assert_eq!(edges["b.rs"], ["a/inner.rs"].into());
    assert_eq!(imports.cycles(), Vec::<Vec<&str>>::new());
    let round =
        [("lib.rs", ""), ("a.rs", "use crate::b::B;\npub struct A;"), ("b.rs", "struct B;\nfn f(a: super::a::A) {}")];
    assert_eq!(Imports::new(round.into_iter()).cycles(), [["a.rs", "b.rs"]]);
}

#[test]
fn a_cycle_is_found_however_the_name_is_imported() {
    let child = ("a/b.rs", "pub struct B(super::A);");
    for import in
        ["pub use b::B;", "pub(crate) use self::b::B;", "use b::B;", "use b::*;", "use crate::a::b::{self, B};"]
    {
        let parent = format!("{import}\npub struct A(B);");
        let sources = [("lib.rs", ""), ("a.rs", &parent), child];
        assert_eq!(Imports::new(sources.into_iter()).cycles(), [["a.rs", "a/b.rs"]], "{import}");
    }
    let only_exported = [("lib.rs", ""), ("a.rs", "pub use b::B;\npub struct A;"), child];
    assert!(Imports::new(only_exported.into_iter()).cycles().is_empty());
    let foreign = [("lib.rs", ""), ("a.rs", "pub use other::A;\nfn f(b: b::B) {}"), child];
    assert_eq!(Imports::new(foreign.into_iter()).cycles(), [["a.rs", "a/b.rs"]]);
    let program = [("main.rs", "type Done = ();\nfn main() { a::run() }"), ("a.rs", "pub fn run() -> crate::Done {}")];
    assert_eq!(Imports::new(program.into_iter()).cycles(), [["a.rs", "main.rs"]]);
}
