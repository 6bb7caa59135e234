//! A message that stays serialized, for programs without generated code.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{DecodeContext, WireType, decode_varint, encode_key, encode_varint, skip_field};
use prost::{DecodeError, Message};

/// A message whose encoding is exactly these bytes. They need not be protobuf, and large ones are not copied.
///
/// It takes the place of a generated message type anywhere. So gateways and bindings for other languages have streams, lists and
/// all options of a typed call. [`ServedStream`](crate::streaming::ServedStream) shows the server's side.
///
/// ```
/// use ucrpc_rpc::call::{MethodName, RawMessage};
/// use ucrpc_rpc::{Channel, Status, Streaming, client::Call};
///
/// async fn tail(channel: Channel) -> Result<(), Status> {
///     let method = MethodName::from_static("demo.Log", "Tail");
///     let call = Call::<_, RawMessage, Streaming<RawMessage>>::new(channel, method, RawMessage("syslog".into()));
///     let mut lines = call.await?;
///     while let Some(line) = lines.next().await {
///         println!("{}", line?.0.escape_ascii());
///     }
///     Ok(())
/// }
/// ```
///
/// `Bytes` itself is a message, too, but prost encodes it as a `google.protobuf.BytesValue`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RawMessage(pub Bytes);

impl RawMessage {
    fn append(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let mut bytes = BytesMut::from(std::mem::take(&mut self.0));
        write(&mut bytes);
        self.0 = bytes.freeze();
    }
}

impl Message for RawMessage {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        buf.put(self.0.clone());
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn merge(&mut self, mut buf: impl Buf) -> Result<(), DecodeError> {
        if self.0.is_empty() {
            self.0 = buf.copy_to_bytes(buf.remaining());
        } else {
            self.append(|bytes| bytes.put(buf));
        }
        Ok(())
    }

    /// prost calls this only for a message inside another, which it takes apart into fields.
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.append(|bytes| encode_key(tag, wire_type, bytes));
        let len = match wire_type {
            WireType::StartGroup | WireType::EndGroup => 0,
            WireType::ThirtyTwoBit => size_of::<u32>(),
            WireType::SixtyFourBit => size_of::<u64>(),
            WireType::Varint | WireType::LengthDelimited => {
                let number = decode_varint(buf)?;
                self.append(|bytes| encode_varint(number, bytes));
                if wire_type == WireType::Varint { 0 } else { usize::try_from(number).unwrap_or(usize::MAX) }
            }
        };
        if len > buf.remaining() {
            // prost has no public constructor for its error, and this returns the one for a truncated field.
            return skip_field(WireType::SixtyFourBit, tag, &mut &[][..], context);
        }
        self.append(|bytes| bytes.put(buf.take(len)));
        Ok(())
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::decode::decode_response_message;
    use crate::wire::MessageBuf;

    #[test]
    fn any_bytes_pass_unchanged_and_large_ones_are_not_copied() {
        for len in [0, 1, 5000, 1 << 20] {
            let bytes = Bytes::from(vec![0xff; len]);
            let mut encoded = MessageBuf::encode(&RawMessage(bytes.clone()), 0);
            let shares = |piece: &[u8]| bytes.as_ptr_range().contains(&piece.as_ptr());
            assert_eq!(encoded.pieces().any(shares), len == 1 << 20);
            assert_eq!(encoded.segments().into_bytes(), bytes);
            let RawMessage(decoded) = decode_response_message(bytes.clone()).unwrap();
            assert!(decoded == bytes && (len == 0 || shares(&decoded)));
        }
    }

    #[test]
    fn a_message_inside_another_keeps_its_fields() {
        let fields = b"\x08\x96\x01\x12\x02hi\x1d1234\x2112345678\x2b\x08\x01\x2c";
        let message = RawMessage(Bytes::from_static(fields));
        let delimited = message.encode_length_delimited_to_vec();
        assert_eq!(RawMessage::decode_length_delimited(&delimited[..]), Ok(message));
        assert!(RawMessage::decode_length_delimited(&b"\x03\x12\x7fh"[..]).is_err());
    }
}
