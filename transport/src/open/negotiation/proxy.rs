//! Keeps `auto://` on its socket if that passes through a local proxy, such as a mesh's sidecar or `ssh -L`.
//!
//! One side then sees a local address as its peer, although the other runs in another network namespace. That is a loopback address with
//! Istio, and the socket's own with Linkerd. The client says where it runs, and the server decides for both.

use super::Negotiation;
use crate::{
    FallbackReason,
    open::setup::Cx,
    proto::{
        hello::{ClientHello, Origin, Want},
        negotiate::Policy,
    },
    ucx::network_namespace,
};

const REASON: &str =
    "rdma would bypass the proxy on a local address: to allow that, set UCRPC_BYPASS_PROXY=yes on both sides";

impl Negotiation {
    fn origin(&self) -> Option<Origin> {
        let (peer, own) = self.socket.stream.addresses();
        let peer = peer?.ip().to_canonical();
        let is_local = peer.is_loopback() || own.is_some_and(|own| own.ip().to_canonical() == peer);
        let may_bypass = || std::env::var_os("UCRPC_BYPASS_PROXY").is_some_and(|value| value == "yes");
        Some(Origin { namespace: network_namespace()?, expects_neighbour: is_local && !may_bypass() })
    }

    /// Adds this side's origin to the `bytes` of a hello that offers UCX.
    pub(super) fn with_origin(&self, hello: &ClientHello, bytes: Vec<u8>) -> Vec<u8> {
        let is_needed = hello.want == Want::Auto && hello.offer.is_some();
        match is_needed.then(|| self.origin()).flatten() {
            Some(ours) => ours.append_to(bytes),
            None => bytes,
        }
    }

    /// Fails if the client that has sent the `hello` must stay on this socket.
    pub(super) fn check_for_proxy(&self, cx: &Cx<'_>, hello: &[u8]) -> Result<(), FallbackReason> {
        let theirs = Origin::of(hello).filter(|_| cx.setup.policy == Policy::Auto);
        let has_proxy = theirs.is_some_and(|theirs| self.origin().is_some_and(|ours| ours.has_proxy_to(theirs)));
        if has_proxy { Err(FallbackReason::Disabled(REASON.into())) } else { Ok(()) }
    }
}
