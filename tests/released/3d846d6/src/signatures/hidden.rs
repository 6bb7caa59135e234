//! Uses each public item that the documentation hides, of all crates.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_transport::{Frames as _, Protocol as _, SocketWatch as _, __setters as _, arrived_after as _, counters as _, gather as _, lock as _, log as _, log as _, more_tasks as _, park_on as _, proto as _, queue as _, shm as _, small as _, turn_began as _};
use ucrpc_transport::gather::{FEW as _, Gather as _, LARGE as _, Memory as _};
use ucrpc_transport::lock::{Mutex as _, MutexGuard as _};
use ucrpc_transport::log::{attempt as _};
use ucrpc_transport::proto::{auth as _, control as _, credit as _, curve as _, header as _, hello as _, lifecycle as _, liveness as _, negotiate as _, order as _};
use ucrpc_transport::proto::auth::{ClusterKey as _, LEN as _, Transcript as _, Trust as _};
use ucrpc_transport::proto::control::{ControlError as _, MAX_CONTROL_PAYLOAD as _, MAX_REFUSED_TEXT as _, decode_ping as _, decode_refused as _, encode_ping as _, encode_refused as _};
use ucrpc_transport::proto::credit::{ProtocolViolation as _, RecvCredit as _, SendCredit as _};
use ucrpc_transport::proto::curve::{Command as _, CurveError as _, FEATURES as _, Features as _, HEADER as _, Header as _, MAX_PING as _};
use ucrpc_transport::proto::header::{Credit as _, FrameHeader as _, HeadPlace as _, HeaderError as _, Kind as _, MAX_HEADER as _, MAX_PAYLOAD as _, MIN_HEADER as _, PREFIX as _, decode as _, decode_exact as _, decode_prefix as _, decode_with_head as _, encode_prefix as _};
use ucrpc_transport::proto::hello::{Accept as _, Challenge as _, ClientHello as _, Decoded as _, ENVELOPE as _, Fallback as _, HelloError as _, INVITE as _, LaneSets as _, MAGIC as _, MAJOR as _, MAX_FIELDS as _, MAX_FIELDS_LEN as _, MAX_TEXT as _, MAX_WORKER_ADDRESS as _, MINOR as _, Message as _, Offer as _, REQUIRED_FIELD as _, Ready as _, Reject as _, Response as _, Transport as _, UcxInfo as _, Want as _, decode as _, encode as _};
use ucrpc_transport::proto::lifecycle::{Action as _, Lifecycle as _, MAX_LINGER as _, State as _};
use ucrpc_transport::proto::liveness::{Liveness as _, LivenessAction as _, MAX_KEEPALIVE as _};
use ucrpc_transport::proto::negotiate::{Ability as _, Answer as _, BYTE_STREAM as _, FOR_NOW as _, Local as _, Policy as _, RejectCode as _, SHARED_MEMORY as _, TCP_FIRST as _, Verdict as _, accept_challenge as _, answer as _, compatible as _, fallback_reason as _, from_wire as _, judge as _, may_pass as _, mirror as _, no_common_key as _, no_ucx as _, reject_error as _, to_wire as _, without_ucx as _};
use ucrpc_transport::proto::order::{MAX_WINDOW as _, OrderError as _, Reorder as _};
use ucrpc_transport::queue::{Announce as _, Limits as _, PushError as _, ReadyRing as _, Receiver as _, RingReceiver as _, RingSender as _, Sender as _, WakeState as _, bounded as _, ready_ring as _, spare as _};
use ucrpc_transport::queue::spare::{boxed as _, recycle as _};
use ucrpc_transport::shm::{Answer as _, MAX_HEADER as _, Opening as _, Payload as _, Peer as _, Push as _, Reader as _, Received as _, Shared as _, SharedBuf as _, Supply as _, Terms as _, Writer as _, largest as _};
use ucrpc_transport::small::{FRAME as _, buffer as _, copy as _};
pub fn connectionconfig_answer_timeout(this: ucrpc_transport::ConnectionConfig, timeout: Duration) -> ucrpc_transport::ConnectionConfig { ucrpc_transport::ConnectionConfig::answer_timeout(this, timeout) }
pub fn frames_pop_head(this: &mut ucrpc_transport::Frames) -> Option<bytes::Bytes> { ucrpc_transport::Frames::pop_head(this) }
pub fn frames_pop(this: &mut ucrpc_transport::Frames) -> Option<ucrpc_transport::Frame> { ucrpc_transport::Frames::pop(this) }
pub fn frames_taken(this: &ucrpc_transport::Frames) -> u64 { ucrpc_transport::Frames::taken(this) }
pub fn frames_left(this: &ucrpc_transport::Frames) -> usize { ucrpc_transport::Frames::left(this) }
pub fn frames_end<'me>(this: &'me ucrpc_transport::Frames) -> Option<&'me ucrpc_transport::Error> { ucrpc_transport::Frames::end(this) }
pub fn frames_later(this: &ucrpc_transport::Frames) -> () { ucrpc_transport::Frames::later(this) }
pub fn frames_read_soon(this: &ucrpc_transport::Frames) -> () { ucrpc_transport::Frames::read_soon(this) }
pub fn protocol_read<This: ucrpc_transport::Protocol>(this: &mut This, cx: &mut Context<'_>) -> () { <This as ucrpc_transport::Protocol>::read(this, cx) }
pub fn protocol_poll<This: ucrpc_transport::Protocol>(this: &mut This, cx: &mut Context<'_>) -> Poll<()> { <This as ucrpc_transport::Protocol>::poll(this, cx) }
impl ucrpc_transport::Protocol for crate::Own {
    fn read(self: &mut Self, _: &mut Context<'_>) { loop {} }
    fn poll(self: &mut Self, _: &mut Context<'_>) -> Poll<()> { loop {} }
}
pub type DynProtocol = Box<dyn ucrpc_transport::Protocol>;
pub fn receiver_serve<P: ucrpc_transport::Protocol + 'static>(this: ucrpc_transport::Receiver, make: impl FnOnce(ucrpc_transport::Frames) -> P) -> impl Sized { ucrpc_transport::Receiver::serve::<P>(this, make) }
pub fn sender_send_small(this: &ucrpc_transport::Sender, head: &[u8], more: bool) -> bool { ucrpc_transport::Sender::send_small(this, head, more) }
pub fn socketwatch_new(socket: std::os::fd::BorrowedFd<'_>, keepalive: Option<ucrpc_transport::Keepalive>) -> std::io::Result<ucrpc_transport::SocketWatch> { ucrpc_transport::SocketWatch::new(socket, keepalive) }
pub fn socketwatch_check(this: &mut ucrpc_transport::SocketWatch, socket: std::os::fd::BorrowedFd<'_>, now: Instant) -> ucrpc_transport::Result<()> { ucrpc_transport::SocketWatch::check(this, socket, now) }
has!(ucrpc_transport::SocketWatch: Debug + Default);
pub fn arrived_after() -> Option<Instant> { ucrpc_transport::arrived_after() }
pub const UCRPC_TRANSPORT_GATHER_FEW: usize = ucrpc_transport::gather::FEW;
pub fn gather_new(start: usize, len: usize) -> ucrpc_transport::gather::Gather { ucrpc_transport::gather::Gather::new(start, len) }
pub fn gather_reusing(piece: ucrpc_transport::gather::Memory, rest: Vec<bytes::Bytes>, start: usize, len: usize) -> ucrpc_transport::gather::Gather { ucrpc_transport::gather::Gather::reusing(piece, rest, start, len) }
pub fn gather_finish(this: ucrpc_transport::gather::Gather) -> (ucrpc_transport::gather::Memory, Vec<bytes::Bytes>) { ucrpc_transport::gather::Gather::finish(this) }
has!(ucrpc_transport::gather::Gather: Debug + Send + Sync + Unpin + bytes::BufMut);
pub const UCRPC_TRANSPORT_GATHER_LARGE: usize = ucrpc_transport::gather::LARGE;
pub fn variants_of_memory(this: &ucrpc_transport::gather::Memory) {
    match this {
        ucrpc_transport::gather::Memory::Own { 0: f0 } => { let _: &bytes::BytesMut = f0; }
        ucrpc_transport::gather::Memory::Pool { 0: f0 } => { let _: &ucrpc_transport::PoolBuf = f0; }
    }
}
pub fn memory_new(len: usize) -> ucrpc_transport::gather::Memory { ucrpc_transport::gather::Memory::new(len) }
pub fn memory_grow<'me>(this: &'me mut ucrpc_transport::gather::Memory) -> &'me mut bytes::BytesMut { ucrpc_transport::gather::Memory::grow(this) }
pub fn memory_truncate(this: &mut ucrpc_transport::gather::Memory, len: usize) -> () { ucrpc_transport::gather::Memory::truncate(this, len) }
pub fn memory_freeze(this: ucrpc_transport::gather::Memory, at: usize) -> bytes::Bytes { ucrpc_transport::gather::Memory::freeze(this, at) }
has!(ucrpc_transport::gather::Memory: Debug + Deref<Target = [u8]> + DerefMut + Send + Sync + Unpin);
pub const fn mutex_new<T>(value: T) -> ucrpc_transport::lock::Mutex<T> { ucrpc_transport::lock::Mutex::<T>::new(value) }
pub fn mutex_lock<'me, T>(this: &'me ucrpc_transport::lock::Mutex<T>) -> std::sync::MutexGuard<'me, T> { ucrpc_transport::lock::Mutex::<T>::lock(this) }
pub fn mutex_try_lock<'me, T>(this: &'me ucrpc_transport::lock::Mutex<T>) -> Option<std::sync::MutexGuard<'me, T>> { ucrpc_transport::lock::Mutex::<T>::try_lock(this) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::lock::Mutex<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::lock::Mutex<T>>() } };
const _: () = { fn has<T, This: Unpin>() where T: Unpin {} fn check<T>() where T: Unpin { has::<T, ucrpc_transport::lock::Mutex<T>>() } };
const _: () = { fn has<T: Debug, This: Debug>() {} fn check<T: Debug>() { has::<T, ucrpc_transport::lock::Mutex<T>>() } };
const _: () = { fn has<T: Default, This: Default>() {} fn check<T: Default>() { has::<T, ucrpc_transport::lock::Mutex<T>>() } };
const _: () = { fn has<T, This: From<T>>() {} fn check<T>() { has::<T, ucrpc_transport::lock::Mutex<T>>() } };
pub fn attempt(write: impl FnOnce()) -> () { ucrpc_transport::log::attempt(write) }
pub fn more_tasks() -> bool { ucrpc_transport::more_tasks() }
pub fn park_on<F: Future>(future: F) -> F::Output { ucrpc_transport::park_on::<F>(future) }
pub const UCRPC_TRANSPORT_PROTO_AUTH_LEN: usize = ucrpc_transport::proto::auth::LEN;
pub fn transcript_new(trust: &ucrpc_transport::proto::auth::Trust, hello: &[u8]) -> ucrpc_transport::proto::auth::Transcript { ucrpc_transport::proto::auth::Transcript::new(trust, hello) }
pub fn transcript_seal(this: &mut ucrpc_transport::proto::auth::Transcript, message: &ucrpc_transport::proto::hello::Message) -> Vec<u8> { ucrpc_transport::proto::auth::Transcript::seal(this, message) }
pub fn transcript_verify(this: &mut ucrpc_transport::proto::auth::Transcript, bytes: &[u8]) -> bool { ucrpc_transport::proto::auth::Transcript::verify(this, bytes) }
has!(ucrpc_transport::proto::auth::Transcript: Clone + Debug + Send + Sync + Unpin);
pub fn variants_of_trust(this: &ucrpc_transport::proto::auth::Trust) {
    match this {
        ucrpc_transport::proto::auth::Trust::Key { 0: f0 } => { let _: &ucrpc_transport::ClusterKey = f0; }
        ucrpc_transport::proto::auth::Trust::Open {} => {}
    }
}
has!(ucrpc_transport::proto::auth::Trust: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_controlerror(this: &ucrpc_transport::proto::control::ControlError) {
    match this {
        ucrpc_transport::proto::control::ControlError::PingLength { 0: f0 } => { let _: &usize = f0; }
        ucrpc_transport::proto::control::ControlError::RefusedLength { 0: f0 } => { let _: &usize = f0; }
        ucrpc_transport::proto::control::ControlError::NotUtf8 {} => {}
    }
}
has!(ucrpc_transport::proto::control::ControlError: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + Unpin + std::error::Error);
has!(ucrpc_transport::Error: From<ucrpc_transport::proto::control::ControlError>);
pub const UCRPC_TRANSPORT_PROTO_CONTROL_MAX_CONTROL_PAYLOAD: usize = ucrpc_transport::proto::control::MAX_CONTROL_PAYLOAD;
pub const UCRPC_TRANSPORT_PROTO_CONTROL_MAX_REFUSED_TEXT: usize = ucrpc_transport::proto::control::MAX_REFUSED_TEXT;
pub fn decode_ping(payload: &[u8]) -> Result<u64, ucrpc_transport::proto::control::ControlError> { ucrpc_transport::proto::control::decode_ping(payload) }
pub fn decode_refused(payload: &[u8]) -> Result<(u32, &str), ucrpc_transport::proto::control::ControlError> { ucrpc_transport::proto::control::decode_refused(payload) }
pub const fn encode_ping(id: u64) -> [u8; 8] { ucrpc_transport::proto::control::encode_ping(id) }
pub fn encode_refused(seq: u32, text: &str) -> Vec<u8> { ucrpc_transport::proto::control::encode_refused(seq, text) }
pub fn variants_of_protocolviolation(this: &ucrpc_transport::proto::credit::ProtocolViolation) {
    match this {
        ucrpc_transport::proto::credit::ProtocolViolation::ReturnedTooMuch { returned, in_flight } => { let _: &ucrpc_transport::proto::header::Credit = returned; let _: &ucrpc_transport::proto::header::Credit = in_flight; }
        ucrpc_transport::proto::credit::ProtocolViolation::Exceeded { bytes, window } => { let _: &u64 = bytes; let _: &ucrpc_transport::proto::header::Credit = window; }
    }
}
has!(ucrpc_transport::proto::credit::ProtocolViolation: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + Unpin + std::error::Error);
has!(ucrpc_transport::Error: From<ucrpc_transport::proto::credit::ProtocolViolation>);
pub fn recvcredit_new(granted: ucrpc_transport::proto::header::Credit) -> ucrpc_transport::proto::credit::RecvCredit { ucrpc_transport::proto::credit::RecvCredit::new(granted) }
pub fn recvcredit_on_arrival(this: &mut ucrpc_transport::proto::credit::RecvCredit, bytes: u64) -> Result<(), ucrpc_transport::proto::credit::ProtocolViolation> { ucrpc_transport::proto::credit::RecvCredit::on_arrival(this, bytes) }
pub fn recvcredit_on_consumed(this: &mut ucrpc_transport::proto::credit::RecvCredit, bytes: u64) -> () { ucrpc_transport::proto::credit::RecvCredit::on_consumed(this, bytes) }
pub fn recvcredit_on_consumed_many(this: &mut ucrpc_transport::proto::credit::RecvCredit, frames: ucrpc_transport::proto::header::Credit) -> () { ucrpc_transport::proto::credit::RecvCredit::on_consumed_many(this, frames) }
pub fn recvcredit_take_return(this: &mut ucrpc_transport::proto::credit::RecvCredit) -> Option<ucrpc_transport::proto::header::Credit> { ucrpc_transport::proto::credit::RecvCredit::take_return(this) }
pub fn recvcredit_held(this: &ucrpc_transport::proto::credit::RecvCredit) -> ucrpc_transport::proto::header::Credit { ucrpc_transport::proto::credit::RecvCredit::held(this) }
has!(ucrpc_transport::proto::credit::RecvCredit: Clone + Debug + Send + Sync + Unpin);
pub fn sendcredit_new(window: ucrpc_transport::proto::header::Credit) -> ucrpc_transport::proto::credit::SendCredit { ucrpc_transport::proto::credit::SendCredit::new(window) }
pub fn sendcredit_try_take(this: &mut ucrpc_transport::proto::credit::SendCredit, bytes: u64) -> bool { ucrpc_transport::proto::credit::SendCredit::try_take(this, bytes) }
pub fn sendcredit_give(this: &mut ucrpc_transport::proto::credit::SendCredit, returned: ucrpc_transport::proto::header::Credit) -> Result<(), ucrpc_transport::proto::credit::ProtocolViolation> { ucrpc_transport::proto::credit::SendCredit::give(this, returned) }
pub fn sendcredit_in_flight(this: &ucrpc_transport::proto::credit::SendCredit) -> ucrpc_transport::proto::header::Credit { ucrpc_transport::proto::credit::SendCredit::in_flight(this) }
pub fn sendcredit_window(this: &ucrpc_transport::proto::credit::SendCredit) -> ucrpc_transport::proto::header::Credit { ucrpc_transport::proto::credit::SendCredit::window(this) }
has!(ucrpc_transport::proto::credit::SendCredit: Clone + Debug + Send + Sync + Unpin);
pub fn variants_of_command(this: &ucrpc_transport::proto::curve::Command) {
    match this {
        ucrpc_transport::proto::curve::Command::Data {} => {}
        ucrpc_transport::proto::curve::Command::Ping {} => {}
        ucrpc_transport::proto::curve::Command::Pong {} => {}
        ucrpc_transport::proto::curve::Command::Hello {} => {}
        ucrpc_transport::proto::curve::Command::HelloReply {} => {}
    }
}
has!(ucrpc_transport::proto::curve::Command: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_curveerror(this: &ucrpc_transport::proto::curve::CurveError) {
    match this {
        ucrpc_transport::proto::curve::CurveError::Length { 0: f0 } => { let _: &usize = f0; }
        ucrpc_transport::proto::curve::CurveError::Version { 0: f0 } => { let _: &u16 = f0; }
        ucrpc_transport::proto::curve::CurveError::Command { 0: f0 } => { let _: &u16 = f0; }
        ucrpc_transport::proto::curve::CurveError::Pad { pad, len } => { let _: &u16 = pad; let _: &usize = len; }
        ucrpc_transport::proto::curve::CurveError::Handshake { 0: f0 } => { let _: &usize = f0; }
        ucrpc_transport::proto::curve::CurveError::Features { 0: f0, 1: f1 } => { let _: &u64 = f0; let _: &u64 = f1; }
    }
}
has!(ucrpc_transport::proto::curve::CurveError: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + Unpin + std::error::Error);
has!(ucrpc_transport::Error: From<ucrpc_transport::proto::curve::CurveError>);
pub const UCRPC_TRANSPORT_PROTO_CURVE_FEATURES: usize = ucrpc_transport::proto::curve::FEATURES;
/// Every field is public, so users build it and take it apart.
pub fn build_features(required: u64, supported: u64) -> ucrpc_transport::proto::curve::Features {
    let ucrpc_transport::proto::curve::Features { required, supported } = ucrpc_transport::proto::curve::Features { required, supported };
    ucrpc_transport::proto::curve::Features { required, supported }
}
pub const FEATURES_OURS: ucrpc_transport::proto::curve::Features = ucrpc_transport::proto::curve::Features::OURS;
pub fn features_encode(this: &ucrpc_transport::proto::curve::Features) -> [u8; 16] { ucrpc_transport::proto::curve::Features::encode(this) }
pub fn features_decode(content: &[u8]) -> Result<ucrpc_transport::proto::curve::Features, ucrpc_transport::proto::curve::CurveError> { ucrpc_transport::proto::curve::Features::decode(content) }
pub fn features_agree(this: &ucrpc_transport::proto::curve::Features, peer: &ucrpc_transport::proto::curve::Features) -> Result<(), ucrpc_transport::proto::curve::CurveError> { ucrpc_transport::proto::curve::Features::agree(this, peer) }
has!(ucrpc_transport::proto::curve::Features: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_CURVE_HEADER: usize = ucrpc_transport::proto::curve::HEADER;
/// Every field is public, so users build it and take it apart.
pub fn build_header(command: ucrpc_transport::proto::curve::Command, pad: u16, sn: u64) -> ucrpc_transport::proto::curve::Header {
    let ucrpc_transport::proto::curve::Header { command, pad, sn } = ucrpc_transport::proto::curve::Header { command, pad, sn };
    ucrpc_transport::proto::curve::Header { command, pad, sn }
}
pub const fn header_new(command: ucrpc_transport::proto::curve::Command, sn: u64) -> ucrpc_transport::proto::curve::Header { ucrpc_transport::proto::curve::Header::new(command, sn) }
pub fn header_encode(this: &ucrpc_transport::proto::curve::Header) -> [u8; 16] { ucrpc_transport::proto::curve::Header::encode(this) }
pub fn header_decode(bytes: &[u8]) -> Result<ucrpc_transport::proto::curve::Header, ucrpc_transport::proto::curve::CurveError> { ucrpc_transport::proto::curve::Header::decode(bytes) }
pub fn header_content(this: &ucrpc_transport::proto::curve::Header, len: usize) -> Result<usize, ucrpc_transport::proto::curve::CurveError> { ucrpc_transport::proto::curve::Header::content(this, len) }
has!(ucrpc_transport::proto::curve::Header: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_CURVE_MAX_PING: usize = ucrpc_transport::proto::curve::MAX_PING;
/// Every field is public, so users build it and take it apart.
pub fn build_credit(messages: u32, bytes: u64) -> ucrpc_transport::proto::header::Credit {
    let ucrpc_transport::proto::header::Credit { messages, bytes } = ucrpc_transport::proto::header::Credit { messages, bytes };
    ucrpc_transport::proto::header::Credit { messages, bytes }
}
has!(ucrpc_transport::proto::header::Credit: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_frameheader(kind: ucrpc_transport::proto::header::Kind, conn: u32, generation: u32, seq: u32, head_len: Option<u32>, credit: Option<ucrpc_transport::proto::header::Credit>, place: ucrpc_transport::proto::header::HeadPlace) -> ucrpc_transport::proto::header::FrameHeader {
    let ucrpc_transport::proto::header::FrameHeader { kind, conn, generation, seq, head_len, credit, place } = ucrpc_transport::proto::header::FrameHeader { kind, conn, generation, seq, head_len, credit, place };
    ucrpc_transport::proto::header::FrameHeader { kind, conn, generation, seq, head_len, credit, place }
}
pub const fn frameheader_new(kind: ucrpc_transport::proto::header::Kind, conn: u32, generation: u32, seq: u32) -> ucrpc_transport::proto::header::FrameHeader { ucrpc_transport::proto::header::FrameHeader::new(kind, conn, generation, seq) }
pub fn frameheader_encode(this: &ucrpc_transport::proto::header::FrameHeader, out: &mut [u8; 32]) -> usize { ucrpc_transport::proto::header::FrameHeader::encode(this, out) }
has!(ucrpc_transport::proto::header::FrameHeader: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_headplace(this: &ucrpc_transport::proto::header::HeadPlace) {
    match this {
        ucrpc_transport::proto::header::HeadPlace::InPayload {} => {}
        ucrpc_transport::proto::header::HeadPlace::InHeader {} => {}
        ucrpc_transport::proto::header::HeadPlace::Before {} => {}
    }
}
has!(ucrpc_transport::proto::header::HeadPlace: Clone + Copy + Debug + Default + Eq + Hash + PartialEq + Send + Sync + Unpin);
pub fn variants_of_headererror(this: &ucrpc_transport::proto::header::HeaderError) {
    match this {
        ucrpc_transport::proto::header::HeaderError::Truncated { need, have } => { let _: &usize = need; let _: &usize = have; }
        ucrpc_transport::proto::header::HeaderError::UnknownKind { 0: f0 } => { let _: &u8 = f0; }
        ucrpc_transport::proto::header::HeaderError::UnknownFlags { 0: f0 } => { let _: &u8 = f0; }
        ucrpc_transport::proto::header::HeaderError::Reserved { 0: f0 } => { let _: &u16 = f0; }
        ucrpc_transport::proto::header::HeaderError::FlagsOfOtherKind { kind, flags } => { let _: &ucrpc_transport::proto::header::Kind = kind; let _: &u8 = flags; }
        ucrpc_transport::proto::header::HeaderError::InlineWithoutLength {} => {}
        ucrpc_transport::proto::header::HeaderError::TwoPlaces {} => {}
        ucrpc_transport::proto::header::HeaderError::MissingCredit {} => {}
        ucrpc_transport::proto::header::HeaderError::UnexpectedSeq { kind, seq } => { let _: &ucrpc_transport::proto::header::Kind = kind; let _: &u32 = seq; }
        ucrpc_transport::proto::header::HeaderError::HeaderLength { 0: f0 } => { let _: &usize = f0; }
        ucrpc_transport::proto::header::HeaderError::Trailing { expected, have } => { let _: &usize = expected; let _: &usize = have; }
    }
}
has!(ucrpc_transport::proto::header::HeaderError: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + Unpin + std::error::Error);
has!(ucrpc_transport::Error: From<ucrpc_transport::proto::header::HeaderError>);
pub fn variants_of_kind(this: &ucrpc_transport::proto::header::Kind) {
    match this {
        ucrpc_transport::proto::header::Kind::Data {} => {}
        ucrpc_transport::proto::header::Kind::Head {} => {}
        ucrpc_transport::proto::header::Kind::Prove {} => {}
        ucrpc_transport::proto::header::Kind::Proved {} => {}
        ucrpc_transport::proto::header::Kind::Ping {} => {}
        ucrpc_transport::proto::header::Kind::Pong {} => {}
        ucrpc_transport::proto::header::Kind::Credit {} => {}
        ucrpc_transport::proto::header::Kind::Goodbye {} => {}
        ucrpc_transport::proto::header::Kind::GoodbyeAck {} => {}
        ucrpc_transport::proto::header::Kind::Refused {} => {}
    }
}
has!(ucrpc_transport::proto::header::Kind: Clone + Copy + Debug + Eq + Hash + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_HEADER_MAX_HEADER: usize = ucrpc_transport::proto::header::MAX_HEADER;
pub const UCRPC_TRANSPORT_PROTO_HEADER_MAX_PAYLOAD: u64 = ucrpc_transport::proto::header::MAX_PAYLOAD;
pub const UCRPC_TRANSPORT_PROTO_HEADER_MIN_HEADER: usize = ucrpc_transport::proto::header::MIN_HEADER;
pub const UCRPC_TRANSPORT_PROTO_HEADER_PREFIX: usize = ucrpc_transport::proto::header::PREFIX;
pub fn decode(bytes: &[u8]) -> Result<(ucrpc_transport::proto::header::FrameHeader, usize), ucrpc_transport::proto::header::HeaderError> { ucrpc_transport::proto::header::decode(bytes) }
pub fn decode_exact(bytes: &[u8]) -> Result<ucrpc_transport::proto::header::FrameHeader, ucrpc_transport::proto::header::HeaderError> { ucrpc_transport::proto::header::decode_exact(bytes) }
pub fn decode_prefix(prefix: [u8; 8]) -> Result<(usize, u64), ucrpc_transport::proto::header::HeaderError> { ucrpc_transport::proto::header::decode_prefix(prefix) }
pub fn decode_with_head(bytes: &[u8]) -> Result<(ucrpc_transport::proto::header::FrameHeader, &[u8]), ucrpc_transport::proto::header::HeaderError> { ucrpc_transport::proto::header::decode_with_head(bytes) }
pub fn encode_prefix(header_len: usize, payload_len: u64) -> [u8; 8] { ucrpc_transport::proto::header::encode_prefix(header_len, payload_len) }
/// Every field is public, so users build it and take it apart.
pub fn build_accept(transport: ucrpc_transport::proto::hello::Transport, fallback: Option<(u16, String)>, ucx: Option<ucrpc_transport::proto::hello::UcxInfo>, required_features: u64, supported_features: u64, conn: u32, generation: u32, max_message: u64, max_head: u32, credit: ucrpc_transport::proto::header::Credit, keepalive_ms: u32, endpoint: Option<u16>) -> ucrpc_transport::proto::hello::Accept {
    let ucrpc_transport::proto::hello::Accept { transport, fallback, ucx, required_features, supported_features, conn, generation, max_message, max_head, credit, keepalive_ms, endpoint } = ucrpc_transport::proto::hello::Accept { transport, fallback, ucx, required_features, supported_features, conn, generation, max_message, max_head, credit, keepalive_ms, endpoint };
    ucrpc_transport::proto::hello::Accept { transport, fallback, ucx, required_features, supported_features, conn, generation, max_message, max_head, credit, keepalive_ms, endpoint }
}
has!(ucrpc_transport::proto::hello::Accept: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_challenge(nonce: [u8; 32], lanes: ucrpc_transport::Lanes, open: bool) -> ucrpc_transport::proto::hello::Challenge {
    let ucrpc_transport::proto::hello::Challenge { nonce, lanes, open } = ucrpc_transport::proto::hello::Challenge { nonce, lanes, open };
    ucrpc_transport::proto::hello::Challenge { nonce, lanes, open }
}
has!(ucrpc_transport::proto::hello::Challenge: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_clienthello(want: ucrpc_transport::proto::hello::Want, required_features: u64, supported_features: u64, conn: u32, generation: u32, max_message: u64, max_head: u32, credit: ucrpc_transport::proto::header::Credit, offer: Option<ucrpc_transport::proto::hello::Offer>, no_ucx_reason: Option<(u16, String)>, keepalive_ms: u32) -> ucrpc_transport::proto::hello::ClientHello {
    let ucrpc_transport::proto::hello::ClientHello { want, required_features, supported_features, conn, generation, max_message, max_head, credit, offer, no_ucx_reason, keepalive_ms } = ucrpc_transport::proto::hello::ClientHello { want, required_features, supported_features, conn, generation, max_message, max_head, credit, offer, no_ucx_reason, keepalive_ms };
    ucrpc_transport::proto::hello::ClientHello { want, required_features, supported_features, conn, generation, max_message, max_head, credit, offer, no_ucx_reason, keepalive_ms }
}
has!(ucrpc_transport::proto::hello::ClientHello: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_decoded(this: &ucrpc_transport::proto::hello::Decoded) {
    match this {
        ucrpc_transport::proto::hello::Decoded::NeedMore { 0: f0 } => { let _: &usize = f0; }
        ucrpc_transport::proto::hello::Decoded::Message { 0: f0, 1: f1 } => { let _: &ucrpc_transport::proto::hello::Message = f0; let _: &usize = f1; }
    }
}
has!(ucrpc_transport::proto::hello::Decoded: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_HELLO_ENVELOPE: usize = ucrpc_transport::proto::hello::ENVELOPE;
/// Every field is public, so users build it and take it apart.
pub fn build_fallback(code: u16, text: String) -> ucrpc_transport::proto::hello::Fallback {
    let ucrpc_transport::proto::hello::Fallback { code, text } = ucrpc_transport::proto::hello::Fallback { code, text };
    ucrpc_transport::proto::hello::Fallback { code, text }
}
has!(ucrpc_transport::proto::hello::Fallback: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_helloerror(this: &ucrpc_transport::proto::hello::HelloError) {
    match this {
        ucrpc_transport::proto::hello::HelloError::Magic {} => {}
        ucrpc_transport::proto::hello::HelloError::Major { 0: f0 } => { let _: &u8 = f0; }
        ucrpc_transport::proto::hello::HelloError::MessageType { 0: f0 } => { let _: &u8 = f0; }
        ucrpc_transport::proto::hello::HelloError::TooLong { 0: f0 } => { let _: &u32 = f0; }
        ucrpc_transport::proto::hello::HelloError::TooManyFields {} => {}
        ucrpc_transport::proto::hello::HelloError::Truncated {} => {}
        ucrpc_transport::proto::hello::HelloError::RequiredField { 0: f0 } => { let _: &u16 = f0; }
        ucrpc_transport::proto::hello::HelloError::Duplicate { 0: f0 } => { let _: &u16 = f0; }
        ucrpc_transport::proto::hello::HelloError::Missing { 0: f0 } => { let _: &u16 = f0; }
        ucrpc_transport::proto::hello::HelloError::FieldLength { field, len } => { let _: &u16 = field; let _: &usize = len; }
        ucrpc_transport::proto::hello::HelloError::Value { field, value } => { let _: &u16 = field; let _: &u8 = value; }
        ucrpc_transport::proto::hello::HelloError::NotUtf8 { 0: f0 } => { let _: &u16 = f0; }
        ucrpc_transport::proto::hello::HelloError::Contradiction { 0: f0, 1: f1 } => { let _: &u16 = f0; let _: &u16 = f1; }
    }
}
has!(ucrpc_transport::proto::hello::HelloError: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + Unpin + std::error::Error);
has!(ucrpc_transport::Error: From<ucrpc_transport::proto::hello::HelloError>);
pub const UCRPC_TRANSPORT_PROTO_HELLO_INVITE: usize = ucrpc_transport::proto::hello::INVITE;
/// Every field is public, so users build it and take it apart.
pub fn build_lanesets(rdma: bool, all: bool) -> ucrpc_transport::proto::hello::LaneSets {
    let ucrpc_transport::proto::hello::LaneSets { rdma, all } = ucrpc_transport::proto::hello::LaneSets { rdma, all };
    ucrpc_transport::proto::hello::LaneSets { rdma, all }
}
pub fn lanesets_common(this: ucrpc_transport::proto::hello::LaneSets, other: ucrpc_transport::proto::hello::LaneSets) -> Option<ucrpc_transport::Lanes> { ucrpc_transport::proto::hello::LaneSets::common(this, other) }
has!(ucrpc_transport::proto::hello::LaneSets: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_HELLO_MAGIC: [u8; 4] = ucrpc_transport::proto::hello::MAGIC;
pub const UCRPC_TRANSPORT_PROTO_HELLO_MAJOR: u8 = ucrpc_transport::proto::hello::MAJOR;
pub const UCRPC_TRANSPORT_PROTO_HELLO_MAX_FIELDS: usize = ucrpc_transport::proto::hello::MAX_FIELDS;
pub const UCRPC_TRANSPORT_PROTO_HELLO_MAX_FIELDS_LEN: usize = ucrpc_transport::proto::hello::MAX_FIELDS_LEN;
pub const UCRPC_TRANSPORT_PROTO_HELLO_MAX_TEXT: usize = ucrpc_transport::proto::hello::MAX_TEXT;
pub const UCRPC_TRANSPORT_PROTO_HELLO_MAX_WORKER_ADDRESS: usize = ucrpc_transport::proto::hello::MAX_WORKER_ADDRESS;
pub const UCRPC_TRANSPORT_PROTO_HELLO_MINOR: u16 = ucrpc_transport::proto::hello::MINOR;
pub fn variants_of_message(this: &ucrpc_transport::proto::hello::Message) {
    match this {
        ucrpc_transport::proto::hello::Message::ClientHello { 0: f0 } => { let _: &ucrpc_transport::proto::hello::ClientHello = f0; }
        ucrpc_transport::proto::hello::Message::Accept { 0: f0 } => { let _: &ucrpc_transport::proto::hello::Accept = f0; }
        ucrpc_transport::proto::hello::Message::Reject { 0: f0 } => { let _: &ucrpc_transport::proto::hello::Reject = f0; }
        ucrpc_transport::proto::hello::Message::Ready { 0: f0 } => { let _: &ucrpc_transport::proto::hello::Ready = f0; }
        ucrpc_transport::proto::hello::Message::Fallback { 0: f0 } => { let _: &ucrpc_transport::proto::hello::Fallback = f0; }
        ucrpc_transport::proto::hello::Message::Ping { 0: f0 } => { let _: &u64 = f0; }
        ucrpc_transport::proto::hello::Message::Pong { 0: f0 } => { let _: &u64 = f0; }
        ucrpc_transport::proto::hello::Message::Challenge { 0: f0 } => { let _: &ucrpc_transport::proto::hello::Challenge = f0; }
        ucrpc_transport::proto::hello::Message::Response { 0: f0 } => { let _: &ucrpc_transport::proto::hello::Response = f0; }
        ucrpc_transport::proto::hello::Message::ShmInvite { 0: f0 } => { let _: &[u8; 16] = f0; }
        ucrpc_transport::proto::hello::Message::Proof { 0: f0 } => { let _: &[u8; 32] = f0; }
    }
}
has!(ucrpc_transport::proto::hello::Message: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_offer(nonce: [u8; 32], lanes: ucrpc_transport::proto::hello::LaneSets, key: Option<u64>, open: bool) -> ucrpc_transport::proto::hello::Offer {
    let ucrpc_transport::proto::hello::Offer { nonce, lanes, key, open } = ucrpc_transport::proto::hello::Offer { nonce, lanes, key, open };
    ucrpc_transport::proto::hello::Offer { nonce, lanes, key, open }
}
has!(ucrpc_transport::proto::hello::Offer: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_HELLO_REQUIRED_FIELD: u16 = ucrpc_transport::proto::hello::REQUIRED_FIELD;
has!(ucrpc_transport::proto::hello::Ready: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_reject(code: u16, text: String) -> ucrpc_transport::proto::hello::Reject {
    let ucrpc_transport::proto::hello::Reject { code, text } = ucrpc_transport::proto::hello::Reject { code, text };
    ucrpc_transport::proto::hello::Reject { code, text }
}
has!(ucrpc_transport::proto::hello::Reject: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_response(ucx: ucrpc_transport::proto::hello::UcxInfo, least_endpoint: Option<u16>) -> ucrpc_transport::proto::hello::Response {
    let ucrpc_transport::proto::hello::Response { ucx, least_endpoint } = ucrpc_transport::proto::hello::Response { ucx, least_endpoint };
    ucrpc_transport::proto::hello::Response { ucx, least_endpoint }
}
has!(ucrpc_transport::proto::hello::Response: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_transport(this: &ucrpc_transport::proto::hello::Transport) {
    match this {
        ucrpc_transport::proto::hello::Transport::Tcp {} => {}
        ucrpc_transport::proto::hello::Transport::Ucx {} => {}
    }
}
has!(ucrpc_transport::proto::hello::Transport: Clone + Copy + Debug + Eq + Hash + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_ucxinfo(version: (u16, u16, u16), fingerprint: u64, settings: String, worker_address: Vec<u8>) -> ucrpc_transport::proto::hello::UcxInfo {
    let ucrpc_transport::proto::hello::UcxInfo { version, fingerprint, settings, worker_address } = ucrpc_transport::proto::hello::UcxInfo { version, fingerprint, settings, worker_address };
    ucrpc_transport::proto::hello::UcxInfo { version, fingerprint, settings, worker_address }
}
pub fn ucxinfo_fits(this: &ucrpc_transport::proto::hello::UcxInfo) -> bool { ucrpc_transport::proto::hello::UcxInfo::fits(this) }
has!(ucrpc_transport::proto::hello::UcxInfo: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_want(this: &ucrpc_transport::proto::hello::Want) {
    match this {
        ucrpc_transport::proto::hello::Want::Auto {} => {}
        ucrpc_transport::proto::hello::Want::Tcp {} => {}
        ucrpc_transport::proto::hello::Want::Ucx {} => {}
    }
}
has!(ucrpc_transport::proto::hello::Want: Clone + Copy + Debug + Default + Eq + Hash + PartialEq + Send + Sync + Unpin);
pub fn decode_(bytes: &[u8]) -> Result<ucrpc_transport::proto::hello::Decoded, ucrpc_transport::proto::hello::HelloError> { ucrpc_transport::proto::hello::decode(bytes) }
pub fn encode(message: &ucrpc_transport::proto::hello::Message) -> Vec<u8> { ucrpc_transport::proto::hello::encode(message) }
pub fn variants_of_action(this: &ucrpc_transport::proto::lifecycle::Action) {
    match this {
        ucrpc_transport::proto::lifecycle::Action::SendGoodbye { 0: f0 } => { let _: &u32 = f0; }
        ucrpc_transport::proto::lifecycle::Action::SendGoodbyeAck {} => {}
        ucrpc_transport::proto::lifecycle::Action::Finished { 0: f0 } => { let _: &ucrpc_transport::Result<()> = f0; }
    }
}
has!(ucrpc_transport::proto::lifecycle::Action: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn lifecycle_new() -> ucrpc_transport::proto::lifecycle::Lifecycle { ucrpc_transport::proto::lifecycle::Lifecycle::new() }
pub fn lifecycle_state(this: &ucrpc_transport::proto::lifecycle::Lifecycle) -> ucrpc_transport::proto::lifecycle::State { ucrpc_transport::proto::lifecycle::Lifecycle::state(this) }
pub fn lifecycle_is_open(this: &ucrpc_transport::proto::lifecycle::Lifecycle) -> bool { ucrpc_transport::proto::lifecycle::Lifecycle::is_open(this) }
pub fn lifecycle_is_closed(this: &ucrpc_transport::proto::lifecycle::Lifecycle) -> bool { ucrpc_transport::proto::lifecycle::Lifecycle::is_closed(this) }
pub fn lifecycle_close(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle, now: Instant, linger: Duration) -> () { ucrpc_transport::proto::lifecycle::Lifecycle::close(this, now, linger) }
pub fn lifecycle_on_all_sent(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle, sent: u32) -> () { ucrpc_transport::proto::lifecycle::Lifecycle::on_all_sent(this, sent) }
pub fn lifecycle_on_goodbye(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle, count: u32, received: u32) -> () { ucrpc_transport::proto::lifecycle::Lifecycle::on_goodbye(this, count, received) }
pub fn lifecycle_on_received(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle, received: u32) -> () { ucrpc_transport::proto::lifecycle::Lifecycle::on_received(this, received) }
pub fn lifecycle_is_completing(this: &ucrpc_transport::proto::lifecycle::Lifecycle) -> bool { ucrpc_transport::proto::lifecycle::Lifecycle::is_completing(this) }
pub fn lifecycle_is_mutual(this: &ucrpc_transport::proto::lifecycle::Lifecycle) -> bool { ucrpc_transport::proto::lifecycle::Lifecycle::is_mutual(this) }
pub fn lifecycle_on_goodbye_ack(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle) -> () { ucrpc_transport::proto::lifecycle::Lifecycle::on_goodbye_ack(this) }
pub fn lifecycle_on_error(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle, error: ucrpc_transport::Error) -> () { ucrpc_transport::proto::lifecycle::Lifecycle::on_error(this, error) }
pub fn lifecycle_next_timeout(this: &ucrpc_transport::proto::lifecycle::Lifecycle) -> Option<Instant> { ucrpc_transport::proto::lifecycle::Lifecycle::next_timeout(this) }
pub fn lifecycle_on_timeout(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle, now: Instant) -> () { ucrpc_transport::proto::lifecycle::Lifecycle::on_timeout(this, now) }
pub fn lifecycle_poll(this: &mut ucrpc_transport::proto::lifecycle::Lifecycle) -> Option<ucrpc_transport::proto::lifecycle::Action> { ucrpc_transport::proto::lifecycle::Lifecycle::poll(this) }
has!(ucrpc_transport::proto::lifecycle::Lifecycle: Debug + Default + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_LIFECYCLE_MAX_LINGER: Duration = ucrpc_transport::proto::lifecycle::MAX_LINGER;
pub fn variants_of_state(this: &ucrpc_transport::proto::lifecycle::State) {
    match this {
        ucrpc_transport::proto::lifecycle::State::Open {} => {}
        ucrpc_transport::proto::lifecycle::State::Draining { deadline } => { let _: &Instant = deadline; }
        ucrpc_transport::proto::lifecycle::State::GoodbyeSent { deadline } => { let _: &Instant = deadline; }
        ucrpc_transport::proto::lifecycle::State::Closed {} => {}
    }
}
has!(ucrpc_transport::proto::lifecycle::State: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn liveness_new(keepalive: ucrpc_transport::Keepalive, now: Instant) -> ucrpc_transport::proto::liveness::Liveness { ucrpc_transport::proto::liveness::Liveness::new(keepalive, now) }
pub fn liveness_heard(this: &mut ucrpc_transport::proto::liveness::Liveness, now: Instant) -> () { ucrpc_transport::proto::liveness::Liveness::heard(this, now) }
pub fn liveness_on_pong(this: &mut ucrpc_transport::proto::liveness::Liveness, id: u64, now: Instant) -> Option<Duration> { ucrpc_transport::proto::liveness::Liveness::on_pong(this, id, now) }
pub fn liveness_next_timeout(this: &ucrpc_transport::proto::liveness::Liveness) -> Option<Instant> { ucrpc_transport::proto::liveness::Liveness::next_timeout(this) }
pub fn liveness_poll(this: &mut ucrpc_transport::proto::liveness::Liveness, now: Instant) -> Option<ucrpc_transport::proto::liveness::LivenessAction> { ucrpc_transport::proto::liveness::Liveness::poll(this, now) }
has!(ucrpc_transport::proto::liveness::Liveness: Clone + Debug + Send + Sync + Unpin);
pub fn variants_of_livenessaction(this: &ucrpc_transport::proto::liveness::LivenessAction) {
    match this {
        ucrpc_transport::proto::liveness::LivenessAction::Ping { 0: f0 } => { let _: &u64 = f0; }
        ucrpc_transport::proto::liveness::LivenessAction::Dead { 0: f0 } => { let _: &Duration = f0; }
    }
}
has!(ucrpc_transport::proto::liveness::LivenessAction: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_LIVENESS_MAX_KEEPALIVE: Duration = ucrpc_transport::proto::liveness::MAX_KEEPALIVE;
/// Every field is public, so users build it and take it apart.
pub fn build_ability(lanes: ucrpc_transport::proto::hello::LaneSets, key: Option<ucrpc_transport::ClusterKey>, open: bool) -> ucrpc_transport::proto::negotiate::Ability {
    let ucrpc_transport::proto::negotiate::Ability { lanes, key, open } = ucrpc_transport::proto::negotiate::Ability { lanes, key, open };
    ucrpc_transport::proto::negotiate::Ability { lanes, key, open }
}
has!(ucrpc_transport::proto::negotiate::Ability: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_answer(this: &ucrpc_transport::proto::negotiate::Answer) {
    match this {
        ucrpc_transport::proto::negotiate::Answer::AcceptTcp { 0: f0 } => { let _: &Option<ucrpc_transport::FallbackReason> = f0; }
        ucrpc_transport::proto::negotiate::Answer::Challenge { 0: f0, 1: f1 } => { let _: &ucrpc_transport::Lanes = f0; let _: &ucrpc_transport::proto::auth::Trust = f1; }
        ucrpc_transport::proto::negotiate::Answer::Reject { code, text } => { let _: &ucrpc_transport::proto::negotiate::RejectCode = code; let _: &String = text; }
    }
}
has!(ucrpc_transport::proto::negotiate::Answer: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_NEGOTIATE_BYTE_STREAM: u64 = ucrpc_transport::proto::negotiate::BYTE_STREAM;
pub const UCRPC_TRANSPORT_PROTO_NEGOTIATE_FOR_NOW: &'static str = ucrpc_transport::proto::negotiate::FOR_NOW;
/// Every field is public, so users build it and take it apart.
pub fn build_local(policy: ucrpc_transport::proto::negotiate::Policy, required_features: u64, supported_features: u64, ucx: ucrpc_transport::Result<ucrpc_transport::proto::negotiate::Ability, ucrpc_transport::FallbackReason>, max_message: u64, max_head: u32, credit: ucrpc_transport::proto::header::Credit, keepalive_ms: u32) -> ucrpc_transport::proto::negotiate::Local {
    let ucrpc_transport::proto::negotiate::Local { policy, required_features, supported_features, ucx, max_message, max_head, credit, keepalive_ms } = ucrpc_transport::proto::negotiate::Local { policy, required_features, supported_features, ucx, max_message, max_head, credit, keepalive_ms };
    ucrpc_transport::proto::negotiate::Local { policy, required_features, supported_features, ucx, max_message, max_head, credit, keepalive_ms }
}
pub fn local_client_hello(this: &ucrpc_transport::proto::negotiate::Local, conn: u32, generation: u32, nonce: [u8; 32]) -> ucrpc_transport::Result<ucrpc_transport::proto::hello::ClientHello> { ucrpc_transport::proto::negotiate::Local::client_hello(this, conn, generation, nonce) }
pub fn local_accept_tcp(this: &ucrpc_transport::proto::negotiate::Local, reason: Option<&ucrpc_transport::FallbackReason>, conn: u32, generation: u32) -> ucrpc_transport::proto::hello::Accept { ucrpc_transport::proto::negotiate::Local::accept_tcp(this, reason, conn, generation) }
pub fn local_accept_ucx(this: &ucrpc_transport::proto::negotiate::Local, ours: ucrpc_transport::proto::hello::UcxInfo, endpoint: u16, conn: u32, generation: u32) -> ucrpc_transport::proto::hello::Accept { ucrpc_transport::proto::negotiate::Local::accept_ucx(this, ours, endpoint, conn, generation) }
has!(ucrpc_transport::proto::negotiate::Local: Clone + Debug + Send + Sync + Unpin);
pub fn variants_of_policy(this: &ucrpc_transport::proto::negotiate::Policy) {
    match this {
        ucrpc_transport::proto::negotiate::Policy::Auto {} => {}
        ucrpc_transport::proto::negotiate::Policy::TcpOnly {} => {}
        ucrpc_transport::proto::negotiate::Policy::UcxRequired {} => {}
    }
}
has!(ucrpc_transport::proto::negotiate::Policy: Clone + Copy + Debug + Default + Eq + Hash + PartialEq + Send + Sync + Unpin);
pub fn variants_of_rejectcode(this: &ucrpc_transport::proto::negotiate::RejectCode) {
    match this {
        ucrpc_transport::proto::negotiate::RejectCode::Refused {} => {}
        ucrpc_transport::proto::negotiate::RejectCode::Version {} => {}
        ucrpc_transport::proto::negotiate::RejectCode::Limit {} => {}
        ucrpc_transport::proto::negotiate::RejectCode::NoUcx {} => {}
        ucrpc_transport::proto::negotiate::RejectCode::Protocol {} => {}
        ucrpc_transport::proto::negotiate::RejectCode::Hello {} => {}
    }
}
pub const fn rejectcode_to_wire(this: ucrpc_transport::proto::negotiate::RejectCode) -> u16 { ucrpc_transport::proto::negotiate::RejectCode::to_wire(this) }
pub const fn rejectcode_from_wire(code: u16) -> ucrpc_transport::proto::negotiate::RejectCode { ucrpc_transport::proto::negotiate::RejectCode::from_wire(code) }
pub const fn rejectcode_kind(this: ucrpc_transport::proto::negotiate::RejectCode) -> ucrpc_transport::ErrorKind { ucrpc_transport::proto::negotiate::RejectCode::kind(this) }
has!(ucrpc_transport::proto::negotiate::RejectCode: Clone + Copy + Debug + Eq + Hash + PartialEq + Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_PROTO_NEGOTIATE_SHARED_MEMORY: u64 = ucrpc_transport::proto::negotiate::SHARED_MEMORY;
pub const UCRPC_TRANSPORT_PROTO_NEGOTIATE_TCP_FIRST: u64 = ucrpc_transport::proto::negotiate::TCP_FIRST;
pub fn variants_of_verdict(this: &ucrpc_transport::proto::negotiate::Verdict) {
    match this {
        ucrpc_transport::proto::negotiate::Verdict::Tcp { 0: f0 } => { let _: &Option<ucrpc_transport::FallbackReason> = f0; }
        ucrpc_transport::proto::negotiate::Verdict::TryUcx { 0: f0 } => { let _: &ucrpc_transport::proto::hello::UcxInfo = f0; }
        ucrpc_transport::proto::negotiate::Verdict::Decline { 0: f0 } => { let _: &ucrpc_transport::FallbackReason = f0; }
    }
}
has!(ucrpc_transport::proto::negotiate::Verdict: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn accept_challenge(local: &ucrpc_transport::proto::negotiate::Local, challenge: &ucrpc_transport::proto::hello::Challenge) -> ucrpc_transport::Result<ucrpc_transport::proto::auth::Trust> { ucrpc_transport::proto::negotiate::accept_challenge(local, challenge) }
pub fn answer(local: &ucrpc_transport::proto::negotiate::Local, hello: &ucrpc_transport::proto::hello::ClientHello) -> ucrpc_transport::proto::negotiate::Answer { ucrpc_transport::proto::negotiate::answer(local, hello) }
pub fn compatible(ours: &ucrpc_transport::proto::hello::UcxInfo, theirs: &ucrpc_transport::proto::hello::UcxInfo) -> ucrpc_transport::Result<(), ucrpc_transport::FallbackReason> { ucrpc_transport::proto::negotiate::compatible(ours, theirs) }
pub fn fallback_reason(local: &ucrpc_transport::proto::negotiate::Local, theirs: Option<&(u16, String)>) -> ucrpc_transport::FallbackReason { ucrpc_transport::proto::negotiate::fallback_reason(local, theirs) }
pub fn from_wire(code: u16, text: &str) -> ucrpc_transport::FallbackReason { ucrpc_transport::proto::negotiate::from_wire(code, text) }
pub fn judge(local: &ucrpc_transport::proto::negotiate::Local, ours: Option<&ucrpc_transport::proto::hello::UcxInfo>, accept: &ucrpc_transport::proto::hello::Accept) -> ucrpc_transport::Result<ucrpc_transport::proto::negotiate::Verdict> { ucrpc_transport::proto::negotiate::judge(local, ours, accept) }
pub fn may_pass(reason: &ucrpc_transport::FallbackReason) -> bool { ucrpc_transport::proto::negotiate::may_pass(reason) }
pub fn mirror(reason: &ucrpc_transport::FallbackReason) -> ucrpc_transport::FallbackReason { ucrpc_transport::proto::negotiate::mirror(reason) }
pub fn no_common_key() -> ucrpc_transport::FallbackReason { ucrpc_transport::proto::negotiate::no_common_key() }
pub fn no_ucx(reason: &ucrpc_transport::FallbackReason) -> ucrpc_transport::Error { ucrpc_transport::proto::negotiate::no_ucx(reason) }
pub fn reject_error(code: u16, text: &str) -> ucrpc_transport::Error { ucrpc_transport::proto::negotiate::reject_error(code, text) }
pub fn to_wire(reason: &ucrpc_transport::FallbackReason) -> (u16, String) { ucrpc_transport::proto::negotiate::to_wire(reason) }
pub fn without_ucx(local: &ucrpc_transport::proto::negotiate::Local, want: ucrpc_transport::proto::hello::Want, reason: ucrpc_transport::FallbackReason) -> ucrpc_transport::proto::negotiate::Answer { ucrpc_transport::proto::negotiate::without_ucx(local, want, reason) }
pub const UCRPC_TRANSPORT_PROTO_ORDER_MAX_WINDOW: u32 = ucrpc_transport::proto::order::MAX_WINDOW;
pub fn variants_of_ordererror(this: &ucrpc_transport::proto::order::OrderError) {
    match this {
        ucrpc_transport::proto::order::OrderError::Duplicate { seq } => { let _: &u32 = seq; }
        ucrpc_transport::proto::order::OrderError::OutsideWindow { seq, ahead, window } => { let _: &u32 = seq; let _: &u32 = ahead; let _: &u32 = window; }
    }
}
has!(ucrpc_transport::proto::order::OrderError: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + Unpin + std::error::Error);
has!(ucrpc_transport::Error: From<ucrpc_transport::proto::order::OrderError>);
pub fn reorder_new<T>(max_pending: u32) -> ucrpc_transport::proto::order::Reorder<T> { ucrpc_transport::proto::order::Reorder::<T>::new(max_pending) }
pub fn reorder_starting_at<T>(first: u32, max_pending: u32) -> ucrpc_transport::proto::order::Reorder<T> { ucrpc_transport::proto::order::Reorder::<T>::starting_at(first, max_pending) }
pub fn reorder_expected<T>(this: &ucrpc_transport::proto::order::Reorder<T>) -> u32 { ucrpc_transport::proto::order::Reorder::<T>::expected(this) }
pub fn reorder_is_empty<T>(this: &ucrpc_transport::proto::order::Reorder<T>) -> bool { ucrpc_transport::proto::order::Reorder::<T>::is_empty(this) }
pub fn reorder_accept_in_order<T>(this: &mut ucrpc_transport::proto::order::Reorder<T>, seq: u32) -> bool { ucrpc_transport::proto::order::Reorder::<T>::accept_in_order(this, seq) }
pub fn reorder_insert<T>(this: &mut ucrpc_transport::proto::order::Reorder<T>, seq: u32, value: T) -> Result<(), ucrpc_transport::proto::order::OrderError> { ucrpc_transport::proto::order::Reorder::<T>::insert(this, seq, value) }
pub fn reorder_skip<T>(this: &mut ucrpc_transport::proto::order::Reorder<T>, seq: u32) -> Result<(), ucrpc_transport::proto::order::OrderError> { ucrpc_transport::proto::order::Reorder::<T>::skip(this, seq) }
pub fn reorder_pop<T>(this: &mut ucrpc_transport::proto::order::Reorder<T>) -> Option<T> { ucrpc_transport::proto::order::Reorder::<T>::pop(this) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::proto::order::Reorder<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Sync {} fn check<T>() where T: Sync { has::<T, ucrpc_transport::proto::order::Reorder<T>>() } };
const _: () = { fn has<T, This: Unpin>() where T: Unpin {} fn check<T>() where T: Unpin { has::<T, ucrpc_transport::proto::order::Reorder<T>>() } };
const _: () = { fn has<T: Debug, This: Debug>() {} fn check<T: Debug>() { has::<T, ucrpc_transport::proto::order::Reorder<T>>() } };
pub fn announce_new() -> ucrpc_transport::queue::Announce { ucrpc_transport::queue::Announce::new() }
pub fn announce_announce(this: &ucrpc_transport::queue::Announce) -> bool { ucrpc_transport::queue::Announce::announce(this) }
pub fn announce_begin_drain(this: &ucrpc_transport::queue::Announce) -> () { ucrpc_transport::queue::Announce::begin_drain(this) }
has!(ucrpc_transport::queue::Announce: Debug + Default + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_limits(messages: u32, bytes: u64) -> ucrpc_transport::queue::Limits {
    let ucrpc_transport::queue::Limits { messages, bytes } = ucrpc_transport::queue::Limits { messages, bytes };
    ucrpc_transport::queue::Limits { messages, bytes }
}
has!(ucrpc_transport::queue::Limits: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_pusherror<T>(this: &ucrpc_transport::queue::PushError<T>) {
    match this {
        ucrpc_transport::queue::PushError::Full { 0: f0 } => { let _: &T = f0; }
        ucrpc_transport::queue::PushError::Closed { 0: f0 } => { let _: &T = f0; }
    }
}
pub fn pusherror_into_inner<T>(this: ucrpc_transport::queue::PushError<T>) -> T { ucrpc_transport::queue::PushError::<T>::into_inner(this) }
pub const fn pusherror_is_full<T>(this: &ucrpc_transport::queue::PushError<T>) -> bool { ucrpc_transport::queue::PushError::<T>::is_full(this) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Sync {} fn check<T>() where T: Sync { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T, This: Unpin>() where T: Unpin {} fn check<T>() where T: Unpin { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T: Clone, This: Clone>() {} fn check<T: Clone>() { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T: Copy, This: Copy>() {} fn check<T: Copy>() { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T: PartialEq, This: PartialEq>() {} fn check<T: PartialEq>() { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T: Eq, This: Eq>() {} fn check<T: Eq>() { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T, This: Display>() {} fn check<T>() { has::<T, ucrpc_transport::queue::PushError<T>>() } };
const _: () = { fn has<T, This: std::error::Error>() {} fn check<T>() { has::<T, ucrpc_transport::queue::PushError<T>>() } };
pub fn alias_readyring<T>(this: Box<ucrpc_transport::queue::ReadyRing<T>>) -> Box<(ucrpc_transport::queue::RingSender<T>, ucrpc_transport::queue::RingReceiver<T>)> { this }
pub fn receiver_pop<T>(this: &mut ucrpc_transport::queue::Receiver<T>) -> Option<T> { ucrpc_transport::queue::Receiver::<T>::pop(this) }
pub fn receiver_close<T>(this: &mut ucrpc_transport::queue::Receiver<T>) -> () { ucrpc_transport::queue::Receiver::<T>::close(this) }
pub fn receiver_is_closed<T>(this: &ucrpc_transport::queue::Receiver<T>) -> bool { ucrpc_transport::queue::Receiver::<T>::is_closed(this) }
pub fn receiver_is_empty<T>(this: &ucrpc_transport::queue::Receiver<T>) -> bool { ucrpc_transport::queue::Receiver::<T>::is_empty(this) }
pub fn receiver_len<T>(this: &ucrpc_transport::queue::Receiver<T>) -> usize { ucrpc_transport::queue::Receiver::<T>::len(this) }
pub fn receiver_bytes<T>(this: &ucrpc_transport::queue::Receiver<T>) -> u64 { ucrpc_transport::queue::Receiver::<T>::bytes(this) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::Receiver<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_transport::queue::Receiver<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_transport::queue::Receiver<T>>() } };
pub fn ringreceiver_pop<T>(this: &mut ucrpc_transport::queue::RingReceiver<T>) -> Option<T> { ucrpc_transport::queue::RingReceiver::<T>::pop(this) }
pub fn ringreceiver_is_empty<T>(this: &ucrpc_transport::queue::RingReceiver<T>) -> bool { ucrpc_transport::queue::RingReceiver::<T>::is_empty(this) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::RingReceiver<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_transport::queue::RingReceiver<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_transport::queue::RingReceiver<T>>() } };
pub fn ringsender_push<T>(this: &ucrpc_transport::queue::RingSender<T>, token: T) -> bool { ucrpc_transport::queue::RingSender::<T>::push(this, token) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::RingSender<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::RingSender<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_transport::queue::RingSender<T>>() } };
const _: () = { fn has<T, This: Clone>() {} fn check<T>() { has::<T, ucrpc_transport::queue::RingSender<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_transport::queue::RingSender<T>>() } };
pub fn sender_push<T>(this: &ucrpc_transport::queue::Sender<T>, value: T, weight: u64) -> Result<(), ucrpc_transport::queue::PushError<T>> { ucrpc_transport::queue::Sender::<T>::push(this, value, weight) }
pub fn sender_len<T>(this: &ucrpc_transport::queue::Sender<T>) -> usize { ucrpc_transport::queue::Sender::<T>::len(this) }
pub fn sender_bytes<T>(this: &ucrpc_transport::queue::Sender<T>) -> u64 { ucrpc_transport::queue::Sender::<T>::bytes(this) }
pub fn sender_is_empty<T>(this: &ucrpc_transport::queue::Sender<T>) -> bool { ucrpc_transport::queue::Sender::<T>::is_empty(this) }
pub fn sender_close<T>(this: &ucrpc_transport::queue::Sender<T>) -> () { ucrpc_transport::queue::Sender::<T>::close(this) }
pub fn sender_is_closed<T>(this: &ucrpc_transport::queue::Sender<T>) -> bool { ucrpc_transport::queue::Sender::<T>::is_closed(this) }
pub fn sender_has_room<T>(this: &ucrpc_transport::queue::Sender<T>) -> bool { ucrpc_transport::queue::Sender::<T>::has_room(this) }
pub fn sender_has_room_for<T>(this: &ucrpc_transport::queue::Sender<T>, weight: u64) -> bool { ucrpc_transport::queue::Sender::<T>::has_room_for(this, weight) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::Sender<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::Sender<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_transport::queue::Sender<T>>() } };
const _: () = { fn has<T, This: Clone>() {} fn check<T>() { has::<T, ucrpc_transport::queue::Sender<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_transport::queue::Sender<T>>() } };
pub fn wakestate_new() -> ucrpc_transport::queue::WakeState { ucrpc_transport::queue::WakeState::new() }
pub fn wakestate_begin_arming(this: &ucrpc_transport::queue::WakeState) -> () { ucrpc_transport::queue::WakeState::begin_arming(this) }
pub fn wakestate_commit_sleep(this: &ucrpc_transport::queue::WakeState) -> bool { ucrpc_transport::queue::WakeState::commit_sleep(this) }
pub fn wakestate_wake_up(this: &ucrpc_transport::queue::WakeState) -> () { ucrpc_transport::queue::WakeState::wake_up(this) }
pub fn wakestate_notify(this: &ucrpc_transport::queue::WakeState) -> bool { ucrpc_transport::queue::WakeState::notify(this) }
has!(ucrpc_transport::queue::WakeState: Debug + Default + Send + Sync + Unpin);
pub fn bounded<T>(limits: ucrpc_transport::queue::Limits) -> (ucrpc_transport::queue::Sender<T>, ucrpc_transport::queue::Receiver<T>) { ucrpc_transport::queue::bounded::<T>(limits) }
pub fn ready_ring<T>() -> ucrpc_transport::queue::ReadyRing<T> { ucrpc_transport::queue::ready_ring::<T>() }
pub fn boxed<T>(value: T) -> Pin<Box<T>> { ucrpc_transport::queue::spare::boxed::<T>(value) }
pub fn recycle<T: ?Sized>(value: Pin<Box<T>>) -> () { ucrpc_transport::queue::spare::recycle::<T>(value) }
has!(ucrpc_transport::shm::Answer: Send + Sync + Unpin);
pub const UCRPC_TRANSPORT_SHM_MAX_HEADER: usize = ucrpc_transport::shm::MAX_HEADER;
pub fn opening_new(socket: OwnedFd, terms: ucrpc_transport::shm::Terms) -> ucrpc_transport::Result<ucrpc_transport::shm::Opening> { ucrpc_transport::shm::Opening::new(socket, terms) }
pub fn opening_show(this: &mut ucrpc_transport::shm::Opening) -> ucrpc_transport::Result<()> { ucrpc_transport::shm::Opening::show(this) }
pub fn opening_peer(this: &ucrpc_transport::shm::Opening) -> ucrpc_transport::Result<ucrpc_transport::shm::Peer> { ucrpc_transport::shm::Opening::peer(this) }
pub fn opening_answer(this: &ucrpc_transport::shm::Opening) -> ucrpc_transport::Result<Option<ucrpc_transport::shm::Answer>> { ucrpc_transport::shm::Opening::answer(this) }
pub fn opening_finish(this: ucrpc_transport::shm::Opening, answer: ucrpc_transport::shm::Answer) -> ucrpc_transport::Result<(ucrpc_transport::shm::Writer, ucrpc_transport::shm::Reader)> { ucrpc_transport::shm::Opening::finish(this, answer) }
has!(ucrpc_transport::shm::Opening: Send + Sync + Unpin + std::os::fd::AsFd);
pub fn variants_of_payload(this: &ucrpc_transport::shm::Payload) {
    match this {
        ucrpc_transport::shm::Payload::Here { 0: f0 } => { let _: &bytes::Bytes = f0; }
        ucrpc_transport::shm::Payload::There { 0: f0 } => { let _: &ucrpc_transport::shm::Shared = f0; }
    }
}
pub fn payload_len(this: &ucrpc_transport::shm::Payload) -> usize { ucrpc_transport::shm::Payload::len(this) }
pub fn payload_is_empty(this: &ucrpc_transport::shm::Payload) -> bool { ucrpc_transport::shm::Payload::is_empty(this) }
pub fn payload_into_bytes(this: ucrpc_transport::shm::Payload) -> bytes::Bytes { ucrpc_transport::shm::Payload::into_bytes(this) }
has!(ucrpc_transport::shm::Payload: Debug + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_peer(pid: i32, uid: u32) -> ucrpc_transport::shm::Peer {
    let ucrpc_transport::shm::Peer { pid, uid } = ucrpc_transport::shm::Peer { pid, uid };
    ucrpc_transport::shm::Peer { pid, uid }
}
pub fn peer_is_same_user(this: &ucrpc_transport::shm::Peer) -> bool { ucrpc_transport::shm::Peer::is_same_user(this) }
has!(ucrpc_transport::shm::Peer: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_push(this: &ucrpc_transport::shm::Push) {
    match this {
        ucrpc_transport::shm::Push::Done {} => {}
        ucrpc_transport::shm::Push::Partly {} => {}
        ucrpc_transport::shm::Push::Full {} => {}
        ucrpc_transport::shm::Push::Later { 0: f0 } => { let _: &ucrpc_transport::Error = f0; }
    }
}
has!(ucrpc_transport::shm::Push: Debug + Send + Sync + Unpin);
pub fn reader_receive(this: &mut ucrpc_transport::shm::Reader) -> ucrpc_transport::Result<Option<ucrpc_transport::shm::Received>> { ucrpc_transport::shm::Reader::receive(this) }
pub fn reader_listen(this: &mut ucrpc_transport::shm::Reader) -> ucrpc_transport::Result<()> { ucrpc_transport::shm::Reader::listen(this) }
pub fn reader_has_ended(this: &ucrpc_transport::shm::Reader) -> bool { ucrpc_transport::shm::Reader::has_ended(this) }
pub fn reader_arm(this: &mut ucrpc_transport::shm::Reader, writer: &mut ucrpc_transport::shm::Writer, waiting: Option<&ucrpc_transport::Frame>) -> ucrpc_transport::Result<bool> { ucrpc_transport::shm::Reader::arm(this, writer, waiting) }
pub fn reader_arm_for_room(this: &mut ucrpc_transport::shm::Reader, writer: &mut ucrpc_transport::shm::Writer, waiting: Option<&ucrpc_transport::Frame>) -> ucrpc_transport::Result<bool> { ucrpc_transport::shm::Reader::arm_for_room(this, writer, waiting) }
pub fn reader_disarm(this: &mut ucrpc_transport::shm::Reader) -> () { ucrpc_transport::shm::Reader::disarm(this) }
pub fn reader_is_armed(this: &ucrpc_transport::shm::Reader) -> bool { ucrpc_transport::shm::Reader::is_armed(this) }
pub fn reader_has_records(this: &ucrpc_transport::shm::Reader) -> bool { ucrpc_transport::shm::Reader::has_records(this) }
pub fn reader_shares_core(this: &mut ucrpc_transport::shm::Reader, core: usize) -> bool { ucrpc_transport::shm::Reader::shares_core(this, core) }
pub fn reader_socket<'me>(this: &'me ucrpc_transport::shm::Reader) -> std::os::fd::BorrowedFd<'me> { ucrpc_transport::shm::Reader::socket(this) }
pub fn reader_bell<'me>(this: &'me ucrpc_transport::shm::Reader) -> Option<std::os::fd::BorrowedFd<'me>> { ucrpc_transport::shm::Reader::bell(this) }
has!(ucrpc_transport::shm::Reader: Send + Sync + Unpin);
pub fn fields_of_received(this: &ucrpc_transport::shm::Received) {
    let _: &ucrpc_transport::shm::Payload = &this.head; let _: &ucrpc_transport::shm::Payload = &this.body;
}
pub fn received_header<'me>(this: &'me ucrpc_transport::shm::Received) -> &'me [u8] { ucrpc_transport::shm::Received::header(this) }
has!(ucrpc_transport::shm::Received: Debug + Send + Sync + Unpin);
pub fn shared_len(this: &ucrpc_transport::shm::Shared) -> usize { ucrpc_transport::shm::Shared::len(this) }
pub fn shared_is_empty(this: &ucrpc_transport::shm::Shared) -> bool { ucrpc_transport::shm::Shared::is_empty(this) }
pub fn shared_copy_to(this: &ucrpc_transport::shm::Shared, into: &mut [u8]) -> () { ucrpc_transport::shm::Shared::copy_to(this, into) }
pub fn shared_copy_from(this: &ucrpc_transport::shm::Shared, at: usize, into: &mut [u8]) -> () { ucrpc_transport::shm::Shared::copy_from(this, at, into) }
pub fn shared_copy(this: &ucrpc_transport::shm::Shared) -> bytes::Bytes { ucrpc_transport::shm::Shared::copy(this) }
pub fn shared_lend(this: ucrpc_transport::shm::Shared) -> ucrpc_transport::Result<bytes::Bytes, ucrpc_transport::shm::Shared> { ucrpc_transport::shm::Shared::lend(this) }
has!(ucrpc_transport::shm::Shared: Debug + Send + Sync + Unpin);
pub fn variants_of_supply(this: &ucrpc_transport::shm::Supply) {
    match this {
        ucrpc_transport::shm::Supply::Plenty {} => {}
        ucrpc_transport::shm::Supply::Enough {} => {}
        ucrpc_transport::shm::Supply::Short {} => {}
    }
}
pub fn supply_after(newest: std::os::fd::BorrowedFd<'_>) -> ucrpc_transport::shm::Supply { ucrpc_transport::shm::Supply::after(newest) }
has!(ucrpc_transport::shm::Supply: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_terms(memory: usize, other_users: bool, bells: bool) -> ucrpc_transport::shm::Terms {
    let ucrpc_transport::shm::Terms { memory, other_users, bells } = ucrpc_transport::shm::Terms { memory, other_users, bells };
    ucrpc_transport::shm::Terms { memory, other_users, bells }
}
has!(ucrpc_transport::shm::Terms: Clone + Copy + Debug + Send + Sync + Unpin);
pub fn writer_push(this: &mut ucrpc_transport::shm::Writer, header: &[u8], frame: &ucrpc_transport::Frame) -> ucrpc_transport::Result<ucrpc_transport::shm::Push> { ucrpc_transport::shm::Writer::push(this, header, frame) }
pub fn writer_push_some(this: &mut ucrpc_transport::shm::Writer, header: &[u8], frame: &ucrpc_transport::Frame, most: usize) -> ucrpc_transport::Result<ucrpc_transport::shm::Push> { ucrpc_transport::shm::Writer::push_some(this, header, frame, most) }
pub fn writer_publish(this: &mut ucrpc_transport::shm::Writer) -> () { ucrpc_transport::shm::Writer::publish(this) }
pub fn writer_trim(this: &mut ucrpc_transport::shm::Writer) -> () { ucrpc_transport::shm::Writer::trim(this) }
has!(ucrpc_transport::shm::Writer: Send + Sync + Unpin);
pub fn largest() -> u64 { ucrpc_transport::shm::largest() }
pub const UCRPC_TRANSPORT_SMALL_FRAME: usize = ucrpc_transport::small::FRAME;
pub fn buffer(len: usize) -> bytes::BytesMut { ucrpc_transport::small::buffer(len) }
pub fn copy(bytes: &[u8]) -> bytes::Bytes { ucrpc_transport::small::copy(bytes) }
pub fn turn_began() -> Instant { ucrpc_transport::turn_began() }
use ucrpc_rpc::{generated as _};
use ucrpc_rpc::generated::{Bytes as _, Call as _, IntoAddress as _, MessageBuf as _, MethodDescriptor as _, MethodId as _, MethodName as _, RawCaller as _, Reply as _, ReplyFuture as _, ServedStream as _, ServiceDescriptor as _, boxed as _, decode_request_message as _, no_such_method as _, not_implemented as _, prost as _, prost_types as _};
pub fn channel_pick_and_end(this: &ucrpc_rpc::Channel, times: u32) -> bool { ucrpc_rpc::Channel::pick_and_end(this, times) }
pub fn rawcaller_into_call<This: ucrpc_rpc::client::RawCaller>(this: This, call: ucrpc_rpc::client::RawCall) -> <This as ucrpc_rpc::client::RawCaller>::Future { <This as ucrpc_rpc::client::RawCaller>::into_call(this, call) }
pub fn rawcaller_poll_plain<This: ucrpc_rpc::client::RawCaller>(a0: &mut <This as ucrpc_rpc::client::RawCaller>::Future, a1: &Context<'_>) -> Poll<Option<(bytes::Bytes, ucrpc_rpc::call::CallStats)>> { <This as ucrpc_rpc::client::RawCaller>::poll_plain(a0, a1) }
pub fn not_implemented<T>(context: &ucrpc_rpc::CallContext) -> std::future::Ready<Result<T, ucrpc_rpc::Status>> { ucrpc_rpc::generated::not_implemented::<T>(context) }
use ucrpc_http::{fuzz as _};
use ucrpc_http::fuzz::{check as _};
pub fn check(bytes: &[u8]) -> usize { ucrpc_http::fuzz::check(bytes) }
use ucrpc_names::{parse_with_all as _};
pub fn parse_with_all(bytes: &[u8]) -> usize { ucrpc_names::parse_with_all(bytes) }
use ucrpc::{__generated as _};
