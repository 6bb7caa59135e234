//! Memory that its owner takes back in the middle of a transfer. Both peers run on the test's thread, so each is paused whenever it
//! gets no turns.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use testkit::{calls::bytes_of, certs::Authority, wait::eventually};
use ucrpc::raw::call::{MethodName, RawMessage, Reply};
use ucrpc::raw::client::Call;
use ucrpc::raw::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor};
use ucrpc::raw::wire::MessageBuf;
use ucrpc::{
    CallContext, Channel, ChecksumType, Code, LocalDispatcher, MemoryRegion, RecvBuf, RecvLoan, SendLoan, Server,
    Service, Tls,
};

use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    loans_of_every_shape_arrive,
    a_sender_has_its_loan_back_after_a_timeout,
    a_loan_that_is_taken_back_at_any_turn_is_sent_unchanged,
    a_loan_that_is_taken_back_at_any_turn_receives_no_more,
    a_handler_takes_its_loan_back_at_any_turn,
    a_loan_of_a_region_waits_only_for_ucx,
];

/// For the backend `tcp`.
pub const OVER_TLS: &[Case] = cases![a_loan_is_taken_back_in_the_middle_of_a_tls_session];

/// With this budget, a transfer of [`LEN`] bytes takes many turns.
const TURN_BYTES: usize = 64 << 10;
const LEN: usize = 2 << 20;
/// More than the kernel's buffers take.
const BLOCKING_LEN: usize = 12 << 20;

/// What the handlers share with a case.
#[derive(Default)]
struct Shelf {
    /// The attachments that `Put` has got.
    put: Vec<Bytes>,
    /// What `Get` sends.
    offered: Bytes,
    /// How often `Get` has run.
    gets: usize,
    /// The next call of `Lend` hands its context to the case.
    context: Option<CallContext>,
}

struct Store(Arc<Mutex<Shelf>>);

impl Service for Store {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        const fn unary(name: &'static str) -> MethodDescriptor {
            MethodDescriptor { name, client_streaming: false, server_streaming: false }
        }
        const { &ServiceDescriptor { name: "Store", methods: &[unary("Put"), unary("Get"), unary("Lend")] } }
    }

    fn call(&self, method: MethodId, mut context: CallContext, _: Bytes) -> ReplyFuture {
        let mut shelf = self.0.lock().unwrap();
        match self.descriptor().methods[method.0 as usize].name {
            "Put" => shelf.put.push(context.take_attachment()),
            "Get" => {
                shelf.gets += 1;
                context.set_attachment(shelf.offered.clone());
            }
            _ => {
                shelf.context = Some(context);
                return Box::pin(std::future::pending());
            }
        }
        Box::pin(async { Reply { result: Ok(MessageBuf::with_capacity(0, 0)), context } })
    }
}

struct Peers {
    channel: Channel,
    _server: Server,
    shelf: Arc<Mutex<Shelf>>,
    client: LocalDispatcher,
    server: LocalDispatcher,
    is_ucx: bool,
}

fn poll<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    match Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

impl Peers {
    fn new(bed: &Bed, tls: Option<Tls>) -> Self {
        let local = || LocalDispatcher::new(bed.config.clone().turn_bytes(TURN_BYTES)).unwrap();
        let (client, server, shelf) = (local(), local(), Arc::<Mutex<Shelf>>::default());
        let mut serving = Server::builder().service(Store(shelf.clone())).attachments_on_demand("Store", "Lend");
        if let Some(tls) = &tls {
            serving = serving.tls(tls.clone());
        }
        let serving = bed.serve_on(&server.handle(), serving);
        let mut channel = bed.channel(&serving).on(client.handle());
        if let Some(tls) = tls {
            channel = channel.tls(tls);
        }
        let (channel, is_ucx) = (channel.connect_lazy().unwrap(), bed.backend.transport == "ucx");
        let peers = Self { channel, _server: serving, shelf, client, server, is_ucx };
        peers.run(peers.channel.connected()).unwrap();
        peers.run(peers.call("Get").into_future()).unwrap();
        assert_eq!(peers.channel.transports().last(), Some(&bed.backend.transport));
        peers
    }

    fn call(&self, method: &'static str) -> Call<Channel, RawMessage, RawMessage> {
        Call::new(self.channel.clone(), MethodName::from_static("Store", method), RawMessage::default())
    }

    fn shelf(&self) -> std::sync::MutexGuard<'_, Shelf> {
        self.shelf.lock().unwrap()
    }

    fn turn(&self) {
        if !(self.client.turn() | self.server.turn()) {
            // A thread of UCX or of TLS may have work.
            std::thread::yield_now();
        }
    }

    /// Returns `None` if `future` is not ready after so many turns of both peers.
    fn run_for<F: Future + Unpin>(&self, turns: usize, future: &mut F) -> Option<F::Output> {
        (0..turns).find_map(|_| {
            self.turn();
            poll(future)
        })
    }

    fn run<F: Future>(&self, future: F) -> F::Output {
        self.run_for(usize::MAX, &mut Box::pin(future)).unwrap()
    }
}

/// Calls `attempt` with more and more turns, until it returns that its transfer has ended within them.
fn at_any_turn(mut attempt: impl FnMut(usize) -> bool) {
    let mut turns = 0;
    while !attempt(turns) {
        turns += 1 + turns / 2;
    }
}

/// Lends a copy of `data` in three pieces. The other result is the only further reference to that memory.
fn lend(data: &[u8]) -> (SendLoan, Bytes) {
    let array = Bytes::from(data.to_vec());
    let third = data.len() / 3;
    (SendLoan::new(vec![array.slice(..third), array.slice(third..2 * third), array.slice(2 * third..)]), array)
}

/// Takes a loan back while no dispatcher runs, and uses its memory for something else.
fn reuse(loan: SendLoan, array: Bytes) {
    poll(&mut loan.take_back()).expect("it does not wait");
    array.try_into_mut().expect("no piece is kept").fill(0xee);
}

fn foreign(lengths: impl IntoIterator<Item = usize>) -> RecvLoan {
    RecvLoan::new(lengths.into_iter().map(|len| RecvBuf::from_owner(vec![0; len])).collect())
}

fn joined(buffers: &[RecvBuf]) -> Vec<u8> {
    buffers.iter().map(RecvBuf::as_slice).collect::<Vec<_>>().concat()
}

fn loans_of_every_shape_arrive(bed: &Bed) {
    let peers = Peers::new(bed, None);
    for (len, count) in [(0, 0), (1, 1), (3000, 2), (10_000, 1), (100_000, 500), (300_000, 100), (LEN, 1), (LEN, 5)] {
        let data = bytes_of(len, len);
        let pieces: Vec<_> = data.chunks(len.div_ceil(count.max(1)).max(1)).map(|it| data.slice_ref(it)).collect();
        for checksum in [ChecksumType::None, ChecksumType::Crc32c] {
            let loan = SendLoan::new(pieces.clone());
            peers.run(peers.call("Put").attachment(&loan).checksum(checksum, true).into_future()).unwrap();
            assert!(peers.shelf().put.pop().unwrap() == data, "{len} bytes in {count} pieces");
        }

        peers.shelf().offered = data.clone();
        let mut loan = foreign(pieces.iter().map(Bytes::len).chain([9]));
        let mut response = peers.run(peers.call("Get").receive_into_loan(&loan).into_future()).unwrap().raw;
        assert!(joined(&peers.run(loan.finish(&mut response)).unwrap()) == data, "{len} bytes in {count} buffers");
        assert!(response.attachment.is_empty() && poll(&mut loan.take_back()).unwrap().is_empty());
    }

    let mut short = foreign([LEN - 1]);
    let mut response = peers.run(peers.call("Get").receive_into_loan(&short).into_future()).unwrap().raw;
    assert_eq!(peers.run(short.finish(&mut response)).unwrap_err().code(), Code::EMSGSIZE);
    assert_eq!((response.attachment.len(), poll(&mut short.take_back()).unwrap()[0].len()), (LEN, LEN - 1));
}

/// The first request stalls in the middle, and the second one waits behind it.
fn check_timeout(peers: &Peers) {
    let data = bytes_of(1, BLOCKING_LEN);
    let (kept_loan, kept_array) = lend(&data);
    let mut kept = peers.call("Put").attachment(&kept_loan).into_future();
    assert!(poll(&mut kept).is_none());
    let (loan, array) = lend(&data[..LEN]);
    let late = peers.call("Put").attachment(&loan).timeout(Duration::from_millis(50));
    assert_eq!(peers.client.block_on(late.into_future()).unwrap_err().code(), Code::ERPCTIMEDOUT);
    reuse(loan, array);
    reuse(kept_loan, kept_array);

    peers.run(kept).unwrap();
    peers.run(peers.call("Get").into_future()).unwrap();
    let put = std::mem::take(&mut peers.shelf().put);
    assert!(put.contains(&data) && put.iter().all(|got| *got == data || *got == data[..LEN]));
}

fn a_sender_has_its_loan_back_after_a_timeout(bed: &Bed) {
    check_timeout(&Peers::new(bed, None));
}

fn check_sending(peers: &Peers) {
    let data = bytes_of(2, LEN);
    at_any_turn(|turns| {
        let (loan, array) = lend(&data);
        let mut call = peers.call("Put").attachment(&loan).into_future();
        let early = peers.run_for(turns, &mut call);
        reuse(loan, array);
        let has_ended = early.is_some();
        early.unwrap_or_else(|| peers.run(call)).unwrap();
        assert!(peers.shelf().put.pop().unwrap() == data, "after {turns} turns");
        has_ended
    });
}

fn a_loan_that_is_taken_back_at_any_turn_is_sent_unchanged(bed: &Bed) {
    check_sending(&Peers::new(bed, None));
}

/// Takes a loan back while no dispatcher runs, lets the transfer go on, and returns true if only a part had arrived.
fn take_back_and_go_on(peers: &Peers, loan: RecvLoan, data: &[u8]) -> bool {
    let buffers = poll(&mut loan.take_back()).expect("it does not wait");
    let arrived = joined(&buffers);
    assert_eq!(arrived.len(), LEN);
    let response = peers.run(peers.call("Get").into_future()).unwrap();
    assert!(*response.attachment() == data, "the connection goes on");
    assert!(joined(&buffers) == arrived, "nothing is written afterwards");
    arrived[..100] == data[..100] && arrived != data
}

fn check_receiving(peers: &Peers) {
    let (data, mut was_cut_short) = (bytes_of(3, LEN), false);
    peers.shelf().offered = data.clone();
    at_any_turn(|turns| {
        let loan = foreign([1000, LEN - 1000]);
        let has_ended = peers.run_for(turns, &mut peers.call("Get").receive_into_loan(&loan).into_future()).is_some();
        was_cut_short |= take_back_and_go_on(peers, loan, &data);
        has_ended
    });
    // From UCX, one piece arrives in one copy.
    assert!(was_cut_short || peers.is_ucx);
}

fn a_loan_that_is_taken_back_at_any_turn_receives_no_more(bed: &Bed) {
    check_receiving(&Peers::new(bed, None));
}

fn a_handler_takes_its_loan_back_at_any_turn(bed: &Bed) {
    let (peers, data) = (Peers::new(bed, None), bytes_of(4, LEN));
    peers.shelf().offered = data.clone();
    at_any_turn(|turns| {
        let _call = peers.call("Lend").attachment(data.clone()).into_future();
        let started = |_: &mut Context<'_>| peers.shelf().context.take().map_or(Poll::Pending, Poll::Ready);
        let mut context = peers.run(std::future::poll_fn(started));
        let mut short = foreign([1]);
        assert_eq!(peers.run(context.receive_attachment_into(&mut short)).unwrap_err().code(), Code::EMSGSIZE);
        let mut loan = foreign([LEN]);
        let filled = peers.run_for(turns, &mut Box::pin(context.receive_attachment_into(&mut loan)));
        drop(context);
        let Some(buffers) = filled else {
            // It need not be cut short: on a busy machine, the server moves the attachment out of the way, and copies it at once.
            take_back_and_go_on(&peers, loan, &data);
            return false;
        };
        assert!(joined(&buffers.unwrap()) == data);
        true
    });
}

fn a_loan_of_a_region_waits_only_for_ucx(bed: &Bed) {
    /// Enough for a peer to do all that it can do alone.
    const TURNS: usize = 200;
    let (peers, data, region) = (Peers::new(bed, None), bytes_of(5, LEN), MemoryRegion::new(LEN).unwrap());
    // Until another thread has registered the region, a device gets a copy, and the loan is back at once.
    if bed.backend.is_verbs() {
        eventually("the region is registered", || region.is_registered());
    }
    let mut block = region.try_alloc(LEN).unwrap();
    block.copy_from_slice(&data);
    let loan = SendLoan::new(vec![block.freeze()]);
    let call = peers.call("Put").attachment(&loan).into_future();
    (0..TURNS).for_each(|_| _ = peers.client.turn());
    let mut stopped = loan.take_back();
    assert_eq!(poll(&mut stopped).is_none(), peers.is_ucx);
    assert_eq!(region.try_alloc(LEN).is_err(), peers.is_ucx);
    peers.run(stopped);
    region.try_alloc(LEN).expect("the transfer has stopped").fill(0);
    peers.run(call).unwrap();
    assert!(peers.shelf().put.pop().unwrap() == data);

    let (loan, gets) = (RecvLoan::new(vec![region.try_alloc(LEN).unwrap().into()]), peers.shelf().gets);
    peers.shelf().offered = data.clone();
    let call = peers.call("Get").receive_into_loan(&loan).into_future();
    while peers.shelf().gets == gets {
        peers.turn();
    }
    (0..TURNS).for_each(|_| _ = peers.client.turn());
    drop(call);
    let mut returned = loan.take_back();
    let early = poll(&mut returned);
    // This lane needs the sender for each fragment, and delivers the announcement at once. A device reads without the sender.
    assert!(if bed.backend.name == "ucx-posix" { early.is_none() } else { early.is_some() || peers.is_ucx });
    let buffers = early.unwrap_or_else(|| peers.run(returned));
    let arrived = joined(&buffers);
    peers.run(peers.call("Get").into_future()).unwrap();
    assert!(joined(&buffers) == arrived, "nothing is written afterwards");
}

fn a_loan_is_taken_back_in_the_middle_of_a_tls_session(bed: &Bed) {
    let authority = Authority::new("ca");
    let own = authority.issue(&["store"]);
    let peers =
        Peers::new(bed, Some(Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap()));
    check_timeout(&peers);
    check_sending(&peers);
    check_receiving(&peers);
}
