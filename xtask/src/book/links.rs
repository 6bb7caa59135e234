//! Finds the relative links in Markdown, and the files that they lead to.

use std::path::{Component, Path, PathBuf};

/// Returns true if a link leaves the book, as `https://` and `mailto:` do.
pub(super) fn is_external(target: &str) -> bool {
    target.contains(':')
}

/// The file that a link on `page` leads to. Both are paths from the same root.
pub(super) fn resolve(page: &Path, file: &str) -> PathBuf {
    if file.is_empty() {
        return page.to_owned();
    }
    let mut path = PathBuf::new();
    for part in page.with_file_name(file).components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir if path.file_name().is_some() => _ = path.pop(),
            other => path.push(other),
        }
    }
    path
}

/// Replaces the target of each relative link and image outside the code blocks, without its anchor.
pub(super) fn rewrite(markdown: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let mut result = String::new();
    let mut is_code = false;
    for line in markdown.split_inclusive('\n') {
        is_code ^= line.trim_start().starts_with("```");
        let mut rest = line;
        while let Some((before, link)) = rest.split_once("](").filter(|_| !is_code) {
            let (file, after) = link.split_at(link.find([')', '#', ' ']).unwrap_or(link.len()));
            let file = if file.is_empty() || is_external(file) { file.to_owned() } else { replace(file) };
            result.extend([before, "](", &file]);
            rest = after;
        }
        result += rest;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_relative_links_in_prose_are_replaced() {
        let text = "[a](a.md#top) ![b](b.svg) [c](#here) [d](https://example.com)\n```rust\nlist[0](e)\n```\n[f](../f)";
        let expected = text.replace("a.md", "A.MD").replace("b.svg", "B.SVG").replace("../f", "../F");
        assert_eq!(rewrite(text, str::to_uppercase), expected);
    }

    #[test]
    fn a_link_is_resolved_from_the_folder_of_its_page() {
        for (file, expected) in [("", "docs/a.md"), ("b.md", "docs/b.md"), ("../c/./d", "c/d"), ("../../e", "../e")] {
            assert_eq!(resolve(Path::new("docs/a.md"), file), Path::new(expected));
        }
    }
}
