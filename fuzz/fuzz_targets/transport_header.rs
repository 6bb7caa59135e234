//! The decoders of frame headers, stream prefixes, batches, direct reads, parts, padding, control payloads and the notes of shared memory
//! must not panic. Everything that they accept can be encoded again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ucrpc_transport::__private::proto::{batch, control, header, part::Part};

fuzz_target!(|bytes: &[u8]| {
    if let Ok((read, used)) = header::decode(bytes) {
        let mut out = [0; header::MAX_HEADER];
        let len = read.encode(&mut out);
        assert_eq!(out[..len], bytes[..used]);
    }
    if let Ok((read, head)) = header::decode_with_head(bytes) {
        assert_eq!(header::decode_exact(bytes).is_ok(), read.place != header::HeadPlace::InHeader);
        assert!(head.is_empty() || read.head_len == Some(head.len() as u32));
    }
    if let Some(prefix) = bytes.first_chunk()
        && let Ok((header_len, payload_len)) = header::decode_prefix(*prefix)
    {
        assert_eq!(header::encode_prefix(header_len, payload_len), *prefix);
    }
    let mut records = Vec::new();
    let unpacked = batch::unpack(&bytes.to_vec().into(), |frame, head| {
        records.extend([head, frame.len() - head].into_iter().flat_map(|len| (len as u16).to_le_bytes()));
        records.extend_from_slice(&frame);
        Ok(())
    });
    assert!(bytes.starts_with(&records) && unpacked.is_ok() == (records.len() == bytes.len()));
    if let Some(again) = ucrpc_transport::__private::recode_lead(bytes) {
        assert_eq!(again, bytes);
    }
    if let Some((part, frame, head)) = Part::decode(bytes) {
        assert_eq!(part.encode(&frame, head), bytes);
    }
    let unpadded = ucrpc_transport::__private::skip_padding(bytes);
    assert!(bytes.ends_with(unpadded) && unpadded.is_empty() == bytes.is_empty());
    ucrpc_transport::__private::check_record(bytes);
    ucrpc_transport::__private::check_notes(bytes);
    if let Ok(id) = control::decode_ping(bytes) {
        assert_eq!(control::encode_ping(id), bytes);
    }
    if let Ok((seq, text)) = control::decode_refused(bytes) {
        assert_eq!(control::encode_refused(seq, text), bytes);
    }
});
