//! The window of generated streams.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use super::*;

const MESSAGE: usize = 64 << 10;

/// Counts the messages that `Export` has made.
struct Exports(Arc<AtomicU64>);

impl Jobs for Exports {
    async fn export(&self, _: &mut CallContext, job: Job) -> Result<Streaming<Job>, Status> {
        let (made, data) = (self.0.clone(), block(3, MESSAGE));
        let message = move |_| Ok(Job { number: made.fetch_add(1, SeqCst), data: data.clone() });
        Ok(Streaming::iter((0..job.number).map(message)))
    }
}

/// Opens a stream of 12 MiB with this window on both sides, and returns it with the number of messages that were made.
async fn export(address: &str, window: u64) -> (Server, Streaming<Job>, Arc<AtomicU64>) {
    let made = Arc::<AtomicU64>::default();
    let server = serve(Server::builder().stream_window(window), address, Exports(made.clone()));
    let channel = Channel::builder(server.address()).stream_window(window).timeout(LONG).connect().await.unwrap();
    channel.connected().await.unwrap();
    (server, JobsClient::new(channel).export(job(192)).await.unwrap(), made)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_may_be_a_larger_window_ahead_of_its_reader() {
    for address in ADDRESSES {
        let (_server, mut jobs, made) = export(address, 8 << 20).await;
        assert_eq!(jobs.next().await.unwrap().unwrap().number, 0);
        until("7 MiB are written", || made.load(SeqCst) >= 112).await;

        for number in 1..192 {
            assert_eq!(jobs.next().await.unwrap().unwrap().number, number);
        }
        assert!(jobs.next().await.is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_window_holds_the_writer_back() {
    let (_server, mut jobs, made) = export(ADDRESSES[0], 128 << 10).await;
    for number in 0..192 {
        assert_eq!(jobs.next().await.unwrap().unwrap().number, number);
        // The default window has room for 32 messages.
        assert!(made.load(SeqCst) < number + 16);
    }
}
