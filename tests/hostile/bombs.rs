//! Small requests that become large: when they are decompressed, or in their responses. They may take only a limited part of
//! a server's time and memory.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::wait::eventually;
use ucrpc::raw::codec::CompressType;
use ucrpc::raw::{
    __private::wire::{FRAME_HEADER_LEN, RequestMeta, RpcMeta, Step, parse},
    wire::{Limits, MessageBuf},
};
use ucrpc::{Code, DispatcherConfig, LocalDispatcher, Server};

use crate::bed::{Closures, DESCRIPTOR, WitnessedServer, call, reply};

const MIB: usize = 1 << 20;

/// A message that takes long to decompress. Servers accept up to 64 MiB, but an unoptimised build would need 15 s for
/// that.
const LARGE: usize = if cfg!(debug_assertions) { 4 * MIB } else { 64 * MIB };

/// Zeros, compressed.
fn bomb(how: CompressType, len: usize) -> Vec<u8> {
    how.compress(MessageBuf::copy_from_slice(&vec![0; len], 0), 0).unwrap().freeze().to_vec()
}

/// A request, as a hostile peer writes it.
fn request(id: i64, method: &str, how: CompressType, message: &[u8]) -> Vec<u8> {
    let request = RequestMeta { service_name: DESCRIPTOR.name, method_name: method, ..RequestMeta::default() };
    let compress_type = how.to_wire();
    let meta = RpcMeta { request: Some(request), correlation_id: id, compress_type, ..RpcMeta::default() };
    MessageBuf::copy_from_slice(message, 200).into_head(&meta, 0, &Limits::DEFAULT).unwrap().bytes.to_vec()
}

fn connect(server: &Server) -> TcpStream {
    let at = server.address().host_port().unwrap();
    let stream = TcpStream::connect((at.host.as_str(), at.port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream
}

fn answer(stream: &mut TcpStream) -> Code {
    let mut frame = vec![0; FRAME_HEADER_LEN];
    stream.read_exact(&mut frame).unwrap();
    let rest = u32::from_be_bytes(frame[4..8].try_into().unwrap()) as usize;
    frame.resize(FRAME_HEADER_LEN + rest, 0);
    stream.read_exact(&mut frame[FRAME_HEADER_LEN..]).unwrap();
    let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no response: {frame:?}") };
    Code::from_wire(head.meta.response.unwrap().error_code)
}

#[test]
fn compressed_requests_of_waiting_handlers_stay_within_the_limit() {
    const QUOTA: usize = 16 * MIB;
    const EACH: usize = 2 * MIB;
    let (held, most, open) =
        (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let (now, peak, gate) = (held.clone(), most.clone(), open.clone());
    let service = Closures::default().with("first", move |context, message| {
        let (now, peak, gate) = (now.clone(), peak.clone(), gate.clone());
        peak.fetch_max(now.fetch_add(message.len(), Ordering::SeqCst) + message.len(), Ordering::SeqCst);
        Box::pin(async move {
            while !gate.load(Ordering::SeqCst) {
                let dispatcher = ucrpc::Dispatcher::current().unwrap();
                dispatcher.sleep_until(Instant::now() + Duration::from_millis(5)).await;
            }
            now.fetch_sub(message.len(), Ordering::SeqCst);
            reply(context, b"").await
        })
    });
    let bed = WitnessedServer::new(Server::builder().service(service).max_running_bytes(QUOTA as u64));
    // Make it before connecting, because the server closes connections that are silent for long.
    let formats = [CompressType::Gzip, CompressType::Zlib, CompressType::Snappy, CompressType::Lz4];
    let bombs = formats.map(|how| request(1, "first", how, &bomb(how, EACH)).repeat(8));
    let mut attackers = bombs.map(|bombs| {
        let mut attacker = connect(&bed.server);
        attacker.write_all(&bombs).unwrap();
        attacker
    });
    // The requests need 64 MiB, and there is room for 16 MiB.
    let fit = (QUOTA / EACH) as u64;
    eventually("all others are refused", || bed.server.stats().limited == 32 - fit);
    let stats = bed.server.stats();
    assert_eq!((stats.running, stats.running_bytes), (fit, QUOTA as u64));
    assert_eq!(most.load(Ordering::SeqCst), QUOTA);
    // Small requests are refused, too, while no room is left. After that, all calls continue.
    assert_eq!(call(&bed.channel, "echo", b"any"), Err(Code::ELIMIT));
    open.store(true, Ordering::SeqCst);
    let mut answers: Vec<_> =
        attackers.iter_mut().flat_map(|a| (0..8).map(|_| answer(a)).collect::<Vec<_>>()).collect();
    answers.sort_by_key(|code| code.to_wire());
    let expected = [vec![Code::OK; fit as usize], vec![Code::ELIMIT; 32 - fit as usize]].concat();
    assert_eq!(answers, expected, "each is answered once");
    assert_eq!(held.load(Ordering::SeqCst), 0);
    drop(attackers);
    bed.finish();
}

#[test]
fn a_client_is_served_while_large_requests_of_others_are_decompressed() {
    let service = Closures::default().with("first", |context, _| reply(context, b""));
    let bed = WitnessedServer::new(Server::builder().service(service));
    let served_beside = |how| {
        let frame = request(1, "first", how, &bomb(how, LARGE));
        let mut attackers = [connect(&bed.server), connect(&bed.server)];
        let over = Arc::new(AtomicBool::new(false));
        let seen = over.clone();
        let attack = std::thread::spawn(move || {
            attackers.iter_mut().for_each(|attacker| attacker.write_all(&frame.repeat(2)).unwrap());
            let answers = attackers.iter_mut().flat_map(|a| [answer(a), answer(a)]).collect::<Vec<_>>();
            seen.store(true, Ordering::SeqCst);
            answers
        });
        let mut served = 0;
        while !over.load(Ordering::SeqCst) {
            assert_eq!(call(&bed.channel, "echo", b"small"), Ok(Bytes::from_static(b"small")));
            served += 1;
        }
        assert_eq!(attack.join().unwrap(), [Code::OK; 4]);
        served
    };
    for how in [CompressType::Gzip, CompressType::Snappy] {
        // The attack lasts much longer than a busy machine holds up the client.
        let began = Instant::now();
        let (mut served, mut rounds) = (0, 0);
        while began.elapsed() < Duration::from_secs(2) {
            served += served_beside(how);
            rounds += 1;
        }
        println!("{how:?}: {served} calls were served beside {rounds} rounds of four bombs");
        assert!(served >= 20 * rounds, "{how:?}");
    }
    bed.finish();
}

#[test]
fn large_messages_leave_as_much_time_to_others_as_their_handlers_take() {
    let order = Arc::new(Mutex::new(Vec::new()));
    let (bombs, calls) = (order.clone(), order.clone());
    let service = Closures::default()
        .with("first", move |context, _| {
            // About as long as parsing 64 MiB of tiny fields takes.
            std::thread::sleep(Duration::from_millis(50));
            bombs.lock().unwrap().push("bomb");
            reply(context, b"")
        })
        .with("second", move |context, _| {
            calls.lock().unwrap().push("call");
            reply(context, b"")
        });
    let bed = WitnessedServer::new(Server::builder().service(service));
    let frame = request(1, "first", CompressType::Snappy, &bomb(CompressType::Snappy, 100 << 10));
    let mut attackers: Vec<_> = (0..8).map(|_| connect(&bed.server)).collect();
    attackers.iter_mut().for_each(|attacker| attacker.write_all(&frame.repeat(3)).unwrap());
    let count = |what: &str| order.lock().unwrap().iter().filter(|done| **done == what).count();
    while count("bomb") < 24 {
        assert_eq!(call(&bed.channel, "second", b""), Ok(Bytes::new()));
    }
    attackers.iter_mut().for_each(|attacker| assert_eq!([answer(attacker), answer(attacker)], [Code::OK; 2]));
    let in_a_row = order.lock().unwrap().windows(2).filter(|two| *two == ["bomb", "bomb"]).count();
    // Without pauses it is 21. A client that gets no CPU for half a second misses five of them.
    assert!(in_a_row <= 10, "{in_a_row} of 24 messages came right after another one");
    drop(attackers);
    bed.finish();
}

#[test]
fn large_messages_follow_each_other_at_once_if_their_connection_is_the_only_one() {
    const WORK: Duration = Duration::from_millis(100);
    let starts = Arc::new(Mutex::new(Vec::new()));
    let seen = starts.clone();
    let service = Closures::default().with("first", move |context, _| {
        seen.lock().unwrap().push(Instant::now());
        std::thread::sleep(WORK);
        reply(context, b"")
    });
    let server = Server::builder().service(service).listen("tcp://127.0.0.1:0").start().unwrap();
    let frame = request(1, "first", CompressType::Snappy, &bomb(CompressType::Snappy, 100 << 10));
    let mut client = connect(&server);
    // A pause is never shorter than the work before it, so one closer pair shows that there is none. A busy host may delay the others.
    eventually("a message follows another without a pause", || {
        client.write_all(&frame.repeat(2)).unwrap();
        assert_eq!([answer(&mut client), answer(&mut client)], [Code::OK; 2]);
        starts.lock().unwrap().array_windows().any(|[first, second]| *second - *first < 2 * WORK)
    });
}

#[test]
fn short_compressed_messages_take_turns_with_other_connections() {
    let order = Arc::new(Mutex::new(Vec::new()));
    let (bombs, calls) = (order.clone(), order.clone());
    let service = Closures::default()
        .with("first", move |context, message| {
            bombs.lock().unwrap().push("bomb");
            reply(context, &message[..1])
        })
        .with("second", move |context, message| {
            calls.lock().unwrap().push("call");
            reply(context, &message)
        });
    // Only this thread runs the dispatcher. So all requests have arrived before the first one is served.
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    let dispatcher = local.handle();
    let server = Server::builder().service(service).on(&dispatcher).listen("tcp://127.0.0.1:0").start().unwrap();
    let serve_until = |calls: u64| {
        local.block_on(async {
            while server.stats().started < calls {
                dispatcher.sleep_until(Instant::now() + Duration::from_millis(1)).await;
            }
        });
    };
    let mut streams = [connect(&server), connect(&server), connect(&server)];
    for stream in &mut streams {
        stream.write_all(&request(1, "echo", CompressType::None, b"")).unwrap();
    }
    serve_until(3);
    // Each of them is just small enough to be decompressed by the dispatcher.
    let bomb = request(1, "first", CompressType::Gzip, &bomb(CompressType::Gzip, 60 << 10));
    let call = request(1, "second", CompressType::None, b"");
    let [before, attacker, after] = &mut streams;
    attacker.write_all(&bomb.repeat(32)).unwrap();
    before.write_all(&call).unwrap();
    after.write_all(&call).unwrap();
    serve_until(3 + 34);
    let order = order.lock().unwrap();
    let last_call = order.iter().rposition(|what| *what == "call").unwrap();
    assert!(last_call < 8, "the bombs of one connection went first: {order:?}");
}

#[test]
fn nothing_is_left_of_a_client_that_leaves_while_its_request_is_decompressed() {
    let bed = WitnessedServer::new(Server::builder().service(Closures::default()));
    let frame = request(1, "first", CompressType::Gzip, &bomb(CompressType::Gzip, LARGE));
    for _ in 0..3 {
        connect(&bed.server).write_all(&frame.repeat(3)).unwrap();
    }
    bed.finish();
}

#[test]
fn responses_that_a_client_does_not_read_stay_within_their_quota() {
    const CALLS: usize = 300;
    const QUOTA: usize = 32 * MIB;
    /// What the transport and the system keep of a connection's responses.
    const QUEUES: usize = 32 * MIB;
    let open = Arc::new(AtomicBool::new(false));
    let gate = open.clone();
    let service = Closures::default().with("first", move |context, _| {
        let gate = gate.clone();
        Box::pin(async move {
            while !gate.load(Ordering::SeqCst) {
                let dispatcher = ucrpc::Dispatcher::current().unwrap();
                dispatcher.sleep_until(Instant::now() + Duration::from_millis(5)).await;
            }
            reply(context, &vec![7; MIB]).await
        })
    });
    let bed = WitnessedServer::new(Server::builder().service(service).max_running_bytes(QUOTA as u64));
    let mut deaf = connect(&bed.server);
    deaf.write_all(&request(1, "first", CompressType::None, b"").repeat(CALLS)).unwrap();
    eventually("all of them run", || bed.server.stats().running == CALLS as u64);
    open.store(true, Ordering::SeqCst);
    eventually("all of them have ended", || bed.server.stats().running == 0);
    assert_eq!(call(&bed.channel, "first", b"").map(|response| response.len()), Ok(MIB), "others get theirs");
    let answers: Vec<_> = (0..CALLS).map(|_| answer(&mut deaf)).collect();
    let kept = answers.iter().filter(|code| **code == Code::OK).count() * MIB;
    println!("{} MiB were kept", kept / MIB);
    assert!((QUOTA / 2..=QUOTA / 2 + QUEUES).contains(&kept), "{} MiB of responses waited", kept / MIB);
    // The handlers have run, so the code is none after which brpc's client would call them again.
    assert!(answers.iter().all(|code| [Code::OK, Code::EDQUOT].contains(code)));
    drop(deaf);
    bed.finish();
}
