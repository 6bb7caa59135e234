//! A UCX datatype for memory that must not be registered, or that is not contiguous.
//!
//! UCX registers contiguous memory whenever it sees fit, and from 1.16 on, a failure ends the endpoint or the process. For
//! a generic datatype it has no address to register. It copies the bytes through its own buffers with the functions here,
//! whatever datatype the peer uses.

use std::{ffi::c_void, ptr};

use ucx_sys::{self as sys, Ucx, ucs_status_t};

use super::status;
use crate::error::{Error, ErrorKind};

/// Memory of an operation. With this datatype, UCX gets a pointer to a `Vec` of spans as its buffer, and uses it as its state.
pub(super) type Span = *mut [u8];

static FUNCTIONS: sys::ucp_generic_dt_ops_t = sys::ucp_generic_dt_ops_t {
    start_pack: Some(start_pack),
    start_unpack: Some(start_unpack),
    packed_size: Some(packed_size),
    pack: Some(pack),
    unpack: Some(unpack),
    finish: Some(finish),
};

/// Makes the datatype. It is never destroyed.
pub(super) fn datatype(ucx: &'static Ucx) -> Result<sys::ucp_datatype_t, Error> {
    let missing = || Error::new(ErrorKind::NoUcx, "this ucx library lacks ucp_dt_create_generic");
    let (create, mut datatype) = (ucx.ucp_dt_create_generic().ok_or_else(missing)?, 0);
    // SAFETY: a complete table of functions, which need no context, and a place to write to.
    let status = unsafe { create(&FUNCTIONS, ptr::null_mut(), &mut datatype) };
    status::check(ucx, "creating a ucx datatype", status).map(|()| datatype)
}

extern "C" fn start_pack(_context: *mut c_void, spans: *const c_void, _count: usize) -> *mut c_void {
    spans.cast_mut()
}

extern "C" fn start_unpack(_context: *mut c_void, spans: *mut c_void, _count: usize) -> *mut c_void {
    spans
}

extern "C" fn finish(_spans: *mut c_void) {}

/// # Safety
/// `spans` points to the `Vec<Span>` of an operation in flight.
unsafe extern "C" fn packed_size(spans: *mut c_void) -> usize {
    // SAFETY: by the contract.
    unsafe { &*spans.cast::<Vec<Span>>() }.iter().map(|span| span.len()).sum()
}

/// # Safety
/// As for [`packed_size`], and `to` has room for `most` bytes.
unsafe extern "C" fn pack(spans: *mut c_void, mut offset: usize, to: *mut c_void, most: usize) -> usize {
    // SAFETY: by the contract.
    let spans = unsafe { &*spans.cast::<Vec<Span>>() };

    let mut packed = 0;
    for span in spans {
        let skipped = offset.min(span.len());
        let len = (span.len() - skipped).min(most - packed);
        // SAFETY: these bytes are within the span, which its operation keeps, and they fit into the rest of UCX's own buffer.
        unsafe { ptr::copy_nonoverlapping(span.cast::<u8>().add(skipped), to.cast::<u8>().add(packed), len) };
        offset -= skipped;
        packed += len;
    }
    packed
}

/// # Safety
/// As for [`packed_size`], the operation is a fetch, and `from` has `len` bytes.
unsafe extern "C" fn unpack(spans: *mut c_void, offset: usize, from: *const c_void, len: usize) -> ucs_status_t {
    // SAFETY: by the contract.
    let spans = unsafe { &*spans.cast::<Vec<Span>>() };
    let [span] = spans[..] else { return ucs_status_t::UCS_ERR_INVALID_PARAM };

    // The peer chooses the offset.
    if offset.checked_add(len).is_none_or(|end| end > span.len()) {
        return ucs_status_t::UCS_ERR_MESSAGE_TRUNCATED;
    }
    // SAFETY: these bytes are within the span, which the fetch owns, and `from` is UCX's own buffer.
    unsafe { ptr::copy_nonoverlapping(from.cast(), span.cast::<u8>().add(offset), len) };
    ucs_status_t::UCS_OK
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_stay_within_the_span() {
        let (mut memory, mut fragment) = (*b"abcdef", *b"....");
        let mut spans: Vec<Span> = vec![&raw mut memory[..5]];
        let (spans, fragment_at) = ((&raw mut spans).cast(), fragment.as_mut_ptr().cast());
        // SAFETY: the span and the fragment live, and nothing else uses them meanwhile.
        unsafe {
            assert_eq!([6, 5, 0, 3].map(|offset| pack(spans, offset, fragment_at, 4)), [0, 0, 4, 2]);
            for (offset, fits) in [(1, true), (2, false), (usize::MAX, false)] {
                assert_eq!(unpack(spans, offset, fragment_at, 4) == ucs_status_t::UCS_OK, fits);
            }
        }
        assert_eq!((&fragment, &memory), (b"decd", b"adecdf"));
    }

    #[test]
    fn each_fragment_of_a_list_is_that_of_its_joined_pieces() {
        let pieces: [&[u8]; 5] = [b"", b"ab", b"", b"cdefg", b"h"];
        let mut spans: Vec<Span> = pieces.iter().map(|piece| ptr::from_ref(*piece).cast_mut()).collect();

        for offset in 0..10 {
            for most in 0..10 {
                let mut fragment = vec![0_u8; most];
                // SAFETY: the pieces are static and only read, and the fragment has this length.
                let len = unsafe { pack((&raw mut spans).cast(), offset, fragment.as_mut_ptr().cast(), most) };
                assert!(fragment[..len].iter().eq(pieces.concat().iter().skip(offset).take(most)));
            }
        }
    }
}
