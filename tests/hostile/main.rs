//! Hostile peers and broken applications. Each may harm only its own call, stream or connection.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod bed;
mod bombs;
mod deadlines;
mod fork;
mod metadata;
mod panics;
mod sides;
mod stopping;
mod unfinished;
mod unread;
