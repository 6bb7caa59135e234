//! The active messages that prove a path.
//!
//! The client sends one for each [`Step`], and the server sends its payload back. The step that gets no answer tells what is wrong.
//!
//! ```text
//! 4 magic "UCRP" | u32 conn | u32 generation | u8 attempt | u8 step
//! ```

/// Its first byte is no kind of frame.
const MAGIC: [u8; 4] = *b"UCRP";

const LEN: usize = 14;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// It has no payload, and connects the endpoints.
    Short,
    /// It is eager, and fills a packet of the largest MTU.
    Full,
    /// It is a rendezvous, and long enough for UCX to read a part over each rail.
    Read,
}

impl Step {
    const ALL: [Self; 3] = [Self::Short, Self::Full, Self::Read];

    pub fn next(self) -> Option<Self> {
        Self::ALL.get(self as usize + 1).copied()
    }

    pub fn payload_len(self) -> usize {
        match self {
            Self::Short => 0,
            Self::Full => 6 << 10,
            Self::Read => 256 << 10,
        }
    }
}

/// The header of such a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// The receiver's id of the connection.
    pub conn: u32,
    pub generation: u32,
    /// Messages over a path that was given up may still arrive.
    pub attempt: u8,
    pub step: Step,
}

impl Probe {
    pub fn encode(self) -> Vec<u8> {
        [&MAGIC[..], &self.conn.to_le_bytes(), &self.generation.to_le_bytes(), &[self.attempt, self.step as u8]]
            .concat()
    }

    #[inline]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [magic @ .., c0, c1, c2, c3, g0, g1, g2, g3, attempt, step] = <[u8; LEN]>::try_from(bytes).ok()?;
        (magic == MAGIC).then_some(Self {
            conn: u32::from_le_bytes([c0, c1, c2, c3]),
            generation: u32::from_le_bytes([g0, g1, g2, g3]),
            attempt,
            step: *Step::ALL.get(usize::from(step))?,
        })
    }
}

/// What is wrong with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The kernel finds no link-layer address for the peer's port.
    Unresolved,
    /// This step got no answer.
    Lost(Step),
    /// A payload came back with other bytes.
    Corrupt,
}

impl Fault {
    /// Returns true if nothing at all has passed, as between separate networks.
    pub(crate) fn is_total(self) -> bool {
        matches!(self, Self::Unresolved | Self::Lost(Step::Short))
    }

    /// Says what has happened `between` some ports, and what the likely cause is.
    pub fn explain(self, between: &str) -> String {
        let (symptom, advice) = match self {
            Self::Unresolved => ("there is no route or no answer to arp", "check their addresses and routes"),
            Self::Lost(Step::Short) => {
                ("no packet passes", "if they belong to one network, check its switches and firewalls")
            }
            Self::Lost(Step::Full) => {
                ("full packets are lost", "if that lasts, check the mtu of the ports and the switches")
            }
            Self::Lost(Step::Read) => ("rdma reads fail", "check each rail's mtu, cables and flow control"),
            Self::Corrupt => ("bytes change", "check the cards and their drivers"),
        };
        format!("{symptom} {between}: {advice}")
    }
}
