//! What the fuzz target and the seeded test check.

use bytes::Bytes;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderValue};

use super::piece::{Chunk, Piece, Then, read_next, read_request, read_response};

/// Small enough for a fuzzer to exceed.
const LIMIT: u32 = 1024;

/// Reads `input` as each kind of piece. What is accepted must be within the limit, and the same when it is written and read again.
/// Returns `request`, `response`, `next` or `invalid`.
pub fn check_piece(input: &[u8]) -> &'static str {
    let input = Bytes::copy_from_slice(input);
    let mut verdict = "invalid";

    if let Ok((head, chunk)) = read_response(input.clone(), LIMIT) {
        check_sizes(&head.headers, &chunk);
        let again = read_response(bytes(Piece::response(&head, &chunk)), LIMIT).expect("we wrote it");
        assert_eq!((again.0.status, again.0.headers, again.1), (head.status, head.headers, chunk));
        verdict = "response";
    }

    if let Ok((mut head, chunk)) = read_request(input.clone(), LIMIT) {
        check_sizes(&head.headers, &chunk);
        head.headers.remove(USER_AGENT);
        let agent = HeaderValue::from_static("a");
        let again = read_request(bytes(Piece::request(&head, "a://b", &agent, &chunk)), u32::MAX).expect("we wrote it");
        head.headers.insert(USER_AGENT, agent);
        assert_eq!((again.0.uri.path(), again.0.uri.query()), (head.uri.path(), head.uri.query()));
        assert_eq!((again.0.method, again.0.headers, again.1), (head.method, head.headers, chunk));
        verdict = "request";
    }

    if let Ok(chunk) = read_next(input.clone(), LIMIT) {
        check_sizes(&HeaderMap::new(), &chunk);
        match &chunk.then {
            Then::More => assert_eq!(bytes(Piece::data(chunk.data)), input),
            Then::End(trailers) => {
                let again = read_next(bytes(Piece::last(trailers.as_ref())), LIMIT).expect("we wrote it");
                assert_eq!(again.then, chunk.then);
            }
        }
        verdict = "next";
    }
    verdict
}

fn bytes(piece: Piece) -> Bytes {
    piece.into_message(0).freeze()
}

fn check_sizes(headers: &HeaderMap, chunk: &Chunk) {
    assert!(size(headers) <= LIMIT);
    if let Then::End(Some(trailers)) = &chunk.then {
        assert!(size(trailers) <= LIMIT);
    }
}

/// The size of a header list, as RFC 9113 defines it.
fn size(headers: &HeaderMap) -> u32 {
    headers.iter().map(|(name, value)| (name.as_str().len() + value.len() + 32) as u32).sum()
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;
    use http::{Request, Response};

    use super::*;
    use crate::options::AGENT;
    use crate::wire::head::Malformed;

    fn draw_headers(rng: &mut Rng) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for _ in 0..rng.usize(1..8) {
            let name = rng.choice(["te", "content-type", "grpc-status", "a", "b-bin"]).unwrap();
            let value = rng.choice(["trailers", "application/grpc", "0", "", "é \t"]).unwrap();
            headers.append(name, value.as_bytes().try_into().unwrap());
        }
        headers
    }

    #[test]
    fn drawn_pieces_come_back_and_damaged_ones_do_no_harm() {
        let seeds = if std::env::var_os("UCRPC_LONG").is_some() { 30_000 } else { 300 };
        for seed in 0..seeds {
            let rng = &mut Rng::with_seed(seed);
            let then = if rng.bool() { Then::More } else { Then::End(rng.bool().then(|| draw_headers(rng))) };
            let chunk = Chunk { data: (0..rng.usize(..20)).map(|_| rng.u8(..)).collect(), then };

            let (mut head, ()) = Request::put("/a.B/C?d").body(()).unwrap().into_parts();
            head.headers = draw_headers(rng);
            let request = bytes(Piece::request(&head, "http://h:1", &HeaderValue::from_static(AGENT), &chunk));
            let (mut read, read_chunk) = read_request(request.clone(), LIMIT).unwrap();
            assert_eq!(read.headers.remove(USER_AGENT).unwrap(), AGENT);
            assert_eq!(read.uri, "http://h:1/a.B/C?d");
            assert_eq!((read.method, read.headers, &read_chunk), (head.method, head.headers, &chunk));

            let (mut head, ()) = Response::builder().status(rng.u16(100..1000)).body(()).unwrap().into_parts();
            head.headers = draw_headers(rng);
            let response = bytes(Piece::response(&head, &chunk));
            let (read, read_chunk) = read_response(response.clone(), LIMIT).unwrap();
            assert_eq!((read.status, &read.headers, read_chunk), (head.status, &head.headers, chunk));

            for piece in [request, response, bytes(Piece::last(Some(&head.headers)))] {
                let mut damaged = piece.to_vec();
                damaged[rng.usize(..piece.len())] = rng.u8(..);
                check_piece(&damaged);
                check_piece(&piece[..rng.usize(..piece.len())]);
            }
        }
    }

    #[test]
    fn the_limit_is_exact_and_comes_before_the_bytes() {
        let trailers = draw_headers(&mut Rng::with_seed(0));
        let piece = bytes(Piece::last(Some(&trailers)));
        assert!(read_next(piece.clone(), size(&trailers)).is_ok());
        assert!(read_next(piece, size(&trailers) - 1).is_err());

        let announced = Bytes::from_static(b"\x00\xff\xff\xff\xff");
        assert_eq!(read_request(announced, LIMIT).unwrap_err(), Malformed::TooLarge);
    }

    /// These files also pin the format.
    #[test]
    fn the_corpus_reads_as_its_names_say() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/tunnel");
        for file in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let verdict = check_piece(&std::fs::read(file.path()).unwrap());
            assert!(file.file_name().to_str().unwrap().starts_with(verdict), "{file:?} reads as {verdict}");
        }
    }
}
