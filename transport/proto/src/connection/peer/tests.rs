use super::{Sign::*, *};

const HOUR: u64 = 3_600_000;

/// A watch whose first PING has left at the returned time.
fn asking(start: Instant, pause_timeout: Duration) -> (PeerWatch, Instant) {
    let keepalive = Keepalive::default();
    let (mut watch, now) = (PeerWatch::new(Some(keepalive), Some(pause_timeout), start), start + keepalive.interval);
    std::assert_matches!(watch.on_time(Duration::ZERO, now), Some(PeerAction::Ping(_)));
    (watch, now)
}

/// Looks for an hour, each time `late` milliseconds too late. `peer` gets the milliseconds since it was last heard.
/// Returns when it is given up.
fn given_up(late: u64, peer: impl Fn(u64) -> (Sign, bool)) -> Option<u64> {
    let start = Instant::now();
    let (mut watch, _) = asking(start, Duration::from_secs(600));
    loop {
        let now = watch.next_deadline().expect("a heartbeat") + Duration::from_millis(late);
        let at = (now - start).as_millis() as u64;
        let (sign, holds_memory) = peer(at);
        std::assert_matches!(watch.on_time(Duration::ZERO, now), Some(PeerAction::Look(_)));
        if watch.on_sign(sign, holds_memory, now).is_err() || watch.on_time(Duration::ZERO, now).is_some() {
            return Some(at);
        } else if at > HOUR {
            return None;
        }
    }
}

#[test]
fn a_lost_host_and_a_cut_path_are_noticed_at_the_deadline() {
    assert_eq!(given_up(0, |_| (Unreachable, false)), Some(2300));
    assert_eq!(given_up(0, |_| (Runs, false)), Some(2300));
    assert_eq!(given_up(0, |at| (if at < 1000 { Runs } else { Unreachable }, false)), Some(2300));
    assert!(given_up(150, |_| (Runs, false)).is_some_and(|at| at < 3000), "on a busy machine");
}

#[test]
fn a_paused_peer_stays_unless_it_holds_memory_for_too_long() {
    assert_eq!(given_up(0, |_| (Paused, false)), None);
    assert_eq!(given_up(0, |_| (Paused, true)), Some(600_600));
    assert_eq!(given_up(0, |at| (Paused, at > 900_000)), Some(1_500_000));
}

#[test]
fn lost_probes_during_a_long_pause_do_not_add_up() {
    assert_eq!(given_up(0, |at| (if at % 10_000 < 1000 { Unreachable } else { Paused }, false)), None);
}

#[test]
fn a_fault_during_a_pause_is_noticed() {
    assert_eq!(given_up(0, |at| (if at > 60_000 { Unreachable } else { Paused }, false)), Some(61_700));
    assert_eq!(given_up(0, |at| (if at > 60_000 { Runs } else { Paused }, false)), Some(61_700));
}

#[test]
fn a_pause_of_this_side_counts_as_one_late_look() {
    let (mut watch, asked) = asking(Instant::now(), Duration::from_secs(5));
    assert!(watch.on_sign(Runs, true, asked + Duration::from_secs(60)).is_ok() && !watch.is_paused());
}
