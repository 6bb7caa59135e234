//! Lists that change, and lists that are broken.

use std::fs;
use std::task::{Context, Poll};

use ucrpc::cluster::{Balance, Hash, ResolveError, Resolver, ServerState, feed, watch};

use super::outside::{Log, comes_slowly_to, watches};
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    a_file_is_followed_and_a_bad_one_changes_nothing,
    a_config_map_is_followed,
    real_writers_may_keep_the_file_open,
    a_file_counts_when_its_writer_has_closed_it,
    channels_to_one_file_share_a_thread_and_each_typo_is_logged_once,
    servers_that_stay_keep_their_connections_and_others_end_their_calls,
    a_thousand_changes_a_second_leak_nothing,
    a_resolver_may_be_silent_fail_or_panic,
    a_server_that_dies_makes_the_resolver_look_again,
    a_host_name_leads_to_its_addresses,
    mistakes_are_reported_when_the_channel_is_built,
];

fn a_file_is_followed_and_a_bad_one_changes_nothing(bed: &Bed) {
    let ([a, b, c], directory) = (replicas(bed), tempfile::tempdir().unwrap());
    let path = directory.path().join("servers");
    let write = |text: &[u8]| fs::write(&path, text).unwrap();
    let channel = lazy(bed, Channel::cluster(format!("file://{}", path.display())));
    let status = call(&channel).blocking().unwrap_err();
    assert!(status.code() == Code::ENODATA && status.message().contains("servers: No such file"), "{status}");
    write(format!("{a}").as_bytes());
    eventually("there is a list", || channel.resolve_error().is_none());
    write(format!("\u{feff}# ours\r\n{a}\r\n{a}\r\nno-port\r\n\t{b}\t2 # new\r\n{c} 0").as_bytes());
    assert!(comes_to(&channel, "ab") < SOON);
    let too_many: String = (0..10_001).map(|tag| format!("{c} t{tag}\n")).collect();
    let bad: [(Vec<u8>, &str); 7] = [
        (Vec::new(), "has no server"),
        ("no-port".into(), "no port"),
        (format!("{c} a\0").into(), "control character"),
        ([format!("{c} ").as_bytes(), b"\xc3"].concat(), "UTF-8"),
        (format!("{c}\n{c} {}", "x".repeat(5 << 10)).into(), "4096 bytes"),
        (too_many.into(), "10000 servers"),
        (vec![b'\n'; 5 << 20], "4194304 bytes"),
    ];
    let keeps_its_servers = |why| {
        refuses(&channel, why);
        comes_to(&channel, "ab");
    };
    for (text, why) in bad {
        fs::write(path.with_extension("new"), text).unwrap();
        fs::rename(path.with_extension("new"), &path).unwrap();
        keeps_its_servers(why);
    }
    fs::remove_file(&path).unwrap();
    keeps_its_servers("No such file");
    fs::create_dir(&path).unwrap();
    keeps_its_servers("not a regular file");
    let stats = channel.stats();
    assert!(stats.lists == 2 && stats.connects == 2 && stats.lists_refused >= 10, "{stats:?}");
    fs::remove_dir(&path).unwrap();
    write(format!("{c} x\n{c} y\n").as_bytes());
    comes_to(&channel, "cc");
}

fn channels_to_one_file_share_a_thread_and_each_typo_is_logged_once(bed: &Bed) {
    let ([a, b], directory, log) = (replicas(bed), tempfile::tempdir().unwrap(), Log::start(tracing::Level::WARN));
    let path = directory.path().join("servers");
    let follow = || lazy(bed, Channel::cluster(format!("file://{}", path.display())));
    let mut channels = Vec::new();
    for server in [&a, &b, &a, &b] {
        fs::write(path.with_extension("new"), format!("{server}\nno-port")).unwrap();
        fs::rename(path.with_extension("new"), &path).unwrap();
        channels.push(follow());
        assert_eq!(who(call(channels.last().unwrap())), server.mood.name, "a new channel has the file as it is now");
        channels.iter().for_each(|channel| _ = comes_to(channel, &server.mood.name));
    }
    assert_eq!((watches(), log.text().matches("servers: line 2: ").count()), (1, 1), "{}", log.text());
    channels.truncate(1);
    fs::write(&path, a.to_string()).unwrap();
    comes_to(&channels[0], "a");
    drop(channels);
    eventually("the thread ends", || watches() == 0);
}

fn a_file_counts_when_its_writer_has_closed_it(bed: &Bed) {
    let ([a, b, c], directory) = (replicas(bed), tempfile::tempdir().unwrap());
    let path = directory.path().join("servers");
    let follow = || lazy(bed, Channel::cluster(format!("file://{}", path.display())));
    fs::write(&path, a.to_string()).unwrap();
    let channel = follow();
    comes_to(&channel, "a");
    for (is_new, whole, before) in [(false, &b, "a"), (true, &c, "b")] {
        if is_new {
            fs::remove_file(&path).unwrap();
        }
        let (mut writer, text) = (fs::File::create(&path).unwrap(), whole.to_string());
        let (half, rest) = text.split_at(text.len() - 1);
        writer.write_all(half.as_bytes()).unwrap();
        // A new channel gets its list only after another look at the file.
        assert_eq!(who(call(&follow())), before);
        writer.write_all(rest.as_bytes()).unwrap();
        drop(writer);
        comes_to(&channel, &whole.mood.name);
    }
    assert_eq!(channel.stats().lists, 3);
}

fn real_writers_may_keep_the_file_open(bed: &Bed) {
    let ([a, b], mut file) = (replicas(bed), tempfile::NamedTempFile::new().unwrap());
    let channel = lazy(bed, Channel::cluster(format!("file://{}", file.path().display())));
    refuses(&channel, "no server");
    writeln!(file, "{a}").unwrap();
    comes_slowly_to(&channel, 20 * SECOND, &[&a]);
    writeln!(file, "{b}").unwrap();
    comes_slowly_to(&channel, 30 * SECOND, &[&a, &b]);
}

/// Kubernetes replaces a link to a directory, through which the file's own link leads.
fn a_config_map_is_followed(bed: &Bed) {
    let ([a, b], directory) = (replicas(bed), tempfile::tempdir().unwrap());
    let at = |name: &str| directory.path().join(name);
    let publish = |version: &str, server: &Replica| {
        fs::create_dir(at(version)).unwrap();
        fs::write(at(version).join("servers"), server.to_string()).unwrap();
        std::os::unix::fs::symlink(version, at("..data_tmp")).unwrap();
        fs::rename(at("..data_tmp"), at("..data")).unwrap();
    };
    publish("..1", &a);
    std::os::unix::fs::symlink("..data/servers", at("servers")).unwrap();
    let channel = lazy(bed, Channel::cluster(format!("file://{}", at("servers").display())));
    comes_to(&channel, "a");
    publish("..2", &b);
    assert!(comes_to(&channel, "b") < SOON);
}

fn servers_that_stay_keep_their_connections_and_others_end_their_calls(bed: &Bed) {
    let ([a, b], (list, resolver)) = (replicas(bed), feed());
    list.send(Ok(vec![a.entry("")]));
    let channel = open(bed, Channel::with_resolver(resolver).allow_empty(true));
    let running = slow_call(&channel, 1500).into_future();
    let mut heavier = a.entry("");
    heavier.weight = 7;
    list.send(Ok(vec![heavier]));
    eventually("the weight changes", || channel.health()[0].weight == 7);
    assert_eq!((channel.stats().connects, channel.health()[0].in_flight), (1, 1));
    list.send(Ok(vec![b.entry("")]));
    comes_to(&channel, "b");
    let leaving = channel.health().pop().unwrap();
    assert_eq!((leaving.state, &*leaving.why), (ServerState::Leaving, "the list has dropped it"));
    assert_eq!(channel.block_on(running).unwrap().payload, "a");
    eventually("it is gone", || channel.health().len() == 1 && bed.client.stats().connections == 1);
    list.send(Ok(Vec::new()));
    eventually("the list is empty", || call(&channel).blocking().is_err_and(|status| status.code() == Code::ENODATA));
}

fn a_thousand_changes_a_second_leak_nothing(bed: &Bed) {
    let ([a, b], (list, resolver), start) = (replicas(bed), feed(), Instant::now());
    let channel = lazy(bed, Channel::with_resolver(resolver));
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for change in 0..2000 {
                list.send(Ok(vec![a.entry(""), b.entry(&format!("t{change}")), b.entry(&format!("u{}", change / 50))]));
                std::thread::sleep(MS / 3);
            }
        });
        while !changes.is_finished() {
            who(call(&channel));
        }
    });
    let stats = channel.stats();
    assert!(stats.lists > 10 && u128::from(stats.tables) <= start.elapsed().as_millis() + 2, "{stats:?}");
    eventually("three connections are left", || bed.client.stats().connections == 3 && channel.health().len() == 3);
}

fn a_resolver_may_be_silent_fail_or_panic(bed: &Bed) {
    let ([a], (list, resolver)) = (replicas(bed), feed());
    let channel = lazy(bed, Channel::with_resolver(resolver));
    assert_eq!(call(&channel).timeout(20 * MS).blocking().unwrap_err().code(), Code::ERPCTIMEDOUT);
    list.send(Ok(vec![a.entry("")]));
    list.send(Err(ResolveError::new("out of\norder")));
    refuses(&channel, "out of order");
    comes_to(&channel, "a");

    struct Once(Option<Endpoint>);
    impl Resolver for Once {
        fn poll_next(&mut self, _: &mut Context<'_>) -> Poll<Result<Vec<Endpoint>, ResolveError>> {
            Poll::Ready(Ok(vec![self.0.take().expect("as the test wants")]))
        }
    }
    let channel = lazy(bed, Channel::with_resolver(Once(Some(a.entry("")))));
    refuses(&channel, "panicked");
    comes_to(&channel, "a");
}

fn a_server_that_dies_makes_the_resolver_look_again(bed: &Bed) {
    let [a, b] = replicas(bed);
    let answers = [a.entry(""), b.entry("")];
    let resolver = watch(|feed| {
        for answer in answers {
            feed.send(Ok(vec![answer]));
            feed.wait(3600 * SECOND);
        }
    });
    let channel = lazy(bed, Channel::with_resolver(resolver).wait_for_ready(true));
    assert_eq!(who(call(&channel)), "a");
    channel.block_on(a.server.shutdown(SECOND));
    assert_eq!(who(call(&channel).repeatable(true)), "b");
}

fn a_host_name_leads_to_its_addresses(bed: &Bed) {
    let [a, b] = replicas(bed);
    let channel = lazy(bed, Channel::cluster(format!("dns://localhost:{}", a.port())));
    comes_to(&channel, "a");
    assert_eq!(channel.health()[0].address.to_string(), format!("auto://127.0.0.1:{}", a.port()));
    comes_to(&lazy(bed, Channel::cluster(format!("dlist://tcp://localhost:{} 3,{b}", a.port()))), "ab");
}

fn mistakes_are_reported_when_the_channel_is_built(bed: &Bed) {
    let good = || Channel::cluster("list://mem://a,mem://b");
    for (builder, why) in [
        (Channel::cluster("list://"), "no server"),
        (Channel::cluster("list://mem://a 0"), "no server"),
        (Channel::cluster("dns://localhost"), "no port"),
        (Channel::cluster("file://"), "needs a path"),
        (Channel::cluster("bns://x"), "a cluster is list://"),
        (Channel::cluster("etcd://x/y"), "ucrpc-names"),
        (Channel::cluster("https://127.0.0.1:1"), "needs TLS"),
        (good().address("mem://c"), "leave out `address`"),
        (good().subset(0), "at least one"),
        (good().subset(1).client(2, 2), "counted from 0"),
        (good().subset(1).balance(Balance::Ring(Hash::Md5)), "all servers"),
        (good().ring_points(0), "1 to 1000"),
    ] {
        let error = builder.on(&bed.client).connect_lazy().unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    assert_eq!(lazy(bed, good().subset(1)).health().len(), 1);
}
