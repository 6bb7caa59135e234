//! Frames in Curve's message format. Each message contains one or more whole frames.

use bytes::Bytes;

use crate::{
    Body, Error, ErrorKind, Frame, Result,
    framing::{Cut, Framer},
    link::{core::ConnCore, io::Io, ucx::gather},
    memory::LARGE,
    ucx::Payload,
};

/// Delivers the content of a message, split into frames if there is a framer.
pub(crate) fn deliver(core: &mut ConnCore, content: Bytes) -> Result<()> {
    let Some(framer) = core.config.framers.first().cloned() else {
        core.hand_over(Frame { head: content, body: Body::Empty });
        return Ok(());
    };
    let (mut rest, mut has_large) = (content.clone(), false);
    while !rest.is_empty() {
        let mut frame = cut(&*framer, &mut rest, core.config.max_head)?;
        if frame.len() > core.config.max_message {
            // A copy, so that the message's memory is free at once.
            frame = Frame::from(Bytes::copy_from_slice(&frame.head));
        }
        has_large |= frame.body.len().max(frame.head.len() as u64) >= LARGE as u64;
        core.hand_over(frame);
    }
    if !has_large {
        // Short frames never count against the quota, so taking them would not release their message.
        core.shared.dispatcher.pool.taken(&content);
    }
    Ok(())
}

/// Splits off the first frame. A message must contain whole frames only.
fn cut(framer: &dyn Framer, rest: &mut Bytes, max_head: u32) -> Result<Frame> {
    let (head, body) = match framer.cut(rest) {
        Cut::Frame { head, body } => (head, body),
        Cut::Bad(text) => return Err(Error::new(ErrorKind::Protocol, text)),
        Cut::NeedMore(_) => return Err(partial(framer, rest.len())),
    };
    if head > max_head as usize {
        let text = format!("the peer sent a head of {head} bytes, max_head is {max_head}");
        return Err(Error::new(ErrorKind::Limit, text));
    }
    let left = rest.len().checked_sub(head).filter(|_| head > 0);
    match (left, usize::try_from(body)) {
        (Some(left), Ok(body)) if body <= left => {
            let head = rest.split_to(head);
            Ok(Frame { head, body: rest.split_to(body).into() })
        }
        _ => Err(partial(framer, rest.len())),
    }
}

#[cold]
fn partial(framer: &dyn Framer, len: usize) -> Error {
    Error::new(
        ErrorKind::Protocol,
        format!("the message ends with {len} bytes of an incomplete {} frame", framer.name()),
    )
}

/// Joins a frame into one piece.
pub(crate) fn join(io: &Io, frame: Frame) -> Result<Payload> {
    let Frame { head, body } = frame;
    if head.is_empty() {
        return gather(io, body);
    }
    let segments = match body {
        Body::Empty => return Ok(Payload::Bytes(head)),
        Body::Bytes(bytes) => vec![head, bytes],
        Body::Segments(segments) => std::iter::once(head).chain(segments).collect(),
        Body::Buf(buf) => vec![head, buf.freeze()],
        Body::Lent(lent) => vec![head, lent.copy().clone()],
        pending @ (Body::Pending(_) | Body::InList(_)) => return gather(io, pending),
    };
    gather(io, Body::Segments(segments))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framing::Detect;

    /// Frames of two length bytes, head and body.
    struct Lengths;

    impl Framer for Lengths {
        fn name(&self) -> &'static str {
            "lengths"
        }

        fn detect(&self, _: &[u8]) -> Detect {
            Detect::Yes
        }

        fn cut(&self, bytes: &[u8]) -> Cut {
            match bytes {
                [] | [_] => Cut::NeedMore(2),
                [255, ..] => Cut::Bad("255".into()),
                [head, body, ..] => Cut::Frame { head: usize::from(*head), body: u64::from(*body) },
            }
        }
    }

    #[test]
    fn a_message_must_contain_whole_frames() {
        let mut rest = Bytes::from_static(&[3, 1, 7, 8, 2, 0]);
        let first = cut(&Lengths, &mut rest, 10).unwrap();
        assert_eq!((&first.head[..], first.body.into_bytes().unwrap()), (&[3, 1, 7][..], Bytes::from_static(&[8])));
        let second = cut(&Lengths, &mut rest, 10).unwrap();
        assert_eq!((&second.head[..], second.body.is_empty(), rest.is_empty()), (&[2, 0][..], true, true));
        for (bytes, kind) in [
            (&[9][..], ErrorKind::Protocol),
            (&[2, 1], ErrorKind::Protocol),
            (&[4, 0, 1], ErrorKind::Protocol),
            (&[0, 0, 1], ErrorKind::Protocol),
            (&[255, 0], ErrorKind::Protocol),
            (&[11, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], ErrorKind::Limit),
        ] {
            let error = cut(&Lengths, &mut Bytes::copy_from_slice(bytes), 10).unwrap_err();
            assert_eq!(error.kind(), kind, "{bytes:?}: {error}");
        }
    }
}
