//! Our log lines, and the one way in which a peer's text reaches a log or a terminal.
//!
//! Who receives the lines is foreign code, and may panic: `tracing-subscriber` does if neither its output nor
//! the standard error can be written. Such a line is lost, and what was under way goes on.

use std::{
    fmt::{self, Display, Write},
    panic::{AssertUnwindSafe, catch_unwind},
};

/// `log!(warn, %error, "text")` is `tracing::warn!(%error, "text")`, except that it never panics, and that the text and all fields
/// with `%` pass through [`visible`]. Write an error with `%`, because subscribers print a bare `dyn Error` as it is.
#[macro_export]
#[doc(hidden)]
macro_rules! log {
    ($level:ident, $($line:tt)*) => { $crate::__private::attempt(|| $crate::log!(@ $level [] $($line)*)) };
    (@ $level:ident [$($done:tt)*] $text:literal $($arguments:tt)*) => {
        ::tracing::$level!($($done)* "{}", $crate::__private::visible(format_args!($text $($arguments)*)))
    };
    (@ $level:ident [$($done:tt)*] %$name:ident, $($rest:tt)*) => {
        $crate::log!(@ $level [$($done)*] $name = %$name, $($rest)*)
    };
    (@ $level:ident [$($done:tt)*] $name:ident = %$value:expr, $($rest:tt)*) => {
        $crate::log!(@ $level [$($done)* $name = %$crate::__private::visible(&$value),] $($rest)*)
    };
    (@ $level:ident [$($done:tt)*] ?$name:ident, $($rest:tt)*) => {
        $crate::log!(@ $level [$($done)* ?$name,] $($rest)*)
    };
    (@ $level:ident [$($done:tt)*] $name:ident = ?$value:expr, $($rest:tt)*) => {
        $crate::log!(@ $level [$($done)* $name = ?$value,] $($rest)*)
    };
    (@ $level:ident [$($done:tt)*] $name:ident $(= $value:expr)?, $($rest:tt)*) => {
        $crate::log!(@ $level [$($done)* $name $(= $value)?,] $($rest)*)
    };
}

/// Writes a line.
pub fn attempt(write: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(write));
}

/// Shows `text` on one line, with escapes such as `\n` and `\u{1b}` for the characters that a log or a terminal would act on: control
/// characters, Unicode's line breaks, and the overrides of the writing direction. The result ignores a format's width.
pub fn visible(text: impl Display) -> impl Display {
    fmt::from_fn(move |out| write!(Escaping(out), "{text}"))
}

struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let acts = |c: &char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let mut written = 0;
        for (at, c) in text.char_indices().filter(|(_, c)| acts(c)) {
            write!(self.0, "{}{}", &text[written..at], c.escape_default())?;
            written = at + c.len_utf8();
        }
        self.0.write_str(&text[written..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_characters_that_act_are_escaped() {
        let shown = visible("a\r\n\t\u{1b}[2J\u{7f}\u{9b}\u{2028}\u{202e}b").to_string();
        assert_eq!(shown, r"a\r\n\t\u{1b}[2J\u{7f}\u{9b}\u{2028}\u{202e}b");

        let plain = r#"größe "東京" it's C:\tmp"#;
        assert_eq!(visible(plain).to_string(), plain);
    }
}
