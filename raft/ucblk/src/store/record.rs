//! The values inside raft-log's records.
//!
//! Each has three numbers of 4 little-endian bytes: the length of a protobuf message, the length of the data that follows it, and the
//! CRC32C of these two. raft-log checks the whole record, but only after it has read it. It takes a record that reaches beyond the end of
//! the file for an interrupted write and cuts the file there, so a damaged length must be noticed before it is used.

use std::io::{self, Read, Write};

use bytes::Bytes;
use prost::Message;
use raft_log::codeq::{Decode, Encode};

use crate::proto;
use crate::types::{Command, LogId, MAX_IO, Payload, Vote, damaged};

/// The longest message. The longest real one lists a volume's members.
const MAX_MESSAGE: usize = 1 << 16;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stored<T>(pub(super) T);

fn write(mut out: impl Write, message: impl Message, data: &[u8]) -> io::Result<usize> {
    let len = message.encoded_len();
    if len > MAX_MESSAGE || data.len() > MAX_IO {
        return Err(damaged("an entry is too long for the log"));
    }
    let mut head = Vec::with_capacity(12 + len);
    head.extend((len as u32).to_le_bytes());
    head.extend((data.len() as u32).to_le_bytes());
    head.extend(crc32c::crc32c(&head).to_le_bytes());
    message.encode(&mut head)?;
    out.write_all(&head)?;
    out.write_all(data)?;
    Ok(head.len() + data.len())
}

fn read<M: Message + Default>(mut from: impl Read) -> io::Result<(M, Bytes)> {
    let mut head = [[0; 4]; 3];
    from.read_exact(head.as_flattened_mut())?;
    let [len, data_len, crc] = head.map(u32::from_le_bytes);
    if crc != crc32c::crc32c(head[..2].as_flattened()) || len as usize > MAX_MESSAGE || data_len as usize > MAX_IO {
        return Err(damaged("the length of a record is damaged"));
    }
    let (mut message, mut data) = (vec![0; len as usize], vec![0; data_len as usize]);
    from.read_exact(&mut message)?;
    from.read_exact(&mut data)?;
    Ok((M::decode(&message[..]).map_err(damaged)?, data.into()))
}

impl Encode for Stored<LogId> {
    fn encode<W: Write>(&self, out: W) -> io::Result<usize> {
        write(out, proto::LogId::from(self.0), &[])
    }
}

impl Decode for Stored<LogId> {
    fn decode<R: Read>(from: R) -> io::Result<Self> {
        read::<proto::LogId>(from).map(|(id, _)| Self(id.into()))
    }
}

impl Encode for Stored<Vote> {
    fn encode<W: Write>(&self, out: W) -> io::Result<usize> {
        write(out, proto::Vote::from(self.0), &[])
    }
}

impl Decode for Stored<Vote> {
    fn decode<R: Read>(from: R) -> io::Result<Self> {
        read::<proto::Vote>(from).map(|(vote, _)| Self(vote.into()))
    }
}

impl Encode for Stored<Payload> {
    fn encode<W: Write>(&self, out: W) -> io::Result<usize> {
        match &self.0 {
            Payload::Blank => write(out, proto::Entry::default(), &[]),
            Payload::Membership(members) => {
                write(out, proto::Entry { change: None, members: Some(members.into()) }, &[])
            }
            Payload::Normal(Command { change, data, .. }) => {
                write(out, proto::Entry { change: Some(change.clone()), members: None }, data)
            }
        }
    }
}

impl Decode for Stored<Payload> {
    fn decode<R: Read>(from: R) -> io::Result<Self> {
        let (proto::Entry { change, members }, data) = read(from)?;
        match (change, members) {
            (None, None) => Ok(Self(Payload::Blank)),
            (None, Some(members)) => Ok(Self(Payload::Membership(members.into()))),
            (Some(change), None) if change.kind.is_some() => {
                Ok(Self(Payload::Normal(Command::new(change, data.into()))))
            }
            _ => Err(damaged("an entry is of an unknown kind")),
        }
    }
}
