//! Asks the sockets of a silent peer whether it is paused or lost. `proto/pause.rs` judges the answers.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use crate::{
    Result,
    link::{Link, core::ConnCore, io::Io},
    os::TcpInfo,
    proto::{connection::PROBE, hello::Message, pause::Sign},
    tcp::Stream,
};

impl Link {
    /// Looks at the peer if it owes an answer and a look is due.
    ///
    /// # Errors
    /// The peer is given up.
    pub(crate) fn look_at_peer(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        let now = io.now;
        if let Some(step) = core.proto.look_due(now) {
            let sign = self.sign(core, io, step)?;
            let is_fetching = matches!(self, Self::Ucx(link) if link.fetches > 0);
            core.proto.on_look(now, sign, is_fetching || !core.queue.is_empty() || self.all_sent().is_none())?;
        }
        core.publish_pause();
        Ok(())
    }

    fn sign(&mut self, core: &mut ConnCore, io: &mut Io, step: Duration) -> Result<Sign> {
        Ok(match self {
            Self::Tcp(link) => core.sign_of_kernel(&link.stream, step),
            Self::Ucx(link) if core.proto.begin_probe() => {
                link.say(&Message::Ping(PROBE))?;
                // If its card has acknowledged the PING, the path works. The PONG then waits behind the messages of other peers.
                if link.may_have_path(io) { Sign::Paused } else { Sign::Runs }
            }
            Self::Ucx(link) => core.sign_of_kernel(&link.stream, step),
            // The kernel closes the Unix socket of a process that has ended.
            Self::Shm(_) => Sign::Paused,
            Self::Cm(_) => Sign::Unreachable,
        })
    }
}

impl ConnCore {
    fn sign_of_kernel(&mut self, stream: &Stream, step: Duration) -> Sign {
        if TcpInfo::of(stream).unanswered().is_some_and(|silence| silence >= step) {
            return Sign::Unreachable;
        }
        // More PINGs would only fill the peer's socket. The kernel's probes need no room, and show whether its host stays.
        if !std::mem::replace(&mut self.is_probed_by_kernel, true) {
            self.watch_by_kernel(stream);
        }
        Sign::Paused
    }

    /// Turns on the kernel's keepalive, for a peer that sends no heartbeats.
    pub(crate) fn watch_by_kernel(&self, stream: &Stream) {
        let Some(keepalive) = self.config.keepalive else { return };
        if let Err(error) = stream.set_keepalive(&keepalive) {
            log!(warn, %error, "the kernel's keepalive cannot be set");
        }
    }

    /// Tells the log and the connection's protocol when a pause begins or ends.
    fn publish_pause(&self) {
        let is_paused = self.proto.is_peer_paused();
        if self.shared.is_peer_paused.swap(is_paused, Relaxed) != is_paused {
            let text = if is_paused { "the peer is paused or busy: the connection waits" } else { "the peer is back" };
            log!(info, peer = self.remote(), connection = ?self.key, "{text}");
            self.wake_task();
        }
    }
}
