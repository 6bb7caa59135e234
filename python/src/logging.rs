//! Hands ucrpc's log lines to Python through a pipe, because their threads must not take the GIL.

use std::{
    fmt::{self, Write},
    sync::atomic::{AtomicI32, AtomicU8, Ordering::Relaxed},
};

use pyo3::prelude::*;
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span};

/// The pipe's end for writing. It does not block, so lines are lost while the pipe is full.
static PIPE: AtomicI32 = AtomicI32::new(-1);

/// The lowest level of Python's `logging` that is wanted.
static THRESHOLD: AtomicU8 = AtomicU8::new(u8::MAX);

/// This module warns about handlers that hold their dispatcher. Those of Python never run there, and its remedies are for Rust.
const SLOW_HANDLERS: &str = "ucrpc_rpc::server::execution::stopwatch";

fn python_level(metadata: &Metadata<'_>) -> u8 {
    match *metadata.level() {
        _ if metadata.module_path() == Some(SLOW_HANDLERS) => 10,
        Level::ERROR => 40,
        Level::WARN => 30,
        Level::INFO => 20,
        Level::DEBUG => 10,
        Level::TRACE => 5,
    }
}

fn write_line(line: &[u8]) {
    // SAFETY: the bytes are valid, and Python never closes the descriptor.
    unsafe { libc::write(PIPE.load(Relaxed), line.as_ptr().cast(), line.len()) };
}

/// Sends an empty line, upon which the pipe's reader calls `release_deferred`.
pub(crate) fn request_release() {
    write_line(b"\0");
}

/// Writes each event as its level, a space, its text and a zero byte. It ignores spans.
struct ToPipe;

impl Subscriber for ToPipe {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && python_level(metadata) >= THRESHOLD.load(Relaxed)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = python_level(event.metadata()).to_string();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        let mut line = line.into_bytes();
        line.retain(|byte| *byte != 0);
        // Only so much is written in one piece or not at all.
        line.truncate(libc::PIPE_BUF - 1);
        line.push(0);
        write_line(&line);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Sends the lines of at least this level to a pipe, from now on.
#[pyfunction]
pub(crate) fn log_to(pipe: i32, level: u8) {
    PIPE.store(pipe, Relaxed);
    let has_changed = THRESHOLD.swap(level, Relaxed) != level;
    // This module has its own copy of `tracing`, so the only other subscriber can be the one of an earlier call.
    if has_changed && tracing::subscriber::set_global_default(ToPipe).is_err() {
        tracing::callsite::rebuild_interest_cache();
    }
}
