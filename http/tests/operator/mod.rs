//! An operator's questions, and where the pages answer them.

use std::{
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant, SystemTime},
};

use testkit::wait::Wait;
use ucrpc_http::Http;
use ucrpc_rpc::{
    Channel, Code, Server,
    call::MethodName,
    client::{Call, RawCaller},
};
use ucrpc_transport::{Dispatcher, DispatcherConfig, WaitPolicy};

use crate::util::{Echo, ask, builder, get, say, saying, socket_address, start};

const ALERTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/monitoring/alerts.yml");

fn value(metrics: &str, name: &str) -> f64 {
    let found = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    found.unwrap_or_else(|| panic!("{name} is not in {metrics}"))
}

const SOON: Wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(10));

fn channel(server: &Server, scheme: &str, on: &Dispatcher) -> Channel {
    let channel =
        Channel::builder(format!("{scheme}://{}", socket_address(server)).as_str()).on(on).connect_lazy().unwrap();
    channel.block_on(channel.connected()).unwrap();
    channel
}

/// A call that succeeds, one that fails, one that is refused, and a client that falls back to TCP.
pub(crate) fn a_bit_of_everything(server: &Server) {
    let alone = Dispatcher::spawn(DispatcherConfig::default().ucx(false).shared_memory(false)).unwrap();
    let channel = Channel::builder(server.address()).on(&alone).connect_lazy().unwrap();
    say(&channel, "hello").unwrap();
    say(&channel, "").unwrap_err();
    let unknown = Call::<_, String, String>::new(channel, MethodName::from_static("demo.Echo", "Sing"), String::new());
    assert_eq!(unknown.timeout(Duration::from_secs(20)).blocking().unwrap_err().code(), Code::ENOMETHOD);
}

/// The queries of the Grafana dashboard, as Grafana would send them.
pub(crate) fn dashboard_queries() -> Vec<String> {
    let queries = include_str!("../../monitoring/dashboard.json").split("\"expr\": \"").skip(1);
    let queries = queries.map(|rest| rest.split_once("\", \"legendFormat").unwrap().0.replace("\\\"", "\""));
    queries.map(|query| query.replace("$instance", ".*").replace("$__rate_interval", "1m")).collect()
}

#[test]
fn a_fast_call_behind_a_slow_one_shows_as_waiting_and_the_dispatcher_as_busy() {
    const BLOCKED: Duration = Duration::from_millis(200);
    for (scheme, wait) in [("tcp", WaitPolicy::Event), ("tcp", WaitPolicy::Busy), ("auto", WaitPolicy::Busy)] {
        let (dispatcher, lock) =
            (Dispatcher::spawn(DispatcherConfig::default().wait(wait)).unwrap(), Arc::new(Mutex::new(())));
        let server = Server::builder().service(Echo(lock.clone())).listen("auto://127.0.0.1:0").on(&dispatcher);
        let server = server.protocol(Http::new().pages(true)).measure_latency(true).start().unwrap();
        let calling = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
        let [slow, fast] = ["tcp", scheme].map(|scheme| channel(&server, scheme, &calling));
        let monitor = server.monitor();
        say(&fast, "hello").unwrap();
        thread::scope(|scope| {
            let blocking = lock.lock().unwrap();
            scope.spawn(|| say(&slow, "slow").unwrap());
            SOON.blocking("the handler runs", || server.stats().running == 1);
            let before = monitor.activity().busy[0];
            let call = saying(&fast, "fast").into_future();
            // After two turns, the client's dispatcher has sent it.
            (0..2).for_each(|_| fast.block_on(calling.sleep_until(Instant::now() + Duration::from_millis(1))));
            thread::sleep(BLOCKED);
            assert!(monitor.activity().busy[0] - before >= BLOCKED, "also before the handler returns");
            drop(blocking);
            fast.block_on(call).unwrap();
        });
        let waits = monitor.activity().waits;
        assert!(waits.count() == 3 && waits.quantile(1.0) >= BLOCKED, "{scheme}, {wait:?}: {:?}", waits.quantile(1.0));
        SOON.blocking("neither spinning nor sleeping is work", || {
            let activity = monitor.activity();
            activity.busy[0] < activity.time / 2
        });
        let metrics = get(&server, "/metrics");
        for name in ["ucrpc_server_call_wait_seconds_sum", "ucrpc_dispatcher_busy_seconds_total{dispatcher=\"0\"}"] {
            assert!(value(&metrics, name) >= BLOCKED.as_secs_f64(), "{name}");
        }
        let status = get(&server, "/status");
        assert!(status.contains(" ms (all)") || status.contains(" s (all)"), "{status}");
        dispatcher.shutdown();
        calling.shutdown();
    }
}

#[test]
fn requests_behind_others_of_their_connection_show_as_waiting() {
    struct Slow;
    impl ucrpc_rpc::ServerInterceptor for Slow {
        fn request(&self, _: &mut ucrpc_rpc::CallContext) -> Result<(), ucrpc_rpc::Status> {
            thread::sleep(Duration::from_millis(1));
            Ok(())
        }
    }
    // On one thread, all requests are sent before the first is served. They take many turns.
    let local = ucrpc_transport::LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    let server = builder().interceptor(Slow).on(local.handle()).measure_latency(true).start().unwrap();
    local.block_on(async {
        let address = format!("tcp://{}", socket_address(&server));
        let channel = Channel::builder(address.as_str()).on(local.handle()).connect().await.unwrap();
        saying(&channel, "first").await.unwrap();
        for call in (0..500).map(|_| saying(&channel, "x").into_future()).collect::<Vec<_>>() {
            call.await.unwrap();
        }
    });
    let longest = server.monitor().activity().waits.quantile(1.0);
    assert!(longest >= Duration::from_millis(250), "{longest:?}");
}

#[test]
fn errors_have_codes_and_latencies_are_recent() {
    let server = start();
    assert!(!get(&server, "/status").contains("Say") && !get(&server, "/vars").contains("Say"), "it had no calls");
    a_bit_of_everything(&server);
    let metrics = get(&server, "/metrics") + &get(&server, "/brpc_metrics");
    let port = socket_address(&server).port();
    for name in [
        r#"ucrpc_server_calls_total{service="demo.Echo",method="Say",code="OK"}"#,
        r#"ucrpc_server_calls_total{service="demo.Echo",method="Say",code="EINVAL"}"#,
        r#"ucrpc_server_refused_total{code="ENOMETHOD"}"#,
        &format!("rpc_server_{port}_demo_echo_say_count"),
        &format!("rpc_server_{port}_demo_echo_say_error"),
        &format!("rpc_server_{port}_error"),
    ] {
        assert_eq!(value(&metrics, name), 1.0, "{name}");
    }
    let shows = |parts: [&str; 2]| {
        let page = get(&server, "/status").split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(parts.iter().all(|part| page.contains(part)), "{parts:?}: {page}");
    };
    shows(["EINVAL | invalid argument | demo.Echo/Say | 1 | 1", "count: 2 error: 1 latency_50: "]);
    SOON.blocking("the calls are not recent any more", || server.monitor().recent_activity().methods.is_empty());
    shows(["EINVAL | invalid argument | demo.Echo/Say | 0 | 1", "count: 2 error: 1 qps: 0 "]);
}

fn html(server: &Server, path: &str) -> String {
    ask(server, &format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nAccept: text/html\r\n\r\n"))
}

#[test]
fn a_method_that_always_fails_stands_out() {
    let server = start();
    let channel = Channel::builder(server.address()).connect_lazy().unwrap();
    say(&channel, "").unwrap_err();
    assert!(!html(&server, "/status").contains("Say fail"), "one invalid argument is an ordinary answer");
    (0..9).for_each(|_| drop(say(&channel, "").unwrap_err()));
    let (page, line) = (html(&server, "/status"), "100 % of the calls of demo.Echo/Say fail, mostly with EINVAL");
    assert!(page.contains(&format!("<p class=\"trouble\">{line}</p>")), "{page}");
    assert!(
        page.contains("<tr class=\"trouble\"><td><strong>100 % fail</strong></td><td>demo.Echo/Say</td>"),
        "{page}"
    );
    assert!(page.contains("<th>p99.99</th>") && !page.contains("latency_9999"), "{page}");
    assert!(get(&server, "/status").contains(&format!("\ntrouble: {line}\n")));
    say(&channel, "hello").unwrap();
    server.set_ready(false);
    let page = html(&server, "/status");
    assert!(!page.contains("Say fail") && page.contains("<p class=\"trouble\">not ready"), "{page}");
}

#[test]
fn a_server_that_is_down_stands_out_and_its_reason_is_given_once() {
    let (backend, port) = (start(), testkit::ports::free_port());
    let name = format!("list://{},tcp://127.0.0.1:{port}", backend.address());
    let channel = Channel::cluster(name).connect_lazy().unwrap();
    let server = builder().protocol(Http::new().pages(true).channel("store", &channel)).start().unwrap();
    let mut page = String::new();
    SOON.blocking("the page shows it", || {
        let _ = say(&channel, "hello");
        page = html(&server, "/servers");
        page.contains("<p class=\"trouble\">store: 1 of 2 servers down</p>")
    });
    assert!(page.contains("<tbody>\n<tr class=\"trouble\"><td><strong>down</strong></td>"), "{page}");
    assert_eq!(page.matches("refused").count(), 1, "{page}");
}

#[test]
fn a_server_that_answers_only_with_errors_stands_out() {
    let (good, wrong) = (start(), Server::builder().listen("auto://127.0.0.1:0").start().unwrap());
    let channel = Channel::cluster(format!("list://{},{}", good.address(), wrong.address())).connect_lazy().unwrap();
    let server = builder().protocol(Http::new().pages(true).channel("store", &channel)).start().unwrap();
    SOON.blocking("the page shows it", || {
        (0..20).for_each(|_| drop(say(&channel, "hello")));
        html(&server, "/servers").contains("<p class=\"trouble\">store: 1 of 2 servers failing</p>")
    });
}

#[test]
fn a_server_whose_process_stands_still_stands_out() {
    let (own, lock) = (Dispatcher::spawn(DispatcherConfig::default()).unwrap(), Arc::new(Mutex::new(())));
    let backend = Server::builder().service(Echo(lock.clone())).listen("auto://127.0.0.1:0").on(&own).start().unwrap();
    let channel = Channel::cluster(format!("list://{}", backend.address())).connect_lazy().unwrap();
    let server = builder().protocol(Http::new().pages(true).channel("store", &channel)).start().unwrap();
    say(&channel, "hello").unwrap();
    let held = lock.lock().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| saying(&channel, "hello").timeout(Duration::from_secs(120)).blocking().unwrap());
        SOON.blocking("the page shows it", || {
            html(&server, "/servers").contains("<p class=\"trouble\">store: 1 of 1 servers not answering</p>")
        });
        drop(held);
    });
}

#[test]
fn clients_on_plain_tcp_share_one_explanation() {
    let (server, calling) = (start(), Dispatcher::spawn(DispatcherConfig::default()).unwrap());
    let clients = [(); 3].map(|()| channel(&server, "tcp", &calling));
    clients.iter().for_each(|client| drop(say(client, "hello").unwrap()));
    let page = html(&server, "/connections");
    assert_eq!(page.matches("the client uses tcp://").count(), 1, "{page}");
    assert!(page.contains("<p>3 cannot use rdma") && page.contains("<th>client</th><th>remote</th>"), "{page}");
}

#[test]
fn the_busiest_client_comes_first_with_its_name_and_process() {
    let server = builder().authenticate(|token| Ok(token.to_vec())).protocol(Http::new().pages(true));
    let server = server.name_clients(|token: &Vec<u8>| String::from_utf8_lossy(token).into_owned()).start().unwrap();
    let _clients = [("calm", 1), ("busy\x1b[2J", 50)].map(|(name, calls)| {
        let channel = Channel::builder(server.address()).credentials(name).connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        (0..calls).for_each(|_| drop(say(&channel, "hello").unwrap()));
        channel
    });
    let page = get(&server, "/connections");
    let first = page.lines().skip_while(|line| !line.starts_with("remote")).nth(1).unwrap();
    let program = std::fs::read_to_string("/proc/self/comm").unwrap();
    assert!(first.contains(&format!("| busy [2J, {}[{}], user ", program.trim(), std::process::id())), "{page}");
    assert!(page.contains("| calm, "), "{page}");
}

#[test]
fn the_process_has_the_usual_metrics() {
    let metrics = get(&start(), "/metrics");
    let of = |name: &str| value(&metrics, &format!("process_{name}"));
    let age = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - of("start_time_seconds");
    assert!((-2.0..600.0).contains(&age), "{age} s");
    assert!((1e6..of("virtual_memory_bytes")).contains(&of("resident_memory_bytes")));
    assert!((5.0..of("max_fds")).contains(&of("open_fds")) && (3.0..1000.0).contains(&of("threads")));
    assert_eq!(Some(of("max_fds") as u64), rustix::process::getrlimit(rustix::process::Resource::Nofile).current);
}

#[test]
fn a_program_adds_its_own_metrics() {
    let registry = prometheus::Registry::new();
    let orders = prometheus::IntCounter::new("shop_orders_total", "Orders that were placed.").unwrap();
    registry.register(Box::new(orders.clone())).unwrap();
    let http = Http::new().pages(true).metrics(|text| *text = "without_a_newline 1".to_owned()).metrics(|text| {
        text.push_str("half a line");
        panic!("as asked");
    });
    let http = http.metrics(move |text| prometheus::TextEncoder::new().encode_utf8(&registry.gather(), text).unwrap());
    let server = builder().protocol(http).start().unwrap();

    let metrics = get(&server, "/metrics");
    assert_eq!(["ucrpc_server_ready", "without_a_newline"].map(|name| value(&metrics, name)), [1.0; 2]);
    assert!(!metrics.contains("half a line") && !get(&server, "/brpc_metrics").contains("shop_orders"));
    orders.inc();
    SOON.blocking("a scrape has the new value", || value(&get(&server, "/metrics"), "shop_orders_total") == 1.0);
}

#[test]
#[ignore = "needs promtool"]
fn each_alert_fires_for_its_fault_and_none_for_a_healthy_pod() {
    const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operator/alerts.yml");
    let output = Command::new("promtool").args(["test", "rules", CASES]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    let [rules, cases] = [ALERTS, CASES].map(|path| std::fs::read_to_string(path).unwrap());
    for name in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(cases.contains(&format!("- alertname: {name}\n")), "{name} has no case");
    }
}

#[test]
#[ignore = "needs promtool"]
fn the_alert_rules_are_valid_and_name_metrics_that_exist() {
    let output = Command::new("promtool").args(["check", "rules", ALERTS]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let (metrics, rules) = (get(&start(), "/metrics"), std::fs::read_to_string(ALERTS).unwrap());
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    // This server has no TLS. The tests of TLS check those names.
    let words = words.filter(|word| !word.starts_with("ucrpc_tls_"));
    for name in words.filter(|word| word.starts_with("ucrpc_") || word.starts_with("process_")) {
        assert!(metrics.contains(&format!("# TYPE {} ", name.trim_end_matches("_bucket"))), "{name}");
    }
}
