//! NBD's messages, without I/O. All numbers are big-endian.
//!
//! The fuzz crate includes this file, so it uses only `std`.

use std::io;

/// The data of one option. It leaves room for several strings of the protocol's longest length, 4 KiB.
pub const MAX_OPTION_LEN: u32 = 64 << 10;
/// The length of one read or write. Clients that do not ask for the limit assume this value.
pub const MAX_PAYLOAD: u32 = 32 << 20;

/// The extents in one answer to block status. The client asks again for the rest.
pub const MAX_EXTENTS: u32 = 1024;

/// The server's first message: two magic numbers, and the flags for fixed newstyle and no zeroes.
pub const GREETING: &[u8; 18] = b"NBDMAGICIHAVEOPT\0\x03";

/// The disk failed.
pub const EIO: u32 = 5;
/// The request is malformed or unknown.
pub const EINVAL: u32 = 22;
/// The disk is full, or a write goes past its end.
pub const ENOSPC: u32 = 28;

const CLIENT_FIXED_NEWSTYLE: u32 = 1;
const CLIENT_NO_ZEROES: u32 = 2;

const OPT_EXPORT_NAME: u32 = 1;
const OPT_ABORT: u32 = 2;
const OPT_LIST: u32 = 3;
const OPT_INFO: u32 = 6;
const OPT_GO: u32 = 7;
const OPT_STRUCTURED_REPLY: u32 = 8;
const OPT_LIST_META_CONTEXT: u32 = 9;
const OPT_SET_META_CONTEXT: u32 = 10;

const REP_MAGIC: u64 = 0x0003_e889_0455_65a9;
const REP_ACK: u32 = 1;
const REP_SERVER: u32 = 2;
const REP_INFO: u32 = 3;
const REP_META_CONTEXT: u32 = 4;
const REP_ERR_UNSUP: u32 = 0x8000_0001;
const REP_ERR_INVALID: u32 = 0x8000_0003;
const REP_ERR_UNKNOWN: u32 = 0x8000_0006;

const INFO_EXPORT: [u8; 2] = [0, 0];
const INFO_NAME: [u8; 2] = [0, 1];
const INFO_BLOCK_SIZE: [u8; 2] = [0, 3];

/// The bits are: has flags, flush, FUA, trim, write zeroes and multi-conn.
const TRANSMISSION_FLAGS: u16 = 1 | (1 << 2) | (1 << 3) | (1 << 5) | (1 << 6) | (1 << 8);

const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const CHUNK_MAGIC: u32 = 0x668e_33ef;

/// Each structured reply is one chunk, so each has this flag.
const CHUNK_DONE: u16 = 1;
const CHUNK_NONE: u16 = 0;
const CHUNK_OFFSET_DATA: u16 = 1;
const CHUNK_BLOCK_STATUS: u16 = 5;
const CHUNK_ERROR: u16 = 0x8001;

/// The only metadata context, and the number that replies give it.
const ALLOCATION: &[u8] = b"base:allocation";
const ALLOCATION_ID: u32 = 1;
/// Its state for a range that is a hole and reads as zeroes.
const STATE_HOLE_ZERO: u32 = 3;

const CMD_READ: u16 = 0;
const CMD_WRITE: u16 = 1;
const CMD_DISC: u16 = 2;
const CMD_FLUSH: u16 = 3;
const CMD_TRIM: u16 = 4;
const CMD_WRITE_ZEROES: u16 = 6;
const CMD_BLOCK_STATUS: u16 = 7;

const FLAG_FUA: u16 = 1;
const FLAG_NO_HOLE: u16 = 2;
const FLAG_REQ_ONE: u16 = 8;

fn violation(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn field<const N: usize>(header: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|index| header[at + index])
}

/// Returns whether the client wants padding in the answer to the option "export name". Unknown flags are an error.
pub fn parse_client_flags(flags: u32) -> io::Result<bool> {
    if flags & !(CLIENT_FIXED_NEWSTYLE | CLIENT_NO_ZEROES) != 0 {
        return Err(violation(format!("the client has unknown handshake flags {flags:#x}")));
    }
    Ok(flags & CLIENT_NO_ZEROES == 0)
}

/// Returns an option's number and the length of its data, which is at most [`MAX_OPTION_LEN`].
pub fn parse_option(header: &[u8; 16]) -> io::Result<(u32, usize)> {
    let (option, len) = (u32::from_be_bytes(field(header, 8)), u32::from_be_bytes(field(header, 12)));
    if !header.starts_with(b"IHAVEOPT") {
        return Err(violation("an option has a wrong magic number".into()));
    }
    if len > MAX_OPTION_LEN {
        return Err(violation(format!("an option has {len} bytes, and the limit is {MAX_OPTION_LEN}")));
    }
    Ok((option, len as usize))
}

/// Splits off a string that follows its length.
fn parse_string(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = data.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*len) as usize)
}

/// Splits the data of the options for metadata contexts into the name and the queries.
fn parse_queries(data: &[u8]) -> Option<(&[u8], Vec<&[u8]>)> {
    let (name, rest) = parse_string(data)?;
    let (count, mut rest) = rest.split_first_chunk()?;
    let mut queries = Vec::new();
    while !rest.is_empty() {
        let (query, after) = parse_string(rest)?;
        queries.push(query);
        rest = after;
    }
    (queries.len() == u32::from_be_bytes(*count) as usize).then_some((name, queries))
}

fn option_reply(option: u32, kind: u32, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let header = [option, kind, body.len() as u32].map(u32::to_be_bytes);
    [&REP_MAGIC.to_be_bytes(), header.as_flattened(), &body].concat()
}

/// What a client has asked for in the handshake.
#[derive(Clone, Copy, Debug, Default)]
pub struct Terms {
    /// Reads and block status get structured replies.
    pub is_structured: bool,
    /// It may ask for block status.
    pub has_allocation: bool,
}

/// Splits the data of "info" and "go" into the name and the list of information types.
fn parse_info(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (name, rest) = parse_string(data)?;
    let (count, types) = rest.split_first_chunk()?;
    (types.len() == 2 * usize::from(u16::from_be_bytes(*count))).then_some((name, types))
}

/// What follows the answer to an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The client sends another option.
    Option,
    /// The client sends requests.
    Transmission,
    /// The connection ends.
    Close,
}

/// What the handshake says about the disk.
#[derive(Clone, Copy, Debug)]
pub struct Export<'a> {
    /// The name that selects the disk, as the empty name does.
    pub name: &'a str,
    /// The size in bytes.
    pub size: u64,
}

impl Export<'_> {
    fn is_called(self, name: &[u8]) -> bool {
        name.is_empty() || name == self.name.as_bytes()
    }

    /// Lists the metadata contexts, or selects them.
    fn contexts(self, option: u32, data: &[u8], terms: &mut Terms) -> Vec<u8> {
        let refuse = |kind, text: &str| option_reply(option, kind, &[text.as_bytes()]);
        let selects = option == OPT_SET_META_CONTEXT;
        // A selection replaces the one before, also if it fails.
        terms.has_allocation &= !selects;
        let queries = match parse_queries(data) {
            _ if !terms.is_structured => return refuse(REP_ERR_INVALID, "ask for structured replies first"),
            Some((name, queries)) if self.is_called(name) => queries,
            Some(_) => return refuse(REP_ERR_UNKNOWN, &format!("the only export is {:?}", self.name)),
            None => return refuse(REP_ERR_INVALID, "the lengths in this option do not add up"),
        };
        let lists_all = !selects && (queries.is_empty() || queries.contains(&&b"base:"[..]));
        let mut answer = Vec::new();
        if lists_all || queries.contains(&ALLOCATION) {
            terms.has_allocation |= selects;
            let id = if selects { ALLOCATION_ID } else { 0 };
            answer = option_reply(option, REP_META_CONTEXT, &[&id.to_be_bytes(), ALLOCATION]);
        }
        [answer, option_reply(option, REP_ACK, &[])].concat()
    }

    /// Returns the answer to an option. It fails if "export name" names another disk, because that has no error reply.
    pub fn answer(self, option: u32, data: &[u8], padding: bool, terms: &mut Terms) -> io::Result<(Vec<u8>, Next)> {
        let reply = |kind: u32, parts: &[&[u8]]| option_reply(option, kind, parts);
        let refuse = |kind, text: &str| (reply(kind, &[text.as_bytes()]), Next::Option);
        let (size, flags, name) = (self.size.to_be_bytes(), TRANSMISSION_FLAGS.to_be_bytes(), self.name.as_bytes());
        Ok(match option {
            OPT_EXPORT_NAME if self.is_called(data) => {
                let zeroes: &[u8] = if padding { &[0; 124] } else { &[] };
                ([&size[..], &flags, zeroes].concat(), Next::Transmission)
            }
            OPT_EXPORT_NAME => {
                let shown = data[..data.len().min(64)].escape_ascii();
                return Err(violation(format!("the client asked for \"{shown}\", but the export is {:?}", self.name)));
            }
            OPT_ABORT => (reply(REP_ACK, &[]), Next::Close),
            OPT_LIST if data.is_empty() => {
                let entry = reply(REP_SERVER, &[&(name.len() as u32).to_be_bytes(), name]);
                ([entry, reply(REP_ACK, &[])].concat(), Next::Option)
            }
            OPT_STRUCTURED_REPLY if data.is_empty() => {
                terms.is_structured = true;
                (reply(REP_ACK, &[]), Next::Option)
            }
            OPT_LIST | OPT_STRUCTURED_REPLY => refuse(REP_ERR_INVALID, "this option takes no data"),
            OPT_LIST_META_CONTEXT | OPT_SET_META_CONTEXT => (self.contexts(option, data, terms), Next::Option),
            OPT_INFO | OPT_GO => match parse_info(data) {
                Some((wanted, types)) if self.is_called(wanted) => {
                    let block_sizes = [1, 4096, MAX_PAYLOAD].map(u32::to_be_bytes);
                    let mut answer = reply(REP_INFO, &[&INFO_EXPORT, &size, &flags]);
                    answer.extend(reply(REP_INFO, &[&INFO_BLOCK_SIZE, block_sizes.as_flattened()]));
                    if types.chunks(2).any(|kind| kind == INFO_NAME) {
                        answer.extend(reply(REP_INFO, &[&INFO_NAME, name]));
                    }
                    answer.extend(reply(REP_ACK, &[]));
                    (answer, if option == OPT_GO { Next::Transmission } else { Next::Option })
                }
                Some(_) => refuse(REP_ERR_UNKNOWN, &format!("the only export is {:?}", self.name)),
                None => refuse(REP_ERR_INVALID, "the lengths in this option do not add up"),
            },
            _ => refuse(REP_ERR_UNSUP, "this option is not supported"),
        })
    }
}

/// What a request asks of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Read at most [`MAX_PAYLOAD`] bytes.
    Read,
    /// Write the payload, which has at most [`MAX_PAYLOAD`] bytes.
    Write,
    /// Make the range read as zeroes, and free its space.
    Zero,
    /// Make the range read as zeroes, and allocate its space (`NO_HOLE`).
    Fill,
    /// Tell which parts of the range are holes, in at most so many extents.
    Map(u32),
}

/// What the server does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run the operation. The range is inside the disk and is not empty.
    Run(Operation),
    /// Skip the payload, and reply with this error number, or with zero for success.
    Reply(u32),
    /// Reply with success, unless the disk has failed for good.
    Flush,
    /// Answer the earlier requests, and close the connection.
    Disconnect,
}

/// A checked request.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The client's number for the request, which the reply repeats.
    pub cookie: u64,
    /// The first byte of the range.
    pub offset: u64,
    /// The length of the range in bytes.
    pub len: u32,
    /// How many bytes follow the header, even if the request is refused.
    pub payload: u32,
    /// What to do.
    pub action: Action,
    /// Its reply is a chunk.
    is_structured: bool,
}

/// Checks a request against a disk of `size` bytes. It fails if the stream has lost its framing.
pub fn parse_request(header: &[u8; 28], size: u64, terms: Terms) -> io::Result<Request> {
    if u32::from_be_bytes(field(header, 0)) != REQUEST_MAGIC {
        return Err(violation("a request has a wrong magic number".into()));
    }
    // Every write is durable when it is answered, so FUA and flush have nothing to do.
    let flags = u16::from_be_bytes(field(header, 4)) & !FLAG_FUA;
    let command = u16::from_be_bytes(field(header, 6));
    let (offset, len) = (u64::from_be_bytes(field(header, 16)), u32::from_be_bytes(field(header, 24)));
    let run = |operation, error_outside| match offset.checked_add(len.into()) {
        Some(end) if end <= size && len == 0 => Action::Reply(0),
        Some(end) if end <= size => Action::Run(operation),
        _ => Action::Reply(error_outside),
    };
    let action = match (command, flags) {
        (CMD_READ, 0) if len <= MAX_PAYLOAD => run(Operation::Read, EINVAL),
        (CMD_WRITE, 0) if len <= MAX_PAYLOAD => run(Operation::Write, ENOSPC),
        (CMD_TRIM, 0) => run(Operation::Zero, EINVAL),
        (CMD_WRITE_ZEROES, 0) => run(Operation::Zero, ENOSPC),
        (CMD_WRITE_ZEROES, FLAG_NO_HOLE) => run(Operation::Fill, ENOSPC),
        (CMD_BLOCK_STATUS, 0 | FLAG_REQ_ONE) if terms.has_allocation && len > 0 => {
            run(Operation::Map(if flags == 0 { MAX_EXTENTS } else { 1 }), EINVAL)
        }
        (CMD_FLUSH, 0) => Action::Flush,
        (CMD_DISC, _) => Action::Disconnect,
        _ => Action::Reply(EINVAL),
    };
    let payload = if command == CMD_WRITE { len } else { 0 };
    let is_structured = terms.is_structured && [CMD_READ, CMD_BLOCK_STATUS].contains(&command);
    Ok(Request { cookie: u64::from_be_bytes(field(header, 8)), offset, len, payload, action, is_structured })
}

impl Request {
    /// Returns what precedes the `len` bytes of data in the reply. `error` is zero for success, and otherwise there is no data.
    pub fn reply_header(&self, error: u32, len: u32) -> Vec<u8> {
        let cookie = self.cookie.to_be_bytes();
        if !self.is_structured {
            return [&REPLY_MAGIC.to_be_bytes()[..], &error.to_be_bytes(), &cookie].concat();
        }
        let chunk = |kind: u16, start: &[u8]| {
            let flags_and_kind = [CHUNK_DONE, kind].map(u16::to_be_bytes);
            let len = start.len() as u32 + len;
            [&CHUNK_MAGIC.to_be_bytes()[..], flags_and_kind.as_flattened(), &cookie, &len.to_be_bytes(), start].concat()
        };
        match self.action {
            // The number is followed by the length of a message.
            _ if error != 0 => chunk(CHUNK_ERROR, &[&error.to_be_bytes()[..], &[0, 0]].concat()),
            Action::Run(Operation::Read) => chunk(CHUNK_OFFSET_DATA, &self.offset.to_be_bytes()),
            Action::Run(Operation::Map(_)) => chunk(CHUNK_BLOCK_STATUS, &ALLOCATION_ID.to_be_bytes()),
            _ => chunk(CHUNK_NONE, &[]),
        }
    }
}

/// Returns one extent of an answer to block status.
pub fn descriptor(len: u32, is_hole: bool) -> impl Iterator<Item = u8> {
    [len, if is_hole { STATE_HOLE_ZERO } else { 0 }].into_iter().flat_map(u32::to_be_bytes)
}
