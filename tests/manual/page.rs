//! Finds the Markdown files of the repository, and separates their code blocks from their prose.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// A Markdown file.
pub(crate) struct Page {
    /// The path from the root of the repository.
    pub(crate) path: String,
    /// The text, with an empty line in place of each line of a code block.
    pub(crate) prose: String,
    pub(crate) blocks: Vec<Block>,
}

/// A fenced code block.
pub(crate) struct Block {
    /// The line of the opening fence, counted from 1.
    pub(crate) line: usize,
    /// The first word after the fence, in lower case. Attributes such as `ignore` have no effect.
    pub(crate) language: String,
    /// The fence says `rust,run`: the block is a whole program, which must end without an error.
    pub(crate) is_program: bool,
    pub(crate) code: String,
}

impl Block {
    pub(crate) fn is_rust(&self) -> bool {
        matches!(self.language.as_str(), "rust" | "rs")
    }
}

impl Page {
    /// The Rust blocks that this package compiles. `raft/` is another workspace, whose own tests compile the blocks of its pages.
    pub(crate) fn compiled_blocks(&self) -> impl Iterator<Item = &Block> {
        self.blocks.iter().filter(|block| block.is_rust() && !self.path.starts_with("raft/"))
    }

    pub(crate) fn parse(path: &str, text: &str) -> Self {
        let mut page = Self { path: path.to_owned(), prose: String::new(), blocks: Vec::new() };
        let mut lines = (1..).zip(text.lines());
        while let Some((number, line)) = lines.next() {
            // A block may be inside a list or a quotation.
            let bare = line.trim_start_matches([' ', '>']);
            if !bare.starts_with("```") && !bare.starts_with("~~~") {
                page.prose.extend([line, "\n"]);
                continue;
            }
            let info = bare.trim_start_matches(['`', '~']);
            let (margin, fence) = (&line[..line.len() - bare.len()], &bare[..bare.len() - info.len()]);
            let mut code = String::new();
            loop {
                let (_, line) = lines.next().unwrap_or_else(|| panic!("{path}:{number}: the block has no end"));
                let line = line.strip_prefix(margin).or(line.strip_prefix(margin.trim_end())).unwrap_or(line);
                if line.trim().starts_with(fence) {
                    break;
                }
                code.extend([line, "\n"]);
            }
            page.prose += &"\n".repeat(code.lines().count() + 2);
            let language = info.trim().split([' ', ',']).next().unwrap_or_default().to_lowercase();
            let is_program = info.trim() == "rust,run";
            page.blocks.push(Block { line: number, language, is_program, code });
        }
        page
    }
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is tests/manual")
}

/// Reads all pages, in the order of their paths.
pub(crate) fn all() -> Vec<Page> {
    let (mut pages, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).expect("the tree can be read") {
            let entry = entry.expect("the tree can be read");
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type().expect("the tree can be read").is_dir() {
                if name != ".git" && !name.starts_with("target") {
                    folders.push(folder.join(name));
                }
            } else if name.ends_with(".md") {
                let text = fs::read_to_string(entry.path()).expect("a page is text");
                pages.push(Page::parse(&folder.join(name).to_string_lossy(), &text));
            }
        }
    }
    pages.sort_by(|a, b| a.path.cmp(&b.path));
    pages
}
