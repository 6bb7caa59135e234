//! Output for terminals.

use std::io::Write;

use bytesize::ByteSize;
use comfy_table::Table;
use comfy_table::presets::NOTHING;

/// Escapes the control characters in a text that a node or a user has chosen.
pub fn plain(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_debug().to_string() } else { c.to_string() }).collect()
}

/// Prints a line. A reader that has gone away, such as `head`, does not stop a command halfway.
pub(super) fn say(line: impl AsRef<str>) {
    let _ = writeln!(std::io::stdout(), "{}", plain(line.as_ref()));
}

pub(super) fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// Prints rows in columns.
pub(super) fn table<const N: usize>(head: [&str; N], rows: Vec<[String; N]>) {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(head).add_rows(rows.into_iter().map(|row| row.map(|cell| plain(&cell))));
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
    table.trim_fmt().lines().for_each(say);
}
