//! The paths of what generated code uses, but does not contain.

/// Where generated code finds prost.
pub(crate) const PROST_PATH: &str = "::ucrpc::__generated::prost";

/// The packages and messages whose code is not generated, because it exists elsewhere.
#[derive(Debug)]
pub(crate) struct Extern(pub(crate) Vec<String>);

impl Extern {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|path| is_within(name, path))
    }
}

/// Returns true if the full `name` is `path`, or is declared inside it.
pub(crate) fn is_within(name: &str, path: &str) -> bool {
    name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}
