//! Authenticates orders and replies with the cluster key. It does no I/O.
//!
//! An order quotes a recent challenge of one agent, so no other agent accepts it, and this one accepts it only once. A reply is bound
//! to its order. The agent keeps nothing for a peer that has not proved the key.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use ucrpc::{Status, transport::ClusterKey};

use super::protocol::{Challenge, SignedOrder, SignedReply};

/// How long a challenge is valid, milliseconds.
const VALID_MS: u64 = 60_000;

/// An agent's memory of the orders that it has accepted.
pub(super) struct Guard {
    agent: u64,
    /// The time of the challenge and the nonce, for challenges that are still valid.
    accepted: BTreeSet<(u64, u64)>,
}

impl Guard {
    pub(super) fn new(agent: u64) -> Self {
        Self { agent, accepted: BTreeSet::new() }
    }

    pub(super) fn challenge(&self, uptime: Duration) -> Challenge {
        Challenge { agent: self.agent, uptime_ms: uptime.as_millis() as u64 }
    }

    pub(super) fn admit(&mut self, key: &ClusterKey, order: &SignedOrder, uptime: Duration) -> Result<(), Status> {
        if order_mac(key, order).verify_slice(&order.mac).is_err() {
            return Err(Status::unauthenticated("the cluster keys differ"));
        }

        let now = uptime.as_millis() as u64;
        let oldest = now.saturating_sub(VALID_MS);
        self.accepted = self.accepted.split_off(&(oldest, 0));

        let challenge = order.challenge.unwrap_or_default();
        let is_valid = challenge.agent == self.agent && (oldest..=now).contains(&challenge.uptime_ms);
        if !is_valid || !self.accepted.insert((challenge.uptime_ms, order.nonce)) {
            return Err(Status::permission_denied("the order is too old, repeated, or meant for another agent"));
        }
        Ok(())
    }
}

pub(super) fn sign_order(key: &ClusterKey, challenge: Challenge, nonce: u64, json: Bytes) -> SignedOrder {
    let mut order = SignedOrder { challenge: Some(challenge), nonce, json, mac: Bytes::new() };
    order.mac = finish(order_mac(key, &order));
    order
}

pub(super) fn sign_reply(key: &ClusterKey, order: &SignedOrder, json: Bytes) -> SignedReply {
    SignedReply { mac: finish(reply_mac(key, order, &json)), json }
}

/// Returns true if a holder of the key has made this reply to this order.
pub(super) fn is_genuine(key: &ClusterKey, order: &SignedOrder, reply: &SignedReply) -> bool {
    reply_mac(key, order, &reply.json).verify_slice(&reply.mac).is_ok()
}

fn order_mac(key: &ClusterKey, order: &SignedOrder) -> Hmac<Sha256> {
    let challenge = order.challenge.unwrap_or_default();
    let mut mac = start(key, "ucrpc fabric order");
    for number in [challenge.agent, challenge.uptime_ms, order.nonce] {
        mac.update(&number.to_le_bytes());
    }
    mac.chain_update(&order.json)
}

fn reply_mac(key: &ClusterKey, order: &SignedOrder, json: &[u8]) -> Hmac<Sha256> {
    start(key, "ucrpc fabric reply").chain_update(&order.mac).chain_update(json)
}

fn start(key: &ClusterKey, purpose: &str) -> Hmac<Sha256> {
    let mac = Hmac::<Sha256>::new_from_slice(key.to_hex().as_bytes()).expect("HMAC takes keys of any length");
    mac.chain_update(purpose)
}

fn finish(mac: Hmac<Sha256>) -> Bytes {
    Bytes::copy_from_slice(&mac.finalize().into_bytes())
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    const KEY: ClusterKey = ClusterKey::new([1; 32]);
    const OTHER_KEY: ClusterKey = ClusterKey::new([2; 32]);
    const NOW: Duration = Duration::from_secs(100);

    fn order(key: &ClusterKey, nonce: u64) -> SignedOrder {
        sign_order(key, Guard::new(7).challenge(NOW), nonce, "order".into())
    }

    #[test]
    fn an_order_counts_once_at_one_agent_for_a_minute() {
        let mut guard = Guard::new(7);
        assert!(guard.admit(&KEY, &order(&OTHER_KEY, 1), NOW).is_err());
        assert!(guard.admit(&KEY, &order(&KEY, 1), NOW / 2).is_err());
        assert!(Guard::new(8).admit(&KEY, &order(&KEY, 1), NOW).is_err());

        assert!(guard.admit(&KEY, &order(&KEY, 1), NOW).is_ok());
        for later in [0, 60, 61] {
            assert!(guard.admit(&KEY, &order(&KEY, 1), NOW + Duration::from_secs(later)).is_err());
        }
        assert!(guard.accepted.is_empty());
    }

    #[test]
    fn thousands_of_slow_ranks_can_join_with_one_challenge() {
        let mut guard = Guard::new(7);
        for rank in 0..4096 {
            assert!(guard.admit(&KEY, &order(&KEY, rank), NOW + Duration::from_secs(60)).is_ok());
        }
    }

    #[test]
    fn no_bit_of_an_order_can_be_changed() {
        let encoded = order(&KEY, 1).encode_to_vec();
        let mut guard = Guard::new(7);
        for bit in 0..encoded.len() * 8 {
            let mut changed = encoded.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            if let Ok(changed) = SignedOrder::decode(&changed[..]) {
                assert!(guard.admit(&KEY, &changed, NOW).is_err(), "bit {bit}");
            }
        }
        assert!(guard.accepted.is_empty());
    }

    #[test]
    fn a_reply_needs_the_key_and_fits_one_order() {
        let asked = order(&KEY, 1);
        let reply = sign_reply(&KEY, &asked, "reply".into());
        assert!(is_genuine(&KEY, &asked, &reply));

        assert!(!is_genuine(&KEY, &order(&KEY, 2), &reply));
        assert!(!is_genuine(&KEY, &asked, &sign_reply(&OTHER_KEY, &asked, "reply".into())));
        assert!(!is_genuine(&KEY, &asked, &SignedReply { json: "other".into(), ..reply }));
    }
}
