//! Turns Python's description of a request's type into the table with which a server estimates its memory before it is decoded.

use pyo3::prelude::*;
use ucrpc::__generated::{Holds, Kept, Part, RequestLayout};

/// A `Field` of `_server/_decoded_size.py`.
#[derive(FromPyObject)]
pub(crate) struct Field {
    number: u32,
    is_repeated: bool,
    size: u32,
    width: Option<u8>,
    message: Option<usize>,
}

impl Field {
    fn part(&self) -> Part {
        let kept = match self.size {
            0 => Kept::Inline,
            size if self.is_repeated => Kept::List(size),
            size => Kept::Boxed(size),
        };
        let holds = match (self.message, self.width) {
            (Some(index), _) => Holds::Messages(index),
            (None, None) => Holds::Text,
            (None, Some(0)) => Holds::Varints,
            (None, Some(width)) => Holds::Fixed(width),
        };
        Part::new(self.number, kept, holds)
    }
}

/// The layout for the fields of a request's type, which comes first, and of all types within it. It must be static, so it is leaked.
pub(crate) fn layout(types: &[Vec<Field>]) -> &'static RequestLayout {
    let types = types.iter().map(|fields| &*Vec::from_iter(fields.iter().map(Field::part)).leak());
    Box::leak(Box::new(RequestLayout::new(Vec::from_iter(types).leak())))
}
