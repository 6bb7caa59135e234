//! Checks the links of the built book. `tests/manual` checks those of the Markdown files, but by GitHub's rules for anchors.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use super::links::{is_external, resolve};

/// The text of each HTML file, and an empty text for each other file, by its path from the root of the book.
type Files = BTreeMap<PathBuf, String>;

/// Returns a line for each link or image whose file or anchor is missing.
pub(super) fn broken_links(book: &Path) -> io::Result<Vec<String>> {
    let mut files = Files::new();
    read_folder(book, Path::new(""), &mut files)?;
    // A web server shows this page at any path, so its links begin at the server's root.
    files.remove(Path::new("404.html"));
    Ok(find_broken(&files))
}

fn read_folder(book: &Path, folder: &Path, files: &mut Files) -> io::Result<()> {
    for entry in fs::read_dir(book.join(folder))? {
        let entry = entry?;
        let path = folder.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            read_folder(book, &path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "html") {
            files.insert(path, fs::read_to_string(entry.path())?);
        } else {
            files.insert(path, String::new());
        }
    }
    Ok(())
}

fn find_broken(files: &Files) -> Vec<String> {
    let mut broken = Vec::new();
    for (page, html) in files {
        for target in targets(html).filter(|target| !is_external(target)) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let has_anchor = |html: &String| anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\""));
            if !files.get(&resolve(page, file)).is_some_and(has_anchor) {
                broken.push(format!("{}: {target}", page.display()));
            }
        }
    }
    broken
}

fn targets(html: &str) -> impl Iterator<Item = &str> {
    let starts = html.split("<a href=\"").skip(1).chain(html.split("<img src=\"").skip(1));
    starts.filter_map(|rest| rest.split('"').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_anchor_or_image_is_found() {
        let page = r##"<h1 id="top"><a href="#top"><a href="../b.html#end"><a href="../b.html#top"><a href="b.html">
            <a href="https://example.com"><img src="c.svg"><img src="d.svg">"##;
        let files = [("docs/a.html", page), ("b.html", r#"<h2 id="end">"#), ("docs/c.svg", "")];
        let files = files.into_iter().map(|(path, text)| (path.into(), text.to_owned())).collect();
        let expected = ["../b.html#top", "b.html", "d.svg"].map(|target| format!("docs/a.html: {target}"));
        assert_eq!(find_broken(&files), expected);
    }
}
