//! What operators do to an etcd during an election: other keys, a proxy, and logins.

use std::cell::Cell;

use super::*;
use crate::cluster::outside::Log;

pub const CASES: &[Case] = cases![real_election_outlasts_what_operators_do];

fn real_election_outlasts_what_operators_do(_: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let _members = Members::new();
    let log = Log::start(tracing::Level::WARN);

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        a_key_that_is_no_candidates_is_named(&log).await;
        a_channel_follows_the_leader_after_a_proxy_has_lost_its_watch().await;
        authentication_is_enabled_during_a_term().await;
    });
}

async fn a_key_that_is_no_candidates_is_named(log: &Log) {
    let warnings = |what| log.text().lines().filter(|line| line.contains(what) && line.contains("data/config")).count();
    let [mut first, mut second] = [(); 2].map(|()| Node::new(&name("data"), LONG));
    let channel = follow(&name("data"));
    let leadership = first.lead().await;
    call(&channel).await.unwrap();

    ask("kv/put", json!({ "key": encode("data/config"), "value": encode("replicas = 3") }));
    SLOWLY.until("the key is named", || warnings("will stop it") == 1).await;
    call(&channel).await.unwrap();

    leadership.resign().await.unwrap();
    let mut successor = pin!(second.lead());
    stays_pending(&mut successor).await;
    SLOWLY.until("the key is named again", || warnings("no candidate can lead") == 1).await;
    SLOWLY
        .until("the channel knows", || channel.resolve_error().is_some_and(|why| why.to_string().contains("config")))
        .await;
    let late = call(&channel).timeout(100 * MS).await.unwrap_err();
    assert!(late.message().contains("key data/config"), "{late}");

    ask("kv/deleterange", json!({ "key": encode("data/config") }));
    let _successor = successor.await;
    call(&channel).await.unwrap();
    assert_eq!((warnings("will stop it"), warnings("no candidate can lead")), (1, 1));
}

async fn a_channel_follows_the_leader_after_a_proxy_has_lost_its_watch() {
    // Each direction of a connection has a thread. Those that have carried a byte before the loss fall silent.
    static IS_LOST: AtomicBool = AtomicBool::new(false);
    static WATCHES: AtomicU64 = AtomicU64::new(0);
    thread_local!(static IS_OLD: Cell<bool> = const { Cell::new(false) });
    let lose = |text: &str| {
        IS_OLD.set(IS_OLD.get() || !IS_LOST.load(SeqCst));
        while IS_OLD.get() && IS_LOST.load(SeqCst) {
            std::thread::park();
        }
        WATCHES.fetch_add(text.contains("\"created\":true").into(), SeqCst);
    };

    let [mut first, mut second] = [(); 2].map(|()| Node::new(&name("proxied"), LONG));
    let leadership = first.lead().await;
    let channel = follow(&format!("etcd://{}/proxied?leader", proxy(HOSTS[0].to_owned(), lose)));
    SLOWLY.until("the channel watches", || WATCHES.load(SeqCst) > 0).await;

    IS_LOST.store(true, SeqCst);
    leadership.resign().await.unwrap();
    let _successor = second.lead().await;

    // A watch ends by itself after 30 s.
    call(&channel).timeout(20 * SECOND).await.unwrap();
    assert_eq!(Seen::get(&second.seen.started), 1);
}

async fn authentication_is_enabled_during_a_term() {
    let name = format!("etcd://app:right@{}/login?leader", HOSTS[0]);
    let [mut first, mut second] = [(); 2].map(|()| Node::new(&name, LONG));
    let channel = follow(&name);
    let leadership = first.lead().await;
    let mut successor = pin!(second.lead());
    stays_pending(&mut successor).await;
    call(&channel).await.unwrap();

    ask("auth/role/add", json!({ "name": "root" }));
    for user in ["root", "app"] {
        ask("auth/user/add", json!({ "name": user, "password": "right" }));
        ask("auth/user/grant", json!({ "user": user, "role": "root" }));
    }
    ask("auth/enable", json!({}));

    assert!(!leadership.is_lost());
    leadership.resign().await.unwrap();
    let successor = successor.await;
    call(&channel).await.unwrap();

    // A new user outdates all tokens, also the one that the successor has just got.
    add_user_as_root("another");
    successor.resign().await.unwrap();
}

fn add_user_as_root(user: &str) {
    let token = ask("auth/authenticate", json!({ "name": "root", "password": "right" }))["token"].take();
    let request = json!({ "name": user, "password": "right" });
    let url = format!("http://{}/v3/auth/user/add", HOSTS[0]);
    crate::cluster::outside::sh(&format!("curl -fsS -H Authorization:{token} -d '{request}' {url}"));
}
