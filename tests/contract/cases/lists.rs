//! Long lists of pieces, and lists of buffers. Over UCX, such a body travels in several parts.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use ucrpc_transport::{
    __private::RecvList, Announcement, Body, ConnectionConfig, Frame, PendingBody, RecvBuf, RecvPlan,
};

use super::{Case, On};
use crate::{
    bed::Bed,
    tools::{Sum, block_for, block_on, eventually, random_bytes, scaled},
};

pub const CASES: &[Case] = &[
    Case::all("every_list_of_pieces_fills_every_list_of_buffers", any_to_any).and_auto(),
    Case::on("lists_that_wait_for_a_decision_hold_up_no_other_frame", On::Ucx, undecided),
    Case::on("a_few_bytes_before_a_large_piece_need_no_rendezvous", On::Ucx, leads),
    Case::all("a_list_returns_when_its_connection_ends", ended),
];

/// Lengths of pieces that lie around the limits for parts.
const LENGTHS: [usize; 8] = [0, 1, 300, 4096, 65_535, 65_536, 262_145, 600_000];

/// Cuts `len` bytes into runs of pieces of one length.
fn lengths(rng: &mut Rng, mut len: usize) -> Vec<usize> {
    let mut all = Vec::new();
    while len > 0 {
        let piece = LENGTHS[rng.usize(..LENGTHS.len())];
        for _ in 0..=rng.u64(..if piece <= 300 { 1500 } else { 3 }) {
            all.push(piece.min(len));
            len -= piece.min(len);
        }
    }
    all
}

fn pieces(mut content: Bytes, lengths: &[usize]) -> Body {
    Body::Segments(lengths.iter().map(|len| content.split_to(*len)).collect())
}

fn buffers(lengths: &[usize]) -> Vec<RecvBuf> {
    lengths.iter().map(|len| BytesMut::zeroed(*len).into()).collect()
}

fn later() -> ConnectionConfig {
    ConnectionConfig::default().planner(|_: &Announcement<'_>| RecvPlan::Later)
}

fn pending(frame: Frame) -> PendingBody {
    let Body::Pending(body) = frame.body else { panic!("the plan said later") };
    body
}

fn any_to_any(bed: &Bed) {
    let ((client, mut server), mut rng) = (bed.pair_with(&ConnectionConfig::default(), &later()), Rng::with_seed(36));
    for round in 0..scaled(15, 600) {
        let len = 200_000 + rng.usize(..1_500_000);
        // The longer heads do not fit into the header of an active message.
        let (head, content) = (random_bytes(1, [9, 980, 300_000][round % 3]), random_bytes(round as u64, len));
        let sent = lengths(&mut rng, len);
        let done = client.sender().send_tracked(Frame::new(head.clone(), pieces(content.clone(), &sent))).unwrap();
        let frame = server.blocking_recv().unwrap();
        assert_eq!(frame.head, head);
        let arrived = match (round % 5, pending(frame)) {
            (0, body) => Some(block_on(body.fetch_pooled()).unwrap().to_vec()),
            (1, body) => Some(block_on(body.fetch(vec![0; len + 1].into())).unwrap().to_vec()),
            (2, _refused) => None,
            (how, body) => {
                let (list, returned) = RecvList::lend(buffers(&if how == 3 { sent } else { lengths(&mut rng, len) }));
                block_on(body.fetch_list(list)).unwrap();
                Some(block_on(returned).iter().map(RecvBuf::as_slice).collect::<Vec<_>>().concat())
            }
        };
        assert!(arrived.is_none_or(|arrived| arrived == content), "round {round} has changed the body");
        block_on(done).unwrap();
    }
    block_on(client.close()).unwrap();
}

/// As many wait as contiguous bodies could, and each holds only one of UCX's buffers.
fn undecided(bed: &Bed) {
    const WAITING: usize = 40;
    let (client, mut server) = bed.pair_with(&ConnectionConfig::default(), &later());
    let content = random_bytes(1, 5 << 16);
    for _ in 0..WAITING {
        client.try_send(Frame::new(&b"list"[..], pieces(content.clone(), &[1 << 16; 5]))).unwrap();
    }
    client.try_send(&b"behind"[..]).unwrap();
    let waiting: Vec<_> = (0..WAITING).map(|_| pending(server.blocking_recv().unwrap())).collect();
    assert_eq!(server.blocking_recv().unwrap().head, "behind");
    assert_eq!(server.stats().rendezvous_received, WAITING as u64);
    for body in waiting.into_iter().rev().step_by(8) {
        assert_eq!(Sum::of(&[], &block_on(body.fetch_pooled()).unwrap()), Sum::of(&[], &content));
    }
    block_on(client.close()).unwrap();
    assert!(server.stats().rendezvous_received >= 2 * WAITING as u64, "the lists have not come in parts");
}

fn leads(bed: &Bed) {
    const LARGE: usize = 300_000;
    let (client, mut server) = bed.pair_with(&ConnectionConfig::default(), &later());

    for (lead, rendezvous) in [(1, 1), (255, 1), (256, 2)] {
        let before = server.stats().rendezvous_received;
        let content = random_bytes(lead as u64, lead + LARGE);
        client.try_send(Frame::new(&b"field"[..], pieces(content.clone(), &[lead, LARGE]))).unwrap();

        let (list, returned) = RecvList::lend(buffers(&[100, lead + LARGE - 100]));
        block_on(pending(server.blocking_recv().unwrap()).fetch_list(list)).unwrap();
        let arrived = block_on(returned).iter().map(RecvBuf::as_slice).collect::<Vec<_>>().concat();
        assert!(arrived == content, "a lead of {lead} bytes has changed the body");
        assert_eq!(server.stats().rendezvous_received - before, rendezvous, "{lead} bytes");
    }
    block_on(client.close()).unwrap();
}

fn ended(bed: &Bed) {
    for sender_aborts in [true, false] {
        let (client, mut server) = bed.pair_with(&ConnectionConfig::default(), &later());
        let frame = Frame::new(&b"list"[..], pieces(random_bytes(1, 64 << 16), &[1 << 16; 64]));
        let sent = client.sender().send_tracked(frame).unwrap();
        let (list, returned) = RecvList::lend(buffers(&[1 << 15; 128]));
        let fetch = pending(server.blocking_recv().unwrap()).fetch_list(list);
        if sender_aborts {
            client.abort()
        } else {
            server.abort()
        }
        // Each may have succeeded before the end.
        let all = async { (sent.await.is_ok(), fetch.await.is_ok(), returned.await.len()) };
        let (.., count) = block_for(Duration::from_secs(30), all).expect("everything ends");
        assert_eq!(count, 128);
        drop((client, server));
        eventually("no operation is left", || bed.server.stats().ucx_inflight == 0);
    }
}
