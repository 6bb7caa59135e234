//! Errors, and the place in a message to which they refer.

use std::{collections::TryReserveError, fmt};

use prost_reflect::MessageDescriptor;

/// The most characters of a key or value that an error quotes.
const QUOTED: usize = 60;
/// The most steps of a path that an error names.
const STEPS: usize = 8;

/// Why a message cannot be converted. The text names the field, and has no control characters.
#[derive(Debug)]
pub struct Error {
    text: String,
    pub(crate) message: Option<MessageDescriptor>,
    /// The message is valid protobuf, but protobuf's mapping has no JSON for it.
    pub(crate) has_no_form: bool,
    pub(crate) is_ignorable: bool,
}

impl Error {
    pub(crate) fn new(text: impl fmt::Display) -> Self {
        Self {
            text: text.to_string().replace(char::is_control, " "),
            message: None,
            has_no_form: false,
            is_ignorable: false,
        }
    }

    /// Returns true for a fault that [`Dialect::Lenient`](crate::Dialect::Lenient) ignores.
    pub fn is_ignorable(&self) -> bool {
        self.is_ignorable
    }

    /// The type of the innermost object in which the JSON is wrong.
    pub fn message(&self) -> Option<&MessageDescriptor> {
        self.message.as_ref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Error {}

impl From<TryReserveError> for Error {
    #[cold]
    fn from(error: TryReserveError) -> Self {
        Self::new(error)
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    Field(&'a str),
    Index(usize),
    Key(&'a str),
}

/// A path such as `items[1].count`. It lives on the stack, and becomes text only for an error.
#[derive(Clone, Copy, Default)]
pub(crate) struct Place<'a> {
    last: Option<(&'a Self, Step<'a>)>,
    pub(crate) depth: usize,
}

impl<'a> Place<'a> {
    pub(crate) fn then(&'a self, step: Step<'a>) -> Self {
        Self { last: Some((self, step)), depth: self.depth + 1 }
    }

    pub(crate) fn error(&self, reason: impl fmt::Display) -> Error {
        if self.last.is_none() { Error::new(reason) } else { Error::new(format_args!("{self}: {reason}")) }
    }

    /// The error for a message at this place that lacks the required field `name`.
    pub(crate) fn missing(&self, name: &str) -> Error {
        Error::new(format_args!("the required field {} is missing", self.then(Step::Field(name))))
    }

    pub(crate) fn no_form(&self, reason: impl fmt::Display) -> Error {
        Error { has_no_form: true, ..self.error(reason) }
    }
}

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps: Vec<_> = std::iter::successors(self.last, |(parent, _)| parent.last).take(STEPS).collect();
        if self.depth > STEPS {
            f.write_str("...")?;
        }
        steps.iter().rev().enumerate().try_for_each(|(at, (_, step))| match step {
            Step::Field(name) => write!(f, "{}{}", if at == 0 { "" } else { "." }, short(name)),
            Step::Index(index) => write!(f, "[{index}]"),
            Step::Key(key) => write!(f, "[{:?}]", short(key)),
        })
    }
}

/// The beginning of a text that the sender has chosen.
pub(crate) fn short(text: &str) -> String {
    match text.char_indices().nth(QUOTED) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
