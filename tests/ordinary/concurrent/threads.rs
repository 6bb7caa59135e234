//! The threads of a server: how many there are, when they end, and how they wait.

use std::process::Command;

use futures_util::future::join_all;
use testkit::{child::CHILD, wait::until};
use ucrpc::{Channel, Server, WaitPolicy, raw::Place};

use super::service::{PoolServer, Step::*, cores, is_from_pool, request};
use crate::{case::Over, serving::connect};

/// The case ends only if its runtime can shut down afterwards.
pub async fn handlers_on_the_pool_use_the_applications_runtime(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    assert!(is_from_pool(&scene.client.echo(request(UseRuntime, 1)).await.unwrap()));
}

fn worker_threads() -> usize {
    let names = std::fs::read_dir("/proc/self/task").unwrap().map(|task| task.unwrap().path().join("comm"));
    names.filter(|name| std::fs::read_to_string(name).is_ok_and(|name| name.starts_with("ucrpc-worker"))).count()
}

pub async fn the_threads_of_a_pool_end_with_its_server(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    assert_eq!(scene.server.stats().workers, 1, "the others start on demand");
    let blocked = scene.start_both(5, &request(Block, 0));
    scene.until_blocked(5).await;
    assert!(worker_threads() >= 5);
    scene.finish(blocked).await;
    drop(scene);
    until("the threads end", || worker_threads() == 0).await;
}

/// With at most four cores, there are no additional dispatchers. The step `cores` runs this in a guest with eight.
pub async fn a_server_uses_as_many_threads_as_there_are_cores(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.measure_latency(true)).await;
    let (monitor, first) = (scene.server.monitor(), cores().min(4));
    let blocked = (0..cores()).map(|_| scene.start(request(Block, 0))).collect();
    scene.until_blocked(cores()).await;
    scene.finish(blocked).await;

    let open = async |_| {
        let client = connect(&scene.server).await;
        client.caller().connected().await.unwrap();
        client.echo(request(Work, 0)).await.unwrap();
        client
    };
    let _clients = join_all((0..8 * cores()).map(open)).await;
    let connections = || monitor.dispatchers().iter().map(|one| one.stats().connections).collect::<Vec<_>>();
    until("the first connections of auto:// have closed", || {
        connections().iter().sum::<u64>() == 8 * cores() as u64 + 2
    })
    .await;
    println!("{} handlers of one connection ran at once; connections on each dispatcher: {:?}", cores(), connections());
    assert!(connections().len() == cores() && connections().iter().all(|count| (1..=16).contains(count)));
    assert_eq!(monitor.activity().busy.len(), cores());

    let other = Server::builder().listen(over.listen).start().unwrap();
    let _others = join_all((0..2 * cores()).map(|_| connect(&other))).await;
    assert_eq!(other.monitor().dispatchers().len(), first, "a server without the option keeps its dispatchers");
}

/// Prints the policies of the default dispatchers.
pub async fn default_wait_policies(_: &'static Over) {
    for place in [Place::process(), Place::channels()] {
        println!("{:?}", place.map(|place| place.any().wait_policy()).map_err(|error| error.to_string()));
    }
}

pub async fn one_method_or_one_variable_sets_the_wait_policy(over: &'static Over) {
    for (value, printed) in
        [("event", "Ok(Event)"), ("busy", "Ok(Busy)"), ("", "Adaptive"), ("fast", "UCRPC_WAIT must be")]
    {
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child.env(CHILD, "tcp/default_wait_policies").env("UCRPC_WAIT", value).output().unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.matches(printed).count(), 2, "{value}: {output}");
    }
    let server = Server::builder().wait_policy(WaitPolicy::Event).listen(over.listen).start().unwrap();
    assert!(server.monitor().dispatchers().iter().all(|dispatcher| dispatcher.wait_policy() == WaitPolicy::Event));
    assert_eq!(Place::channels().unwrap().any().wait_policy(), WaitPolicy::default());
    Channel::builder(server.address()).wait_policy(WaitPolicy::Event).connect().await.unwrap();
    assert_eq!(Place::channels().unwrap().any().wait_policy(), WaitPolicy::Event);
}
