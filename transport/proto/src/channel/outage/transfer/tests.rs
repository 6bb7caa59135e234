use super::*;

/// What a side sees at its report with this number.
type Side = fn(u64) -> Sample;

const SILENT: Side = |n| Sample { activity: Activity { empty_polls: n, ..Activity::default() }, ..Sample::default() };
const QUIET: Side = |n| Sample { is_acknowledged: true, ..SILENT(n) };
const FLOODED: Side = |_| SILENT(0);
const READS_SLOWLY: Side = |n| Sample { activity: Activity { reads: n / 3, ..SILENT(n).activity }, ..SILENT(n) };
const SERVES_OTHERS: Side = |n| Sample { activity: Activity { arrivals: n, ..SILENT(n).activity }, ..SILENT(n) };
const READS_BLOCKS: Side = |n| Sample { longest: 4 << 20, ..SILENT(n) };
const READS_A_GIB: Side = |n| Sample { longest: 1 << 30, ..SILENT(n) };

/// Exchanges 100 reports. `hears` says which sides get the heartbeats. Returns the milliseconds until the `wanted` finding.
fn time_until(wanted: Finding, sides: [Side; 2], hears: [bool; 2]) -> Option<u128> {
    let (start, keepalive) = (Instant::now(), Keepalive::default());
    let [mut client, mut server] = <[Watch; 2]>::default();
    (1..100).find_map(|n| {
        let now = start + keepalive.interval * n;
        let question = client.ask(now, || sides[0](n.into())).expect("it is due");
        let answer = server.answer(now, || sides[1](n.into())).expect("it is due");
        let finding = client.on_answer(answer, keepalive, now);
        if hears[0] && answer.is_suspect_with(question) {
            client.on_heard();
        }
        if hears[1] && finding == Finding::Suspect {
            server.on_heard();
        }
        (finding == wanted).then(|| (now - start).as_millis())
    })
}

fn stuck_after(one: Side, other: Side) -> Option<u128> {
    let [time, reversed] = [[one, other], [other, one]].map(|sides| time_until(Finding::Stuck, sides, [false; 2]));
    assert_eq!(time, reversed);
    time
}

#[test]
fn a_silent_path_is_found_at_the_first_ping_after_the_deadline() {
    for other in [SILENT, QUIET, SERVES_OTHERS, READS_BLOCKS, READS_A_GIB] {
        assert_eq!(stuck_after(READS_BLOCKS, other), Some(2400));
    }
}

#[test]
fn load_is_not_taken_for_a_silent_path() {
    assert_eq!(stuck_after(SILENT, READS_SLOWLY), None);
    assert_eq!(stuck_after(SILENT, FLOODED), None);
    assert_eq!(stuck_after(READS_A_GIB, READS_A_GIB), None);
    assert_eq!(stuck_after(SERVES_OTHERS, SERVES_OTHERS), None);
    assert_eq!(stuck_after(SILENT, |n| Sample { longest: 1 << 30, ..SERVES_OTHERS(n) }), None);
}

#[test]
fn one_direction_shows_that_the_path_works() {
    for hears in [[true, false], [false, true]] {
        assert_eq!(time_until(Finding::Stuck, [SILENT; 2], hears), None);
    }
}

#[test]
fn a_quiet_connection_sends_no_heartbeat() {
    let flushes_first: Side = |n| if n == 1 { SILENT(n) } else { QUIET(n) };
    assert_eq!(time_until(Finding::Suspect, [flushes_first; 2], [false; 2]), None);
}

#[test]
fn a_peer_that_repeats_itself_causes_no_work() {
    let (now, mut watch) = (Instant::now(), Watch::default());
    assert!(watch.answer(now, || SILENT(0)).is_some());
    watch.on_heard();
    assert_eq!(watch.answer(now, || panic!("the card is asked")), None);

    for n in 1..3 {
        watch.ask(now + PERIOD * n, || SILENT(n.into()));
    }
    let findings = [(); 2].map(|()| watch.on_answer(Report::default(), Keepalive::default(), now + 2 * PERIOD));
    assert_eq!(findings, [Finding::Suspect, Finding::Sound]);
}

#[test]
fn no_other_id_is_a_report() {
    for report in (0..16).map(Report) {
        let decode = |id| (Report::of_question(id), Report::of_answer(id));
        assert_eq!(decode(report.to_question()), (Some(report), None));
        assert_eq!(decode(report.to_answer()), (None, Some(report)));
        assert_eq!([report.0.into(), crate::connection::PROBE].map(decode), [(None, None); 2]);
    }
}
