//! Encodes and decodes the handshake messages.

use super::{
    Accept, Challenge, ClientHello, Decoded, ENVELOPE, Fallback, HelloError, LaneSets, MAGIC, MAJOR, MAX_FIELDS,
    MAX_FIELDS_LEN, MAX_TEXT, MAX_WORKER_ADDRESS, MINOR, Message, Offer, OpeningId, REQUIRED_FIELD, Ready, Reject,
    Response, Transport, UcxInfo, Want,
};
use crate::{
    config::Lanes,
    handshake::key,
    wire::{header::Credit, text::clip},
};

/// Field types. A number is never reused for another purpose.
pub(super) mod field {
    /// u8: 0 auto, 1 tcp, 2 ucx.
    pub(crate) const WANT: u16 = 1;
    /// u64.
    pub(crate) const REQUIRED_FEATURES: u16 = 2;
    /// u64.
    pub(crate) const SUPPORTED_FEATURES: u16 = 3;
    /// u32 id, u32 generation.
    pub(crate) const CONNECTION: u16 = 5;
    /// u64 `max_message`, u32 `max_head`.
    pub(crate) const LIMITS: u16 = 6;
    /// u32 messages, u64 bytes.
    pub(crate) const CREDIT: u16 = 7;
    /// u32 ms.
    pub(crate) const KEEPALIVE: u16 = 8;
    /// 3 x u16 version, u64 fingerprint, u16 length of settings, settings, worker address.
    pub(crate) const UCX: u16 = 9;
    /// u16 code, text: why the sender has no UCX, falls back or rejects.
    pub(crate) const REASON: u16 = 10;
    /// u8: 1 tcp, 2 ucx.
    pub(crate) const TRANSPORT: u16 = 11;
    /// u64.
    pub(crate) const ID: u16 = 13;

    /// u16.
    pub(crate) const ENDPOINT: u16 = 14;
    /// 32 bytes nonce, u64 id of the key (0: none), u8 sets of transports (1 rdma, 2 all), u8 1 if no key is needed.
    pub(crate) const OFFER: u16 = 15;
    /// 32 bytes nonce, u8 set of transports, u8 1 if no key is needed.
    pub(crate) const CHALLENGE: u16 = 16;
    /// 32 bytes: HMAC-SHA-256. The last field of a message that has it.
    pub(crate) const MAC: u16 = 17;

    /// 16 bytes: the name of a Unix socket in an invitation, and the id of the opening in a hello.
    pub(crate) const INVITE: u16 = 18;
    /// 32 bytes.
    pub(crate) const PROOF: u16 = 19;

    /// u8 width, u16 turn, and for each port: 16 bytes GID, u8 prefix, u8 link, u16 rate, u8 NUMA node, u8 flags, u8 length, name.
    pub(crate) const PORTS: u16 = 20;
    /// For each rail: u8 the client's port, u8 the server's port.
    pub(crate) const RAILS: u16 = 21;
    /// u8 attempt, u8 obstacle.
    pub(crate) const OBSTACLE: u16 = 22;
    /// u16 the highest rate of a port that is not up, and for each listed port: u16 the LID of its subnet manager.
    pub(crate) const HINTS: u16 = 23;
    /// u64.
    pub(crate) const PROCESS: u16 = 24;
    /// u64 the client's network namespace, u8 1 if the server must have the same.
    pub(crate) const ORIGIN: u16 = 25;
    /// u8 1: the client requires RDMA or shared memory.
    pub(crate) const DEMAND: u16 = 26;

    /// The highest field type. 4 and 12 are reserved.
    pub(crate) const LAST: u16 = DEMAND;
}

/// Encodes `message`.
///
/// Shortens texts to [`MAX_TEXT`] bytes. Omits a [`UcxInfo`] that does not [fit](UcxInfo::fits). The peer then
/// continues without UCX, or reports the missing field.
pub fn encode(message: &Message) -> Vec<u8> {
    let mut out = Writer::new(match message {
        Message::ClientHello(_) => 1,
        Message::Accept(_) => 2,
        Message::Reject(_) => 3,
        Message::Ready(_) => 4,
        Message::Fallback(_) => 5,
        Message::Ping(_) => 7,
        Message::Pong(_) => 8,
        Message::Challenge(_) => 9,
        Message::Response(_) => 10,
        Message::ShmInvite(_) => 11,
        Message::Proof(_) => 12,
        Message::KeyDemand(_) => 15,
        Message::KeyProof(_) => 16,
    });
    match message {
        Message::ClientHello(hello) => out.client_hello(hello),
        Message::Accept(accept) => out.accept(accept),
        Message::Reject(Reject { code, text }) | Message::Fallback(Fallback { code, text }) => out.reason(*code, text),
        Message::Ready(Ready) => {}
        Message::Ping(id) | Message::Pong(id) => out.field(field::ID, &[&id.to_le_bytes()]),
        Message::Challenge(Challenge { nonce, lanes, open }) => {
            out.field(field::CHALLENGE, &[nonce, &[set_of(*lanes), u8::from(*open)]]);
        }
        Message::Response(Response { ucx, least_endpoint }) => {
            out.endpoint(*least_endpoint);
            out.ucx(ucx);
        }
        Message::ShmInvite(name) => out.field(field::INVITE, &[name]),
        Message::Proof(bytes) | Message::KeyDemand(bytes) | Message::KeyProof(bytes) => {
            out.field(field::PROOF, &[bytes])
        }
    }
    out.finish()
}

/// Adds space for a MAC to the end of an encoded message.
pub(crate) fn with_mac(message: Vec<u8>) -> Vec<u8> {
    let mut out = Writer(message);
    out.field(field::MAC, &[&[0; key::LEN]]);
    out.finish()
}

impl OpeningId {
    /// Adds the id to an encoded hello.
    pub fn append_to(self, hello: Vec<u8>) -> Vec<u8> {
        let mut out = Writer(hello);
        out.field(field::INVITE, &[&self.0]);
        out.finish()
    }

    /// The id in an encoded hello, if that has a valid one.
    pub fn of(hello: &[u8]) -> Option<Self> {
        Fields::parse(hello.get(ENVELOPE..)?).ok()?.array(field::INVITE).ok().map(Self)
    }
}

/// Adds to an encoded hello that its client takes no connection over TCP.
pub fn with_demand(hello: Vec<u8>) -> Vec<u8> {
    let mut out = Writer(hello);
    out.field(field::DEMAND, &[&[1]]);
    out.finish()
}

/// Returns true if an encoded hello has the field of [`with_demand`].
pub fn has_demand(hello: &[u8]) -> bool {
    let fields = hello.get(ENVELOPE..).and_then(|fields| Fields::parse(fields).ok());
    fields.is_some_and(|fields| matches!(fields.array(field::DEMAND), Ok([1])))
}

const RDMA: u8 = 1;
const ALL: u8 = 2;

fn set_of(lanes: Lanes) -> u8 {
    match lanes {
        Lanes::Rdma => RDMA,
        Lanes::All => ALL,
    }
}

pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn new(message_type: u8) -> Self {
        let mut out = Vec::with_capacity(256);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[MAJOR, message_type]);
        out.extend_from_slice(&MINOR.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        Self(out)
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        let len = self.0.len() - ENVELOPE;
        debug_assert!(len <= MAX_FIELDS_LEN, "every field has a limit and they fit together");
        self.0[8..ENVELOPE].copy_from_slice(&(len as u32).to_le_bytes());
        self.0
    }

    pub(super) fn field(&mut self, field: u16, parts: &[&[u8]]) {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        debug_assert!(len <= usize::from(u16::MAX), "every field has a limit");
        self.0.extend_from_slice(&field.to_le_bytes());
        self.0.extend_from_slice(&(len as u16).to_le_bytes());
        parts.iter().for_each(|part| self.0.extend_from_slice(part));
    }

    pub(super) fn reason(&mut self, code: u16, text: &str) {
        self.field(field::REASON, &[&code.to_le_bytes(), clip(text, MAX_TEXT).as_bytes()]);
    }

    fn credit(&mut self, credit: Credit) {
        self.field(field::CREDIT, &[&credit.messages.to_le_bytes(), &credit.bytes.to_le_bytes()]);
    }

    fn ucx(&mut self, info: &UcxInfo) {
        let settings = clip(&info.settings, MAX_TEXT).as_bytes();
        let (major, minor, patch) = info.version;
        self.field(
            field::UCX,
            &[
                &major.to_le_bytes(),
                &minor.to_le_bytes(),
                &patch.to_le_bytes(),
                &info.fingerprint.to_le_bytes(),
                &(settings.len() as u16).to_le_bytes(),
                settings,
                &info.worker_address,
            ],
        );
    }

    fn offer(&mut self, offer: &Offer) {
        let sets = u8::from(offer.lanes.rdma) * RDMA + u8::from(offer.lanes.all) * ALL;
        let key = offer.key.unwrap_or(0).to_le_bytes();
        self.field(field::OFFER, &[&offer.nonce, &key, &[sets, u8::from(offer.open)]]);
    }

    fn endpoint(&mut self, number: Option<u16>) {
        if let Some(number) = number {
            self.field(field::ENDPOINT, &[&number.to_le_bytes()]);
        }
    }

    fn client_hello(&mut self, hello: &ClientHello) {
        let want = match hello.want {
            Want::Auto => 0,
            Want::Tcp => 1,
            Want::Ucx => 2,
        };
        self.field(field::WANT, &[&[want]]);
        self.field(field::REQUIRED_FEATURES, &[&hello.required_features.to_le_bytes()]);
        self.field(field::SUPPORTED_FEATURES, &[&hello.supported_features.to_le_bytes()]);
        self.field(field::CONNECTION, &[&hello.conn.to_le_bytes(), &hello.generation.to_le_bytes()]);
        self.field(field::LIMITS, &[&hello.max_message.to_le_bytes(), &hello.max_head.to_le_bytes()]);
        self.credit(hello.credit);
        self.field(field::KEEPALIVE, &[&hello.keepalive_ms.to_le_bytes()]);
        match (&hello.offer, &hello.no_ucx_reason) {
            (Some(offer), _) => self.offer(offer),
            (None, Some((code, text))) => self.reason(*code, text),
            (None, None) => {}
        }
    }

    fn accept(&mut self, accept: &Accept) {
        let transport = match accept.transport {
            Transport::Tcp => 1,
            Transport::Ucx => 2,
        };
        self.field(field::TRANSPORT, &[&[transport]]);
        self.field(field::REQUIRED_FEATURES, &[&accept.required_features.to_le_bytes()]);
        self.field(field::SUPPORTED_FEATURES, &[&accept.supported_features.to_le_bytes()]);
        self.field(field::CONNECTION, &[&accept.conn.to_le_bytes(), &accept.generation.to_le_bytes()]);
        self.field(field::LIMITS, &[&accept.max_message.to_le_bytes(), &accept.max_head.to_le_bytes()]);
        self.credit(accept.credit);
        self.field(field::KEEPALIVE, &[&accept.keepalive_ms.to_le_bytes()]);
        self.endpoint(accept.endpoint.filter(|_| accept.transport == Transport::Ucx));
        if let Some(info) = accept.ucx.as_ref().filter(|info| info.fits()) {
            self.ucx(info);
        }
        if let (Transport::Tcp, Some((code, text))) = (accept.transport, &accept.fallback) {
            self.reason(*code, text);
        }
    }
}

/// Decodes the message that begins at `bytes[0]`. Refuses invalid bytes as early as possible.
///
/// # Errors
/// See [`HelloError`]. Allocates memory only for the message's own fields.
pub fn decode(bytes: &[u8]) -> Result<Decoded, HelloError> {
    let (message_type, fields, total) = match envelope(bytes, |kind| matches!(kind, 1..=5 | 7..=12 | 15 | 16))? {
        Envelope::NeedMore(len) => return Ok(Decoded::NeedMore(len)),
        Envelope::Whole(message_type, fields) => (message_type, Fields::parse(fields)?, ENVELOPE + fields.len()),
    };
    let message = match message_type {
        1 => Message::ClientHello(client_hello(&fields)?),
        2 => Message::Accept(accept(&fields)?),
        3 => {
            let (code, text) = fields.reason()?.ok_or(HelloError::Missing(field::REASON))?;
            Message::Reject(Reject { code, text })
        }
        4 => Message::Ready(Ready),
        5 => {
            let (code, text) = fields.reason()?.ok_or(HelloError::Missing(field::REASON))?;
            Message::Fallback(Fallback { code, text })
        }
        7 => Message::Ping(u64::from_le_bytes(fields.array(field::ID)?)),
        8 => Message::Pong(u64::from_le_bytes(fields.array(field::ID)?)),
        9 => Message::Challenge(fields.challenge()?),
        12 => Message::Proof(fields.array(field::PROOF)?),
        15 => Message::KeyDemand(fields.array(field::PROOF)?),
        16 => Message::KeyProof(fields.array(field::PROOF)?),
        11 => Message::ShmInvite(fields.array(field::INVITE)?),
        _ => Message::Response(Response {
            ucx: fields.ucx()?.ok_or(HelloError::Missing(field::UCX))?,
            least_endpoint: fields.endpoint()?,
        }),
    };
    Ok(Decoded::Message(message, total))
}

pub(super) enum Envelope<'a> {
    NeedMore(usize),
    /// The type of a message, and its fields.
    Whole(u8, &'a [u8]),
}

pub(super) fn envelope(bytes: &[u8], is_known: fn(u8) -> bool) -> Result<Envelope<'_>, HelloError> {
    let known = bytes.len().min(MAGIC.len());
    if bytes[..known] != MAGIC[..known] {
        return Err(HelloError::Magic);
    }
    if let Some(&major) = bytes.get(4).filter(|major| **major != MAJOR) {
        return Err(HelloError::Major(major));
    }
    if let Some(&unknown) = bytes.get(5).filter(|kind| !is_known(**kind)) {
        return Err(HelloError::MessageType(unknown));
    }

    let Some((&[.., message_type, _, _, l0, l1, l2, l3], rest)) = bytes.split_first_chunk::<ENVELOPE>() else {
        return Ok(Envelope::NeedMore(ENVELOPE));
    };
    let len = u32::from_le_bytes([l0, l1, l2, l3]);
    if len > MAX_FIELDS_LEN as u32 {
        return Err(HelloError::TooLong(len));
    }

    Ok(match rest.get(..len as usize) {
        Some(fields) => Envelope::Whole(message_type, fields),
        None => Envelope::NeedMore(ENVELOPE + len as usize),
    })
}

fn client_hello(fields: &Fields<'_>) -> Result<ClientHello, HelloError> {
    let (offer, no_ucx_reason) = (fields.offer()?, fields.reason()?);
    if offer.is_some() && no_ucx_reason.is_some() {
        return Err(HelloError::Contradiction(field::OFFER, field::REASON));
    }
    let want = match fields.array(field::WANT)? {
        [0] => Want::Auto,
        [1] => Want::Tcp,
        [2] => Want::Ucx,
        [value] => return Err(HelloError::Value { field: field::WANT, value }),
    };
    let (conn, generation) = fields.connection()?;
    let (max_message, max_head) = fields.limits()?;
    Ok(ClientHello {
        want,
        required_features: u64::from_le_bytes(fields.array(field::REQUIRED_FEATURES)?),
        supported_features: u64::from_le_bytes(fields.array(field::SUPPORTED_FEATURES)?),
        conn,
        generation,
        max_message,
        max_head,
        credit: fields.credit()?,
        offer,
        no_ucx_reason,
        keepalive_ms: u32::from_le_bytes(fields.array(field::KEEPALIVE)?),
    })
}

fn accept(fields: &Fields<'_>) -> Result<Accept, HelloError> {
    let (ucx, fallback) = (fields.ucx()?, fields.reason()?);
    let transport = match fields.array(field::TRANSPORT)? {
        [2] if ucx.is_none() => return Err(HelloError::Missing(field::UCX)),
        [1] if fields.get(field::ENDPOINT).is_some() => {
            return Err(HelloError::Contradiction(field::TRANSPORT, field::ENDPOINT));
        }
        [2] if fallback.is_some() => return Err(HelloError::Contradiction(field::TRANSPORT, field::REASON)),
        [1] => Transport::Tcp,
        [2] => Transport::Ucx,
        [value] => return Err(HelloError::Value { field: field::TRANSPORT, value }),
    };
    let (conn, generation) = fields.connection()?;
    let (max_message, max_head) = fields.limits()?;
    Ok(Accept {
        transport,
        fallback,
        ucx,
        required_features: u64::from_le_bytes(fields.array(field::REQUIRED_FEATURES)?),
        supported_features: u64::from_le_bytes(fields.array(field::SUPPORTED_FEATURES)?),
        conn,
        generation,
        max_message,
        max_head,
        credit: fields.credit()?,
        keepalive_ms: u32::from_le_bytes(fields.array(field::KEEPALIVE)?),
        endpoint: fields.endpoint()?,
    })
}

pub(super) fn text(field: u16, bytes: &[u8]) -> Result<String, HelloError> {
    if bytes.len() > MAX_TEXT {
        return Err(HelloError::FieldLength { field, len: bytes.len() });
    }
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| HelloError::NotUtf8(field))
}

/// The values of the known fields, by type.
pub(super) struct Fields<'a>([Option<&'a [u8]>; field::LAST as usize + 1]);

impl<'a> Fields<'a> {
    pub(super) fn parse(mut bytes: &'a [u8]) -> Result<Self, HelloError> {
        let mut known = [None; field::LAST as usize + 1];
        let mut seen = [0_u16; MAX_FIELDS];
        let mut count = 0;
        while !bytes.is_empty() {
            let (&[t0, t1, l0, l1], rest) = bytes.split_first_chunk().ok_or(HelloError::Truncated)?;
            let field = u16::from_le_bytes([t0, t1]);
            let len = usize::from(u16::from_le_bytes([l0, l1]));
            let (value, rest) = rest.split_at_checked(len).ok_or(HelloError::Truncated)?;
            bytes = rest;
            if seen[..count].contains(&field) {
                return Err(HelloError::Duplicate(field));
            }
            *seen.get_mut(count).ok_or(HelloError::TooManyFields)? = field;
            count += 1;
            match known.get_mut(usize::from(field)) {
                Some(slot) => *slot = Some(value),
                None if field & REQUIRED_FIELD != 0 => return Err(HelloError::RequiredField(field)),
                None => {}
            }
        }
        Ok(Self(known))
    }

    pub(super) fn get(&self, field: u16) -> Option<&'a [u8]> {
        self.0[usize::from(field)]
    }

    pub(super) fn need(&self, field: u16) -> Result<&'a [u8], HelloError> {
        self.get(field).ok_or(HelloError::Missing(field))
    }

    pub(super) fn array<const N: usize>(&self, field: u16) -> Result<[u8; N], HelloError> {
        let value = self.need(field)?;
        value.try_into().map_err(|_| HelloError::FieldLength { field, len: value.len() })
    }

    fn connection(&self) -> Result<(u32, u32), HelloError> {
        let [c0, c1, c2, c3, generation @ ..] = self.array::<8>(field::CONNECTION)?;
        Ok((u32::from_le_bytes([c0, c1, c2, c3]), u32::from_le_bytes(generation)))
    }

    fn limits(&self) -> Result<(u64, u32), HelloError> {
        let [head @ .., h0, h1, h2, h3] = self.array::<12>(field::LIMITS)?;
        Ok((u64::from_le_bytes(head), u32::from_le_bytes([h0, h1, h2, h3])))
    }

    fn credit(&self) -> Result<Credit, HelloError> {
        let [m0, m1, m2, m3, bytes @ ..] = self.array::<12>(field::CREDIT)?;
        Ok(Credit { messages: u32::from_le_bytes([m0, m1, m2, m3]), bytes: u64::from_le_bytes(bytes) })
    }

    fn endpoint(&self) -> Result<Option<u16>, HelloError> {
        self.get(field::ENDPOINT).map(|_| self.array(field::ENDPOINT).map(u16::from_le_bytes)).transpose()
    }

    fn offer(&self) -> Result<Option<Offer>, HelloError> {
        if self.get(field::OFFER).is_none() {
            return Ok(None);
        }
        let [rest @ .., sets, open] = self.array::<{ key::LEN + 10 }>(field::OFFER)?;
        if sets & !(RDMA | ALL) != 0 || open > 1 {
            return Err(HelloError::Value { field: field::OFFER, value: sets.max(open) });
        }
        let (mut nonce, mut key) = ([0; key::LEN], [0; 8]);
        nonce.copy_from_slice(&rest[..key::LEN]);
        key.copy_from_slice(&rest[key::LEN..]);
        let key = u64::from_le_bytes(key);
        let lanes = LaneSets { rdma: sets & RDMA != 0, all: sets & ALL != 0 };
        Ok(Some(Offer { nonce, lanes, key: (key != 0).then_some(key), open: open == 1 }))
    }

    fn challenge(&self) -> Result<Challenge, HelloError> {
        let [nonce @ .., set, open] = self.array::<{ key::LEN + 2 }>(field::CHALLENGE)?;
        let lanes = match set {
            RDMA => Lanes::Rdma,
            ALL => Lanes::All,
            value => return Err(HelloError::Value { field: field::CHALLENGE, value }),
        };
        match open {
            0 | 1 => Ok(Challenge { nonce, lanes, open: open == 1 }),
            value => Err(HelloError::Value { field: field::CHALLENGE, value }),
        }
    }

    pub(super) fn reason(&self) -> Result<Option<(u16, String)>, HelloError> {
        let Some(value) = self.get(field::REASON) else { return Ok(None) };
        let (code, rest) =
            value.split_first_chunk::<2>().ok_or(HelloError::FieldLength { field: field::REASON, len: value.len() })?;
        Ok(Some((u16::from_le_bytes(*code), text(field::REASON, rest)?)))
    }

    fn ucx(&self) -> Result<Option<UcxInfo>, HelloError> {
        let Some(value) = self.get(field::UCX) else { return Ok(None) };
        let wrong = HelloError::FieldLength { field: field::UCX, len: value.len() };
        let (&[a0, a1, b0, b1, c0, c1, f @ .., s0, s1], rest) = value.split_first_chunk::<16>().ok_or(wrong)?;
        let settings_len = usize::from(u16::from_le_bytes([s0, s1]));
        let (settings, worker_address) = rest.split_at_checked(settings_len).ok_or(wrong)?;
        // UCX gets no length with an address and trusts its content. This at least refuses lengths that are clearly
        // wrong.
        if !(1..=MAX_WORKER_ADDRESS).contains(&worker_address.len()) {
            return Err(wrong);
        }
        Ok(Some(UcxInfo {
            version: (u16::from_le_bytes([a0, a1]), u16::from_le_bytes([b0, b1]), u16::from_le_bytes([c0, c1])),
            fingerprint: u64::from_le_bytes(f),
            settings: text(field::UCX, settings)?,
            worker_address: worker_address.to_vec(),
        }))
    }
}
