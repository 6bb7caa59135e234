//! Checks how `ucrpc-rpc` handles arbitrary bytes from a peer. Each check panics if it finds a bug.
//!
//! The fuzz targets use them, and so does `rpc/tests/corpus.rs`, which replays `corpus/`.

use bytes::Bytes;
use ucrpc_rpc::__private::PrpcFramer;
use ucrpc_rpc::__private::frames;
use ucrpc_rpc::__private::wire::stream::{Stream, StreamConfig};
use ucrpc_rpc::__private::{check_plain, check_sequence, reencode_control, unpack};
use ucrpc_rpc::call::MethodName;
use ucrpc_rpc::codec::CompressType;
use ucrpc_rpc::{
    __private::wire::{MetaError, RpcMeta, Step, StreamFrameMeta, WireError, parse},
    wire::{Limits, MessageBuf, StreamSettings},
};
use ucrpc_transport::framing::{Cut, Framer};

/// The limit for a decompressed message. It is small, so that the fuzzer finds ways to exceed it.
const MAX_MESSAGE: usize = 64 << 10;

/// The name of a target, and its check.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: [Target; 5] =
    [("prpc", prpc), ("strm", strm), ("pack", pack), ("meta", meta), ("decompress", decompress)];

/// A frame of any kind, complete or not.
pub fn prpc(data: &[u8]) {
    let limits = Limits::DEFAULT;
    cut(data, &limits);
    check_plain(data, &limits);
    check_sequence(data);
    if let Some(control) = reencode_control(data) {
        assert_eq!(reencode_control(&control), Some(control));
    }
    let Ok(step) = parse(data, &limits) else { return };
    match step {
        Step::NeedMore(total) => assert!(total > data.len() && total <= 12 + limits.max_meta_size as usize),
        Step::Strm(head) => assert!(head.layout.message_len == 0 && head.layout.head_len() <= data.len()),
        Step::Reject { frame_len, .. } => assert!(frame_len <= 12 + u64::from(limits.max_body_size)),
        Step::Prpc(head) => {
            let layout = head.layout;
            assert!(layout.message_at() <= data.len());
            assert!(layout.frame_len() <= 12 + u64::from(limits.max_body_size));
            round_trip(&head.meta, &limits);
            let whole = usize::try_from(layout.frame_len()).ok().and_then(|len| data.get(..len));
            let Some(frame) = whole else { return };
            let message = Bytes::copy_from_slice(&frame[layout.message_at()..layout.head_len()]);
            let attachment = Bytes::copy_from_slice(&frame[layout.head_len()..]);
            if let Ok(how) = frames::check_request(&head.meta, &message, &attachment)
                && let Ok(message) = how.decompress(message.clone(), MAX_MESSAGE)
            {
                assert!(message.len() <= MAX_MESSAGE);
            }
            if let Some(request) = &head.meta.request {
                let name = MethodName::new(request.service_name.to_owned(), request.method_name.to_owned());
                let context = frames::received(name, &head.meta, attachment.clone());
                assert_eq!(context.metadata().len(), head.meta.user_fields.len());
            }
            if let Ok(response) = frames::response(&head.meta, message, attachment.clone(), MAX_MESSAGE) {
                assert!(response.message.len() <= MAX_MESSAGE && response.attachment == attachment);
            }
        }
    }
}

/// The framer must end a frame where the parser does, whether it has parsed the frame or only its sizes.
fn cut(data: &[u8], limits: &Limits) {
    let parsed = parse(data, limits);
    match PrpcFramer::new(*limits).cut(data) {
        Cut::NeedMore(total) => assert!(total > data.len()),
        Cut::Bad(_) => assert!(parsed.is_err()),
        Cut::Frame { head, body } => {
            let len = head as u64 + body;
            assert!(head >= 12);
            match parsed {
                Ok(Step::Prpc(prpc)) => assert_eq!(len, prpc.layout.frame_len()),
                Ok(Step::Strm(strm)) => assert_eq!(len, strm.layout.frame_len()),
                Ok(Step::Reject { frame_len, .. }) => assert_eq!(len, frame_len),
                Ok(Step::NeedMore(total)) => assert!(body == 0 && head >= total),
                // The server looks at the names when it looks for the method, so it reads this call as it does one to an unknown method.
                Err(WireError::Meta(MetaError::NotUtf8 { field: 1 | 2 })) => {
                    assert!(len <= 12 + u64::from(limits.max_body_size));
                }
                // The receiver finds the error. It needs no more of the frame than its meta.
                Err(_) => assert!(body == 0 || head <= 12 + limits.max_meta_size as usize),
            }
        }
    }
}

/// Gives a sequence of frames to a stream.
pub fn strm(data: &[u8]) {
    let Some((&flags, mut rest)) = data.split_first() else { return };
    let mut config = StreamConfig::default();
    config.window = 64;
    config.feedback_step = 16;
    config.max_message = 256;
    config.max_unconsumed = 512;
    config.max_segment = 8;
    let mut stream = Stream::client(1, if flags & 4 == 0 { config.typed() } else { config });
    if flags & 1 != 0 {
        let settings =
            StreamSettings { stream_id: 2, need_feedback: true, writable: true, ..StreamSettings::default() };
        stream.connect(&settings);
    }
    while let Ok(Step::Strm(head)) = parse(rest, &Limits::DEFAULT) {
        let Some(body) = rest.get(head.layout.head_len()..).and_then(|b| b.get(..head.layout.body_len as usize)) else {
            return;
        };
        let reply = head.meta.unknown_stream_reply();
        assert!(reply.is_none_or(|reply| reply.unknown_stream_reply().is_none()), "resets answer resets");
        let broken = stream.handle_frame(&head.meta, Bytes::copy_from_slice(body)).is_err();
        assert!(!broken || stream.is_closed());
        assert!(stream.is_closed() || stream.unconsumed() <= config.max_unconsumed);
        if let Ok(frames) = stream.write(vec![flags; usize::from(flags)].into()) {
            assert_eq!(frames.map(|(_, data)| data.len()).sum::<usize>(), usize::from(flags));
        }
        if flags & 2 != 0 {
            stream.consume(body.len());
        }
        if let Some(report) = stream.poll_feedback() {
            assert!(report.consumed_size.is_some_and(|consumed| consumed > 0));
        }
        rest = &rest[head.layout.head_len() + body.len()..];
    }
}

/// The data of a frame with several messages of a stream.
pub fn pack(data: &[u8]) {
    let Some(messages) = unpack(data) else { return };
    let mut again = Vec::new();
    for message in messages {
        again.extend_from_slice(&u16::try_from(message.len()).expect("it is short").to_le_bytes());
        again.extend_from_slice(&message);
    }
    assert_eq!(again, data);
}

/// Metas without their frames.
pub fn meta(data: &[u8]) {
    if let Ok(meta) = RpcMeta::decode(data, &Limits::DEFAULT) {
        assert_eq!(meta.user_fields.iter().count(), meta.user_fields.len());
        round_trip(&meta, &Limits::DEFAULT);
    }
    if let Ok(meta) = StreamFrameMeta::decode(data) {
        let head = meta.encode_head(0, &Limits::DEFAULT).expect("it is small");
        assert_eq!(StreamFrameMeta::decode(&head[12..]), Ok(meta));
    }
}

/// The first byte says how the rest is compressed.
pub fn decompress(data: &[u8]) {
    let Some((&how, compressed)) = data.split_first() else { return };
    let Some(how) = CompressType::from_wire(i32::from(how % 5)) else { return };
    if let Ok(message) = how.decompress(Bytes::copy_from_slice(compressed), MAX_MESSAGE) {
        assert!(message.len() <= MAX_MESSAGE);
        let again = how.compress(MessageBuf::copy_from_slice(&message, 0), 0).expect("it is short");
        assert_eq!(how.decompress(again.freeze(), MAX_MESSAGE).expect("our own"), message);
    }
}

/// A decoded value can be encoded, and decodes to the same value.
fn round_trip(meta: &RpcMeta<'_>, limits: &Limits) {
    let Ok(head) = MessageBuf::with_capacity(0, 0).into_head(meta, 0, limits) else {
        // This fails only if our encoding is longer than the original.
        assert!(meta.encoded_len() + 12 > limits.max_meta_size as usize);
        return;
    };
    let Ok(Step::Prpc(again)) = parse(&head.bytes, limits) else { panic!("our own frame does not parse") };
    assert_eq!(again.meta, RpcMeta { attachment_size: 0, ..meta.clone() });
}
