//! Channels to many servers: lists, balancers, hedges, partitions and groups.

use std::collections::BTreeSet;

use ucrpc::{
    Code,
    cluster::{Balance, Endpoint, Group, Hash, feed, parse_list},
};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn each_balancer_calls_the_servers_of_a_list() -> Outcome {
    let [a, b, out] = shards(["a", "b", "out"]);
    let name = format!("list://{} w=3 zone=x,tcp://{} zone=y,{} 0", at(&a), at(&b), at(&out));
    for balance in [Balance::P2c, Balance::Turns, Balance::Random, "rr".parse()?] {
        let channel = Channel::cluster(&name).balance(balance).near(|_| false).timeout(LONG).connect().await?;
        let (client, mut seen) = (IndexClient::new(channel.clone()), BTreeSet::new());
        let deadline = Instant::now() + LONG;
        while seen.len() < 2 {
            assert!(Instant::now() < deadline, "only {seen:?} get calls");
            seen.insert(names(&*client.search(query("word")).await?));
        }
        assert_eq!(Vec::from_iter(seen), ["a", "b"]);
        let health = channel.health();
        let first = health.iter().find(|server| server.tag.contains("zone=x")).unwrap();
        assert!(first.weight == 3 && first.calls > 0 && first.failures == 0, "{first:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_stays_with_its_server() -> Outcome {
    let servers = shards(["a", "b", "c"]);
    let name = format!("list://{}", servers.iter().map(at).collect::<Vec<_>>().join(","));
    let ring = Channel::cluster(name).balance(Balance::Ring(Hash::Murmur3)).ring_points(200);
    let channel = ring.timeout(LONG).connect().await?;
    comes_to(&channel, "abc").await;
    let (client, mut seen) = (IndexClient::new(channel), BTreeSet::new());
    for key in (0..60).map(|user| format!("user:{user}")) {
        let first = names(&*client.search(query("word")).key(&key).await?);
        let code = Hash::Murmur3.of(&key);
        assert_eq!(names(&*client.update(query("other")).request_code(code).await?), first);
        seen.insert(first);
    }
    assert_eq!(seen.len(), 3);
    // Data may live where an earlier release has put it. This is MurmurHash3's known value.
    assert_eq!(Hash::Murmur3.of("hello"), 0x248b_fa47);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hedge_gets_past_a_server_that_hangs() -> Outcome {
    let [a, b] = shards(["a", "b"]);
    let builder = Channel::cluster(format!("list://{},{}", at(&a), at(&b))).balance(Balance::Turns);
    let channel = builder.hedge(Duration::from_millis(20)).timeout(LONG).connect().await?;
    comes_to(&channel, "ab").await;
    let client = IndexClient::new(channel);
    for _ in 0..2 {
        assert_eq!(names(&*client.search(query("hang a")).await?), "b");
    }
    for _ in 0..2 {
        let update = client.update(query("hang b")).repeatable(true).max_attempts(2);
        assert_eq!(names(&*update.hedge_after(Duration::from_millis(10)).await?), "a");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_called_together_or_alone() -> Outcome {
    let [a, b] = shards(["a", "b"]);
    let channel = Channel::cluster(format!("list://{} 0/2,{} 1/2", at(&a), at(&b))).timeout(LONG).connect().await?;
    comes_to(&channel, "ab").await;
    let both = IndexClient::new(channel.partitions());
    assert_eq!(names(&*both.search(query("word")).await?), "ab");
    assert!(both.search(query("miss a")).await.is_err());
    let tolerant = IndexClient::new(channel.partitions().fail_limit(2));
    assert_eq!(names(&*tolerant.search(query("miss a")).await?), "b");

    let each = both.search(query("miss a")).each().await?;
    assert_eq!(each.len(), 2);
    for (part, result) in each {
        match part.partition() {
            Some((0, 2)) => assert_eq!(result.unwrap_err().code(), Code::ENOENT),
            other => assert_eq!((other, names(&*result?).as_str()), (Some((1, 2)), "b")),
        }
    }
    for part in channel.all().parts().await? {
        let expected = if part.server().unwrap().partition() == Some((0, 2)) { "a" } else { "b" };
        assert_eq!(names(&*IndexClient::new(part).search(query("word")).await?), expected);
    }
    assert_eq!(names(&*IndexClient::new(channel).search(query("word")).partition(1, 2).await?), "b");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_passes_over_a_channel_without_a_server() -> Outcome {
    let [west] = shards(["west"]);
    let east = Channel::builder("mem://nobody-listens").connect_lazy()?;
    let client = IndexClient::new(Group::new([east, Channel::connect(west.address()).await?]));
    for _ in 0..5 {
        assert_eq!(names(&*client.update(query("word")).timeout(LONG).await?), "west");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_follows_a_feed_a_file_and_a_host_name() -> Outcome {
    let [a, b] = shards(["a", "b"]);
    let (lists, resolver) = feed();
    lists.send(Ok(vec![Endpoint::new(a.address().clone())]));
    let channel = Channel::with_resolver(resolver).connect().await?;
    comes_to(&channel, "a").await;
    lists.send(parse_list(format!("{}\n{} zone=y # the second\n", at(&a), at(&b)).as_bytes()));
    comes_to(&channel, "ab").await;
    // An empty list does not replace a good one.
    lists.send(Ok(Vec::new()));
    let deadline = Instant::now() + LONG;
    while channel.stats().lists_refused == 0 || channel.resolve_error().is_none() {
        assert!(Instant::now() < deadline, "the empty list was not refused");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    comes_to(&channel, "ab").await;

    let folder = tempfile::tempdir()?;
    let (file, next) = (folder.path().join("servers"), folder.path().join("next"));
    std::fs::write(&file, at(&a))?;
    let channel = Channel::cluster(format!("file://{}", file.display())).connect().await?;
    comes_to(&channel, "a").await;
    std::fs::write(&next, format!("# moved\n{}\n", at(&b)))?;
    std::fs::rename(next, file)?;
    comes_to(&channel, "b").await;

    comes_to(&Channel::cluster(format!("dns://localhost:{}", port(&a))).connect().await?, "a").await;
    Ok(())
}
