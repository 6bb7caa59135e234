//! What a client sends with a message.

use std::any::Any;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::thread::LocalKey;
use std::time::{Duration, Instant};

use ucrpc_transport::{__private::free_list::FreeList, Address, RecvBuf};

use super::lazy_box::{LazyBox, StaticDefault};
use super::{Deadline, Metadata, ResponseMemory, SharedList, Trace};
use crate::Status;
use crate::client::credentials::Credentials;
use crate::codec::{ChecksumType, CompressType};
use crate::wire::{Segments, StreamSettings, UserFields};

/// The options of a call: everything that the client sends except the message.
///
/// The [rarer ones](RareOptions) can be used like fields of this struct. They take no memory until one is set.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CallOptions {
    /// When the caller stops waiting.
    pub deadline: Deadline,
    /// Whether the handler may run twice: see [`crate::client::Call::repeatable`]. `None` leaves it to the channel.
    pub repeatable: Option<bool>,
    /// When the call began, if the clock has been read for it.
    pub(crate) started: Option<Instant>,
    extras: LazyBox<RareOptions>,
}

/// The options that most calls leave at their defaults.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RareOptions {
    /// Custom metadata for the server.
    pub metadata: Metadata,
    /// Bytes that travel next to the message, without copies.
    pub attachment: Segments,
    /// How the message is compressed.
    pub compress: CompressType,
    /// How message and attachment are protected against corruption.
    pub checksum: ChecksumType,
    /// If true, the checksum also covers the attachment.
    pub checksum_attachment: bool,
    /// A number to find this call in logs.
    pub log_id: Option<i64>,
    /// The trace this call is part of.
    pub trace: Option<Trace>,
    /// A name for the request.
    pub request_id: Option<Arc<str>>,
    /// This side's settings of the stream that the call opens, if any.
    pub stream: Option<StreamSettings>,
    /// Memory for the response's attachment: see [`crate::client::Call::receive_into`].
    pub receive_into: Option<RecvBuf>,
    /// When to send a second request: see [`crate::client::Call::hedge_after`].
    pub hedge_after: Option<Duration>,
    /// How long a stream's reader waits for one message: see [`crate::client::Call::idle_timeout`]. `None` leaves it to the channel.
    pub idle_timeout: Option<Duration>,
    /// Attempts in total, instead of the channel's number.
    pub max_attempts: Option<u32>,
    pub(crate) routing: RoutingHint,
    /// Those that the channel had when the call began, if it reaches the channel later.
    pub(crate) credentials: Option<Credentials>,
    /// The call opens a stream, but is an ordinary call to the program, so later ones must not pass it.
    pub(crate) keeps_order: bool,
    /// Takes the place of `receive_into`.
    pub(crate) receive_into_list: Option<SharedList>,
    /// Travels through tower's layers with the call of a streaming method: see `layer/opener.rs`, which knows its type.
    pub(crate) opener: Option<Arc<dyn Any + Send + Sync>>,
}

/// Which servers of a cluster may take a call.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoutingHint {
    pub(crate) among: Among,
    /// The call's place on a ring.
    pub(crate) code: Option<u32>,
    /// The address that the caller has chosen, or why that is none. It goes before `among`.
    pub(crate) server: Option<Arc<Result<Address, Status>>>,
}

impl RoutingHint {
    /// Returns true if only one server may take the call.
    pub(crate) fn is_addressed(&self) -> bool {
        self.server.is_some() || matches!(self.among, Among::Server(_))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Among {
    #[default]
    All,
    Partition {
        index: u32,
        of: u32,
    },
    /// The server with this id.
    Server(u32),
}

impl CallOptions {
    /// Sets the call's place on a ring: see [`crate::client::Call::request_code`].
    pub fn set_request_code(&mut self, code: u32) {
        self.routing.code = Some(code);
    }

    /// Returns true if none of the rarer options was ever set.
    #[inline]
    pub(crate) fn is_bare(&self) -> bool {
        self.extras.is_unset()
    }

    /// The metadata, if no other of the rarer options goes on the wire.
    #[inline(always)]
    pub(crate) fn only_metadata(&self) -> Option<UserFields<'_>> {
        let Some(extras) = self.extras.get() else { return Some(UserFields::default()) };
        // The pattern names every field, so that a new one cannot be left out of a request.
        let RareOptions {
            metadata,
            attachment,
            compress: CompressType::None,
            checksum: ChecksumType::None,
            log_id: None,
            trace: None,
            request_id: None,
            stream: None,
            checksum_attachment: _,
            receive_into: _,
            hedge_after: _,
            idle_timeout: _,
            max_attempts: _,
            routing: _,
            credentials: _,
            keeps_order: _,
            receive_into_list: _,
            opener: _,
        } = extras
        else {
            return None;
        };
        attachment.is_empty().then(|| metadata.as_user_fields())
    }

    /// Returns true if the call has neither a deadline nor one of the rarer options.
    #[inline]
    pub(crate) fn is_default(&self) -> bool {
        self.is_bare() && self.deadline.instant().is_none()
    }

    /// The same options for another call, without the memory for the response's attachment.
    pub(crate) fn copy(&self) -> Self {
        let mut copy = Self { deadline: self.deadline, repeatable: self.repeatable, ..Self::default() };
        if !self.extras.is_unset() {
            copy.extras = LazyBox::new(RareOptions {
                metadata: self.metadata.clone(),
                attachment: self.attachment.clone(),
                request_id: self.request_id.clone(),
                stream: self.stream.clone(),
                routing: self.routing.clone(),
                credentials: self.credentials.clone(),
                receive_into: None,
                receive_into_list: None,
                opener: self.opener.clone(),
                ..*self.extras
            });
        }
        copy
    }

    /// Takes the memory for the response's attachment.
    #[inline]
    pub(crate) fn take_response_memory(&mut self) -> Option<ResponseMemory> {
        let extras = self.extras.set()?;
        let list = extras.receive_into_list.take().map(ResponseMemory::List);
        list.or_else(|| extras.receive_into.take().map(ResponseMemory::Buffer))
    }

    pub(crate) fn set_response_memory(&mut self, memory: ResponseMemory) {
        match memory {
            ResponseMemory::Buffer(buf) => self.receive_into = Some(buf),
            ResponseMemory::List(list) => self.receive_into_list = Some(list),
        }
    }
}

impl Deref for CallOptions {
    type Target = RareOptions;

    #[inline]
    fn deref(&self) -> &RareOptions {
        &self.extras
    }
}

impl DerefMut for CallOptions {
    #[inline]
    fn deref_mut(&mut self) -> &mut RareOptions {
        &mut self.extras
    }
}

impl StaticDefault for RareOptions {
    fn static_default() -> &'static Self {
        static UNSET: RareOptions = RareOptions {
            metadata: Metadata::new(),
            attachment: Segments::new(),
            compress: CompressType::None,
            checksum: ChecksumType::None,
            checksum_attachment: false,
            log_id: None,
            trace: None,
            request_id: None,
            stream: None,
            receive_into: None,
            hedge_after: None,
            idle_timeout: None,
            max_attempts: None,
            routing: RoutingHint { among: Among::All, code: None, server: None },
            credentials: None,
            keeps_order: false,
            receive_into_list: None,
            opener: None,
        };
        &UNSET
    }

    fn spares() -> &'static LocalKey<FreeList<Self>> {
        thread_local!(static SPARES: FreeList<RareOptions> = const { FreeList::new() });
        &SPARES
    }

    fn reset(&mut self) {
        // The pattern names every field, so that a new one cannot reach the next call.
        let Self {
            metadata,
            attachment,
            compress,
            checksum,
            checksum_attachment,
            log_id,
            trace,
            request_id,
            stream,
            receive_into,
            hedge_after,
            idle_timeout,
            max_attempts,
            routing,
            credentials,
            keeps_order,
            receive_into_list,
            opener,
        } = self;
        metadata.clear();
        *opener = None;
        *idle_timeout = None;
        *credentials = None;
        *keeps_order = false;
        (*attachment, *compress, *checksum, *checksum_attachment) = Default::default();
        (*log_id, *trace, *request_id, *stream) = Default::default();
        (*receive_into, *hedge_after, *max_attempts, *routing, *receive_into_list) = Default::default();
    }
}
