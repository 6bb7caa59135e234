//! Carries packets between two hosts, with a delay, a rate, and a cap for each flow. Its queues have no limit, so it loses nothing.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::{Read, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use crate::host::MTU;

/// The link moves packets so many times in a round trip, which lengthens that by a few of these steps.
const STEPS: u32 = 100;

#[derive(Clone, Copy)]
pub(crate) struct Network {
    pub(crate) round_trip: Duration,
    /// Bytes a second in each direction, of all flows together and of each one.
    pub(crate) rate: f64,
    pub(crate) flow_rate: f64,
    /// The limit for a socket's buffers, if it is not the kernel's.
    pub(crate) buffers: Option<u32>,
}

/// Runs until it is dropped.
pub(crate) struct Link {
    _running: mpsc::Sender<()>,
}

impl Link {
    pub(crate) fn start(network: Network, [left, right]: [File; 2]) -> Self {
        let (running, dropped) = mpsc::channel();
        thread::spawn(move || {
            let mut there = Direction::default();
            let mut back = Direction::default();
            let mut buffer = vec![0; MTU];
            while dropped.recv_timeout(network.round_trip / STEPS) == Err(RecvTimeoutError::Timeout) {
                there.step(network, &left, &right, &mut buffer);
                back.step(network, &right, &left, &mut buffer);
            }
        });
        Self { _running: running }
    }
}

/// Packets in order, each with the time at which its last byte has left.
#[derive(Default)]
struct Queue(VecDeque<(Instant, Vec<u8>)>);

impl Queue {
    fn push(&mut self, packet: Vec<u8>, earliest: Instant, rate: f64) {
        let start = self.0.back().map_or(earliest, |(last, _)| earliest.max(*last));
        self.0.push_back((start + Duration::from_secs_f64(packet.len() as f64 / rate), packet));
    }

    fn pop(&mut self, now: Instant) -> Option<(Instant, Vec<u8>)> {
        self.0.front().filter(|(due, _)| *due <= now)?;
        self.0.pop_front()
    }
}

#[derive(Default)]
struct Direction {
    flows: HashMap<[u8; 4], Queue>,
    shared: Queue,
}

impl Direction {
    fn step(&mut self, network: Network, mut from: &File, mut to: &File, buffer: &mut [u8]) {
        while let Ok(len) = from.read(buffer) {
            if let Some(flow) = tcp_ports(&buffer[..len]) {
                self.flows.entry(flow).or_default().push(buffer[..len].to_vec(), Instant::now(), network.flow_rate);
            }
        }

        let now = Instant::now();
        let mut passed: Vec<_> =
            self.flows.values_mut().flat_map(|flow| std::iter::from_fn(|| flow.pop(now))).collect();
        passed.sort_by_key(|(at, _)| *at);
        for (at, packet) in passed {
            self.shared.push(packet, at + network.round_trip / 2, network.rate);
        }

        while let Some((_, packet)) = self.shared.pop(now) {
            to.write_all(&packet).expect("a tun device takes every packet");
        }
    }
}

/// The two ports of a TCP segment in IPv4.
fn tcp_ports(packet: &[u8]) -> Option<[u8; 4]> {
    let (first, protocol) = (*packet.first()?, *packet.get(9)?);
    let segment = packet.get(4 * usize::from(first & 15)..)?;
    segment.first_chunk().copied().filter(|_| first >> 4 == 4 && i32::from(protocol) == libc::IPPROTO_TCP)
}
