//! Fails a dial that [requires RDMA](ConnectionConfig::require_rdma) where another one would open over TCP.
//!
//! The handshake is the ordinary one, so shared memory still comes first, and the server needs no setting.

use super::{
    negotiation::{Negotiation, Next},
    setup::Cx,
};
use crate::{Address, ConnectionConfig, Error, ErrorKind, Result};

/// Returns true if the handshake with `address` needs the [`check`]. Fails if that address cannot satisfy the demand.
pub(super) fn applies(config: &ConnectionConfig, address: &Address) -> Result<bool> {
    let is_set = config.require_rdma == Some(true);
    match address {
        Address::Auto(_) => config.requires_rdma(),
        Address::Tcp(_) | Address::UcxCm(_) if is_set => {
            Err(Error::new(ErrorKind::Invalid, format!("`require_rdma` needs auto:// or ucx://, not {address}")))
        }
        Address::Ucx(_) => Ok(is_set),
        _ => Ok(false),
    }
}

/// Fails if the `next` step would send the connection's frames over TCP, whether that is the socket's or UCX's.
pub(super) fn check(cx: &mut Cx<'_>, negotiation: &Negotiation, next: &Next) -> Result<()> {
    let why = match next {
        Next::Stream(agreed) if negotiation.socket.stream.is_tcp() => {
            let reason = cx.setup.fallback.as_ref().or(agreed.reason.as_ref());
            reason.map_or_else(|| "the server offers only tcp".to_owned(), ToString::to_string)
        }
        Next::Ucx { ep, .. } => {
            let lanes = cx.io.worker_of(*ep).map(|worker| worker.endpoint_info(*ep)).unwrap_or_default();
            if !lanes.split('+').any(|lane| lane.starts_with("tcp")) {
                return Ok(());
            }
            format!("ucx has chosen {lanes}")
        }
        _ => return Ok(()),
    };
    Err(Error::new(ErrorKind::NoUcx, format!("rdma is required, but {why}")))
}
