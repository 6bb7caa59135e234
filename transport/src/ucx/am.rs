//! Active messages: sending them, and fetching payloads that a peer has announced.

use std::{
    ffi::c_void,
    mem,
    ptr::{self, NonNull},
};

use bytes::Bytes;
use ucx_sys::{self as sys, ucs_status_t};

use super::{
    callback,
    copying::Span,
    endpoint::Target,
    event::Event,
    ids::EndpointId,
    lent::Rendezvous,
    mapping::Access,
    op::{Hold, Mode, Op, Payload, Sent},
    registry::{Registry, Route},
    status,
    window::Window,
    worker::{AM_ID, Item, Worker},
};
use crate::{
    buffer::RecvBuf,
    error::{Error, ErrorKind},
    memory::{Pool, Purpose},
};

/// With RDMA devices, UCX packs a longer payload from where it is, bytes. For a shorter one, that costs more than a second copy.
const JOINED_UP_TO: usize = 2 << 10;

impl Worker {
    /// Sends a small message. Copies the header and the payload, which is `parts` joined.
    ///
    /// Needs no allocation if it can reuse an earlier operation. Meant for payloads of a few KiB.
    ///
    /// # Errors
    /// [`ErrorKind::Closed`] for a stale id, [`ErrorKind::Reset`] for a failed endpoint, [`ErrorKind::Limit`] for a
    /// header longer than [`max_header`](Self::max_header). Nothing is sent then.
    #[inline]
    pub(crate) fn send_copy(
        &mut self,
        ep: EndpointId,
        header: &[u8],
        parts: [&[u8]; 2],
        token: u64,
    ) -> Result<Sent, Error> {
        let (target, op) = self.begin(ep, header, token)?;
        // SAFETY: the operation is unused until UCX gets it.
        let ours = unsafe { &mut *op.as_ptr() };
        let buffer = &mut ours.buffer;
        let len = parts[0].len() + parts[1].len();
        buffer.reserve(len);
        if len > JOINED_UP_TO && self.context().registry().is_some() {
            // SAFETY: the operation has just begun with this header, and has room for the parts.
            return unsafe { self.submit_borrowed(&target, op, header.len(), parts) };
        }
        buffer.extend_from_slice(parts[0]);
        buffer.extend_from_slice(parts[1]);
        let memory = &raw mut buffer[header.len()..];
        // UCX copies eager messages. If the user has told it otherwise, it can register this heap memory.
        let payload = ours.describe(memory, &Access::Plain);
        // SAFETY: the payload is part of the operation.
        unsafe { self.submit(&target, op, header.len(), payload, len, Mode::Eager) }
    }

    /// Lets UCX pack `parts` into its own buffers. The operation takes a copy only if UCX cannot send all of them at once.
    ///
    /// # Safety
    /// `op` comes from `begin`, and its buffer has a header of this length and room for the parts.
    #[inline(never)]
    unsafe fn submit_borrowed(
        &mut self,
        target: &Target,
        op: NonNull<Op>,
        header_len: usize,
        parts: [&[u8]; 2],
    ) -> Result<Sent, Error> {
        let (spans, len) = (parts.map(|part| ptr::from_ref(part).cast_mut()), parts[0].len() + parts[1].len());
        // SAFETY: the operation is unused until UCX gets it.
        let data = unsafe { &mut *op.as_ptr() }.describe_for_copying(spans, self.context().copying);

        // SAFETY: UCX packs only within this call and within later calls on this worker, and the operation has its own copy by then.
        let sent = unsafe { self.submit(target, op, header_len, data, len, Mode::Eager) }?;
        if sent == Sent::Pending {
            // SAFETY: the operation stays in place until its end is taken from the queue, and no call into UCX is under way.
            unsafe { &mut *op.as_ptr() }.keep_copy(parts);
        }
        Ok(sent)
    }

    /// Sends a header with a payload. The operation owns the payload until it ends, and copies it only if an RDMA device
    /// can't read it.
    ///
    /// # Errors
    /// As for [`send_copy`](Self::send_copy). The payload is dropped.
    pub(crate) fn send_owned(
        &mut self,
        ep: EndpointId,
        header: &[u8],
        payload: Payload,
        mode: Mode,
        token: u64,
    ) -> Result<Sent, Error> {
        let (target, op) = self.begin(ep, header, token)?;
        let (access, payload) = match self.core().context.registry() {
            Some(registry) if mode == Mode::Rendezvous || registry.needs.for_eager => {
                self.readable(registry, payload, mode)
            }
            None if mode == Mode::Rendezvous => (self.context().access_without_devices(payload.as_slice()), payload),
            _ => (Access::Plain, payload),
        };
        // SAFETY: the operation has just begun with this header.
        unsafe { self.submit_owned(&target, op, header.len(), access, payload, mode) }
    }

    /// Sends an eager message whose payload is `pieces` joined. UCX copies them straight into its fragments.
    ///
    /// # Errors
    /// As for [`send_copy`](Self::send_copy).
    pub(crate) fn send_pieces(
        &mut self,
        ep: EndpointId,
        header: &[u8],
        pieces: Vec<Bytes>,
        token: u64,
    ) -> Result<Sent, Error> {
        let (target, op) = self.begin(ep, header, token)?;
        let len = pieces.iter().map(Bytes::len).sum();

        // SAFETY: the operation is unused until UCX gets it.
        let ours = unsafe { &mut *op.as_ptr() };
        let spans = pieces.iter().map(|piece| ptr::from_ref(&piece[..]).cast_mut());
        let data = ours.describe_for_copying(spans, self.context().copying);
        ours.hold = Hold::Pieces(pieces);

        // SAFETY: the pieces are held by the operation, and moving them there did not move their bytes.
        unsafe { self.submit(&target, op, header.len(), data, len, Mode::Eager) }
    }

    /// Sends the payload of a handshake's probe by rendezvous.
    ///
    /// # Errors
    /// As for [`send_copy`](Self::send_copy).
    pub(crate) fn send_probe(
        &mut self,
        ep: EndpointId,
        header: &[u8],
        payload: Payload,
        token: u64,
    ) -> Result<Sent, Error> {
        let (target, op) = self.begin(ep, header, token)?;
        let access = self.access_for_probe(payload.as_slice());
        // SAFETY: the operation has just begun with this header.
        unsafe { self.submit_owned(&target, op, header.len(), access, payload, Mode::Rendezvous) }
    }

    fn access_for_probe(&self, bytes: &[u8]) -> Access {
        let context = self.context();
        context.registry().map_or_else(|| context.access_without_devices(bytes), |registry| registry.for_probe(bytes))
    }

    /// # Safety
    /// `op` comes from `begin`, and its buffer has a header of this length.
    #[inline]
    unsafe fn submit_owned(
        &mut self,
        target: &Target,
        op: NonNull<Op>,
        header_len: usize,
        access: Access,
        payload: Payload,
        mode: Mode,
    ) -> Result<Sent, Error> {
        let memory = ptr::from_ref(payload.as_slice()).cast_mut();
        // SAFETY: the operation is unused until UCX gets it.
        let ours = unsafe { &mut *op.as_ptr() };
        let data = ours.describe(memory, &access);
        ours.hold = Hold::Payload(access, payload);
        // SAFETY: the payload is held by the operation, and moving it there did not move its bytes.
        unsafe { self.submit(target, op, header_len, data, memory.len(), mode) }
    }

    /// Makes a payload readable for the RDMA devices, in the cheapest way that is possible now.
    fn readable(&self, registry: &'static Registry, payload: Payload, mode: Mode) -> (Access, Payload) {
        let region = match &payload {
            Payload::Pool(buf) => buf.registration(),
            Payload::Bytes(bytes) => self.pool.as_ref().and_then(|pool| pool.registration_of(bytes)),
        };
        let pool = self.pool.as_ref().filter(|_| mode == Mode::Rendezvous);

        let Route { access, staging } = registry.route(payload.as_slice(), region, pool);
        let Some(mut buf) = staging else { return (access, payload) };
        buf.copy_from_slice(payload.as_slice());
        (access, Payload::Pool(buf))
    }

    /// Returns true if sending `bytes` by rendezvous takes neither a copy nor a registration of their own.
    pub(crate) fn sends_in_place(&self, bytes: &[u8]) -> bool {
        let region = || self.pool.as_ref()?.registration_of(bytes);
        self.core().context.registry().is_none_or(|registry| registry.registered(bytes, region()).is_some())
    }

    #[inline]
    fn begin(&mut self, ep: EndpointId, header: &[u8], token: u64) -> Result<(Target, NonNull<Op>), Error> {
        let core = self.core();
        let target = core.endpoints.borrow().target(ep)?;
        if header.len() > self.max_header() {
            return Err(header_too_long(self.max_header()));
        }
        let op = core.ops.borrow_mut().take(self.core_ptr());
        // SAFETY: nobody else has a pointer to a free operation.
        let free = unsafe { &mut *op.as_ptr() };
        free.token = token;
        free.buffer.clear();
        free.buffer.extend_from_slice(header);
        Ok((target, op))
    }

    /// # Safety
    /// `op` comes from `begin`; its buffer starts with the header, and `payload` is what it has described of `len` bytes that
    /// it keeps.
    #[inline]
    unsafe fn submit(
        &mut self,
        target: &Target,
        op: NonNull<Op>,
        header_len: usize,
        payload: *const c_void,
        len: usize,
        mode: Mode,
    ) -> Result<Sent, Error> {
        let core = self.core();
        // SAFETY: by the contract the operation is still ours alone.
        let ours = unsafe { &mut *op.as_ptr() };
        let mut flags = match mode {
            Mode::Eager => sys::UCP_AM_SEND_FLAG_EAGER,
            Mode::Rendezvous => sys::UCP_AM_SEND_FLAG_RNDV,
        };
        if target.reply {
            flags |= sys::UCP_AM_SEND_FLAG_REPLY;
        }
        ours.param.flags = flags;
        ours.param.cb.send = Some(callback::sent);
        let (header, param) = (ours.buffer.as_ptr().cast(), &raw const ours.param);
        // SAFETY: a live endpoint; header and payload are kept by the operation until its end was taken; nothing is
        // borrowed.
        let request = unsafe { core.ucx.ucp_am_send_nbx(target.ep, AM_ID, header, header_len, payload, len, param) };
        if sys::UCS_PTR_IS_PTR(request) {
            core.sends.set(core.sends.get() + 1);
            return Ok(Sent::Pending);
        }
        // SAFETY: null and errors mean that UCX knows nothing of the operation any more.
        unsafe { self.recycle(op) };
        if request.is_null() { Ok(Sent::Done) } else { Err(self.refused("sending", request)) }
    }

    /// # Safety
    /// UCX does not know `op` any more, and it was not recycled before.
    #[inline]
    pub(super) unsafe fn recycle(&self, op: NonNull<Op>) -> Hold {
        // SAFETY: by the contract.
        let held = unsafe { &mut (*op.as_ptr()).hold };
        // Holds are large, and small messages have none. This avoids moving one.
        let hold = if matches!(held, Hold::Nothing) { Hold::Nothing } else { mem::replace(held, Hold::Nothing) };
        // SAFETY: by the contract.
        unsafe { self.core().ops.borrow_mut().put(op) };
        hold
    }

    #[cold]
    fn refused(&self, doing: &str, request: sys::ucs_status_ptr_t) -> Error {
        status::error(self.core().ucx, doing, sys::UCS_PTR_STATUS(request))
    }

    /// Fetches an announced payload into the beginning of `buf`. The end is always reported by an event.
    ///
    /// # Errors
    /// All errors return the target. [`ErrorKind::Limit`] if it is shorter than the payload, [`ErrorKind::Invalid`] if
    /// the payload was announced to another worker (both refuse the payload), or an error that UCX reports.
    #[allow(clippy::result_large_err)]
    pub(crate) fn fetch(&mut self, rndv: Rendezvous, mut buf: RecvBuf, token: u64) -> Result<(), (Error, RecvBuf)> {
        if !rndv.is_of(&self.core().returns) {
            return Err((Error::new(ErrorKind::Invalid, "the payload was announced to another ucx worker"), buf));
        }
        let len = rndv.len();
        if buf.len() < len {
            return Err((Error::new(ErrorKind::Limit, format!("{len} bytes do not fit into {}", buf.len())), buf));
        }

        let Route { access, mut staging } = self.writable(&buf, len, self.pool.as_ref());
        let memory = &raw mut staging.as_deref_mut().unwrap_or(buf.as_mut_slice())[..len];
        // SAFETY: moving the buffers does not move their bytes.
        match unsafe { self.start_fetch(rndv, memory, access, |access| Hold::Target(access, buf, staging), token) } {
            Err((error, Hold::Target(_, buf, _))) => Err((error, buf)),
            Err(_) => unreachable!("it was just put there"),
            Ok(()) => Ok(()),
        }
    }

    /// Fetches the payload of a handshake's probe into a buffer of its length. The end is always reported by an event.
    ///
    /// # Errors
    /// As for [`fetch_window`](Self::fetch_window).
    pub(crate) fn fetch_probe(&mut self, rndv: Rendezvous, mut buf: RecvBuf, token: u64) -> Result<(), Error> {
        if !rndv.is_of(&self.core().returns) || buf.len() != rndv.len() {
            return Err(Error::new(ErrorKind::Invalid, "the payload does not belong to this worker and this buffer"));
        }

        let access = self.access_for_probe(&buf);
        let memory = ptr::from_mut(buf.as_mut_slice());
        // SAFETY: both conditions were checked, and moving the buffer does not move its bytes.
        let started =
            unsafe { self.start_fetch(rndv, memory, access, |access| Hold::Target(access, buf, None), token) };
        started.map_err(|(error, _)| error)
    }

    /// Fetches an announced payload into a window of its length. The end is always reported by an event.
    ///
    /// Returns true if the payload takes a copy, because the window is not one piece of registered memory. Registering the many
    /// buffers of a list would cost more.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the payload has another length or was announced to another worker, or an error that UCX reports.
    pub(crate) fn fetch_window(&mut self, rndv: Rendezvous, mut window: Window, token: u64) -> Result<bool, Error> {
        let (len, registry) = (rndv.len(), self.core().context.registry());
        if !rndv.is_of(&self.core().returns) || window.len() != len {
            return Err(Error::new(ErrorKind::Invalid, "the payload does not belong to this worker and this window"));
        }
        let direct = window.contiguous().and_then(|memory| {
            let region = || self.pool.as_ref()?.registration_for_receiving(memory);
            let access = match registry {
                Some(registry) => registry.registered(memory, region())?,
                None => self.context().access_without_devices(memory),
            };
            Some((access, ptr::from_mut(memory)))
        });
        let mut staged = None;
        let (access, memory) = direct.unwrap_or_else(|| {
            // Above the quota, the heap serves. The window bounds the length.
            let pooled = self.pool.as_ref().and_then(|pool| pool.get(len, Purpose::Send).ok());
            let buf = staged.insert(pooled.map_or_else(|| vec![0; len].into(), RecvBuf::Pool));
            (self.writable(buf, len, None).access, &raw mut buf.as_mut_slice()[..len])
        });
        let is_staged = staged.is_some();
        // SAFETY: the memory is the window's or the buffer's, and moving those does not move their bytes.
        let started =
            unsafe { self.start_fetch(rndv, memory, access, |access| Hold::Window(access, window, staged), token) };
        started.map(|()| is_staged).map_err(|(error, _)| error)
    }

    /// Decides how UCX gets at the first `len` bytes of a buffer. The route has a staging buffer only if there is a `pool`.
    fn writable(&self, buf: &RecvBuf, len: usize, pool: Option<&Pool>) -> Route {
        let memory = &buf[..len];
        match (self.context().registry(), buf) {
            (None, _) => self.context().access_without_devices(memory).into(),
            (Some(registry), RecvBuf::Pool(buf)) => registry.route(memory, buf.registration(), None),
            (Some(registry), _) => registry.route(memory, None, pool),
        }
    }

    /// # Safety
    /// `rndv` is of this worker. `memory` has its length, and belongs to the value that `hold` makes.
    #[allow(clippy::result_large_err)]
    unsafe fn start_fetch(
        &self,
        rndv: Rendezvous,
        memory: Span,
        access: Access,
        hold: impl FnOnce(Access) -> Hold,
        token: u64,
    ) -> Result<(), (Error, Hold)> {
        let (core, len) = (self.core(), memory.len());
        let access = match core.context.registry() {
            Some(registry) => registry.for_target(memory, access),
            None => access,
        };
        let op = core.ops.borrow_mut().take(self.core_ptr());
        // SAFETY: nobody else has a pointer to a free operation.
        let ours = unsafe { &mut *op.as_ptr() };
        ours.token = token;
        let data = ours.describe(memory, &access);
        ours.hold = hold(access);
        if len == 0 {
            // UCX 1.13 leaks the descriptor of an empty payload that is fetched. Releasing it completes the sender,
            // too.
            drop(rndv);
            core.fetches.set(core.fetches.get() + 1);
            core.push(Item::Ended { op, status: ucs_status_t::UCS_OK });
            return Ok(());
        }
        ours.param.flags = 0;
        ours.param.cb.recv_am = Some(callback::fetched);
        let (desc, param) = (rndv.into_desc(), &raw const ours.param);
        core.announced.set(core.announced.get() - 1);
        // SAFETY: an unused descriptor of this worker; exactly the announced length, which UCX asserts, of memory
        // that the operation keeps. Nothing is borrowed.
        let request = unsafe { core.ucx.ucp_am_recv_data_nbx(core.handle, desc.0.as_ptr().cast(), data, len, param) };
        if sys::UCS_PTR_IS_ERR(request) {
            // SAFETY: the fetch was not started, so UCX does not know the operation. The descriptor is lost: UCX has
            // marked it as used.
            return Err((self.refused("fetching", request), unsafe { self.recycle(op) }));
        }
        core.fetches.set(core.fetches.get() + 1);
        if request.is_null() {
            core.push(Item::Ended { op, status: ucs_status_t::UCS_OK });
        }
        Ok(())
    }

    /// Refuses an announced payload. The sender's operation completes as if the payload had been fetched.
    pub(crate) fn refuse(&mut self, rndv: Rendezvous) {
        drop(rndv);
        self.take_back();
    }

    /// Makes the event for an operation that UCX has completed.
    pub(super) fn finish(&mut self, op: NonNull<Op>, status: ucs_status_t) -> Event {
        let core = self.core();
        // SAFETY: UCX has called back for it, and each operation is in the queue at most once.
        let token = unsafe { (*op.as_ptr()).token };
        // SAFETY: as above.
        match unsafe { self.recycle(op) } {
            Hold::Target(access, mut buf, staging) => {
                core.fetches.set(core.fetches.get() - 1);
                drop(access);
                let result = status::check(core.ucx, "fetching", status);
                if let (Some(staged), Ok(())) = (staging, &result) {
                    buf.as_mut_slice()[..staged.len()].copy_from_slice(&staged);
                }
                Event::FetchDone { token, buf, result }
            }
            Hold::Window(access, mut window, staged) => {
                core.fetches.set(core.fetches.get() - 1);
                drop(access);
                let result = status::check(core.ucx, "fetching", status);
                if let (Some(staged), Ok(())) = (staged, &result) {
                    window.fill(&staged);
                }
                Event::WindowDone { token, result }
            }
            Hold::Payload(..) | Hold::Pieces(_) | Hold::Nothing => {
                core.sends.set(core.sends.get() - 1);
                Event::SendDone { token, result: status::check(core.ucx, "sending", status) }
            }
        }
    }
}

#[cold]
fn header_too_long(most: usize) -> Error {
    Error::new(ErrorKind::Limit, format!("an am header has at most {most} bytes"))
}
