//! The functions that UCX calls. They only push to the worker's event queue.
//!
//! None of them can unwind: a panic in an `extern "C"` function aborts with its message. None of them calls UCX, except
//! for `ucp_request_free`, which is allowed in callbacks.

use std::{ffi::c_void, ptr::NonNull, slice};

use bytes::Bytes;
use ucx_sys::{self as sys, ucp_ep_h, ucs_status_t};

use super::{
    MAX_AM_HEADER,
    endpoint::Slot,
    event::SmallHeader,
    lent::{Lent, Rendezvous},
    op::Op,
    queues::LENT_MAX,
    worker::{Core, Item},
};
use crate::memory::keep;

/// Eager payloads up to this length, in bytes, are copied. Otherwise UCX lends a whole descriptor of 8 KiB, which costs
/// two allocations and a return. Copying 2 KiB takes about 30 ns.
const COPY_MAX: usize = 2048;

/// The same with RDMA devices, whose receive buffers have this many bytes and are missing in a forked child. UCX assembles a
/// longer message in ordinary memory.
const COPY_MAX_WITH_RDMA: usize = 8256;

/// Longer messages than this, in bytes, can't be genuine: no machine could hold one.
const MAX_LENGTH: usize = 1 << 40;

/// Handles a message or an announcement.
///
/// # Safety
/// Called by UCX as the handler registered in `Worker::new`: `arg` is the worker's `Core`.
pub(super) unsafe extern "C" fn on_message(
    arg: *mut c_void,
    header: *const c_void,
    header_length: usize,
    data: *mut c_void,
    length: usize,
    param: *const sys::ucp_am_recv_param_t,
) -> ucs_status_t {
    // SAFETY: the core outlives its UCX worker; UCX passes valid parameters.
    let (core, param) = unsafe { (&*arg.cast::<Core>(), &*param) };
    let announced = param.recv_attr & u64::from(sys::UCP_AM_RECV_ATTR_FLAG_RNDV) != 0;
    // UCX computes the length from what the peer sends, and does not check whether it has become negative.
    if header_length > MAX_AM_HEADER || length > MAX_LENGTH {
        core.dropped.set(core.dropped.get() + 1);
        // Only announcements may be answered with an error. The sender gets it.
        return if announced { ucs_status_t::UCS_ERR_EXCEEDS_LIMIT } else { ucs_status_t::UCS_OK };
    }
    // SAFETY: valid inside this call, by UCX's contract.
    let header = SmallHeader::copy_of(unsafe { bytes(header, header_length) });
    let from = (param.recv_attr & u64::from(sys::UCP_AM_RECV_ATTR_FIELD_REPLY_EP) != 0)
        .then(|| core.endpoints.borrow().find(param.reply_ep))
        .flatten();
    if announced && let Some(desc) = NonNull::new(data.cast::<u8>()) {
        core.announced.set(core.announced.get() + 1);
        // SAFETY: an announcement's descriptor, and we answer INPROGRESS.
        let rndv = unsafe { Rendezvous::new(desc, length, core.returns.clone()) };
        core.push(Item::Announced { header, rndv, from });
        return ucs_status_t::UCS_INPROGRESS;
    }
    let lendable = param.recv_attr & u64::from(sys::UCP_AM_RECV_ATTR_FLAG_DATA) != 0;
    if lendable
        && length > COPY_MAX
        && may_lend(core, length)
        && let Some(data) = NonNull::new(data.cast::<u8>())
    {
        core.lent.set(core.lent.get() + 1);
        // SAFETY: FLAG_DATA is set and we answer INPROGRESS.
        let lent = unsafe { Lent::new(data, length, core.returns.clone()) };
        core.push(Item::Message { header, data: Bytes::from_owner(lent), from });
        return ucs_status_t::UCS_INPROGRESS;
    }
    // The pointer may be unaligned, so its bytes are only copied.
    // SAFETY: valid inside this call, by UCX's contract.
    let data = unsafe { bytes(data, length) };
    let data = keep::copy_of_body(data).unwrap_or_else(|| crate::small::copy(data));
    core.push(Item::Message { header, data, from });
    ucs_status_t::UCS_OK
}

fn may_lend(core: &Core, length: usize) -> bool {
    let is_inheritable = length > COPY_MAX_WITH_RDMA || core.context.registry().is_none();
    is_inheritable && core.lent.get() + core.forked.borrow().len() < LENT_MAX
}

/// # Safety
/// `length` bytes at `data` are readable, or `length` is zero, for as long as the caller uses the slice.
unsafe fn bytes<'a>(data: *const c_void, length: usize) -> &'a [u8] {
    if length == 0 || data.is_null() {
        return &[];
    }
    // SAFETY: by the contract.
    unsafe { slice::from_raw_parts(data.cast(), length) }
}

/// Handles the end of a pending send.
///
/// # Safety
/// Called by UCX for a request whose `user_data` is the `Op` it belongs to.
pub(super) unsafe extern "C" fn sent(request: *mut c_void, status: ucs_status_t, user_data: *mut c_void) {
    // SAFETY: as above.
    unsafe { ended(request, status, user_data) }
}

/// Handles the end of a pending fetch.
///
/// # Safety
/// As [`sent`].
pub(super) unsafe extern "C" fn fetched(
    request: *mut c_void,
    status: ucs_status_t,
    _length: usize,
    user_data: *mut c_void,
) {
    // SAFETY: as above.
    unsafe { ended(request, status, user_data) }
}

/// # Safety
/// As [`sent`].
unsafe fn ended(request: *mut c_void, status: ucs_status_t, op: *mut c_void) {
    let Some(op) = NonNull::new(op.cast::<Op>()) else { return };
    // SAFETY: the operation stays ours and in place until its end was taken from the queue, and the core outlives it.
    let core = unsafe { (*op.as_ptr()).core.as_ref() };
    core.push(Item::Ended { op, status });
    // SAFETY: a request of ours, freed exactly here; UCX puts it back after this callback.
    unsafe { core.ucx.ucp_request_free(request) };
}

/// Handles an endpoint that has failed.
///
/// # Safety
/// Called by UCX with the `Slot` that the endpoint was created with.
pub(super) unsafe extern "C" fn on_failure(arg: *mut c_void, ep: ucp_ep_h, status: ucs_status_t) {
    // SAFETY: slots are freed with the core, after the worker.
    let slot = unsafe { &*arg.cast::<Slot>() };
    // UCX does not call this for closed endpoints. If it did, the slot might already hold a new one.
    if !slot.is_of(ep) {
        return;
    }
    slot.failed.set(true);
    if slot.is_closing() {
        return;
    }
    // SAFETY: the core outlives its slots.
    let core = unsafe { slot.core.as_ref() };
    core.push(Item::Failed { ep: slot.id(), status });
}

/// Handles the end of an endpoint's flush, or of the message that introduces it. Connecting is over when all of these
/// have ended.
///
/// # Safety
/// Called by UCX for a request whose `user_data` is a `Slot`.
pub(super) unsafe extern "C" fn settled(request: *mut c_void, status: ucs_status_t, user_data: *mut c_void) {
    // SAFETY: slots are freed with the core, after the worker.
    let slot = unsafe { &*user_data.cast::<Slot>() };
    slot.settling.set(slot.settling.get() - 1);
    slot.has_connected.set(slot.has_connected.get() || status == ucs_status_t::UCS_OK);
    // SAFETY: the core outlives its slots.
    let core = unsafe { slot.core.as_ref() };
    if slot.settling.get() == 0 && slot.held_proof.borrow().is_some() {
        core.push(Item::Connected(slot.id()));
    }
    // SAFETY: a request of ours, freed exactly here.
    unsafe { core.ucx.ucp_request_free(request) };
}
