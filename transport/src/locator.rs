//! Splits a text at its scheme, and says whether it is the address of one server or the name of a cluster.

/// The schemes of an [`Address`](crate::Address).
const ADDRESS_SCHEMES: [&str; 7] = ["auto", "ucx", "tcp", "ucx+cm", "unix", "shm", "mem"];

/// A text of the form `scheme://rest`. Neither part has been checked.
#[derive(Debug, Clone, Copy)]
pub struct Locator<'a> {
    /// The scheme as it was written.
    pub written_scheme: &'a str,
    /// What follows `://`.
    pub rest: &'a str,
}

impl<'a> Locator<'a> {
    /// Returns `None` if the text has no scheme, as in `host:8000`.
    pub fn split(text: &'a str) -> Option<Self> {
        text.split_once("://").map(|(written_scheme, rest)| Self { written_scheme, rest })
    }

    /// The scheme in lower case, because case does not matter in it.
    pub fn scheme(self) -> String {
        self.written_scheme.to_ascii_lowercase()
    }

    /// Returns true unless the scheme is that of an address. Whether a resolver knows the scheme is still open.
    pub fn is_name(self) -> bool {
        !ADDRESS_SCHEMES.iter().any(|known| self.written_scheme.eq_ignore_ascii_case(known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Address;

    #[test]
    fn a_text_is_an_address_or_a_name() {
        for scheme in ADDRESS_SCHEMES.into_iter().chain(["TCP", "etcd", "list", "http"]) {
            let text = format!("{scheme}://host:8000");
            assert_eq!(Locator::split(&text).unwrap().is_name(), text.parse::<Address>().is_err(), "{text}");
        }
        assert!(Locator::split("host:8000").is_none());
    }
}
