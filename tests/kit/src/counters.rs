//! The counters of an RDMA device.

/// Reads a counter of the first device: Soft-RoCE's in a guest, or the simulated card.
pub fn device_counter(name: &str) -> u64 {
    let device = if std::env::var_os("CARD_FABRIC").is_some() { "sim0" } else { "rxe0" };
    let path = format!("/sys/class/infiniband/{device}/ports/1/hw_counters/{name}");
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{path}: {e}"));
    text.trim().parse().expect("a number")
}

/// The counters of that device.
#[derive(Debug, Clone, Copy)]
pub struct Counters {
    /// Packets of any kind.
    pub packets: u64,
    /// Send operations, without RDMA reads and writes.
    pub sends: u64,
}

impl Counters {
    pub fn now() -> Self {
        // The kernel's numbers may be 10 ms old (`hw_counters/lifespan`).
        std::thread::sleep(std::time::Duration::from_millis(30));
        Self { packets: device_counter("sent_pkts"), sends: device_counter("rdma_sends") }
    }

    pub fn since(self, before: Self) -> Self {
        Self { packets: self.packets - before.packets, sends: self.sends - before.sends }
    }

    /// Checks that bodies of a megabyte were moved by RDMA read, or else by sends. A megabyte always takes 256 packets
    /// or more. Sent as messages, it takes a send for every 8 KiB. If the receiver reads it, there are only sends for
    /// the announcement, the answer, and credit.
    pub fn check_megabytes(self, count: u64, by_read: bool) {
        assert!(self.packets >= count * 256, "{self:?}");
        if by_read {
            assert!(self.sends <= count * 16, "not by rdma read: {self:?}");
        } else {
            // UD has no RDMA read. So the check above would fail here, as it should.
            assert!(self.sends >= count * 128, "{self:?}");
        }
    }
}
