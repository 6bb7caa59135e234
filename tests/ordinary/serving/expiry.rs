//! Responses whose deadline passes while they wait for a client that has stopped.

use std::{sync::Arc, time::Instant};

use testkit::wait::until;
use tokio::sync::watch;
use ucrpc::{
    Bytes, CallContext, Code, Deadline, Server, Status,
    raw::{
        __private::wire::{RequestMeta, RpcMeta, Step, parse},
        wire::{Limits, MessageBuf},
    },
    transport::{ConnectionConfig, Frame},
};

use super::{LONG, serve};
use crate::case::{EchoRequest, EchoResponse, Over, echo_server::Echo};

const BLOCK: usize = 1 << 20;
const CALLS: usize = 100;

/// More blocks than the transport's queue and the client's window take.
const UNDER_WAY: usize = 24;

/// Answers once it is open. Each response has a reference to the block.
struct Disk {
    block: Arc<[u8]>,
    is_open: watch::Receiver<bool>,
}

impl Echo for Disk {
    async fn echo(&self, context: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        self.is_open.clone().wait_for(|is_open| *is_open).await.unwrap();
        context.set_attachment(Bytes::from_owner(self.block.clone()));
        // Only the caller's own deadline says that it no longer waits.
        context.limit_deadline(Deadline::at(Instant::now()));
        Ok(EchoResponse::default())
    }
}

fn is_patient(call: usize) -> bool {
    call % 10 < 2
}

fn request(call: usize) -> Frame {
    let timeout_ms = match call % 10 {
        0 => None,
        1 => Some(LONG.as_millis() as i32),
        _ => Some(4000 - 5 * call as i32),
    };
    let request = RequestMeta { service_name: "Echo", method_name: "Echo", timeout_ms, ..RequestMeta::default() };
    let meta = RpcMeta { request: Some(request), correlation_id: call as i64 + 1, ..RpcMeta::default() };
    MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &Limits::DEFAULT).unwrap().bytes.into()
}

pub async fn a_stopped_client_holds_only_the_responses_that_it_still_awaits(over: &'static Over) {
    let block: Arc<[u8]> = vec![7; BLOCK].into();
    let (open, is_open) = watch::channel(false);
    let server = serve(over, Server::builder(), Disk { block: block.clone(), is_open });
    let narrow = ConnectionConfig::default().recv_window_bytes(1);
    let mut client = server.monitor().dispatchers()[0].connect(server.address(), narrow).await.unwrap();
    for call in 0..CALLS {
        client.send(request(call)).await.unwrap();
    }
    until("all handlers wait", || server.stats().running == CALLS as u64).await;
    open.send_replace(true);

    let unread = || server.stats().unread_bytes as usize / BLOCK;
    let patient = (0..CALLS).filter(|call| is_patient(*call)).count();
    until("the responses wait", || unread() >= CALLS - UNDER_WAY).await;
    until("their deadlines pass", || unread() <= patient).await;
    until("their memory is free", || Arc::strong_count(&block) <= patient + UNDER_WAY).await;

    let mut open_calls: std::collections::HashSet<_> = (0..CALLS).collect();
    let mut expired = 0;
    while !open_calls.is_empty() {
        let frame = tokio::time::timeout(LONG, client.recv()).await.expect("each call is answered").unwrap();
        let Ok(Step::Prpc(head)) = parse(&frame.head, &Limits::DEFAULT) else { continue };
        let Some(response) = head.meta.response else { continue };
        let call = head.meta.correlation_id as usize - 1;
        assert!(open_calls.remove(&call), "call {call} has two answers");

        if response.error_code == 0 {
            assert_eq!(frame.body.len(), BLOCK as u64);
        } else {
            assert!(!is_patient(call), "call {call} has lost its response");
            assert_eq!((Code::from_wire(response.error_code), response.handler_ran), (Code::ERPCTIMEDOUT, true));
            expired += 1;
        }
    }
    assert!(expired >= CALLS - patient - UNDER_WAY, "{expired}");
    until("nothing waits", || server.stats().unread_bytes == 0).await;
}
