//! Moves what a silent peer holds out of the receive quota.
//!
//! A read needs nothing of the peer's process, but waits behind sends that the peer does not take, and UCX cannot cancel it. A server
//! also reads no requests while its responses back up. Both would keep the memory of other connections for as long as a pause lasts.

use std::time::{Duration, Instant};

use crate::{Error, ErrorKind, Pool, Result, memory::SetAside};

/// A connection that waits for its peer counts as silent after so long without progress. With the default keepalive, that is known
/// before other connections give up waiting for memory. A wrong guess only lets the pool hold more for a while.
const SILENT_AFTER: Duration = Duration::from_millis(250);

/// What the connection's timer has found.
pub(super) struct Sample {
    /// The peer owes an answer, or the bytes of a fetch.
    pub(super) is_waiting: bool,
    pub(super) is_paused: bool,
    /// It changes whenever something has arrived.
    pub(super) progress: u64,
    /// The bytes of the peer's frames in our memory.
    pub(super) held: u64,
}

#[derive(Default)]
pub(super) enum Silence {
    #[default]
    None,
    Suspected {
        since: Instant,
        progress: u64,
    },
    Confirmed {
        progress: u64,
        memory: SetAside,
        /// The pool's count of refusals at the last sample.
        refused: u64,
    },
}

impl Silence {
    /// # Errors
    /// Silent peers hold more than they may, others lack that memory, and this peer is one of them.
    pub(super) fn on_sample(&mut self, pool: &Pool, sample: &Sample, now: Instant) -> Result<()> {
        match self {
            _ if !sample.is_waiting || sample.held == 0 => *self = Self::None,
            Self::Suspected { since, progress } if *progress == sample.progress => {
                if now.saturating_duration_since(*since) >= SILENT_AFTER {
                    let (memory, refused) = (SetAside::new(pool, sample.held), pool.stats().refused);
                    *self = Self::Confirmed { progress: sample.progress, memory, refused };
                }
            }
            Self::Confirmed { progress, memory, refused } if *progress == sample.progress => {
                memory.resize(sample.held);
                let others_wait = std::mem::replace(refused, pool.stats().refused) != *refused;
                if sample.is_paused && others_wait && memory.is_beyond_bound() {
                    let text = "the peer is paused, silent peers hold more than a second `PoolConfig::receive_quota`, and other \
                                connections wait for that memory";
                    return Err(Error::new(ErrorKind::TimedOut, text));
                }
            }
            _ => *self = Self::Suspected { since: now, progress: sample.progress },
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PoolBuf, PoolConfig, Purpose};

    const QUOTA: usize = 1 << 20;

    /// A paused peer whose fetch has got the whole quota.
    fn paused(pool: &Pool) -> (Silence, PoolBuf) {
        let (mut silence, buf) = (Silence::None, pool.get(QUOTA, Purpose::Receive).expect("the quota is free"));
        for _ in 0..2 {
            sample(&mut silence, pool, 0).expect("it may stay");
        }
        (silence, buf)
    }

    fn sample(silence: &mut Silence, pool: &Pool, progress: u64) -> Result<()> {
        let now = if let Silence::Suspected { since, .. } = silence { *since + SILENT_AFTER } else { Instant::now() };
        silence.on_sample(pool, &Sample { is_waiting: true, is_paused: true, progress, held: QUOTA as u64 }, now)
    }

    #[test]
    fn silent_peers_have_a_quota_of_their_own() {
        let pool = Pool::new(&PoolConfig::default().receive_quota(QUOTA as u64));
        let has_room = |len| pool.get(len, Purpose::Receive).is_ok();

        let (mut first, _held) = paused(&pool);
        assert!(has_room(QUOTA) && !has_room(QUOTA + 1));
        let (mut second, held) = paused(&pool);
        sample(&mut second, &pool, 0).expect("nobody lacks memory");

        assert!(!has_room(QUOTA));
        sample(&mut first, &pool, 0).expect("it is within the bound");
        sample(&mut second, &pool, 0).expect_err("it is beyond the bound");
        drop((second, held));
        assert!(has_room(QUOTA));

        sample(&mut first, &pool, 1).expect("it is back");
        assert!(!has_room(1), "its frame counts again");
    }
}
