//! What the codec reuses or skips to be fast must not show: the memory of earlier calls, and the fields that the framer passes over.

mod util;

use std::time::Instant;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use ucrpc_rpc::__private::{AttemptMeta, frames};
use ucrpc_rpc::call::{CallOptions, MethodName, Trace};
use ucrpc_rpc::{__private::PrpcFramer, CallContext};
use ucrpc_rpc::{
    __private::wire::{Step, parse},
    wire::{Limits, MessageBuf},
};
use ucrpc_transport::framing::{Cut, Framer};
use util::frames::encode_request;

const METHOD: MethodName = MethodName::from_static("test.Echo", "Echo");

fn head(message: &[u8], options: &CallOptions, attempt: AttemptMeta<'_>) -> Bytes {
    let message = MessageBuf::copy_from_slice(message, 0);
    let head = encode_request(&METHOD, message, options, attempt, Instant::now(), &Limits::DEFAULT).unwrap();
    head.bytes
}

fn received(options: &CallOptions, attempt: AttemptMeta<'_>) -> CallContext {
    let frame = head(b"", options, attempt);
    let Ok(Step::Prpc(parsed)) = parse(&frame, &Limits::DEFAULT) else { panic!("not a frame") };
    frames::received(METHOD, &parsed.meta, Bytes::new())
}

fn with_entry(key: &'static str, value: impl Into<Bytes>) -> CallOptions {
    let mut options = CallOptions::default();
    options.metadata.insert(key, value).unwrap();
    options
}

#[test]
fn a_call_sees_nothing_of_the_one_before() {
    let mut options = with_entry("tenant", "first");
    (options.log_id, options.request_id) = (Some(7), Some("id".into()));
    options.trace = Some(Trace { trace_id: 1, span_id: 2, parent_span_id: 3 });
    let mut first = received(&options, AttemptMeta { authentication_data: Some(b"secret"), ..AttemptMeta::default() });
    first.extensions_mut().insert(5_u32);
    first.set_attachment(vec![1]);
    first.response.metadata.insert("answer", "first").unwrap();
    drop((first, options));

    let second = received(&with_entry("user", "second"), AttemptMeta::default());
    assert_eq!(second.metadata(), &with_entry("user", "second").metadata);
    assert_eq!((second.log_id(), second.request_id(), second.trace()), (None, None, None));
    assert_eq!((second.authentication_data(), second.extensions().get::<u32>()), (None, None));
    assert!(second.response.attachment.is_empty() && second.response.metadata.is_empty());
}

#[test]
fn metadata_that_a_handler_keeps_stays_as_it_is() {
    let value = |call: usize| Bytes::from(vec![call as u8; call * 37 % 3000]);
    let mut kept = Vec::new();
    for call in 0..300 {
        let context = received(&with_entry("token", value(call)), AttemptMeta::default());
        let token = context.metadata().get_bytes("token").unwrap();
        assert_eq!(*token, value(call));
        kept.extend((call % 3 == 0).then(|| (call, token.clone())));
    }
    assert!(kept.into_iter().all(|(call, token)| token == value(call)));
}

proptest! {
    /// The framer reads only the size of the attachment. It must agree with the decoder about every frame that the decoder takes.
    #[test]
    fn the_framer_cuts_where_the_decoder_does(
        correlation_id: i64, log_id: Option<i64>, token in 0..400_usize, attachment in 0..3_usize,
        changes in vec((12..60_usize, any::<u8>()), 0..3),
    ) {
        let mut options = with_entry("token", vec![b't'; token]);
        (options.log_id, options.attachment) = (log_id, vec![8; attachment * 100].into());
        let mut frame = head(&[7; 5000], &options, AttemptMeta { correlation_id, ..AttemptMeta::default() }).to_vec();
        changes.iter().for_each(|(at, byte)| frame[*at] = *byte);
        let Cut::Frame { head, body } = PrpcFramer::default().cut(&frame) else { panic!("not a frame") };
        prop_assert_eq!(head + body as usize, frame.len() + attachment * 100);
        if let Ok(Step::Prpc(parsed)) = parse(&frame, &Limits::DEFAULT) {
            prop_assert_eq!(head, parsed.layout.head_len());
        } else {
            prop_assert!(!changes.is_empty());
        }
    }
}
