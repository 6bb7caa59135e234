//! Takes keys, addresses and names out of what a failed test has printed.
//!
//! They have too many forms to list, and a LID is any small number. So only plain words and places in source files stay.

/// These end a word. Dots, colons and slashes do not, so that an address or a path is judged whole.
const SEPARATORS: &[char] = &[' ', '\t', ',', ';', '=', '(', ')', '[', ']', '{', '}', '"', '\'', '`'];

pub(super) struct Redactor {
    /// Plain words that must go too.
    names: Vec<String>,
}

impl Redactor {
    pub(super) fn new(names: &[String]) -> Self {
        Self { names: names.iter().flat_map(|name| name.split('.')).map(str::to_lowercase).collect() }
    }

    /// Puts `#` in the place of all other words.
    pub(super) fn line(&self, line: &str) -> String {
        let mut redacted = String::new();
        for piece in line.split_inclusive(SEPARATORS) {
            let word = piece.trim_end_matches(SEPARATORS).trim_end_matches(['.', ':']);
            redacted += if self.is_plain(word) { word } else { place_in_source(word).unwrap_or("#") };
            redacted += &piece[word.len()..];
        }
        redacted
    }

    fn is_plain(&self, word: &str) -> bool {
        let could_be_number = word.len() >= 4 && word.chars().all(|c| c.is_ascii_hexdigit());
        let has_only_letters = word.replace("mlx5", "").chars().all(|c| c.is_ascii_alphabetic() || c == '_');
        word.is_empty() || (has_only_letters && !could_be_number && !self.names.contains(&word.to_lowercase()))
    }
}

/// `calls.rs:67:75` for `/home/me/calls.rs:67:75`.
fn place_in_source(word: &str) -> Option<&str> {
    let place = word.rsplit('/').next()?;
    let (file, position) = place.split_once(':')?;
    let (_, extension) = file.split_once('.')?;

    let is_position = position.split(':').all(|number| number.parse::<u16>().is_ok());
    // Rust gives a line and a column, which tells its files from a host of the domain `rs` with a port.
    let is_source = matches!((extension, position.split(':').count()), ("rs", 2) | ("c" | "h" | "inl", 1));
    (is_position && is_source).then_some(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted(line: &str) -> String {
        Redactor::new(&["tiger.example.org".to_owned(), "alice".to_owned()]).line(line)
    }

    #[test]
    fn keys_addresses_and_names_go() {
        let secrets = "10.1.2.3 auto://10.1.2.3:80 fe80::abcd ::ffff:a:b aa:bb:cc:dd:ee:ff aa-bb-cc-dd-ee-ff 0x1c 28 deadbeef \
                       rocex525400123456:1 Tiger tiger:4242:0 db.example.org example.rs:80 alice /home/alice/key \u{1b}c";
        for secret in secrets.split(' ') {
            assert_eq!(redacted(&format!("to {secret}: (lid={secret}) [{secret}].")), "to #: (lid=#) [#].");
        }
    }

    #[test]
    fn messages_and_their_places_stay() {
        assert_eq!(redacted("panicked at /home/alice/tests/calls.rs:67:75:"), "panicked at calls.rs:67:75:");
        let error = "ib_mlx5_log.c:179  UCX  ERROR Transport retry count exceeded on rc_mlx5";
        assert_eq!(redacted(error), error);
    }
}
