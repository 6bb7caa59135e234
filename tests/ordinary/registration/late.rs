//! Calls that are given up while their attachments are in transit. Each range is reused as soon as its region has it back.

use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::process::Signal;
use ucrpc::{Code, MemoryRegion};

use super::{
    bed::{PATIENCE, ask, pattern},
    depot::{Depot, LARGE_PIECE, MARK, PATIENTLY, Receives, is_marked, late_len},
};
use crate::case::{Over, SHM, VERBS};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Dropped,
    Expired,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Memory {
    Buffer,
    List,
}

pub async fn a_late_transfer_never_touches_a_range_that_is_back(over: &'static Over) {
    let region = MemoryRegion::new(late_len(over)).expect("memory");
    let depot = Depot::start(over, 0, Receives::AtOnce).await;
    if over.name == VERBS.name {
        PATIENTLY.until("the registration", || region.is_registered()).await;
    }
    for end in [End::Dropped, End::Expired] {
        give_up_sending(&depot, &region, end).await;
        // A stopped server holds up neither a device nor the copy out of shared memory. Elsewhere, some round must interrupt it.
        let must_interrupt = ![VERBS.name, SHM.name].contains(&over.name);
        for into in [Memory::Buffer, Memory::List] {
            let mut round = 1;
            while !give_up_receiving(&depot, &region, (end, into), round).await && must_interrupt {
                assert!(round < 15, "no call was {end:?} while its response arrived in a {into:?}");
                round += 1;
            }
        }
    }
    // The server may skip a request whose cancellation has arrived, too.
    for round in 1.. {
        let [intact, changed] = depot.resume_for(depot.numbers("compared")).await[..] else { panic!("2 numbers") };
        assert_eq!(changed, 0, "a late transfer has read a range that was back");
        if intact > 0 {
            break;
        }
        assert!(round < 15, "no late attachment has reached its handler");
        give_up_sending(&depot, &region, End::Dropped).await;
    }

    // Now the handler gives up.
    let depot = Depot::start(over, region.size(), Receives::OnDemand).await;
    depot.echo(ask("abandon")).attachment(pattern(region.size(), 6)).await.expect("a call");
    depot.echo(ask("region")).await.expect("a call behind the attachment");
    assert_eq!(depot.numbers("marked").await, [1], "the attachment has arrived in a range that was back");
}

/// Marks the whole region as soon as it is back, before the server goes on if possible. Returns true if a transfer was interrupted: the
/// region was not back by then, or it came back with only its beginning written, as a list does from a socket.
async fn reuse(depot: &Depot, region: &MemoryRegion) -> bool {
    let early = region.try_take(0..region.size()).ok();
    let was_lent = early.is_none();
    let mut buf = match early {
        Some(buf) => buf,
        None => depot.resume_for(region.take(0..region.size())).await.expect("inside"),
    };
    let is_half_written = !is_marked(&buf[..LARGE_PIECE]) && is_marked(&buf[buf.len() - LARGE_PIECE..]);
    buf.fill(MARK);
    // Frames arrive in order, so whatever was late has arrived before this answer.
    depot.resume_for(depot.numbers("compared")).await;
    assert!(is_marked(&buf), "a late transfer has written to the range");
    was_lent || is_half_written
}

/// The server is stopped before the request arrives, and compares the attachment afterwards.
async fn give_up_sending(depot: &Depot, region: &MemoryRegion, end: End) {
    let mut sent = region.take(0..region.size()).await.expect("inside");
    sent.copy_from_slice(&pattern(region.size(), 1));
    depot.signal(Signal::STOP);
    PATIENTLY.until("the server to stop", || depot.is_stopped()).await;
    let call = depot.echo(ask("compare")).attachment(sent.freeze());
    match end {
        End::Dropped => drop(call.into_future()),
        End::Expired => {
            let status = call.timeout(Duration::from_millis(100)).await.expect_err("the server is stopped");
            assert_eq!(status.code(), Code::ERPCTIMEDOUT);
        }
    }
    println!("a request was {end:?}, and its transfer was interrupted: {}", reuse(depot, region).await);
}

/// The server stops itself when it has begun to respond. Returns true if the response was arriving when the call ended.
async fn give_up_receiving(depot: &Depot, region: &MemoryRegion, (end, into): (End, Memory), round: u32) -> bool {
    // The times only make it likely that the response has begun to arrive.
    let timeout = if end == End::Expired { Duration::from_millis(200) * round } else { PATIENCE };
    let call = async {
        if into == Memory::Buffer {
            let buffer = region.take(0..region.size()).await.expect("inside");
            return drop(depot.echo(ask("stop")).timeout(timeout).receive_into(buffer).await);
        }
        let pieces = (0..region.size()).step_by(LARGE_PIECE).map(|at| region.take(at..at + LARGE_PIECE));
        let list = try_join_all(pieces).await.expect("inside");
        drop(depot.echo(ask("stop in a list")).timeout(timeout).receive_into_list(list).await);
    };
    let dropped = async {
        PATIENTLY.until("the server to stop", || depot.is_stopped()).await;
        tokio::time::sleep(Duration::from_millis(10) * round * round).await;
    };
    tokio::select! {
        () = call => {}
        () = dropped, if end == End::Dropped => {}
    }
    let was_interrupted = reuse(depot, region).await;
    println!("a response was {end:?}, and its transfer was interrupted: {was_interrupted}");
    was_interrupted
}
