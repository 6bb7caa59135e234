//! Hostile peers and broken applications. Each may harm only its own call, stream or connection.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

#[path = "../util/backends.rs"]
mod backends;
mod bed;
mod bombs;
#[path = "../util/certs.rs"]
mod certs;
mod deadlines;
mod fork;
mod panics;
mod sides;
#[path = "../util/test_bed.rs"]
mod test_bed;
mod unfinished;
mod unread;
#[path = "../util/wait.rs"]
mod wait;
