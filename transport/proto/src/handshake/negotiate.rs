//! Decides which transport two sides use, and why not another.
//!
//! # Which UCX versions work together
//!
//! Only versions with the same `major.minor`. UCX does not promise that different versions understand each other, and
//! our measurements found nothing to rely on. Some neighbouring minor versions work (1.13 to 1.15, 1.16 to 1.18).
//! Others hang over shared memory (1.15/1.16), fail on remote keys (1.18/1.19) or **abort the process** (1.19/1.20,
//! 1.20/1.22). The result also depends on the devices, so this module has no list of good pairs: a connection over TCP
//! costs speed, while a wrong guess costs the process. Patch releases of one minor version work together.
//!
//! # Which settings must agree
//!
//! Both sides need the same error handling mode. Different FIFO or segment sizes for shared memory make UCX hang or
//! abort. Different segment sizes for tcp, rc and ud corrupt memory, because UCX assumes that the receiver accepts
//! segments of the sender's size. The code that fills [`UcxInfo`] hashes the values that UCX uses into `fingerprint`,
//! and prints them into `settings`. This module compares those hashes, and the numbers of rails if both texts name them.
//!
//! # Who may use UCX
//!
//! UCX trusts its peers completely: they can crash or take over the process. So the client's hello only says that the
//! client has UCX. A server that can use it, too, answers with a challenge, and each side sends its worker address only
//! after the other has proved that it has the same cluster key ([`super::auth`]). Any failure on the way leads to TCP,
//! with the reason.

use std::borrow::Cow;

use super::auth::{self, ClusterKey, Trust};
use super::hello::{Accept, Challenge, ClientHello, LaneSets, MAX_TEXT, Offer, Transport, UcxInfo, Want};
use crate::wire::header::{Credit, MAX_PAYLOAD};
use crate::wire::text::clip;
use crate::{Error, ErrorKind, FallbackReason, Result, config::Lanes};

mod reason;

pub use reason::{FOR_NOW, from_wire, may_pass, mirror, to_wire};

/// The feature of a connection that continues in shared memory after the handshake.
pub const SHARED_MEMORY: u64 = 1;

/// The feature of a connection that carries a stream of bytes instead of frames. Both sides must have it, or neither.
pub const BYTE_STREAM: u64 = 2;

/// In a ClientHello: open over TCP now, whatever else is possible. In an Accept: something faster is possible.
pub const TCP_FIRST: u64 = 4;

/// The features that every supported peer has. This side uses them without asking, but a peer may still look for their bits.
/// `docs/internals/wire-format.md` lists them.
pub const COMMON_FEATURES: u64 = 8 | 16 | 64 | 256 | 512 | 1024 | 4096 | 16384 | 32768;

/// The reason of a side whose policy is [`Policy::TcpOnly`]. Peers recognise this text.
const TCP_ONLY: FallbackReason = FallbackReason::Disabled(Cow::Borrowed("the policy is tcp only"));

/// Which transports this side's address or configuration allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Policy {
    /// UCX if available, otherwise TCP (`auto://`).
    #[default]
    Auto,
    /// TCP (`tcp://`).
    TcpOnly,
    /// UCX only (`ucx://`).
    UcxRequired,
}

/// How this side can use UCX, and with which peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ability {
    /// The sets of transports that this side can use.
    pub lanes: LaneSets,
    /// This side's cluster key, if it has one.
    pub key: Option<ClusterKey>,
    /// This side trusts the network between the two sides, and accepts a peer without a key.
    pub open: bool,
}

/// What this side states in the negotiation.
#[derive(Clone, Debug)]
pub struct Local {
    /// The transports that are allowed.
    pub policy: Policy,
    /// Features that the peer must support.
    pub required_features: u64,
    /// Features that this side supports.
    pub supported_features: u64,
    /// How this side can use UCX, or why it can't.
    pub ucx: Result<Ability, FallbackReason>,
    /// Longest frame (head and body) that this side accepts, bytes.
    pub max_message: u64,
    /// Longest head that this side accepts, bytes.
    pub max_head: u32,
    /// What the peer may send before credit is returned.
    pub credit: Credit,
    /// This side sends a PING after this many milliseconds of silence. 0 means never.
    pub keepalive_ms: u32,
}

/// The code of a Reject. Unknown codes count as [`RejectCode::Refused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u16)]
pub enum RejectCode {
    /// The server refuses the connection: it is full, is closing, or forbids it.
    Refused = 1,
    /// The version does not match, or a required feature is missing.
    Version = 2,
    /// A limit in the hello is not usable.
    Limit = 3,
    /// One side requires UCX, and it is not available.
    NoUcx = 4,
    /// The hello violates the protocol.
    Protocol = 5,
    /// The server cannot read the hello.
    Hello = 6,
}

impl RejectCode {
    /// The code as a number.
    pub const fn to_wire(self) -> u16 {
        self as u16
    }

    /// The code for a number.
    pub const fn from_wire(code: u16) -> Self {
        match code {
            2 => Self::Version,
            3 => Self::Limit,
            4 => Self::NoUcx,
            5 => Self::Protocol,
            6 => Self::Hello,
            _ => Self::Refused,
        }
    }

    /// The kind of error that the client reports.
    pub const fn kind(self) -> ErrorKind {
        match self {
            Self::Refused => ErrorKind::Refused,
            Self::Version | Self::Hello => ErrorKind::Version,
            Self::Limit => ErrorKind::Limit,
            Self::NoUcx => ErrorKind::NoUcx,
            Self::Protocol => ErrorKind::Protocol,
        }
    }
}

/// Makes the client's error for a Reject.
#[cold]
pub fn reject_error(code: u16, text: &str) -> Error {
    Error::new(RejectCode::from_wire(code).kind(), format!("the server rejected the connection: {text}"))
}

/// How a server answers a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Accept over TCP. The reason is set unless the client asked for TCP.
    AcceptTcp(Option<FallbackReason>),
    /// UCX may be possible. Send a challenge for this set of transports.
    Challenge(Lanes, Trust),
    /// Reject.
    Reject {
        /// The code.
        code: RejectCode,
        /// The text, written for the client.
        text: String,
    },
}

/// How a client continues after an Accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The connection is open over TCP. The reason is set unless this side asked for TCP.
    Tcp(Option<FallbackReason>),
    /// Make an endpoint to this peer, and test the path.
    TryUcx(UcxInfo),
    /// The server has chosen UCX, but this side must not try it. Send a Fallback with this reason, and continue over
    /// TCP.
    Decline(FallbackReason),
}

impl Local {
    /// Makes the client's hello. `conn` and `generation` are its id for the connection. `nonce` must be a new random
    /// number.
    ///
    /// # Errors
    /// [`ErrorKind::NoUcx`] if UCX is required and this side does not have it.
    pub fn client_hello(&self, conn: u32, generation: u32, nonce: [u8; auth::LEN]) -> Result<ClientHello> {
        let ucx = self.usable_ucx();
        let want = match self.policy {
            Policy::Auto => Want::Auto,
            Policy::TcpOnly => Want::Tcp,
            Policy::UcxRequired => match &ucx {
                Ok(_) => Want::Ucx,
                Err(reason) => return Err(no_ucx(reason)),
            },
        };
        // A client that wants TCP need not explain why it has no UCX.
        let explains = want != Want::Tcp;
        let offer = |ours: &Ability| Offer {
            nonce,
            lanes: ours.lanes,
            key: ours.key.as_ref().map(ClusterKey::id),
            open: ours.open,
        };
        Ok(ClientHello {
            want,
            required_features: self.required_features,
            supported_features: self.supported_features,
            conn,
            generation,
            max_message: self.max_message,
            max_head: self.max_head,
            credit: self.credit,
            no_ucx_reason: ucx.as_ref().err().filter(|_| explains).map(to_wire),
            offer: ucx.ok().filter(|_| explains).map(offer),
            keepalive_ms: self.keepalive_ms,
        })
    }

    /// Makes the server's Accept over TCP, with the reason of [`Answer::AcceptTcp`].
    pub fn accept_tcp(&self, reason: Option<&FallbackReason>, conn: u32, generation: u32) -> Accept {
        Accept {
            transport: Transport::Tcp,
            fallback: reason.map(to_wire),
            ucx: None,
            required_features: self.required_features,
            supported_features: self.supported_features,
            conn,
            generation,
            max_message: self.max_message,
            max_head: self.max_head,
            credit: self.credit,
            keepalive_ms: self.keepalive_ms,
            endpoint: None,
        }
    }

    /// Makes the server's Accept over UCX. `endpoint` is the number of the server's endpoint to the client.
    pub fn accept_ucx(&self, ours: UcxInfo, endpoint: u16, conn: u32, generation: u32) -> Accept {
        let accept = self.accept_tcp(None, conn, generation);
        Accept { transport: Transport::Ucx, ucx: Some(ours), endpoint: Some(endpoint), ..accept }
    }

    fn usable_ucx(&self) -> Result<&Ability, FallbackReason> {
        if self.policy == Policy::TcpOnly {
            return Err(TCP_ONLY);
        }
        self.ucx.as_ref().map_err(Clone::clone)
    }
}

/// Decides how the server answers `hello`.
pub fn answer(local: &Local, hello: &ClientHello) -> Answer {
    let theirs = (hello.required_features, hello.supported_features);
    if let Err(text) = check_features(local, theirs, "server", "client") {
        return Answer::Reject { code: RejectCode::Version, text };
    }
    if let Err(text) = check_limits(hello.max_message, hello.max_head, hello.credit) {
        return Answer::Reject { code: RejectCode::Limit, text };
    }
    if hello.want == Want::Tcp {
        return match local.policy {
            Policy::UcxRequired => {
                let text = "the client asks for tcp and this server takes ucx only".to_owned();
                Answer::Reject { code: RejectCode::NoUcx, text }
            }
            Policy::Auto | Policy::TcpOnly => Answer::AcceptTcp(None),
        };
    }
    match match_offer(local, hello) {
        Ok((lanes, trust)) => Answer::Challenge(lanes, trust),
        Err(reason) => without_ucx(local, hello.want, reason),
    }
}

/// Decides how the server answers if UCX is not possible.
pub fn without_ucx(local: &Local, want: Want, reason: FallbackReason) -> Answer {
    if want != Want::Ucx && local.policy != Policy::UcxRequired {
        return Answer::AcceptTcp(Some(reason));
    }
    // The text is read on the other side, so "here" and "there" must be swapped.
    let text = mirror(&reason).to_string();
    Answer::Reject { code: RejectCode::NoUcx, text: clip(&text, MAX_TEXT).to_owned() }
}

fn match_offer(local: &Local, hello: &ClientHello) -> Result<(Lanes, Trust), FallbackReason> {
    let their_reason = hello.no_ucx_reason.as_ref().map(|(code, text)| from_wire(*code, text));
    // Without that reason, nobody would have asked for UCX.
    if let (None, Some(reason @ FallbackReason::NoSharedMemory(_))) = (&hello.offer, &their_reason) {
        return Err(reason.clone());
    }
    let ours = local.usable_ucx()?;
    let Some(theirs) = &hello.offer else {
        return Err(their_reason.unwrap_or_else(|| FallbackReason::PeerHasNone("it gave no reason".into())));
    };
    let lanes = ours.lanes.common(theirs.lanes).ok_or_else(|| {
        FallbackReason::Unreachable(
            "auto:// uses rdma only, and one side has none: write ucx:// on both sides to use all of ucx".into(),
        )
    })?;
    match &ours.key {
        Some(key) if theirs.key == Some(key.id()) => Ok((lanes, Trust::Key(key.clone()))),
        _ if ours.open && theirs.open => Ok((lanes, Trust::Open)),
        _ => Err(no_common_key()),
    }
}

/// Checks the server's challenge. Returns the key for verifying it.
///
/// # Errors
/// [`ErrorKind::Protocol`] if the challenge does not match the offer.
pub fn accept_challenge(local: &Local, challenge: &Challenge) -> Result<Trust> {
    let not_offered = || Error::new(ErrorKind::Protocol, "the server chose a way to use ucx that was not offered");
    let ours = local.usable_ucx().map_err(|_| not_offered())?;
    let set = match challenge.lanes {
        Lanes::Rdma => ours.lanes.rdma,
        Lanes::All => ours.lanes.all,
    };
    match (&ours.key, challenge.open) {
        _ if !set => Err(not_offered()),
        (Some(key), false) => Ok(Trust::Key(key.clone())),
        (_, true) if ours.open => Ok(Trust::Open),
        _ => Err(not_offered()),
    }
}

/// The reason why a peer that has not proved our key can't use UCX.
pub fn no_common_key() -> FallbackReason {
    FallbackReason::Untrusted(
        "copy ~/.config/ucrpc/key from one machine to the other, or name a common file in UCRPC_KEY_FILE on both"
            .into(),
    )
}

/// Decides how the client continues after the server's `accept`. `ours` is the description of UCX that it has sent.
///
/// # Errors
/// [`ErrorKind::Version`] for missing features, [`ErrorKind::Protocol`] for limits that are not usable or a transport
/// that was not offered, [`ErrorKind::NoUcx`] if UCX is required and not available.
pub fn judge(local: &Local, ours: Option<&UcxInfo>, accept: &Accept) -> Result<Verdict> {
    check_terms(local, accept)?;
    match accept.transport {
        Transport::Ucx => {
            let (Some(ours), Some(theirs)) = (ours, &accept.ucx) else {
                return Err(Error::new(ErrorKind::Protocol, "the server chose ucx, which was not offered"));
            };
            // The server should have compared them, too. But a wrong pair may also cost our process.
            match compatible(ours, theirs) {
                Ok(()) => Ok(Verdict::TryUcx(theirs.clone())),
                Err(reason) if local.policy == Policy::UcxRequired => Err(no_ucx(&reason)),
                Err(reason) => Ok(Verdict::Decline(reason)),
            }
        }
        Transport::Tcp => {
            if local.policy == Policy::TcpOnly {
                return Ok(Verdict::Tcp(None));
            }
            let reason = fallback_reason(local, accept.fallback.as_ref());
            if local.policy == Policy::UcxRequired { Err(no_ucx(&reason)) } else { Ok(Verdict::Tcp(Some(reason))) }
        }
    }
}

/// Checks the features and limits of an Accept.
pub fn check_terms(local: &Local, accept: &Accept) -> Result<()> {
    let theirs = (accept.required_features, accept.supported_features);
    check_features(local, theirs, "client", "server").map_err(|text| Error::new(ErrorKind::Version, text))?;
    check_limits(accept.max_message, accept.max_head, accept.credit)
        .map_err(|text| Error::new(ErrorKind::Protocol, text))
}

/// Why the peer uses TCP. `theirs` is the reason that it gave. This side's own reason takes precedence.
pub fn fallback_reason(local: &Local, theirs: Option<&(u16, String)>) -> FallbackReason {
    match (local.usable_ucx(), theirs.map(|(code, text)| from_wire(*code, text))) {
        // Without that reason, nobody would have asked for UCX.
        (_, Some(theirs @ FallbackReason::NoSharedMemory(_))) => theirs,
        (Err(ours), _) => ours,
        (Ok(_), Some(theirs)) => theirs,
        (Ok(_), None) => FallbackReason::PeerHasNone("it chose tcp without a reason".into()),
    }
}

/// Returns true if the server says that its address allows nothing but TCP.
pub fn is_tcp_only(accept: &Accept) -> bool {
    accept.fallback == Some(to_wire(&TCP_ONLY))
}

/// The error for a side that requires UCX.
#[cold]
pub fn no_ucx(reason: &FallbackReason) -> Error {
    Error::new(ErrorKind::NoUcx, reason.to_string())
}

/// Checks whether the UCX libraries of both sides work together.
///
/// # Errors
/// The difference: see the module's documentation.
pub fn compatible(ours: &UcxInfo, theirs: &UcxInfo) -> Result<(), FallbackReason> {
    compatible_on_one_path(ours, theirs)?;
    if rails(ours).zip(rails(theirs)).any(|(ours, theirs)| ours != theirs) {
        return Err(FallbackReason::SettingsMismatch { ours: settings(ours), theirs: settings(theirs) });
    }
    Ok(())
}

/// The same for two sides that have agreed on their ports. Their limits for the number of rails may differ.
pub fn compatible_on_one_path(ours: &UcxInfo, theirs: &UcxInfo) -> Result<(), FallbackReason> {
    let minor = |info: &UcxInfo| (info.version.0, info.version.1);
    if minor(ours) != minor(theirs) {
        return Err(FallbackReason::VersionMismatch { ours: version(ours), theirs: version(theirs) });
    }
    if ours.fingerprint != theirs.fingerprint {
        return Err(FallbackReason::SettingsMismatch { ours: settings(ours), theirs: settings(theirs) });
    }
    Ok(())
}

fn rails(info: &UcxInfo) -> impl Iterator<Item = &str> {
    info.settings.split(' ').filter(|setting| setting.contains("_RAILS="))
}

fn version(info: &UcxInfo) -> String {
    let (major, minor, patch) = info.version;
    format!("{major}.{minor}.{patch}")
}

/// The settings as text, shortened so that two of them fit into a reason, and the fingerprint, which distinguishes
/// shortened ones.
fn settings(info: &UcxInfo) -> String {
    // The last word names the process, and need not agree.
    let settings = info.settings.split(" process=").next().unwrap_or_default();
    format!("{} [{:016x}]", clip(settings, MAX_TEXT / 2 - 32), info.fingerprint)
}

fn check_features(local: &Local, theirs: (u64, u64), our_name: &str, their_name: &str) -> Result<(), String> {
    let (required, supported) = theirs;
    let missing_there = local.required_features & !supported;
    if missing_there != 0 {
        return Err(format!(
            "the {their_name} does not support {}, which the {our_name} requires",
            describe(missing_there)
        ));
    }
    let missing_here = required & !local.supported_features;
    if missing_here != 0 {
        return Err(format!(
            "the {our_name} does not support {}, which the {their_name} requires",
            describe(missing_here)
        ));
    }
    Ok(())
}

fn describe(features: u64) -> String {
    match features {
        SHARED_MEMORY => "shared memory".to_owned(),
        BYTE_STREAM => "a stream of bytes".to_owned(),
        _ => format!("features {features:#x}"),
    }
}

/// With a limit of zero, the connection could never carry anything.
fn check_limits(max_message: u64, max_head: u32, credit: Credit) -> Result<(), String> {
    if max_message == 0 || max_head == 0 || credit.messages == 0 || credit.bytes == 0 {
        return Err("a limit in the hello is zero".to_owned());
    }
    if max_message > MAX_PAYLOAD {
        return Err(format!("a message limit of {max_message} bytes exceeds what a frame can say"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
