//! The metrics and pages of `ucrpc-http`, for those who may call the node.
//!
//! That crate gives its metrics to everybody. So the token is checked where the stream is cut into frames, and it sees no request without.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use subtle::ConstantTimeEq;
use ucrpc::raw::Protocol;
use ucrpc::raw::server::Monitor;
use ucrpc::transport::Connection;
use ucrpc::transport::framing::{Cut, Detect, Framer};
use ucrpc_http::Http;

/// The longest head of a request. It holds the longest token, and a browser's other headers.
const MAX_HEAD: usize = 8 << 10;

/// A few scrapers and people. A new connection closes the one that has been idle longest.
const MAX_CONNECTIONS: usize = 64;

const END_OF_HEAD: &[u8] = b"\r\n\r\n";

pub(super) struct Pages {
    http: Http,
    token: Option<Bytes>,
}

impl Pages {
    /// Without a token, whoever can connect gets them.
    pub(super) fn new(token: Option<Bytes>, metrics: impl Fn(&mut String) + Send + 'static) -> Self {
        let http = Http::new().pages(true).max_connections(MAX_CONNECTIONS).metrics(metrics);
        Self { http, token }
    }
}

impl Protocol for Pages {
    fn framer(&self) -> Arc<dyn Framer> {
        match self.token.clone() {
            Some(token) => Arc::new(WithToken { http: self.http.framer(), token }),
            None => self.http.framer(),
        }
    }

    fn serve(&self, connection: Connection, server: Monitor) -> Pin<Box<dyn Future<Output = ()>>> {
        self.http.serve(connection, server)
    }
}

struct WithToken {
    http: Arc<dyn Framer>,
    token: Bytes,
}

fn strip_any_case<'a>(text: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then(|| rest.trim_ascii())
}

/// Each frame is the head of a request with the token. No page takes a body. Only the first token counts, so a request is one guess.
pub(crate) fn cut(bytes: &[u8], token: &[u8]) -> Cut {
    let end = bytes[..bytes.len().min(MAX_HEAD)].windows(END_OF_HEAD.len()).position(|end| end == END_OF_HEAD);
    let Some(end) = end else {
        let too_long = || Cut::Bad("the head of an HTTP request is too long".into());
        return if bytes.len() < MAX_HEAD { Cut::NeedMore(bytes.len() + 1) } else { too_long() };
    };
    let mut lines = bytes[..end].split(|byte| *byte == b'\n');
    let given = lines.find_map(|line| strip_any_case(strip_any_case(line, b"authorization:")?, b"bearer "));
    if given.is_some_and(|given| given.ct_eq(token).into()) {
        return Cut::Frame { head: end + END_OF_HEAD.len(), body: 0 };
    }
    Cut::Bad("an HTTP request needs the header `Authorization: Bearer TOKEN` with the token of the clients".into())
}

impl Framer for WithToken {
    fn name(&self) -> &'static str {
        self.http.name()
    }

    fn detect(&self, first: &[u8]) -> Detect {
        self.http.detect(first)
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        cut(bytes, &self.token)
    }

    fn window(&self) -> u64 {
        self.http.window()
    }

    fn allows_half_close(&self) -> bool {
        self.http.allows_half_close()
    }

    fn alpn(&self) -> Option<&'static str> {
        self.http.alpn()
    }

    fn is_background(&self) -> bool {
        self.http.is_background()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_head_with_the_whole_token_is_a_frame() {
        let valid = b"GET /metrics HTTP/1.1\r\nHost: a\r\nAUTHORIZATION:  bearer s3cret \r\n\r\n";
        assert_eq!(cut(&[&valid[..], b"GET /"].concat(), b"s3cret"), Cut::Frame { head: valid.len(), body: 0 });
        (0..valid.len()).for_each(|len| assert_eq!(cut(&valid[..len], b"s3cret"), Cut::NeedMore(len + 1)));
        assert!(matches!(cut(&[b'a'; MAX_HEAD], b"s3cret"), Cut::Bad(_)));
        let mut rng = fastrand::Rng::with_seed(48);
        for _ in 0..20_000 {
            let mut bytes = valid.to_vec();
            match (rng.bool(), rng.usize(..valid.len())) {
                (true, at) => bytes.insert(at, rng.u8(..)),
                (false, at) => bytes[at] ^= rng.u8(1..),
            }
            let has_token = bytes.split(u8::is_ascii_whitespace).any(|word| word == b"s3cret");
            assert!(has_token || !matches!(cut(&bytes, b"s3cret"), Cut::Frame { .. }), "{}", bytes.escape_ascii());
        }
    }
}
