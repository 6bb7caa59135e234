//! Pages of tables, as text for `curl` and as HTML for browsers.

use std::{fmt::Write, time::Duration};

use comfy_table::{ContentLineStyle, TableStyle};

use crate::units;

/// Who reads a page. Scripts read the text, so its tables keep their columns, names and units.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum View {
    Text,
    Html,
}

impl View {
    pub(crate) fn time(self, time: Duration) -> String {
        if self == Self::Html { units::time(time) } else { format!("{} us", time.as_micros()) }
    }

    pub(crate) fn count(self, count: u64) -> String {
        if self == Self::Html { units::count(count) } else { count.to_string() }
    }
}

/// A column's name, and how HTML shows its cells.
#[derive(Clone, Copy)]
pub(crate) enum Column {
    Text(&'static str),
    /// Cells are never wrapped.
    Word(&'static str),
    /// Cells have one short line, and what does not fit shows under the pointer.
    Remark(&'static str),
    /// A cell that is not empty says what is wrong, and marks its row.
    Trouble(&'static str),
    /// Aligned to the right.
    Number(&'static str),
    /// Cells are paths on this server.
    Link(&'static str),
}

/// How a table looks as text.
pub(crate) enum Layout {
    /// Aligned columns under their names.
    Columns,
    /// Each row is a block of lines: its first cell, then `name: cell` for the others that are not empty.
    Blocks,
    /// Each row is a line: the first cell, this separator and the second cell. Only HTML shows more cells.
    Lines(&'static str),
}

pub(crate) struct Table {
    pub(crate) layout: Layout,
    pub(crate) columns: &'static [Column],
    /// Empty cells look better in HTML than a dash, so the text adds the dash.
    pub(crate) rows: Vec<Vec<String>>,
}

#[derive(Default)]
pub(crate) struct Page {
    /// The answer to the reader's first question, above the tables.
    pub(crate) summary: Vec<String>,
    /// Each line says something that needs attention.
    pub(crate) troubles: Vec<String>,
    pub(crate) tables: Vec<Table>,
}

impl Column {
    fn name(self) -> &'static str {
        match self {
            Self::Text(name) | Self::Word(name) | Self::Remark(name) => name,
            Self::Trouble(name) | Self::Number(name) | Self::Link(name) => name,
        }
    }
}

impl Page {
    pub(crate) fn text(&self) -> String {
        let troubles = self.troubles.iter().map(|line| format!("trouble: {line}\n"));
        let summary = self.summary.iter().map(|line| format!("{line}\n")).chain(troubles).collect();
        let parts = std::iter::once(summary).chain(self.tables.iter().map(Table::text));
        parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
    }

    /// `links` are the paths of all pages, and `path` is this one. `server` says whose page it is.
    pub(crate) fn html(&self, path: &str, links: &[&str], server: &str) -> String {
        let (path, server) = (escape(path), escape(server));
        let mut html = format!(
            "<!DOCTYPE html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width\">\n<title>{path} - {server}</title>\n\
             <style>\n{}",
            include_str!("pages.css")
        );
        for (number, table) in self.tables.iter().enumerate() {
            table.style(number, &mut html);
        }
        html += "</style>\n<nav>";
        for link in links {
            let current = if *link == path { " aria-current=\"page\"" } else { "" };
            let _ = write!(html, "<a href=\"{link}\"{current}>{link}</a> ");
        }
        let _ = writeln!(html, "</nav>\n<h1>{server}</h1>");
        for line in &self.troubles {
            let _ = writeln!(html, "<p class=\"trouble\">{}</p>", escape(line));
        }
        for line in &self.summary {
            let _ = writeln!(html, "<p>{}</p>", escape(line));
        }
        for (number, table) in self.tables.iter().enumerate() {
            table.html(number, &mut html);
        }
        html
    }
}

impl Table {
    fn text(&self) -> String {
        if self.rows.is_empty() {
            return String::new();
        }
        let names = self.columns.iter().map(|column| column.name());
        match self.layout {
            Layout::Columns => aligned(names.collect(), &self.rows),
            Layout::Blocks => {
                let block = |row: &Vec<String>| {
                    let cells = names.clone().zip(row).skip(1).filter(|(_, cell)| !cell.is_empty());
                    let cells = cells.map(|(name, cell)| format!("{name}: {cell}\n"));
                    format!("{}\n{}", row[0], cells.collect::<String>())
                };
                self.rows.iter().map(block).collect::<Vec<_>>().join("\n")
            }
            Layout::Lines(separator) => {
                self.rows.iter().map(|row| format!("{}{separator}{}\n", row[0], row[1])).collect()
            }
        }
    }

    /// Aligns the columns, and names them where a narrow window shows each row as a card. This is in the style sheet
    /// because it would make each cell longer.
    fn style(&self, number: usize, css: &mut String) {
        for (at, column) in self.columns.iter().enumerate() {
            let look = match column {
                _ if self.rows.iter().all(|row| row[at].is_empty()) => "display: none",
                Column::Number(_) => "--align: right; white-space: nowrap",
                Column::Word(_) | Column::Trouble(_) => "white-space: nowrap",
                _ => "",
            };
            let (at, name) = (at + 1, column.name());
            let _ = writeln!(css, "#t{number} tr > :nth-child({at}) {{ --name: \"{name}\"; {look} }}");
        }
    }

    fn html(&self, number: usize, html: &mut String) {
        if self.rows.is_empty() {
            return;
        }
        let class = if matches!(self.layout, Layout::Lines(_)) { "lines" } else { "cards" };
        let _ = write!(html, "<table id=\"t{number}\" class=\"{class}\">\n<thead><tr>");
        for column in self.columns {
            let _ = write!(html, "<th>{}</th>", column.name());
        }
        *html += "</tr></thead>\n<tbody>\n";
        for row in &self.rows {
            let is_trouble = |(column, cell): (_, &String)| matches!(column, &Column::Trouble(_)) && !cell.is_empty();
            *html += if self.columns.iter().zip(row).any(is_trouble) { "<tr class=\"trouble\">" } else { "<tr>" };
            for (column, cell) in self.columns.iter().zip(row) {
                let cell = escape(cell);
                let _ = match column {
                    Column::Link(_) => write!(html, "<td><a href=\"{cell}\">{cell}</a></td>"),
                    Column::Remark(_) => write!(html, "<td class=\"remark\" title=\"{cell}\">{cell}</td>"),
                    Column::Trouble(_) if !cell.is_empty() => write!(html, "<td><strong>{cell}</strong></td>"),
                    _ => write!(html, "<td>{cell}</td>"),
                };
            }
            *html += "</tr>\n";
        }
        *html += "</tbody>\n</table>\n";
    }
}

fn aligned(names: Vec<&str>, rows: &[Vec<String>]) -> String {
    let cells = |row: &Vec<String>| -> Vec<String> {
        // Programs split the lines at the bars.
        row.iter().map(|cell| if cell.is_empty() { "-".to_owned() } else { cell.replace('|', " ") }).collect()
    };
    let bars = ContentLineStyle::none().junction('|');
    let mut table = comfy_table::Table::new();
    table.load_style(TableStyle::new().header_lines(bars).content_lines(bars));
    table.set_header(names).add_rows(rows.iter().map(cells));
    table.column_iter_mut().take(1).for_each(|first| _ = first.set_padding((0, 1)));
    table.trim_fmt() + "\n"
}

/// Makes a text safe between tags and in quoted attributes.
fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => safe += "&amp;",
            '<' => safe += "&lt;",
            '>' => safe += "&gt;",
            '"' => safe += "&quot;",
            '\'' => safe += "&#39;",
            c => safe.push(c),
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(layout: Layout) -> Page {
        let columns = &[Column::Text("peer"), Column::Number("sent"), Column::Text("why")];
        let rows = [["a", "10", ""], ["<b>|", "9", "\"x\" & 'y'"]].map(|row| row.map(str::to_owned).to_vec()).to_vec();
        Page {
            summary: vec!["2 <peers>".to_owned()],
            troubles: Vec::new(),
            tables: vec![Table { layout, columns, rows }],
        }
    }

    #[test]
    fn a_table_is_text_in_three_layouts() {
        for (layout, text) in [
            (Layout::Columns, "peer | sent | why\na    | 10   | -\n<b>  | 9    | \"x\" & 'y'\n"),
            (Layout::Blocks, "a\nsent: 10\n\n<b>|\nsent: 9\nwhy: \"x\" & 'y'\n"),
            (Layout::Lines(" : "), "a : 10\n<b>| : 9\n"),
        ] {
            assert_eq!(page(layout).text(), format!("2 <peers>\n\n{text}"));
        }
    }

    #[test]
    fn the_same_table_is_html() {
        let html = page(Layout::Columns).html("/x", &["/", "/x"], "node7");
        for part in [
            "<title>/x - node7</title>",
            "<a href=\"/\">/</a> <a href=\"/x\" aria-current=\"page\">/x</a>",
            "<p>2 &lt;peers&gt;</p>",
            "#t0 tr > :nth-child(2) { --name: \"sent\"; --align: right; white-space: nowrap }",
            "<tr><th>peer</th><th>sent</th><th>why</th></tr>",
            "<tr><td>a</td><td>10</td><td></td></tr>",
            "<tr><td>&lt;b&gt;|</td><td>9</td><td>&quot;x&quot; &amp; &#39;y&#39;</td></tr>",
        ] {
            assert!(html.contains(part), "{part} is not in {html}");
        }
    }

    #[test]
    fn text_of_a_peer_cannot_become_html() {
        let evil = "</style></title><script>alert(1)</script>\"onload='x'";
        let mut page = page(Layout::Columns);
        page.summary[0] = evil.to_owned();
        page.troubles.push(evil.to_owned());
        page.tables[0].columns = &[Column::Link("peer"), Column::Trouble("state"), Column::Remark("why")];
        page.tables[0].rows = vec![vec![evil.to_owned(); 3]];
        let html = page.html(evil, &["/"], evil);
        assert!(!html.contains("<script") && !html.contains("\"onload") && !html.contains("'x'"), "{html}");
        assert_eq!(html.matches("</style>").count(), 1, "{html}");
    }
}
