//! What must hold for any bytes that a peer sends. The fuzz target `http` and a seeded test check it.

use bytes::Bytes;
use hyper::{HeaderMap, header::HeaderName};
use ucrpc_rpc::{Code, Metadata, call::TraceParent, codec::CompressType};
use ucrpc_transport::framing::{Cut, Framer};

use crate::{
    call::{arriving::Arriving, headers},
    grpc::{messages::Cutter, status},
    http2::{
        Http2,
        rewrite::{self, Continuations},
    },
};

/// Gives the bytes to each parser, and returns how many have found something in them.
pub fn check(bytes: &[u8]) -> usize {
    match Http2.cut(bytes) {
        Cut::NeedMore(need) => assert!(need > bytes.len()),
        Cut::Frame { head, .. } => assert!(head > 0),
        Cut::Bad(_) => {}
    }
    check_rewriting(bytes);
    let whole = messages(bytes, usize::MAX);
    for piece in [1, 3, 7] {
        assert_eq!(messages(bytes, piece), whole, "it does not matter how the bytes arrive");
    }
    [whole.first().is_some_and(Result::is_ok), check_headers(bytes)].into_iter().map(usize::from).sum()
}

/// Takes the bytes for frames, and for the payload of a frame of headers. Rewriting changes no length.
fn check_rewriting(bytes: &[u8]) {
    let (mut rest, mut continuations) = (Bytes::copy_from_slice(bytes), Continuations::default());
    let headers = [&(bytes.len() as u32).to_be_bytes()[1..], &[1, bytes.first().map_or(0, |flags| *flags), 0, 0, 0, 1]];
    assert_eq!(rewrite::from_client(headers.concat().into(), rest.clone()).1.len(), bytes.len());
    while let Cut::Frame { head, body } = Http2.cut(&rest) {
        let lengths = (head, body as usize);
        if lengths.0 + lengths.1 > rest.len() {
            return;
        }
        let (head, body) = rewrite::from_client(rest.split_to(lengths.0), rest.split_to(lengths.1));
        assert_eq!((head.len(), body.len()), lengths);
        let [joined, ..] = continuations.join(head, body, 16 << 10);
        assert!(joined.is_empty() || joined[..3] == ((joined.len() - 9) as u32).to_be_bytes()[1..]);
    }
}

fn messages(bytes: &[u8], piece: usize) -> Vec<Result<(Bytes, CompressType), Code>> {
    let (mut cutter, mut found) = (Cutter::new(Arriving::default(), 1000, CompressType::Gzip), Vec::new());
    for mut piece in bytes.chunks(piece).map(Bytes::copy_from_slice) {
        while let Some(next) = cutter.cut(&mut piece).transpose() {
            found.push(next.map_err(|status| status.code()));
            if found.last().is_some_and(Result::is_err) {
                return found;
            }
        }
    }
    found
}

/// Takes the bytes for lines of `name:value`. What arrives can be sent on, and stays the same.
fn check_headers(bytes: &[u8]) -> bool {
    let header = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        Some((HeaderName::from_bytes(name).ok()?, value[1..].trim_ascii().try_into().ok()?))
    };
    let arrived: HeaderMap = bytes.split(|byte| *byte == b'\n').take(100).filter_map(header).collect();
    if let Some(end) = status::read(&arrived) {
        let mut sent = HeaderMap::new();
        status::write(&end, &mut sent);
        let codes = |status: ucrpc_rpc::Status| (status.code(), status.kind());
        assert_eq!(status::read(&sent).map(|end| end.map_err(codes)), Some(end.map_err(codes)));
    }
    let Ok(heading) = headers::heading("grpc", &arrived) else { return false };
    if let Some(parent) = heading.metadata.get(TraceParent::KEY).and_then(TraceParent::parse) {
        assert_eq!(TraceParent::parse(&parent.to_string()), Some(parent));
    }
    let (mut sent, mut again) = (HeaderMap::new(), Metadata::new());
    assert_eq!(headers::write_metadata(&heading.metadata, &mut sent), Ok(()));
    assert_eq!(headers::read_metadata(&sent, &mut again), Ok(()));
    assert_eq!(again, heading.metadata);
    !again.is_empty()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_is_read_as_its_names_say_and_no_change_of_it_breaks_a_parser() {
        let mut random = fastrand::Rng::with_seed(1);
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/http")).unwrap() {
            let (file, name) = file.map(|file| (file.path(), file.file_name().into_string().unwrap())).unwrap();
            // The fuzzer's own files have no such name.
            let Some((verdict, _)) = name.split_once('-') else { continue };
            let bytes = std::fs::read(file).unwrap();
            assert_eq!(super::check(&bytes), usize::from(verdict == "ok"), "{name}");
            for _ in 0..1000 {
                let mut changed = bytes.clone();
                for _ in 0..random.usize(1..4) {
                    let byte = if random.bool() { random.u8(..) } else { bytes[random.usize(..bytes.len())] };
                    changed[random.usize(..bytes.len())] = byte;
                }
                super::check(&changed);
            }
        }
    }
}
