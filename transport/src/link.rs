//! An open connection, over whichever transport carries it.
//!
//! Each transport has a module that implements `Backend`, and `curve` is the one for `ucx+cm://`. A new one also needs a variant of `Link`, its
//! handshake in `open`, and the routing of its events in `driver`: search for `Link::Shm` to see the places.
//!
//! `pause` collects the signs of whether a silent peer is paused or cut off, and `probes` watches the socket during an outage.

mod backend;
pub(crate) mod core;
pub(crate) mod curve;
pub(crate) mod io;
mod pause;
mod probes;
pub(crate) mod receive;
pub(crate) mod shm;
pub(crate) mod stall;
pub(crate) mod tcp;
pub(crate) mod ucx;
mod validation_slots;

use std::ops::{Deref, DerefMut};

pub(crate) use self::backend::Backend;
use self::{curve::CmLink, shm::ShmLink, tcp::TcpLink, ucx::UcxLink};
use crate::ucx::EndpointId;

/// The transport that an open connection uses. Only code that handles the events of one transport looks inside.
pub(crate) enum Link {
    Tcp(Box<TcpLink>),
    Ucx(Box<UcxLink>),
    Shm(Box<ShmLink>),
    Cm(Box<CmLink>),
}

impl Link {
    /// The UCX endpoint, if the connection uses one.
    pub(crate) fn endpoint(&self) -> Option<EndpointId> {
        match self {
            Self::Ucx(link) => Some(link.ep),
            Self::Cm(link) => Some(link.ep),
            _ => None,
        }
    }
}

impl Deref for Link {
    type Target = dyn Backend;

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Self::Tcp(link) => &**link,
            Self::Ucx(link) => &**link,
            Self::Shm(link) => &**link,
            Self::Cm(link) => &**link,
        }
    }
}

impl DerefMut for Link {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        match self {
            Self::Tcp(link) => &mut **link,
            Self::Ucx(link) => &mut **link,
            Self::Shm(link) => &mut **link,
            Self::Cm(link) => &mut **link,
        }
    }
}
