//! The arithmetic for streams: the time to the first message, the time between messages, and messages a second. It reads no clock.

use std::time::{Duration, Instant};

use measure::Tally;
use serde::Serialize;

use crate::{measurement::round, out, units};

/// The times of one stream so far.
pub(super) struct Timeline {
    /// When the call should have been made. It may have been made later.
    due: Instant,
    /// When the first and the latest message have arrived.
    span: Option<(Instant, Instant)>,
    pub(super) messages: u32,
}

impl Timeline {
    pub(super) fn due_at(due: Instant) -> Self {
        Self { due, span: None, messages: 0 }
    }
}

/// Why no further message of a stream is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The server has ended it, well or with an error, or it has had the messages that were asked for.
    Over,
    TimedOut,
    /// The measurement has ended first.
    Cut,
}

/// The times of all streams of a measurement.
#[derive(Default)]
pub(super) struct Timings {
    first: Tally,
    gaps: Tally,
    /// Each stream's mean time for a message.
    paces: Tally,
    messages: u64,
    cut: u64,
}

impl Timings {
    pub(super) fn on_message(&mut self, stream: &mut Timeline, now: Instant) {
        self.note_wait(stream, now);
        stream.span = Some((stream.span.map_or(now, |(first, _)| first), now));
        stream.messages = stream.messages.saturating_add(1);
        self.messages += 1;
    }

    /// A wait that got no message counts with its length so far, or else the slowest streams would be missing from the percentiles. The
    /// exception is a gap that the end of the measurement has cut, because every open stream has one.
    pub(super) fn on_end(&mut self, stream: &Timeline, end: End, now: Instant) {
        if end == End::TimedOut || (end == End::Cut && stream.span.is_none()) {
            self.note_wait(stream, now);
        }
        self.cut += u64::from(end == End::Cut);
        if let Some((first, last)) = stream.span.filter(|_| stream.messages > 1) {
            self.paces.time((last - first) / (stream.messages - 1));
        }
    }

    /// Counts a call that was never made.
    pub(super) fn on_unsent(&mut self, due: Instant, now: Instant) {
        self.note_wait(&Timeline::due_at(due), now);
    }

    /// Counts a stream of requests that the server has answered. Only that answer shows that they have arrived.
    pub(super) fn on_upload(&mut self, messages: u32, due: Instant, now: Instant) {
        self.messages += u64::from(messages);
        if let Some(pace) = now.saturating_duration_since(due).checked_div(messages) {
            self.paces.time(pace);
        }
    }

    fn note_wait(&mut self, stream: &Timeline, now: Instant) {
        match stream.span {
            None => self.first.time(now.saturating_duration_since(stream.due)),
            Some((_, last)) => self.gaps.time(now - last),
        }
    }

    /// `elapsed` is the length of the measurement.
    pub(super) fn figures(&self, elapsed: Duration) -> Figures {
        Figures {
            messages: self.messages,
            messages_s: round(self.messages as f64 / elapsed.as_secs_f64().max(1e-9), 1),
            cut: self.cut,
            first_us: Percentiles::of(&self.first, |us| us),
            gap_us: Percentiles::of(&self.gaps, |us| us),
            messages_s_per_stream: Percentiles::of(&self.paces, |us| 1e6 / us.max(1e-3)),
        }
    }
}

/// The field `stream` of `--json`. What was not measured is `null`.
#[derive(Debug, Serialize)]
pub(super) struct Figures {
    /// Responses, or requests if only those are a stream.
    messages: u64,
    /// Of all streams together.
    messages_s: f64,
    /// Streams that were still open at the end.
    cut: u64,
    first_us: Option<Percentiles>,
    gap_us: Option<Percentiles>,
    messages_s_per_stream: Option<Percentiles>,
}

/// A higher percentile is always worse, so those of a rate fall.
#[derive(Debug, Clone, Copy, Serialize)]
struct Percentiles {
    p50: f64,
    p90: f64,
    p99: f64,
    p999: f64,
    worst: f64,
}

impl Percentiles {
    /// `convert` gets microseconds.
    fn of(times: &Tally, convert: fn(f64) -> f64) -> Option<Self> {
        let at = |percentile| times.percentile(percentile).map(|us| round(convert(us), 3));
        Some(Self { p50: at(50.0)?, p90: at(90.0)?, p99: at(99.0)?, p999: at(99.9)?, worst: at(100.0)? })
    }
}

impl Figures {
    /// The table for people, and a line with the totals.
    pub(super) fn text(&self) -> String {
        let row = |(name, percentiles): (&str, Option<Percentiles>)| {
            let Percentiles { p50, p90, p99, p999, worst } = percentiles?;
            Some(std::iter::once(name.to_owned()).chain([p50, p90, p99, p999, worst].map(units::number)).collect())
        };
        let rows = [
            ("first message, us", self.first_us),
            ("between messages, us", self.gap_us),
            ("messages/s of a stream", self.messages_s_per_stream),
        ];
        let rows: Vec<_> = rows.into_iter().filter_map(row).collect();
        let table = out::table(&["", "p50", "p90", "p99", "p99.9", "worst"], &rows, 1);

        let Self { messages, messages_s, cut, .. } = self;
        let cut = if *cut > 0 { format!("; {cut} streams were still open at the end") } else { String::new() };
        format!("{table}\n{messages} messages, {} a second{cut}", units::rate_name(*messages_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Streams that are due at the first of their times in milliseconds, get a message at each further one, and end at the last.
    fn measure(streams: &[(&[u64], End)]) -> Timings {
        let (start, mut timings) = (Instant::now(), Timings::default());
        let at = |ms: &u64| start + Duration::from_millis(*ms);
        for (times, end) in streams {
            let [due, messages @ .., ends] = *times else { panic!("a stream has a start and an end") };
            let mut stream = Timeline::due_at(at(due));
            messages.iter().for_each(|ms| timings.on_message(&mut stream, at(ms)));
            timings.on_end(&stream, *end, at(ends));
        }
        timings
    }

    /// The median and the worst of the first message in ms, of the gaps in ms, and of the rates.
    fn rounded(timings: &Timings) -> [Option<(f64, f64)>; 3] {
        let figures = timings.figures(Duration::from_secs(1));
        [(figures.first_us, 1e3), (figures.gap_us, 1e3), (figures.messages_s_per_stream, 1.0)]
            .map(|(found, unit)| found.map(|found| ((found.p50 / unit).round(), (found.worst / unit).round())))
    }

    #[test]
    fn the_first_message_is_no_gap_and_is_not_in_the_rate() {
        let quick: (&[u64], _) = (&[0, 200, 210, 220, 230, 900], End::Over);
        let timings = measure(&[quick, quick, (&[100, 400, 440, 500, 500], End::Over)]);
        assert_eq!(rounded(&timings), [Some((200.0, 300.0)), Some((10.0, 60.0)), Some((100.0, 20.0))]);

        let figures = timings.figures(Duration::from_secs(2));
        assert_eq!((figures.messages, figures.messages_s, figures.cut), (11, 5.5, 0));
    }

    #[test]
    fn waits_without_a_message_count_unless_the_stream_has_ended_or_a_gap_was_cut() {
        let (none, one): (&[u64], &[u64]) = (&[0, 300], &[0, 100, 500]);
        for (stream, first, gap) in [
            ((none, End::Over), None, None),
            ((none, End::TimedOut), Some(300.0), None),
            ((none, End::Cut), Some(300.0), None),
            ((one, End::Over), Some(100.0), None),
            ((one, End::TimedOut), Some(100.0), Some(400.0)),
            ((one, End::Cut), Some(100.0), None),
        ] {
            let timings = measure(&[stream]);
            assert_eq!(rounded(&timings).map(|found| found.map(|(p50, _)| p50)), [first, gap, None], "{stream:?}");
            assert_eq!(timings.cut, u64::from(stream.1 == End::Cut));
        }
    }

    #[test]
    fn calls_that_were_never_made_count_from_when_they_were_due() {
        let (mut timings, due) = (measure(&[(&[0, 10, 10], End::Over)]), Instant::now());
        (0..2).for_each(|_| timings.on_unsent(due, due + Duration::from_millis(400)));
        assert_eq!(rounded(&timings)[0], Some((400.0, 400.0)));
    }

    #[test]
    fn an_upload_has_only_a_rate() {
        let (mut timings, due) = (Timings::default(), Instant::now());
        for messages in [50, 0] {
            timings.on_upload(messages, due, due + Duration::from_millis(500));
        }
        assert_eq!(rounded(&timings), [None, None, Some((100.0, 100.0))]);
    }
}
