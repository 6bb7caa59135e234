//! The receiver decides about each body: the pool, its own memory, later, or refuse.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use ucrpc_transport::{
    AlignedBuf, Announcement, Body, Connection, ConnectionConfig, ErrorKind, Frame, Keepalive, PendingBody, Purpose,
    RecvBuf, RecvPlan, SendError,
};

use super::Case;
use crate::{
    bed::Bed,
    tools::{Sum, block_for, block_on, eventually, random_bytes},
};

pub const CASES: &[Case] = &[
    Case::all("bodies_go_into_the_pool_if_planned", plan_pool),
    Case::all("bodies_go_into_the_applications_buffers", plan_into).and_auto(),
    Case::all("a_buffer_that_is_too_small_ends_the_connection", plan_into_too_small),
    Case::all("the_application_can_decide_about_bodies_later", plan_later).and_auto(),
    Case::all("several_bodies_can_wait_for_a_decision", plan_later_undecided),
    Case::all("a_body_that_waits_does_not_hold_up_credit", plan_later_before_credit),
    Case::all("a_body_that_waits_fails_with_its_connection", plan_later_and_close),
    Case::all("a_slow_decision_does_not_end_the_connection", plan_later_slowly),
    Case::all("refused_bodies_do_not_arrive", plan_refuse),
    Case::all("a_planner_that_panics_ends_only_its_connection", plan_panics),
    Case::all("the_planner_is_asked_once_for_each_body", plan_once),
    Case::all("a_body_that_waits_cannot_be_sent", send_of_pending),
];

/// Sizes around each threshold that changes how bodies are sent.
const SIZES: [usize; 10] = [1, 100, 4096, 8192, 9000, 16_384, 40_000, 262_144, 300_000, 2 << 20];

fn planned(plan: impl Fn(&Announcement<'_>) -> RecvPlan + Send + Sync + 'static) -> ConnectionConfig {
    ConnectionConfig::default().planner(plan)
}

/// A pair whose server has a planner.
fn pair(bed: &Bed, server: &ConnectionConfig) -> (Connection, Connection) {
    bed.pair_with(&ConnectionConfig::default(), server)
}

fn body(i: usize) -> Bytes {
    random_bytes(i as u64, SIZES[i])
}

fn send(client: &Connection, i: usize) {
    client.try_send(Frame::new(vec![i as u8], body(i))).unwrap();
}

fn expect_body(frame: Frame, i: usize) {
    assert_eq!(Sum::of_frame(frame), Sum::of(&[i as u8], &body(i)));
}

fn expect_pending(frame: Frame, i: usize) -> PendingBody {
    assert_eq!(frame.head, [i as u8].as_slice());
    let Body::Pending(pending) = frame.body else { panic!("the plan said later") };
    assert_eq!(pending.len(), SIZES[i] as u64);
    pending
}

fn plan_pool(bed: &Bed) {
    let (client, mut server) = pair(bed, &planned(|_| RecvPlan::Pool));
    for i in 0..SIZES.len() {
        send(&client, i);
        expect_body(server.blocking_recv().unwrap(), i);
    }
}

fn plan_into(bed: &Bed) {
    let pool = bed.server.pool().clone();
    let plan = move |a: &Announcement<'_>| {
        // Alternate between buffers of exactly the body's length and longer ones.
        let len = a.body_len as usize + (a.head[0] as usize % 2) * 777;
        RecvPlan::Into(match a.head[1] {
            0 => RecvBuf::Bytes(BytesMut::zeroed(len)),
            1 => RecvBuf::Aligned(AlignedBuf::new(len, 4096)),
            _ => RecvBuf::Pool(pool.get(len, Purpose::Receive).unwrap()),
        })
    };
    let (client, mut server) = pair(bed, &planned(plan));
    for i in 0..SIZES.len() {
        for kind in 0..3 {
            let head = [i as u8, kind];
            client.try_send(Frame::new(head.to_vec(), body(i))).unwrap();
            let frame = server.blocking_recv().unwrap();
            let Body::Buf(buf) = frame.body else { panic!("{:?} is not the plan's buffer", frame.body) };
            match (kind, &buf) {
                (0, RecvBuf::Bytes(_)) | (2, RecvBuf::Pool(_)) => {}
                (1, RecvBuf::Aligned(aligned)) => assert_eq!(aligned.as_ptr() as usize % 4096, 0),
                other => panic!("{other:?}"),
            }
            assert_eq!(Sum::of(&frame.head, buf.as_slice()), Sum::of(&head, &body(i)));
            // A received body can be sent from the same buffer.
            server.try_send(Frame::new(frame.head, Body::Buf(buf))).unwrap();
        }
    }
    let mut client = client;
    for i in 0..SIZES.len() {
        for kind in 0..3 {
            let frame = client.blocking_recv().unwrap();
            assert_eq!(Sum::of_frame(frame), Sum::of(&[i as u8, kind], &body(i)));
        }
    }
}

fn plan_into_too_small(bed: &Bed) {
    for i in [1, 4, 8] {
        let plan = |a: &Announcement<'_>| RecvPlan::Into(RecvBuf::Bytes(BytesMut::zeroed(a.body_len as usize - 1)));
        let (client, mut server) = pair(bed, &planned(plan));
        send(&client, i);
        let error = server.blocking_recv().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.text().contains(&SIZES[i].to_string()), "{error}");
        block_for(Duration::from_secs(10), client.closed()).expect("the peer hears of it");
    }
}

fn plan_later(bed: &Bed) {
    let (client, mut server) = pair(bed, &planned(|_| RecvPlan::Later));
    for (i, size) in SIZES.into_iter().enumerate() {
        for how in 0..6 {
            send(&client, i);
            client.try_send(&b"next"[..]).unwrap();
            let pending = expect_pending(server.blocking_recv().unwrap(), i);
            let fetched = match how {
                0 => Some(pending.fetch(RecvBuf::Bytes(BytesMut::zeroed(size)))),
                1 => Some(pending.fetch(RecvBuf::Aligned(AlignedBuf::new(size + 9, 4096)))),
                2 => Some(pending.fetch_pooled()),
                3 => {
                    pending.refuse();
                    None
                }
                4 => {
                    drop(pending);
                    None
                }
                _ => {
                    let error = block_on(pending.fetch(RecvBuf::Bytes(BytesMut::zeroed(SIZES[i] - 1)))).unwrap_err();
                    assert_eq!(error.kind(), ErrorKind::Invalid);
                    None
                }
            };
            if let Some(fetch) = fetched {
                let buf = block_on(fetch).unwrap();
                assert_eq!(Sum::of(&[], buf.as_slice()), Sum::of(&[], &body(i)), "fetched in way {how}");
            }
            assert_eq!(server.blocking_recv().unwrap().head, "next", "after a body of {} in way {how}", SIZES[i]);
        }
    }
}

/// If the transport lets frames overtake each other, several bodies wait for a decision at the same time. The
/// application can decide about them in any order.
fn plan_later_undecided(bed: &Bed) {
    let (client, mut server) = pair(bed, &planned(|_| RecvPlan::Later));
    let sizes = 0..SIZES.len();
    for i in sizes.clone() {
        send(&client, i);
    }
    if bed.backend.is_ucx() {
        let mut waiting: Vec<_> = sizes.clone().map(|i| expect_pending(server.blocking_recv().unwrap(), i)).collect();
        for i in sizes.rev() {
            let buf = block_on(waiting.pop().unwrap().fetch_pooled()).unwrap();
            assert_eq!(Sum::of(&[], buf.as_slice()), Sum::of(&[], &body(i)));
        }
    } else {
        for i in sizes {
            let pending = expect_pending(server.blocking_recv().unwrap(), i);
            assert!(server.try_recv().unwrap().is_none(), "frames pass a body that is not fetched");
            drop(pending.fetch_pooled());
        }
    }
    client.try_send(&b"end"[..]).unwrap();
    assert_eq!(server.blocking_recv().unwrap().head, "end");
}

/// The server decides only when its own frames have left, and the client's credit for them comes behind the bodies.
fn plan_later_before_credit(bed: &Bed) {
    let client = ConnectionConfig::default().recv_window_frames(2);
    let (mut client, mut server) = bed.pair_with(&client, &planned(|_| RecvPlan::Later));
    let sizes = [9, 1, 6, 8];
    sizes.into_iter().for_each(|i| send(&client, i));
    let first = expect_pending(server.blocking_recv().unwrap(), sizes[0]);
    (0..20).for_each(|_| server.try_send(&b"answer"[..]).unwrap());
    for _ in 0..20 {
        block_for(Duration::from_secs(30), client.recv()).expect("the server gets its credit").unwrap();
    }
    let [own, pooled, refused] = [1, 2, 3].map(|at| expect_pending(server.blocking_recv().unwrap(), sizes[at]));
    refused.refuse();
    let fetches =
        [first.fetch(vec![0; SIZES[9] + 1].into()), own.fetch(vec![0; SIZES[1]].into()), pooled.fetch_pooled()];
    for (fetch, i) in fetches.into_iter().zip(sizes) {
        assert_eq!(Sum::of(&[], &block_on(fetch).unwrap()), Sum::of(&[], &body(i)));
    }
    block_on(client.close()).unwrap();
}

/// The connection ends while a body is pending. Fetching the body fails, and nothing leaks.
fn plan_later_and_close(bed: &Bed) {
    for abort in [true, false] {
        for i in [1, 4, 9] {
            let (client, mut server) = pair(bed, &planned(|_| RecvPlan::Later));
            send(&client, i);
            let pending = expect_pending(server.blocking_recv().unwrap(), i);
            if abort {
                client.abort();
                server.abort();
                block_on(client.closed());
                block_on(server.closed());
                let error = block_on(pending.fetch_pooled()).unwrap_err();
                std::assert_matches!(error.kind(), ErrorKind::Closed | ErrorKind::Reset, "{error}");
            } else {
                // A graceful close waits for the decision, because the body belongs to a frame that was delivered.
                let sender = client.sender();
                let closing = std::thread::spawn(move || block_on(sender.close()));
                let buf = block_on(pending.fetch_pooled()).unwrap();
                assert_eq!(Sum::of(&[], buf.as_slice()), Sum::of(&[], &body(i)));
                closing.join().unwrap().unwrap();
                assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
            }
        }
    }
}

/// The application takes longer than the keepalive allows for silence. The connection stays open, because both sides
/// still answer.
fn plan_later_slowly(bed: &Bed) {
    let keepalive = Some(Keepalive { interval: Duration::from_millis(100), deadline: Duration::from_millis(1500) });
    let server = planned(|_| RecvPlan::Later).keepalive(keepalive);
    let client = ConnectionConfig::default().keepalive(keepalive);
    let (client, mut server) = bed.pair_with(&client, &server);
    send(&client, 9);
    client.try_send(&b"next"[..]).unwrap();
    let pending = expect_pending(server.blocking_recv().unwrap(), 9);
    let early = block_for(Duration::from_secs(2), client.closed());
    assert!(early.is_none() && server.is_open(), "{early:?}, {:?} while the application thinks", server.error());
    let buf = block_on(pending.fetch_pooled()).unwrap();
    assert_eq!(Sum::of(&[], buf.as_slice()), Sum::of(&[], &body(9)));
    assert_eq!(server.blocking_recv().unwrap().head, "next");
}

fn plan_refuse(bed: &Bed) {
    let plan = |a: &Announcement<'_>| {
        if a.head[0].is_multiple_of(2) { RecvPlan::Refuse("even".into()) } else { RecvPlan::Pool }
    };
    let (client, mut server) = pair(bed, &planned(plan));
    let (rounds, mut refused) = (20, 0);
    for _ in 0..rounds {
        for i in 0..SIZES.len() {
            let head = vec![i as u8];
            // Together these exceed the window, so refused bodies must return their credit.
            let sending = client.send(Frame::new(head, body(i)));
            block_for(Duration::from_secs(20), sending).expect("refused frames keep their credit").unwrap();
            if i % 2 == 0 {
                refused += 1;
            } else {
                expect_body(server.blocking_recv().unwrap(), i);
            }
        }
    }
    client.try_send(&b"last"[..]).unwrap();
    assert_eq!(server.blocking_recv().unwrap().head, "last");
    assert_eq!(server.stats().refused, refused);
    assert_eq!(bed.server.stats().refused_bodies, refused);
    eventually("the sender hears of each refusal", || client.stats().refused_by_peer == refused);
    assert!(server.try_recv().unwrap().is_none());
    block_on(client.close()).unwrap();
}

/// A planner that panics ends only its own connection.
fn plan_panics(bed: &Bed) {
    // The panic is intended. Its message would only confuse.
    std::panic::set_hook(Box::new(|info| {
        if std::thread::current().name() != Some("server") {
            eprintln!("{info}");
        }
    }));
    let plan = |a: &Announcement<'_>| if a.head[0] == 4 { panic!("a bad planner") } else { RecvPlan::Pool };
    let mut listener = bed.listen_as(&planned(plan));
    let (bad_client, mut bad_server) = bed.pair_on(&mut listener, &ConnectionConfig::default());
    let (client, mut server) = bed.pair_on(&mut listener, &ConnectionConfig::default());
    send(&bad_client, 1);
    expect_body(bad_server.blocking_recv().unwrap(), 1);
    send(&bad_client, 4);
    let error = bad_server.blocking_recv().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.text().contains("panicked"), "{error}");
    block_for(Duration::from_secs(10), bad_client.closed()).expect("the peer hears of it");
    for i in [1, 5, 9] {
        send(&client, i);
        expect_body(server.blocking_recv().unwrap(), i);
    }
    block_on(client.close()).unwrap();
}

/// The planner is called once for each frame with a body, with its head and length. It is not called for other frames.
fn plan_once(bed: &Bed) {
    let asked = Arc::new(AtomicU32::new(0));
    let count = asked.clone();
    let plan = move |a: &Announcement<'_>| {
        assert_eq!(a.body_len, SIZES[a.head[0] as usize] as u64);
        count.fetch_add(1, Ordering::SeqCst);
        RecvPlan::Pool
    };
    let (client, mut server) = pair(bed, &planned(plan));
    for (i, size) in SIZES.into_iter().enumerate() {
        send(&client, i);
        client.try_send(vec![0; size.min(100_000)]).unwrap();
        expect_body(server.blocking_recv().unwrap(), i);
        assert_eq!(server.blocking_recv().unwrap().body.len(), 0);
    }
    assert_eq!(asked.load(Ordering::SeqCst), SIZES.len() as u32);
}

/// A pending body has no data yet, so sending it is refused. The connection that it came on stays open.
fn send_of_pending(bed: &Bed) {
    let (client, mut server) = pair(bed, &planned(|_| RecvPlan::Later));
    send(&client, 8);
    let pending = expect_pending(server.blocking_recv().unwrap(), 8);
    let sent = server.try_send(Frame::new(vec![1], Body::Pending(pending)));
    let Err(SendError::Invalid(back, error)) = sent else { panic!("a pending body was sent") };
    assert_eq!(error.kind(), ErrorKind::Invalid);
    let Body::Pending(pending) = back.body else { panic!("it comes back") };
    assert_eq!(Sum::of(&[], block_on(pending.fetch_pooled()).unwrap().as_slice()), Sum::of(&[], &body(8)));
}
