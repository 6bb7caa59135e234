//! Output: aligned tables, and a progress bar.

use std::{
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};
use indicatif::{ProgressBar, ProgressStyle};

/// Prints a line to stdout and flushes it, so that a reader of a pipe gets it at once.
pub(crate) fn line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}

/// Prints a line to stderr. A server goes on if it cannot be written: the disk may be full, or the reader gone.
pub(crate) fn note(line: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// A line that somebody else wrote, without characters that control the terminal.
pub(crate) fn visible(text: &str) -> String {
    ucrpc::transport::__private::visible(text).to_string()
}

/// A Markdown table with aligned columns. The first `left` columns are text, the others numbers.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>], left: usize) -> String {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header(head).add_rows(rows);
    table.column_iter_mut().skip(left).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    format!("{table}\n")
}

/// A progress bar on stderr. Invisible if stderr is not a terminal.
pub(crate) struct Progress {
    bar: ProgressBar,
    start: Instant,
    last: Duration,
}

impl Progress {
    /// A bar that fills in a fixed time.
    pub(crate) fn over(total: Duration, what: &str) -> Self {
        Self::new(total.as_millis() as u64, what, "{msg} [{bar:30}] {percent:>3} %")
    }

    /// A bar that fills in a number of steps.
    pub(crate) fn steps(total: u64, what: &str) -> Self {
        Self::new(total, what, "[{bar:30}] {pos}/{len} {elapsed} {msg}")
    }

    /// A line of text that changes for as long as the command runs.
    pub(crate) fn forever(what: &str) -> Self {
        Self::new(0, what, "{msg}")
    }

    fn new(total: u64, what: &str, template: &str) -> Self {
        let bar = if io::stderr().is_terminal() { ProgressBar::new(total) } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.set_message(what.to_owned());
        Self { bar, start: Instant::now(), last: Duration::ZERO }
    }

    /// Shows how much time has passed. Cheap, so it can be called often.
    pub(crate) fn time(&mut self) {
        let passed = self.start.elapsed();
        if passed >= self.last + Duration::from_millis(100) {
            self.last = passed;
            self.bar.set_position(passed.as_millis() as u64);
        }
    }

    /// Shows a text next to the bar.
    pub(crate) fn say(&self, text: String) {
        self.bar.set_message(text);
    }

    /// Begins the next step.
    pub(crate) fn step(&self, what: String) {
        self.bar.set_message(what);
        self.bar.inc(1);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_markdown_with_aligned_columns() {
        let rows = [vec!["tcp".to_owned(), "6.30".to_owned()], vec!["ucx (posix)".to_owned(), "1.1".to_owned()]];
        let text = table(&["transport", "p50 us"], &rows, 1);
        assert_eq!(
            text,
            "| transport   | p50 us |\n|-------------|--------|\n| tcp         |   6.30 |\n| ucx (posix) |    1.1 |\n"
        );
    }
}
