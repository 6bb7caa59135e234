//! The handshake messages of two sides that choose rails. They have an enum of their own, because [`Message`] is public and exhaustive.

use super::{
    Challenge, Decoded, ENVELOPE, Fallback, HelloError, Message, Response,
    codec::{self, Envelope, Fields, Writer, field},
};
use crate::{
    channel::retry::ProcessId,
    rdma::rails::{FEATURE, Link, MAX_PORTS, Port, Ports, Rail},
    wire::text::clip,
};

const PORTS: u8 = 13;
const FAILED: u8 = 14;

/// The longest name of a port, bytes. The kernel allows 63 for a device.
const MAX_NAME: usize = 72;

const NEAR: u8 = 1;
const STAYS_IN_SUBNET: u8 = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RailsMessage {
    /// The client's answer to the Challenge, and the server's answer to that. Ends with a MAC.
    Ports(Ports),
    /// A Response, which begins the next attempt. Ends with a MAC.
    Attempt(Response, Vec<Rail>),
    /// The server has given an attempt up. They count from 1, and 0 stands for the exchange of ports.
    Failed {
        attempt: u8,
        obstacle: Obstacle,
        reason: Fallback,
    },
    Other(Message),
}

/// What a failure says about other paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// No path will work.
    Everywhere,
    /// This side has no worker for its ports of the path.
    NoWorker,
    /// This side cannot resolve the peer's address.
    Unresolved,
    /// The endpoint has failed.
    Endpoint,
}

impl RailsMessage {
    pub fn encode(&self) -> Vec<u8> {
        let mut out;
        match self {
            Self::Ports(ports) => {
                let list: Vec<_> = ports.list.iter().flat_map(encode_port).collect();
                out = Writer::new(PORTS);
                out.field(field::PORTS, &[&[ports.width], &ports.turn.to_le_bytes(), &list]);

                let managers: Vec<_> = ports.list.iter().flat_map(|port| port.sm_lid.to_le_bytes()).collect();
                out.field(field::HINTS, &[&ports.dormant_rate.to_le_bytes(), &managers]);
            }
            Self::Attempt(response, rails) => {
                let rails: Vec<_> = rails.iter().flat_map(|rail| [rail.client as u8, rail.server as u8]).collect();
                out = Writer(codec::encode(&Message::Response(response.clone())));
                out.field(field::RAILS, &[&rails]);
            }
            Self::Failed { attempt, obstacle, reason } => {
                out = Writer::new(FAILED);
                out.field(field::OBSTACLE, &[&[*attempt, *obstacle as u8]]);
                out.reason(reason.code, &reason.text);
            }
            Self::Other(message) => return codec::encode(message),
        }
        out.finish()
    }

    /// Returns the first message and its length, or `None` if it is incomplete.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Self, usize)>, HelloError> {
        let Envelope::Whole(kind, fields) = codec::envelope(bytes, |kind| kind <= FAILED)? else { return Ok(None) };
        let len = ENVELOPE + fields.len();
        let fields = Fields::parse(fields)?;

        let message = match kind {
            PORTS => {
                let mut ports = decode_ports(fields.need(field::PORTS)?)?;
                if let Some(hints) = fields.get(field::HINTS) {
                    decode_hints(hints, &mut ports)?;
                }
                Self::Ports(ports)
            }
            FAILED => {
                let [attempt, obstacle] = fields.array(field::OBSTACLE)?;
                let obstacle = match obstacle {
                    1 => Obstacle::NoWorker,
                    2 => Obstacle::Unresolved,
                    3 => Obstacle::Endpoint,
                    _ => Obstacle::Everywhere,
                };
                let (code, text) = fields.reason()?.ok_or(HelloError::Missing(field::REASON))?;
                Self::Failed { attempt, obstacle, reason: Fallback { code, text } }
            }
            _ => match codec::decode(bytes)? {
                Decoded::Message(Message::Response(response), _) => {
                    Self::Attempt(response, decode_rails(fields.need(field::RAILS)?)?)
                }
                Decoded::Message(message, _) => Self::Other(message),
                Decoded::NeedMore(_) => return Ok(None),
            },
        };
        Ok(Some((message, len)))
    }
}

/// Encodes a Challenge which says that the server chooses rails, too.
pub fn confirming(challenge: Challenge) -> Vec<u8> {
    let mut out = Writer(codec::encode(&Message::Challenge(challenge)));
    out.field(field::SUPPORTED_FEATURES, &[&FEATURE.to_le_bytes()]);
    out.finish()
}

/// Returns true if these are the bytes of such a Challenge.
pub fn is_confirming(challenge: &[u8]) -> bool {
    let fields = Fields::parse(challenge.get(ENVELOPE..).unwrap_or_default());
    let features = fields.and_then(|fields| fields.array(field::SUPPORTED_FEATURES));
    features.is_ok_and(|features| u64::from_le_bytes(features) & FEATURE != 0)
}

/// Adds the server's process to its encoded answer to a hello.
pub fn with_process(answer: Vec<u8>, process: ProcessId) -> Vec<u8> {
    let mut out = Writer(answer);
    out.field(field::PROCESS, &[&process.0.to_le_bytes()]);
    out.finish()
}

pub fn process_of(answer: &[u8]) -> Option<ProcessId> {
    let fields = Fields::parse(answer.get(ENVELOPE..)?).ok()?;
    Some(ProcessId(u64::from_le_bytes(fields.array(field::PROCESS).ok()?)))
}

fn encode_port(port: &Port) -> Vec<u8> {
    let name = clip(&port.name, MAX_NAME).as_bytes();
    let flags = u8::from(port.is_near) * NEAR + u8::from(port.stays_in_subnet) * STAYS_IN_SUBNET;
    let [r0, r1] = port.rate.to_le_bytes();
    [&port.gid.octets()[..], &[port.prefix, port.link as u8, r0, r1, port.numa_node, flags, name.len() as u8], name]
        .concat()
}

fn decode_ports(value: &[u8]) -> Result<Ports, HelloError> {
    let wrong = HelloError::FieldLength { field: field::PORTS, len: value.len() };
    let (&[width, turn @ ..], mut rest) = value.split_first_chunk::<3>().ok_or(wrong)?;
    let mut list = Vec::new();

    while list.is_empty() || !rest.is_empty() {
        let (&[gid @ .., prefix, link, r0, r1, numa_node, flags, len], after) =
            rest.split_first_chunk::<23>().ok_or(wrong)?;
        let (name, after) = after.split_at_checked(len.into()).ok_or(wrong)?;
        if list.len() == MAX_PORTS || name.len() > MAX_NAME {
            return Err(wrong);
        }

        list.push(Port {
            name: codec::text(field::PORTS, name)?,
            link: match link {
                0 => Link::InfiniBand,
                1 => Link::RoceV1,
                2 => Link::RoceV2,
                value => return Err(HelloError::Value { field: field::PORTS, value }),
            },
            gid: gid.into(),
            prefix,
            rate: u16::from_le_bytes([r0, r1]),
            sm_lid: 0,
            numa_node,
            is_near: flags & NEAR != 0,
            stays_in_subnet: flags & STAYS_IN_SUBNET != 0,
        });
        rest = after;
    }
    Ok(Ports { list, dormant_rate: 0, width, turn: u16::from_le_bytes(turn) })
}

fn decode_hints(value: &[u8], ports: &mut Ports) -> Result<(), HelloError> {
    if value.len() != 2 + 2 * ports.list.len() {
        return Err(HelloError::FieldLength { field: field::HINTS, len: value.len() });
    }

    let number = |index: usize| u16::from_le_bytes([value[2 * index], value[2 * index + 1]]);
    ports.dormant_rate = number(0);
    for (index, port) in ports.list.iter_mut().enumerate() {
        port.sm_lid = number(1 + index);
    }
    Ok(())
}

fn decode_rails(value: &[u8]) -> Result<Vec<Rail>, HelloError> {
    let (pairs, rest) = value.as_chunks();
    if pairs.len() > MAX_PORTS || !rest.is_empty() {
        return Err(HelloError::FieldLength { field: field::RAILS, len: value.len() });
    }
    Ok(pairs.iter().map(|&[client, server]| Rail { client: client.into(), server: server.into() }).collect())
}

/// For fuzzing: decodes a message, and ranks the paths if it has ports. Returns whether it is valid.
pub fn check(bytes: &[u8]) -> bool {
    let Ok(Some((message, _))) = RailsMessage::decode(bytes) else { return false };
    let again = message.encode();
    assert_eq!(RailsMessage::decode(&again), Ok(Some((message.clone(), again.len()))));

    if let RailsMessage::Ports(server) = message {
        let mut client = server.clone();
        client.list.drain(..server.list.len() / 3);
        let topology = crate::rdma::rails::Topology { client, server };
        assert!(topology.paths().iter().all(|path| topology.allows(&path.rails)));
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Lanes, handshake::hello::UcxInfo, rdma::rails::tests::draw_host};

    #[test]
    fn messages_are_read_back_and_changed_ones_cause_no_panic() {
        let obstacles = [Obstacle::Everywhere, Obstacle::NoWorker, Obstacle::Unresolved, Obstacle::Endpoint];
        for seed in 0..300 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let ucx = UcxInfo { version: (1, 22, 0), fingerprint: seed, settings: "s".into(), worker_address: vec![7] };
            let rails = (0..rng.usize(..4)).map(|client| Rail { client, server: rng.usize(..MAX_PORTS) }).collect();
            let reason = Fallback { code: rng.u16(..), text: "why".into() };

            for message in [
                RailsMessage::Ports(draw_host(&mut rng, 1, &[0, 2, 6]).0),
                RailsMessage::Attempt(Response { ucx, least_endpoint: None }, rails),
                RailsMessage::Failed { attempt: rng.u8(..), obstacle: obstacles[rng.usize(..4)], reason },
            ] {
                let mut bytes = message.encode();
                let len = bytes.len();
                assert_eq!(RailsMessage::decode(&bytes), Ok(Some((message, len))), "seed {seed}");
                assert_eq!(RailsMessage::decode(&bytes[..rng.usize(..len)]), Ok(None), "seed {seed}");

                for _ in 0..4 {
                    bytes[rng.usize(..len)] = rng.u8(..);
                    check(&bytes);
                }
            }
        }
    }

    #[test]
    fn the_number_of_ports_is_limited() {
        let (mut ports, _) = draw_host(&mut fastrand::Rng::with_seed(1), 1, &[2]);
        let port = Port { name: "x".repeat(MAX_NAME), ..ports.list[0].clone() };
        for (count, is_valid) in [(0, false), (MAX_PORTS, true), (MAX_PORTS + 1, false)] {
            ports.list = vec![port.clone(); count];
            assert_eq!(check(&codec::with_mac(RailsMessage::Ports(ports.clone()).encode())), is_valid, "{count}");
        }
    }

    #[test]
    fn a_confirming_challenge_is_an_ordinary_one_too() {
        let challenge = Challenge { nonce: [7; 32], lanes: Lanes::Rdma, open: false };
        let bytes = with_process(confirming(challenge.clone()), ProcessId(5));
        let plain = Message::Challenge(challenge);

        assert_eq!([process_of(&bytes), process_of(&codec::encode(&plain))], [Some(ProcessId(5)), None]);
        assert!(is_confirming(&bytes) && !is_confirming(&codec::encode(&plain)));
        assert_eq!(codec::decode(&bytes), Ok(Decoded::Message(plain, bytes.len())));
    }
}
