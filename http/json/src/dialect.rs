//! The flavours of JSON.

/// The flavour of JSON. Each one reads both spellings of a name, and integers as numbers or as strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Names are as in the `.proto` file, and 64-bit integers are numbers.
    Brpc,
    /// As `Brpc`, but unknown fields and unknown values of enums are ignored, and the last value of a repeated key counts. All others
    /// refuse these.
    Lenient,
    /// Names are in camel case, and 64-bit integers are strings.
    Protobuf,
    /// As `Protobuf`, for a person at a terminal. Fields with default values are written, and a value that has no form in JSON is
    /// written as an object with its fields.
    Tool,
}

impl Dialect {
    pub(crate) fn is_brpc(self) -> bool {
        matches!(self, Self::Brpc | Self::Lenient)
    }
}
