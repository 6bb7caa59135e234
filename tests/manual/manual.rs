//! Checks all Markdown files of the repository: their Rust blocks compile, and their relative links resolve. The Rust blocks of
//! pages below `raft/` are left to the tests of that workspace.
//!
//! If a block does not compile, the error names a file below `target` that has the page's path and line numbers.

mod context;
mod page;

use std::collections::HashMap;

use page::Page;

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &Page) -> Vec<String> {
    let mut seen = HashMap::new();
    let headings =
        page.prose.lines().filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));
    let anchor = |heading: &str| {
        let kept = heading.trim().to_lowercase().replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        let anchor = kept.replace(' ', "-");
        match *seen.entry(anchor.clone()).and_modify(|count| *count += 1).or_insert(0) {
            0 => anchor,
            count => format!("{anchor}-{count}"),
        }
    };
    headings.map(anchor).collect()
}

/// The targets of the links and images in a line, or the target of its link definition.
fn targets(line: &str) -> impl Iterator<Item = &str> {
    let defined = line.strip_prefix('[').and_then(|rest| rest.split_once("]: ")).map(|(_, target)| target.trim());
    line.split("](").skip(1).chain(defined).filter_map(|rest| rest.split([')', ' ']).next())
}

fn resolves(page: &Page, target: &str, pages: &[Page]) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let from = page::root().join(&page.path);
    let path = if file.is_empty() { from } else { from.with_file_name(file) };
    let Ok(path) = path.canonicalize() else { return false };
    let is_target = |other: &&Page| page::root().join(&other.path).canonicalize().is_ok_and(|other| other == path);
    // The anchors of other files, such as the line numbers of a source, are not checked.
    anchor.is_empty()
        || path.extension().is_none_or(|extension| extension != "md")
        || pages.iter().find(is_target).is_some_and(|other| anchors(other).iter().any(|known| known == anchor))
}

fn broken_links(page: &Page, pages: &[Page]) -> Vec<String> {
    let links = (1..).zip(page.prose.lines()).flat_map(|(number, line)| targets(line).map(move |to| (number, to)));
    let relative = links.filter(|(_, target)| !target.contains(':'));
    let broken = relative.filter(|(_, target)| !resolves(page, target, pages));
    broken.map(|(number, target)| format!("{}:{number}: {target}", page.path)).collect()
}

#[test]
fn all_relative_links_and_anchors_resolve() {
    let pages = page::all();
    let broken: Vec<_> = pages.iter().flat_map(|page| broken_links(page, &pages)).collect();
    assert!(broken.is_empty(), "these links lead nowhere:\n  {}", broken.join("\n  "));
}

#[test]
fn every_page_below_docs_is_in_the_book() {
    let pages = page::all();
    let summary = pages.iter().find(|page| page.path == "docs/SUMMARY.md").expect("the book has a summary");
    let listed: Vec<_> = summary.prose.lines().flat_map(targets).chain(["SUMMARY.md"]).collect();
    let names = pages.iter().filter_map(|page| page.path.strip_prefix("docs/"));
    let missing: Vec<_> = names.filter(|name| !listed.contains(name)).collect();
    assert!(missing.is_empty(), "add a line to docs/SUMMARY.md for each of {missing:?}");
}

#[test]
fn every_rust_block_was_compiled() {
    assert!(!context::COMPILED.is_empty());
    for page in page::all() {
        for block in &page.blocks {
            let at = format!("{}:{}", page.path, block.line);
            assert!(!block.language.is_empty(), "{at}: name the language of the block, such as rust or text");
        }
        for block in page.compiled_blocks() {
            let at = format!("{}:{}", page.path, block.line);
            let is_compiled = context::COMPILED.contains(&(page.path.as_str(), block.line));
            assert!(is_compiled, "{at} is newer than this build: touch tests/manual/build.rs");
        }
    }
}

#[test]
fn a_missing_file_or_anchor_is_found() {
    let text = "# The `Top`\n## The top\n[a](#the-top) [b](#the-top-1) [c](#the-top-2) ![d](../Cargo.toml)\n\
                ```text\n# Code\n[e](no.md)\n```\n[f](#code) [g](gone.md) [h](https://example.com)\n[i]: lost.md\n";
    let pages = [Page::parse("docs/rpc.md", text)];
    let expected = ["3: #the-top-2", "8: #code", "8: gone.md", "9: lost.md"].map(|end| format!("docs/rpc.md:{end}"));
    assert_eq!(broken_links(&pages[0], &pages), expected);
}

#[test]
fn a_rust_block_is_found_however_it_is_fenced() {
    let text = "```rust,ignore\na\n```\n- item\n  ~~~Rust\n  b\n  ~~~\n> ````rs\n> c\n>\n> ````\n```text\nd\n```\n";
    let blocks = Page::parse("", text).blocks;
    let found: Vec<_> = blocks.iter().filter(|block| block.is_rust()).map(|block| (block.line, &*block.code)).collect();
    assert_eq!(found, [(1, "a\n"), (5, "b\n"), (8, "c\n\n")]);
}

#[test]
fn each_guide_begins_with_a_program_that_runs() {
    let pages = page::all();
    let guides = "rpc streams interceptors threads outages overload cluster memory grpc";
    for guide in guides.split(' ').map(|name| format!("docs/{name}.md")) {
        let page = pages.iter().find(|page| page.path == guide).expect("the guide exists");
        assert!(page.compiled_blocks().next().is_some_and(|block| block.is_program), "{guide}");
    }
}

#[test]
fn a_page_below_raft_has_its_links_checked_but_is_not_compiled() {
    let text = "```rust\na\n```\n[b](gone.md)\n";
    let pages = ["raft/openraft/README.md", "docs/raft.md"].map(|path| Page::parse(path, text));
    assert_eq!(pages.each_ref().map(|page| page.compiled_blocks().count()), [0, 1]);
    assert_eq!(broken_links(&pages[0], &pages), ["raft/openraft/README.md:4: gone.md"]);
}
