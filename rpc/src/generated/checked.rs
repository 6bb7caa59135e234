//! Takes the place of the crate `prost` in the derive of a message that can lack a `required` field.
//!
//! prost's derive has no hook at the end of a message. So such a type derives the [`Message`] of this module, and
//! [`message!`](crate::__checked_message) implements prost's trait on top of that, with a check. Whoever decodes the type then gets the
//! check, and all other types pay nothing for it.

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, decode_key};
pub use prost::{DecodeError, alloc, bytes};

pub use crate::__checked_message as message;
use crate::call::decode::required::check;
pub use crate::call::decode::required::{Label, Rule, Rules, Value};

/// The methods that prost's derive writes.
pub trait Message {
    /// See [`prost::Message`].
    fn encode_raw(&self, buf: &mut impl BufMut);
    /// See [`prost::Message`].
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError>;
    /// See [`prost::Message`].
    fn encoded_len(&self) -> usize;
    /// See [`prost::Message`].
    fn clear(&mut self);
}

/// Decodes `buf` into `message`, whose rules are `table[index]`.
///
/// # Errors
///
/// If the bytes are no valid message, or lack a required field.
#[inline]
pub fn merge(message: &mut impl Message, mut buf: impl Buf, table: &[Rules], index: usize) -> Result<(), DecodeError> {
    if buf.chunk().len() < buf.remaining() {
        // The check reads ahead, which a `Buf` allows only within one chunk.
        return merge_contiguous(message, buf.copy_to_bytes(buf.remaining()), table, index);
    }
    merge_contiguous(message, buf, table, index)
}

#[inline]
fn merge_contiguous(
    message: &mut impl Message,
    mut buf: impl Buf,
    table: &[Rules],
    index: usize,
) -> Result<(), DecodeError> {
    let verdict = check(table, index, buf.chunk());
    // prost goes first, because it explains a malformed message better.
    while buf.has_remaining() {
        let (tag, wire_type) = decode_key(&mut buf)?;
        message.merge_field(tag, wire_type, &mut buf, DecodeContext::default())?;
    }
    #[expect(deprecated, reason = "prost has no other constructor that takes a text")]
    verdict.map_err(DecodeError::new)
}

/// Implements `prost::Message` for a type that has derived [`checked::Message`](crate::generated::checked::Message).
#[doc(hidden)]
#[macro_export]
macro_rules! __checked_message {
    ($name:ident, $table:expr, $index:literal) => {
        impl $crate::generated::prost::Message for $name {
            #[inline]
            fn encode_raw(&self, buf: &mut impl $crate::generated::prost::bytes::BufMut) {
                $crate::generated::checked::Message::encode_raw(self, buf)
            }

            #[inline]
            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: $crate::generated::prost::encoding::WireType,
                buf: &mut impl $crate::generated::prost::bytes::Buf,
                context: $crate::generated::prost::encoding::DecodeContext,
            ) -> ::core::result::Result<(), $crate::generated::prost::DecodeError> {
                $crate::generated::checked::Message::merge_field(self, tag, wire_type, buf, context)
            }

            #[inline]
            fn encoded_len(&self) -> usize {
                $crate::generated::checked::Message::encoded_len(self)
            }

            #[inline]
            fn clear(&mut self) {
                $crate::generated::checked::Message::clear(self)
            }

            fn merge(
                &mut self,
                buf: impl $crate::generated::prost::bytes::Buf,
            ) -> ::core::result::Result<(), $crate::generated::prost::DecodeError> {
                $crate::generated::checked::merge(self, buf, $table, $index)
            }
        }
    };
}

/// prost's functions, except those that write maps.
pub mod encoding {
    pub use prost::encoding::*;

    /// prost leaves out a value that equals the default. A reader would then miss the required fields of that value.
    macro_rules! whole_entries {
        ($module:ident, $map:ident) => {
            /// Writes the key and the value of each entry, whatever they are.
            pub mod $module {
                use std::collections::$map;

                use bytes::BufMut;
                pub use prost::encoding::$module::*;
                use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

                /// Writes a map.
                pub fn encode<K, V, B: BufMut>(
                    encode_entry_key: impl Fn(u32, &K, &mut B),
                    entry_key_len: impl Fn(u32, &K) -> usize,
                    encode_value: impl Fn(u32, &V, &mut B),
                    value_len: impl Fn(u32, &V) -> usize,
                    tag: u32,
                    map: &$map<K, V>,
                    buf: &mut B,
                ) {
                    for (key, value) in map {
                        encode_key(tag, WireType::LengthDelimited, buf);
                        encode_varint((entry_key_len(1, key) + value_len(2, value)) as u64, buf);
                        encode_entry_key(1, key, buf);
                        encode_value(2, value, buf);
                    }
                }

                /// The number of bytes that [`encode`] writes.
                pub fn encoded_len<K, V>(
                    entry_key_len: impl Fn(u32, &K) -> usize,
                    value_len: impl Fn(u32, &V) -> usize,
                    tag: u32,
                    map: &$map<K, V>,
                ) -> usize {
                    let lengths = map.iter().map(|(key, value)| entry_key_len(1, key) + value_len(2, value));
                    lengths.map(|len| key_len(tag) + encoded_len_varint(len as u64) + len).sum()
                }
            }
        };
    }

    whole_entries!(hash_map, HashMap);
    whole_entries!(btree_map, BTreeMap);
}
