//! Large bodies on a concurrent server: which threads they pass, and a store that grows.

use std::{
    collections::HashMap,
    fs,
    sync::Mutex,
    time::{Duration, Instant},
};

use libtest_mimic::Trial;
use tokio::{sync::Barrier, task::JoinSet};
use ucrpc::{Bytes, CallContext, Channel, Server, Status, transport::ListenConfig};

use crate::{
    child::{self, Peer, parent_line},
    counts::Counts,
    store::{
        self, EchoRequest, EchoResponse, PATIENCE,
        echo_client::EchoClient,
        echo_server::{Echo, EchoServer},
        request,
    },
};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

const CALLERS: usize = 32;

const ON_MAIN: &str = "bodies_between_small_calls_pass_no_further_thread";
const POSTPONED: &str = "handlers_may_postpone_more_bodies_than_the_window_has";
const GROWING: &str = "a_growing_store_keeps_its_bytes_and_no_dispatcher_faults_them_in";
const COPIES: &str = "no_dispatcher_faults_in_the_buffers_through_which_it_sends";
const LIMITED: &str = "a_store_grows_far_beyond_what_it_may_lock";

pub fn trials() -> Vec<Trial> {
    [ON_MAIN, POSTPONED, GROWING, COPIES, LIMITED].map(|name| child::trial(format!("bulk/{name}"), &[])).into()
}

pub async fn run(name: &str) {
    match name {
        ON_MAIN => stay_on_main().await,
        POSTPONED => postpone().await,
        GROWING => grow().await,
        COPIES => send_copies().await,
        LIMITED => grow_within_a_limit().await,
        "serve" => serve().await,
        _ => panic!("there is no case {name}"),
    }
}

/// The payload of a request is a command, followed by a key.
struct Store {
    values: Mutex<HashMap<Bytes, Bytes>>,
    all_have_come: Barrier,
}

impl Echo for Store {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let key = request.payload.slice(request.payload.len().min(4)..);
        match request.payload.get(..4) {
            Some(b"put ") => drop(self.values.lock().expect("no panic").insert(key, context.take_attachment())),
            Some(b"get ") => context.set_attachment(self.values.lock().expect("no panic")[&key].clone()),
            Some(b"wait") => {
                self.all_have_come.wait().await;
                let body = context.receive_attachment(vec![0; context.attachment_len()]).await?.freeze();
                context.set_attachment(body);
            }
            _ => {}
        }
        Ok(EchoResponse::default())
    }
}

/// The server's process. It answers each line of its input with the number of its side connections.
async fn serve() {
    // Huge pages would hide page faults.
    rustix::thread::disable_transparent_huge_pages(true).expect("Linux 3.15");
    if let Ok(mib) = std::env::var("MEMLOCK_MIB") {
        let bytes = Some(mib.parse::<u64>().expect("a number") << 20);
        let limit = rustix::process::Rlimit { current: bytes, maximum: bytes };
        rustix::process::setrlimit(rustix::process::Resource::Memlock, limit).expect("the card fakes the limit");
    }

    let store = Store { values: Mutex::default(), all_have_come: Barrier::new(CALLERS) };
    let mut server = Server::builder().concurrent(true).service(EchoServer::new(store));
    if std::env::var_os("ON_DEMAND").is_some() {
        server = server.attachments_on_demand("ucrpc.example.Echo", "Echo");
    }
    let server = server.transport(ListenConfig::default().connection(store::connection(PATIENCE / 2)));
    let server = server.listen("auto://127.0.0.1:0").start().expect("a server");

    println!("listening on {}", server.address());
    while tokio::task::spawn_blocking(parent_line).await.expect("no panic").is_some() {
        println!("{}", server.stats().side_connections);
    }
}

async fn start(environment: &[(&str, &str)]) -> (Peer, EchoClient) {
    let mut server = Peer::start_with("bulk", "serve", environment);
    let channel = Channel::builder(server.read_address()).transport(store::connection(PATIENCE / 2));
    let channel = channel.timeout(PATIENCE).connect().await.expect("a connection");
    channel.connected().await.expect("a connection");

    let client = EchoClient::new(channel);
    assert!(store::path(&client).contains("rc_verbs/sim0"), "{}", store::path(&client));
    (server, client)
}

async fn open_side_connection(server: &mut Peer, client: &EchoClient) {
    let began = Instant::now();
    loop {
        server.write_line("");
        let is_open = server.read_line() != "0";
        // Its response arrives behind the server's word that the side connection has joined.
        client.echo(request("")).attachment(vec![0; 128 * KIB]).await.expect("a call");
        if is_open {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "no side connection opens");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Random bytes in a region, once the card may use it, and the same on the heap.
async fn sources(len: usize) -> [Bytes; 2] {
    let region = store::registered_region(len).await;
    let mut buffer = region.take(0..len).await.expect("the whole region");
    fastrand::Rng::with_seed(1).fill(&mut buffer);

    let on_heap = buffer.to_vec().into();
    [buffer.freeze(), on_heap]
}

/// The sum of a number from a file of those threads of a process whose names pass the filter.
fn sum_of_threads(process: u32, is_counted: fn(&str) -> bool, file: &str, number: fn(&str) -> Option<&str>) -> u64 {
    let of_thread = |thread: fs::DirEntry| {
        let read = |name| fs::read_to_string(thread.path().join(name)).ok();
        read("comm").filter(|name| is_counted(name.trim()))?;
        Some(number(&read(file)?).and_then(|text| text.trim().parse::<u64>().ok()).expect("a number"))
    };
    fs::read_dir(format!("/proc/{process}/task")).expect("the threads").flatten().filter_map(of_thread).sum()
}

/// How often the dispatchers of this process's side connections have slept.
fn sleeps_on_the_side() -> u64 {
    let is_side = |name: &str| name.starts_with("ucrpc-cl-side");
    sum_of_threads(std::process::id(), is_side, "status", |status| {
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))
    })
}

/// The page faults of a process's dispatchers.
fn faults_of_dispatchers(process: u32) -> u64 {
    let is_dispatcher = |name: &str| name.starts_with("ucrpc") && name.ends_with(|last: char| last.is_ascii_digit());
    sum_of_threads(process, is_dispatcher, "stat", |stat| stat.rsplit_once(')')?.1.split_whitespace().nth(7))
}

async fn stay_on_main() {
    const CALLS: u64 = 300;
    /// A dispatcher that sleeps wakes up about ten times a second.
    const IDLE_SLEEPS_PER_SECOND: f64 = 20.0;

    let (mut server, client) = start(&[]).await;
    let [in_region, on_heap] = sources(4 * MIB).await;
    open_side_connection(&mut server, &client).await;

    let sleeps_for = async |body: Bytes, calls| {
        let (before, began) = (sleeps_on_the_side(), Instant::now());
        for _ in 0..calls {
            client.echo(request("")).await.expect("a small call");
            client.echo(request("")).attachment(body.clone()).await.expect("a large call");
        }
        (sleeps_on_the_side() - before, (began.elapsed().as_secs_f64() * IDLE_SLEEPS_PER_SECOND) as u64)
    };

    for body in [in_region.slice(..128 * KIB), in_region.slice(..MIB), on_heap.slice(..128 * KIB)] {
        let (sleeps, when_idle) = sleeps_for(body.clone(), CALLS).await;
        assert!(sleeps < CALLS / 4 + when_idle, "{sleeps} sleeps for bodies of {} bytes", body.len());
    }

    let (sleeps, _) = sleeps_for(on_heap.slice(..MIB), CALLS / 4).await;
    assert!(sleeps >= CALLS / 8, "the main connection's dispatcher has made long copies: {sleeps} sleeps");
}

/// No handler fetches its body before all have begun, so the bodies behind the window must not wait for it.
async fn postpone() {
    const LEN: usize = 384 * KIB;

    let (mut server, client) = start(&[("ON_DEMAND", "1")]).await;
    let [in_region, _] = sources(LEN + CALLERS).await;
    open_side_connection(&mut server, &client).await;

    for _ in 0..3 {
        echo_all_at_once(&client, &in_region, LEN).await;
    }
}

/// Lets each caller send `len` other bytes of the `source` to a handler that waits for all of them.
async fn echo_all_at_once(client: &EchoClient, source: &Bytes, len: usize) {
    let call = |caller| {
        let client = client.clone();
        let body = source.slice(caller..caller + len);
        async move {
            let response = client.echo(request("wait")).attachment(body.clone()).await.expect("a call");
            assert!(*response.attachment() == body, "the body of caller {caller} has changed");
        }
    };
    (0..CALLERS).map(call).collect::<JoinSet<_>>().join_all().await;
}

/// Puts and gets values of drawn lengths and shapes. Some callers give up, and each checks all values that it has put.
async fn fill(client: &EchoClient, seed: u64, sources: &[Bytes; 2], mib: usize) {
    let caller = |caller: usize| {
        let (client, sources) = (client.clone(), sources.clone());
        let mut random = fastrand::Rng::with_seed(seed * 100 + caller as u64);
        async move {
            let (mut values, mut total) = (Vec::new(), 0);
            while total < mib * MIB / CALLERS {
                let longest = [64, 9 * KIB, 70 * KIB, 300 * KIB, 1200 * KIB, 4 * MIB][random.usize(..6)];
                let len = if random.bool() { random.usize(..longest) } else { random.usize(..longest) / 4096 * 4096 };
                let source = &sources[random.usize(..2)];
                let at = random.usize(..=source.len() - len);
                let (key, value) = (format!("{seed}/{caller}/{}", values.len()), source.slice(at..at + len));

                if random.u8(..8) == 0 {
                    let abandoned = client.echo(request("")).attachment(value.clone()).into_future();
                    _ = tokio::time::timeout(Duration::ZERO, abandoned).await;
                }
                let page = if random.bool() { len.max(1) } else { 64 * KIB };
                let pages: Vec<_> = value.chunks(page).map(|page| value.slice_ref(page)).collect();
                client.echo(request(format!("put {key}"))).attachment(pages).await.expect("a put");
                values.push((key, value));
                total += len;
            }

            for (key, value) in values {
                let response = client.echo(request(format!("get {key}"))).await.expect("a get");
                assert!(*response.attachment() == value, "{key} has changed, with {} bytes", value.len());
            }
        }
    };
    (0..CALLERS).map(caller).collect::<JoinSet<_>>().join_all().await;
}

async fn grow() {
    const KEPT_MIB: usize = 128;
    const LEN: usize = 256 * KIB;

    let (mut server, client) = start(&[]).await;
    let sources = sources(4 * MIB).await;
    open_side_connection(&mut server, &client).await;
    fill(&client, 0, &sources, 32).await;

    // The fill has left freed buffers, which have their pages. All but the first of these puts need fresh ones.
    let (before, value) = (faults_of_dispatchers(server.pid()), sources[0].slice(..LEN));
    for number in 0..KEPT_MIB * MIB / LEN {
        client.echo(request(format!("put {number}"))).attachment(value.clone()).await.expect("a put");
    }
    let (faults, pages) = (faults_of_dispatchers(server.pid()) - before, KEPT_MIB * MIB / rustix::param::page_size());
    assert!(before > 0 && faults < pages as u64 / 16, "dispatchers have faulted in {faults} of {pages} pages");
}

/// No body is fetched before all have been announced, so each needs a buffer of its own.
async fn send_copies() {
    const LEN: usize = 448 * KIB;

    let (mut server, client) = start(&[("ON_DEMAND", "1")]).await;
    let [_, on_heap] = sources(LEN + CALLERS).await;
    open_side_connection(&mut server, &client).await;

    let before = faults_of_dispatchers(std::process::id());
    echo_all_at_once(&client, &on_heap, LEN).await;

    let faults = faults_of_dispatchers(std::process::id()) - before;
    let pages = CALLERS * LEN / rustix::param::page_size();
    assert!(before > 0 && faults < pages as u64 / 8, "dispatchers have faulted in {faults} of {pages} pages");
}

async fn grow_within_a_limit() {
    const LIMIT_MIB: u64 = 96;

    let (server, client) = start(&[("MEMLOCK_MIB", &LIMIT_MIB.to_string())]).await;
    let sources = sources(4 * MIB).await;
    for seed in 0..2 {
        fill(&client, seed, &sources, 64).await;
        let pinned = Counts::of(server.pid()).get("pinned_bytes");
        assert!((16 << 20..=LIMIT_MIB << 20).contains(&pinned), "{pinned} bytes are pinned");
    }
    assert!(store::path(&client).contains("rc_verbs/sim0"), "{}", store::path(&client));
}
