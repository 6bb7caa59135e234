//! Encodes fallback reasons for the peer.
//!
//! A reason is sent as a code and a text. The sender writes it from its own point of view, and the receiver converts it
//! to its own: "here" for one side is "there" for the other.

use crate::{FallbackReason, handshake::hello::MAX_TEXT, wire::text::clip};

/// Separates the sender's and the receiver's part of a text.
const HALVES: char = '\n';

/// How a peer without UCX explains that. These words allow the reason to be recognised when it is sent back.
const SWITCHED_OFF: &str = "switched off: ";
const NO_LIBRARY: &str = "no library: ";
const NO_DEVICE: &str = "no rdma: ";

/// How to encode and decode one kind of reason.
struct Row {
    code: u16,
    /// Returns the text if the reason is of this kind.
    say: fn(&FallbackReason) -> Option<String>,
    /// Converts the text to the receiver's point of view.
    hear: fn(&str) -> FallbackReason,
}

/// The encoding of each code. A number is never reused for another reason.
const TABLE: [Row; 11] = [
    Row {
        code: 1,
        say: |reason| match reason {
            FallbackReason::Disabled(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| FallbackReason::PeerHasNone(format!("{SWITCHED_OFF}{text}").into()),
    },
    Row {
        code: 2,
        say: |reason| match reason {
            FallbackReason::NoLibrary(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| FallbackReason::PeerHasNone(format!("{NO_LIBRARY}{text}").into()),
    },
    Row {
        code: 3,
        say: |reason| match reason {
            FallbackReason::PeerHasNone(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| {
            if let Some(text) = text.strip_prefix(NO_LIBRARY) {
                FallbackReason::NoLibrary(text.to_owned().into())
            } else if let Some(text) = text.strip_prefix(NO_DEVICE) {
                FallbackReason::NoDevice(text.to_owned().into())
            } else {
                FallbackReason::Disabled(text.trim_prefix(SWITCHED_OFF).to_owned().into())
            }
        },
    },
    Row {
        code: 4,
        say: |reason| match reason {
            FallbackReason::VersionMismatch { ours, theirs } => Some(join(ours, theirs)),
            _ => None,
        },
        hear: |text| {
            let (theirs, ours) = split(text);
            FallbackReason::VersionMismatch { ours, theirs }
        },
    },
    Row {
        code: 5,
        say: |reason| match reason {
            FallbackReason::SettingsMismatch { ours, theirs } => Some(join(ours, theirs)),
            _ => None,
        },
        hear: |text| {
            let (theirs, ours) = split(text);
            FallbackReason::SettingsMismatch { ours, theirs }
        },
    },
    Row {
        code: 6,
        say: |reason| match reason {
            FallbackReason::Unreachable(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| FallbackReason::Unreachable(text.to_owned().into()),
    },
    Row {
        code: 7,
        say: |reason| match reason {
            FallbackReason::ProofTimedOut(ms) => Some(ms.to_string()),
            _ => None,
        },
        hear: |text| match text.parse() {
            Ok(ms) => FallbackReason::ProofTimedOut(ms),
            Err(_) => FallbackReason::Failed("the proof timed out".into()),
        },
    },
    Row {
        code: FAILED,
        say: |reason| match reason {
            FallbackReason::Failed(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| FallbackReason::Failed(text.to_owned().into()),
    },
    Row {
        code: 9,
        say: |reason| match reason {
            FallbackReason::NoDevice(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| FallbackReason::PeerHasNone(format!("{NO_DEVICE}{text}").into()),
    },
    Row {
        code: 10,
        say: |reason| match reason {
            FallbackReason::Untrusted(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| FallbackReason::Untrusted(text.to_owned().into()),
    },
    Row {
        code: 11,
        say: |reason| match reason {
            FallbackReason::NoSharedMemory(text) => Some(text.to_string()),
            _ => None,
        },
        hear: |text| FallbackReason::NoSharedMemory(text.to_owned().into()),
    },
];

const FAILED: u16 = 8;

/// Begins the text of a [`FallbackReason::NoSharedMemory`] that may pass.
pub const FOR_NOW: &str = "for now, ";

/// Whether a new connection may be faster in a while, because one side only lacks something at the moment.
pub fn may_pass(reason: &FallbackReason) -> bool {
    matches!(reason, FallbackReason::NoSharedMemory(text) if text.starts_with(FOR_NOW))
}

/// Returns the code and the text that describe this side's `reason` to the peer.
pub fn to_wire(reason: &FallbackReason) -> (u16, String) {
    let said = TABLE.iter().find_map(|row| (row.say)(reason).map(|text| (row.code, text)));
    let (code, text) = said.unwrap_or_else(|| (FAILED, reason.to_string()));
    (code, clip(&text, MAX_TEXT).to_owned())
}

/// Converts a peer's code and text to this side's point of view. Unknown codes become [`FallbackReason::Failed`].
pub fn from_wire(code: u16, text: &str) -> FallbackReason {
    match TABLE.iter().find(|row| row.code == code) {
        Some(row) => (row.hear)(text),
        None => FallbackReason::Failed(format!("the peer gave reason {code}: {text}").into()),
    }
}

/// Converts a reason to the other side's point of view.
pub fn mirror(reason: &FallbackReason) -> FallbackReason {
    let (code, text) = to_wire(reason);
    from_wire(code, &text)
}

fn join(ours: &str, theirs: &str) -> String {
    let half = |text: &str| clip(text, MAX_TEXT / 2 - 1).replace(HALVES, " ");
    format!("{}{HALVES}{}", half(ours), half(theirs))
}

fn split(text: &str) -> (String, String) {
    let (ours, theirs) = text.split_once(HALVES).unwrap_or((text, "unknown"));
    (ours.to_owned(), theirs.to_owned())
}
