//! What the kernel knows about a TCP connection.
//!
//! Old versions of Linux return a shorter structure. gVisor returns a long one, in which nearly all fields are 0, and macOS returns
//! none. So a field that is missing reads as 0, and no method concludes anything from a 0 alone.

use std::{os::fd::AsRawFd, time::Duration};

/// The offsets of fields in Linux's `struct tcp_info`, without their prefix `tcpi_`.
mod field {
    pub(super) const RETRANSMITS: usize = 2;
    pub(super) const PROBES: usize = 3;
    pub(super) const RTO: usize = 8;
    pub(super) const UNACKED: usize = 24;
    pub(super) const LAST_DATA_SENT: usize = 44;
    pub(super) const LAST_DATA_RECV: usize = 52;
    pub(super) const LAST_ACK_RECV: usize = 56;
    pub(super) const BYTES_ACKED: usize = 120;
    pub(super) const SEGS_IN: usize = 140;
    pub(super) const NOTSENT_BYTES: usize = 144;
    pub(super) const MIN_RTT: usize = 148;
    pub(super) const BYTES_SENT: usize = 200;
    pub(super) const BYTES_RETRANS: usize = 208;
    pub(super) const END: usize = 216;
}

/// One reading of `TCP_INFO`.
pub(crate) struct TcpInfo([u8; field::END]);

impl TcpInfo {
    /// Asks the kernel. About any other socket than one of TCP, it knows nothing.
    pub(crate) fn of(socket: &impl AsRawFd) -> Self {
        let mut info = [0; field::END];
        super::read_tcp_info(socket, &mut info);
        Self(info)
    }

    /// Returns true if the peer has certainly acknowledged no byte after the first `known`. Ask this after the end of its stream has
    /// arrived: unlike a reset, that acknowledges everything before it.
    pub(crate) fn nothing_arrived(&self, known: u64, is_accepted: bool) -> bool {
        // Linux counts a client's SYN as one byte. On the other side, only a newer field shows that this one was filled.
        match self.u64(field::BYTES_ACKED) {
            0 => is_accepted && self.u32(field::SEGS_IN) > 0,
            acked => acked <= known + 1,
        }
    }

    /// The socket has sent at least so many bytes, each counted once. Since Linux 4.19, this is exact.
    pub(crate) fn bytes_sent(&self) -> u64 {
        self.u64(field::BYTES_SENT).saturating_sub(self.u64(field::BYTES_RETRANS))
    }

    /// The socket has taken at least so many bytes that it has not sent yet.
    pub(crate) fn bytes_unsent(&self) -> u64 {
        self.u32(field::NOTSENT_BYTES).into()
    }

    /// The peer has acknowledged so many bytes.
    pub(crate) fn bytes_acked(&self) -> Option<u64> {
        self.counts_probes().then(|| self.u64(field::BYTES_ACKED))
    }

    /// The socket has taken at least so many bytes that the peer has not acknowledged.
    pub(crate) fn bytes_held(&self) -> u64 {
        self.bytes_unsent() + self.bytes_sent().saturating_sub(self.u64(field::BYTES_ACKED))
    }

    /// A round trip takes at least so long.
    pub(crate) fn min_rtt(&self) -> Duration {
        match self.u32(field::MIN_RTT) {
            u32::MAX => Duration::ZERO,
            micros => Duration::from_micros(micros.into()),
        }
    }

    /// The socket has had at least so many retransmission timeouts in a row.
    pub(crate) fn retransmissions(&self) -> u8 {
        self.0[field::RETRANSMITS]
    }

    /// How long ago the peer acknowledged anything, if it certainly [owes an answer](Acks::is_owed). A peer that does not read
    /// acknowledges packets all the same.
    ///
    /// gVisor never tells. It reports a growing retransmission timeout, but does so for a paused peer with a closed window too.
    pub(crate) fn unanswered(&self) -> Option<Duration> {
        let acks = self.acks();
        acks.is_owed().then_some(acks.heard)
    }

    /// Returns true if the kernel fills the fields that [`Self::is_probed`] and [`Self::silence`] read.
    pub(crate) fn counts_probes(&self) -> bool {
        self.u32(field::SEGS_IN) > 0
    }

    /// Returns true if no data is under way, and a keepalive probe is unanswered.
    pub(crate) fn is_probed(&self) -> bool {
        let acks = self.acks();
        acks.probes > 0 && !acks.has_unacked_data && self.bytes_unsent() == 0
    }

    /// At least so many probes in a row are unanswered.
    pub(crate) fn probes(&self) -> u8 {
        self.0[field::PROBES]
    }

    /// Neither data nor an acknowledgement has arrived for at least so long.
    pub(crate) fn silence(&self) -> Duration {
        self.acks().heard.min(self.since_data())
    }

    /// No data has arrived for at least so long.
    pub(crate) fn since_data(&self) -> Duration {
        Duration::from_millis(self.u32(field::LAST_DATA_RECV).into())
    }

    fn acks(&self) -> Acks {
        Acks {
            probes: self.0[field::PROBES],
            has_unacked_data: self.u32(field::UNACKED) > 0,
            rto: Duration::from_micros(self.u32(field::RTO).into()),
            heard: Duration::from_millis(self.u32(field::LAST_ACK_RECV).into()),
            said: Duration::from_millis(self.u32(field::LAST_DATA_SENT).into()),
        }
    }

    fn u32(&self, at: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|i| self.0[at + i]))
    }

    fn u64(&self, at: usize) -> u64 {
        u64::from_ne_bytes(std::array::from_fn(|i| self.0[at + i]))
    }
}

/// What the kernel knows about a TCP peer's acknowledgements.
#[derive(Debug, Default)]
struct Acks {
    /// Window probes or keepalive probes since the last acknowledgement.
    probes: u8,
    has_unacked_data: bool,
    /// The retransmission timeout, which each retransmission doubles.
    rto: Duration,
    /// How long ago the last acknowledgement came, and the last data went.
    heard: Duration,
    said: Duration,
}

impl Acks {
    /// The first window probes follow each other faster than Linux answers them (`tcp_invalid_ratelimit`).
    const EARLY_PROBES: Duration = Duration::from_secs(2);
    /// Below this timeout, a lost packet is repeated well within the keepalive's deadline.
    const SHORT_RTO: Duration = Duration::from_secs(1);
    /// Linux's `TCP_RTO_MAX`.
    const MAX_RTO: Duration = Duration::from_secs(120);

    /// Decides if silence is a failure. While the peer's window is closed, the kernel's packets are up to two minutes apart. One of them may
    /// be lost, so it takes two without an answer.
    fn is_owed(&self) -> bool {
        let last_interval = match self.rto {
            rto if rto < Self::SHORT_RTO => Duration::ZERO,
            rto if rto < Self::MAX_RTO => rto / 2,
            rto => rto,
        };
        // The kernel's timers fire up to an eighth late.
        let owes_for_data = self.has_unacked_data && self.heard > self.said + last_interval * 5 / 4;
        owes_for_data || (self.probes >= 2 && self.heard >= Self::EARLY_PROBES)
    }
}

#[cfg(not(any(target_os = "macos", ucrpc_portable)))]
#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net::{Shutdown, TcpListener, TcpStream},
    };

    use super::*;
    use crate::testkit::wait::Wait;

    #[test]
    fn only_a_count_that_the_kernel_has_filled_proves_that_nothing_arrived() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        for is_accepted in [false, true] {
            let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
            let (server, _) = listener.accept().expect("accepts");
            let (mut socket, mut peer) = if is_accepted { (server, client) } else { (client, server) };
            assert!(TcpInfo::of(&socket).nothing_arrived(0, is_accepted));
            assert!(!TcpInfo([0; field::END]).nothing_arrived(0, is_accepted));

            socket.write_all(b"call").expect("writes");
            peer.read_exact(&mut [0; 4]).expect("reads");
            peer.shutdown(Shutdown::Write).expect("connected");
            assert_eq!(socket.read(&mut [0]).expect("the end"), 0);
            let info = TcpInfo::of(&socket);
            assert!(!info.nothing_arrived(0, is_accepted) && info.nothing_arrived(4, is_accepted));
        }
    }

    #[test]
    fn a_peer_with_a_closed_window_may_miss_one_probe_but_not_two() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        let mut socket = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
        let (peer, _) = listener.accept().expect("accepts");
        socket.set_nonblocking(true).expect("a socket");
        while socket.write(&[0; 1 << 16]).is_ok() {}

        let wait = Wait::up_to(Duration::from_secs(100));
        let acks = || TcpInfo::of(&socket).acks();
        let is_slow = |acks: Acks| acks.probes == 0 && acks.said > acks.heard + Duration::from_secs(1);
        wait.blocking("the probes are seconds apart", || is_slow(acks()));
        crate::os::set_min_ttl(&peer, u8::MAX).expect("a limit that drops all");

        wait.blocking("the peer counts as silent", || TcpInfo::of(&socket).unanswered());
        assert!(acks().probes >= 2, "{:?}", acks());
    }

    #[test]
    fn a_peer_may_miss_one_slow_retransmission_but_not_two() {
        let ms = Duration::from_millis;
        let is_owed = |rto, heard| Acks { has_unacked_data: true, rto, heard, ..Acks::default() }.is_owed();
        let timeouts: Vec<_> = (0..14).map(|doublings| ms(204 << doublings).min(Acks::MAX_RTO)).collect();

        for (sent, rto) in timeouts.iter().copied().enumerate().skip(1) {
            assert!(is_owed(rto, timeouts[..sent].iter().sum()), "a lost host, {rto:?}");
            if rto > ms(1000) {
                assert!(!is_owed(rto, timeouts[sent - 1] * 9 / 8), "one loss, {rto:?}");
                assert!(is_owed(rto, timeouts[sent - 1] + timeouts[sent - 2]), "two losses, {rto:?}");
            }
        }
    }
}
