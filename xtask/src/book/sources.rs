//! Copies the manual to mdBook's source folder, in the layout of the repository, so that its relative links stay valid.
//!
//! The pages also link to source files and folders. A browser would download those or fail, so each gets an HTML view.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use super::links::{resolve, rewrite};

const SUMMARY: &str = "docs/SUMMARY.md";

/// The name of a view is that of its file or folder, followed by this.
const VIEW_SUFFIX: &str = ".source.html";

/// All paths in its sets begin at the root of the repository.
struct Book<'a> {
    repository: &'a Path,
    destination: &'a Path,
    chapters: BTreeSet<PathBuf>,
    /// The other files and the folders that a link leads to, and that have not been written yet.
    wanted: BTreeSet<PathBuf>,
}

pub(super) fn copy(repository: &Path, destination: &Path) -> io::Result<()> {
    let mut book = Book { repository, destination, chapters: BTreeSet::new(), wanted: BTreeSet::new() };
    // mdBook wants the summary at the root.
    let summary = rewrite(&book.read(Path::new(SUMMARY))?, |file| {
        let chapter = resolve(Path::new(SUMMARY), file);
        book.chapters.insert(chapter.clone());
        chapter.display().to_string()
    });
    book.write(Path::new("SUMMARY.md"), summary)?;

    for chapter in book.chapters.clone() {
        let text = rewrite(&book.read(&chapter)?, |file| book.link(&chapter, file));
        book.write(&chapter, text)?;
    }
    // A folder comes before its entries in the set's order, so nothing is written twice.
    while let Some(path) = book.wanted.pop_first() {
        book.add(&path)?;
    }
    Ok(())
}

impl Book<'_> {
    /// Notes that `page` links to `file`, and returns the link's target in the book.
    fn link(&mut self, page: &Path, file: &str) -> String {
        let path = resolve(page, file);
        if self.chapters.contains(&path) {
            return Path::new(file).with_extension("html").display().to_string();
        }
        let suffix = if is_image(&path) { "" } else { VIEW_SUFFIX };
        self.wanted.insert(path);
        format!("{}{suffix}", file.trim_end_matches('/'))
    }

    fn add(&mut self, path: &Path) -> io::Result<()> {
        if is_image(path) {
            return self.write(path, fs::read(self.repository.join(path))?);
        }
        let body = if self.repository.join(path).is_dir() { self.list(path)? } else { escape(&self.read(path)?) };
        let title = escape(&path.display().to_string());
        let view = format!(
            "<!DOCTYPE html>\n<meta charset=\"utf-8\">\n<meta name=\"color-scheme\" content=\"light dark\">\n\
             <title>{title}</title>\n<h3>{title}</h3>\n<pre>\n{body}</pre>\n"
        );
        self.write(Path::new(&format!("{}{VIEW_SUFFIX}", path.display())), view)
    }

    /// Returns a line with a link for each entry of a folder, except for what a build or a tool has left there.
    fn list(&mut self, folder: &Path) -> io::Result<String> {
        let mut names = BTreeSet::new();
        for entry in fs::read_dir(self.repository.join(folder))? {
            names.insert(entry?.file_name().to_string_lossy().into_owned());
        }
        let own_name = folder.file_name().unwrap_or_default().to_string_lossy();
        let mut lines = String::new();
        for name in names.iter().filter(|name| !name.starts_with('.') && !name.starts_with("target")) {
            let target = self.link(folder, &format!("{own_name}/{name}"));
            lines += &format!("<a href=\"{}\">{}</a>\n", escape(&target), escape(name));
        }
        Ok(lines)
    }

    fn read(&self, path: &Path) -> io::Result<String> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let bytes = fs::read(self.repository.join(path)).map_err(named)?;
        Ok(String::from_utf8(bytes).unwrap_or_else(|_| "This file is not text.".to_owned()))
    }

    fn write(&self, path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        let file = self.destination.join(path);
        fs::create_dir_all(file.parent().unwrap_or(self.destination))?;
        fs::write(file, content)
    }
}

fn is_image(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "svg" || extension == "png")
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}
