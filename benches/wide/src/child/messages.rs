//! What a workload sends, and the checks of what comes back.

use std::{fmt::Write, fs};

use bytes::Bytes;

use super::{
    caller::{Result, ensure},
    proto::wide::{Msg, Point, Record},
};
use crate::{
    job::DATA_FILE,
    workload::{Kind, Source, Work, Workload},
};

/// One of this many answers is compared in full, beginning with the first. The others must have the right lengths.
pub(super) const FULL_CHECKS: usize = 16;

/// The metadata of each call in a workload that has any.
pub(super) const METADATA: [(&str, &str); 12] = [
    ("tenant", "ada"),
    ("x-request-id", "0f8fad5b-d9cb-469f-a165-70867728950e"),
    ("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"),
    ("x-user-token", USER_TOKEN),
    ("tracestate", "congo=t61rcWkgMzE"),
    ("baggage", "userId=alice,serverNode=DF%2028,isProduction=false"),
    ("x-locale", "en-GB"),
    ("x-client-version", "4.18.2"),
    ("x-region", "eu-west-1"),
    ("x-priority", "normal"),
    ("x-caller", "checkout.prod"),
    ("x-experiment", "a17,b3,c9"),
];

/// A value as long as a typical JSON Web Token.
const USER_TOKEN: &str = match str::from_utf8(&[b'e'; 900]) {
    Ok(text) => text,
    Err(_) => unreachable!(),
};

/// What a client sends, and what it expects.
pub(super) struct Messages {
    pub(super) request: Msg,
    response: Msg,
    /// The content of the file, if the server streams that.
    streamed_file: Option<Bytes>,
}

impl Messages {
    pub(super) fn new(workload: &Workload) -> Result<Self> {
        let (request, file) = (message(workload)?, Bytes::from(fs::read(DATA_FILE)?));
        let mut response = message(workload)?;
        if workload.work == Work::File {
            response.data = file.clone();
        }
        Ok(Self { request, response, streamed_file: (workload.source == Source::File).then_some(file) })
    }

    /// Checks the response of the step `index`, or the message at that position of a stream.
    pub(super) fn check(&self, index: usize, got: &Msg) -> Result<()> {
        let len = self.request.data.len();
        let is_right = match &self.streamed_file {
            Some(file) => file.get(index * len..(index + 1) * len) == Some(&got.data[..]),
            None => agree(index, got, &self.response),
        };
        ensure(is_right, "an answer is wrong")
    }
}

/// Returns true if the message with the number `index` is the expected one, as far as [`FULL_CHECKS`] compares them.
pub(super) fn agree(index: usize, got: &Msg, expected: &Msg) -> bool {
    let lengths = |it: &Msg| [it.data.len(), it.text.len(), it.records.len(), it.floats.len(), it.blobs.len()];
    if index.is_multiple_of(FULL_CHECKS) { got == expected } else { lengths(got) == lengths(expected) }
}

/// Builds the message of a workload, which is the same in every process.
pub(super) fn message(workload: &Workload) -> Result<Msg> {
    let (len, mut message) = (workload.len, Msg::default());
    match workload.kind {
        Kind::Bytes => message.data = prose(len).into(),
        Kind::Text => message.text = prose(len),
        Kind::Records => message.records = (0..len).map(record).collect(),
        Kind::Floats => message.floats = (0..len).map(|index| index as f32 * 0.37).collect(),
        Kind::Blobs => message.blobs = vec![prose(workload.blob_len).into(); len],
        kind => return Err(format!("only Python's typed calls have {kind:?}").into()),
    }
    Ok(message)
}

fn record(index: usize) -> Record {
    Record {
        id: index as i64 * 7919 + 1,
        name: format!("customer number {index}"),
        at: Some(Point { x: index as f64 + 0.25, y: index as f64 * 3.0 + 0.5 }),
        tags: vec!["gold".to_owned(), format!("zone-{}", index % 17)],
        active: true,
    }
}

/// Returns `len` bytes of words and numbers, which compress about as well as a log. They repeat after a mebibyte.
fn prose(len: usize) -> String {
    const WORDS: [&str; 12] =
        ["user", "order", "shipped", "the", "region", "eu-west", "item", "price", "of", "status", "ok", "and"];
    let (mut text, mut random) = (String::new(), fastrand::Rng::with_seed(0));
    while text.len() < len.clamp(1, 1 << 20) {
        text += WORDS[random.usize(..WORDS.len())];
        text.push(' ');
        if random.u8(..4) == 0 {
            let _ = write!(text, "{} ", random.u16(..));
        }
    }
    text = text.repeat(len.div_ceil(text.len()));
    text.truncate(len);
    text
}
