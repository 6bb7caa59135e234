//! Who may call a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use bytes::Bytes;
use subtle::ConstantTimeEq;
use ucrpc::{Address, CallContext, ServerBuilder, ServerInterceptor, Service, Status};

use super::pages::Pages;
use crate::access::Access;

#[derive(PartialEq)]
enum Caller {
    Node,
    Client,
}

pub(super) struct Guard {
    node_token: Bytes,
    client_token: Option<Bytes>,
    peer_calls: Arc<AtomicU64>,
}

impl Guard {
    pub(super) fn new(listen: &Address, node_token: Bytes, access: &Access) -> Result<Self> {
        ensure!(
            access.token.is_some() || access.tls.is_some(),
            "anybody who reaches {listen}, such as another user of this host, could read and write all volumes: give --token-file or --tls-ca"
        );
        ensure!(access.token.as_ref() != Some(&node_token), "clients and nodes need different tokens");
        Ok(Self { node_token, client_token: access.token.clone(), peer_calls: Arc::default() })
    }

    pub(super) fn peer_calls(&self) -> Arc<AtomicU64> {
        self.peer_calls.clone()
    }

    /// Adds the check of tokens to a server, the pages, and the raft service, which only nodes may call.
    pub(super) fn protect(
        self,
        server: ServerBuilder,
        raft: impl Service,
        metrics: impl Fn(&mut String) + Send + 'static,
    ) -> ServerBuilder {
        let Self { node_token, client_token, peer_calls } = self;
        let server = server.protocol(Pages::new(client_token.clone(), metrics)).measure_latency(true);
        server.service(raft.with_interceptor(OnlyNodes(peer_calls))).authenticate(move |token| {
            let is = |expected: &Bytes| bool::from(token.ct_eq(expected));
            match &client_token {
                _ if is(&node_token) => Ok(Caller::Node),
                Some(expected) if !is(expected) => Err(Status::unauthenticated(
                    "the token is wrong or missing; check --token-file, or on a node --node-token-file",
                )),
                _ => Ok(Caller::Client),
            }
        })
    }
}

struct OnlyNodes(Arc<AtomicU64>);

impl ServerInterceptor for OnlyNodes {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        if cx.peer().identity() != Some(&Caller::Node) {
            return Err(Status::permission_denied("only nodes may call this service; check --node-token-file"));
        }
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
