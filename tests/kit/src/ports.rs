//! Ports for a server that can't ask for any port, or that must get the same one again.

use std::sync::atomic::{AtomicU32, Ordering};

/// A port that is free on 127.0.0.1, and that this process has not returned before. It is below the range from which Linux
/// serves those who ask for any port, so no other test gets it before the caller's server listens.
pub fn free_port() -> u16 {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 10_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Processes that run at the same time begin far apart.
    let start = std::process::id() % COUNT * 3821;
    let mut ports = (0..COUNT).map(|_| (FIRST + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT) as u16);
    ports.find(|port| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok()).expect("a free port")
}
