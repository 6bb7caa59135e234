//! A writer and a reader that exchange their frames directly.

use super::*;

/// A writer and its reader, and the feedback frames between them.
struct Pair {
    writer: Stream,
    reader: Stream,
    reports: usize,
}

impl Pair {
    fn new(window: u64) -> Self {
        let mut writer = Stream::client(1, StreamConfig { window, ..StreamConfig::default() });
        let mut reader = Stream::server(2, &writer.settings(true), StreamConfig::default());
        writer.connect(&reader.settings(true));
        reader.note_window(&writer.window_frame().unwrap());
        Self { writer, reader, reports: 0 }
    }

    fn report(&mut self, report: Option<StreamFrameMeta>) {
        self.reports += report.iter().map(|report| self.writer.handle_frame(report, Bytes::new()).unwrap()).count();
    }

    /// Returns false if the window is full.
    fn write(&mut self, len: usize) -> bool {
        let Ok(frames) = self.writer.write(vec![7; len].into()) else { return false };
        for (meta, data) in frames {
            self.reader.handle_frame(&meta, data.into_bytes()).unwrap();
        }
        let report = self.reader.poll_postponed_feedback();
        self.report(report);
        true
    }

    fn exchange(&mut self, len: usize) {
        assert!(self.write(len), "the writer waits for a reader that has caught up");
        self.reader.consume(len);
        let report = self.reader.poll_feedback();
        self.report(report);
    }
}

#[test]
fn a_reader_that_has_caught_up_never_holds_back_a_writer() {
    let mut random = fastrand::Rng::with_seed(1);
    for window in (1..=130).chain([1023, 4096, 16 << 10]) {
        let mut pair = Pair::new(window);
        for _ in 0..20 {
            (0..random.usize(1..20)).for_each(|_| pair.exchange(random.usize(..=window as usize / 3 + 2)));
            // The whole window is there while the application does not read.
            let len = window.div_ceil(64) as usize;
            let written = (0..).take_while(|_| pair.write(len)).count();
            assert_eq!(written, (window as usize).div_ceil(len), "a window of {window}");
            pair.reader.consume(written * len);
            let report = pair.reader.poll_feedback();
            pair.report(report);
        }
    }
}

#[test]
fn an_interactive_stream_reports_twice_for_each_window() {
    let mut pair = Pair::new(16 << 10);
    (0..1024).for_each(|_| pair.exchange(64));
    assert!((8..=9).contains(&pair.reports), "{}", pair.reports);
}

#[test]
fn an_invalid_window_brings_a_report_for_each_message() {
    for consumed_size in [None, Some(-1), Some(0)] {
        let mut pair = Pair::new(1);
        pair.reader.note_window(&StreamFrameMeta { consumed_size, ..StreamFrameMeta::new(WINDOW, 2, None) });
        (0..10).for_each(|_| pair.exchange(1));
        assert_eq!(pair.reports, 10);
    }
}

#[test]
fn a_writer_that_ignores_a_grown_window_gets_no_further_than_the_growth() {
    let mut reader = Pair::new(1).reader;
    reader.accept_scale(32);
    reader.accept_scale(3);
    assert_eq!(reader.count_received(24 << 20), Ok(()));
    assert_eq!(reader.count_received(1), Err(StreamError::TooFarAhead { limit: 24 << 20 }));
}

#[test]
fn a_pack_leaves_although_the_window_has_shrunk_meanwhile() {
    let mut pair = Pair::new(200);
    assert!(pair.write(150));
    assert_eq!(pair.writer.room(), 50);

    pair.writer.set_window(100);
    assert!(pair.writer.write_pack(50).is_some() && !pair.write(1));
}
