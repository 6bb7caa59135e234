//! The rules by which entries change a volume, without I/O. All replicas must come to the same result, also in later releases.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};

use crate::proto::change::Kind;
use crate::proto::{self, Outcome, Ownership, Write};
use crate::types::{Command, Entry, MAX_IO, Payload, Types};

/// A write's number is less than this above its `done`, which bounds the numbers that a replica remembers.
pub(crate) const WRITE_WINDOW: u64 = 1 << 16;

/// The longest range of a checksum. Writes wait while it is read.
pub(crate) const MAX_CHECKSUM: u64 = 32 << 20;

const MAX_OWNER: usize = 200;

/// How the owner begins while `create` fills a volume. It is a part of the stored format, in which nothing else marks an unfinished volume.
pub(crate) const FILLER: &str = "an unfinished `create`";

impl Ownership {
    /// That of a new volume that will be filled.
    pub(crate) fn unfinished() -> Self {
        Self { epoch: 0, is_open: false, owner: FILLER.to_owned() }
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        self.owner.starts_with(FILLER) && (self.is_open || self.epoch == 0)
    }

    /// Whatever hands out a volume's data calls this first.
    pub(crate) fn check_finished(&self, name: &str) -> io::Result<()> {
        if self.is_unfinished() {
            let advice = "if that command has ended, delete the volume with --force and create it again";
            return Err(io::Error::other(format!("{name} has only a part of its data, from {}; {advice}", self.owner)));
        }
        Ok(())
    }
}

/// The state of a volume, except for its image.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Machine {
    pub(crate) meta: SnapshotMetaOf<Types>,
    pub(crate) ownership: Ownership,
    pub(crate) is_resized: bool,
    done: u64,
    seen: BTreeSet<u64>,
}

/// What an entry does with the image. None depends on the image's content, so a replay may begin at any earlier entry.
#[derive(Debug, PartialEq)]
pub(crate) enum Effect {
    Write {
        offset: u64,
        data: Bytes,
    },
    Zero(Range<u64>),
    /// It leaves a larger image as it is.
    Grow(u64),
    Checksum {
        index: u64,
        range: Range<u64>,
    },
}

impl Machine {
    pub(crate) fn is_owned_by(&self, epoch: u64) -> bool {
        self.ownership.is_open && self.ownership.epoch == epoch
    }

    /// Applies an entry that has passed [`check`].
    pub(crate) fn apply(&mut self, entry: Entry) -> (Outcome, Option<Effect>) {
        let index = entry.log_id.index;
        self.meta.last_log_id = Some(entry.log_id);
        let (is_fenced, effect) = match entry.payload {
            Payload::Normal(Command { change, data, .. }) => match change.kind {
                Some(Kind::Open(open)) => {
                    if open.from == self.ownership.epoch {
                        self.ownership = Ownership { epoch: open.epoch, is_open: true, owner: open.owner };
                        (self.done, self.seen) = (0, BTreeSet::new());
                    }
                    (!self.is_owned_by(open.epoch), None)
                }
                Some(Kind::Close(close)) => {
                    self.ownership.is_open &= close.epoch != self.ownership.epoch;
                    (close.epoch != self.ownership.epoch, None)
                }
                Some(Kind::Write(write)) if self.is_owned_by(write.epoch) => (false, self.write(write, data.0)),
                Some(Kind::Checksum(sum)) => {
                    (false, Some(Effect::Checksum { index, range: sum.offset..sum.offset + sum.len }))
                }
                Some(Kind::Resize(resize)) => {
                    self.is_resized = true;
                    (false, Some(Effect::Grow(resize.size)))
                }
                Some(Kind::Write(_)) | None => (true, None),
            },
            Payload::Membership(members) => {
                self.meta.last_membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                (false, None)
            }
            Payload::Blank => (false, None),
        };
        (Outcome { is_fenced, index }, effect)
    }

    fn write(&mut self, write: Write, data: Bytes) -> Option<Effect> {
        let is_new = write.number >= self.done && self.seen.insert(write.number);
        self.done = self.done.max(write.done);
        while self.seen.first().is_some_and(|first| *first < self.done) {
            self.seen.pop_first();
        }
        is_new.then(|| match write.zeroes {
            0 => Effect::Write { offset: write.offset, data },
            len => Effect::Zero(write.offset..write.offset + len),
        })
    }
}

/// Checks the size of a volume.
pub fn check_volume_size(size: u64) -> Result<u64, String> {
    let is_valid = size > 0 && size.is_multiple_of(512) && size <= i64::MAX as u64;
    if is_valid { Ok(size) } else { Err("the size of a volume is a positive multiple of 512".to_owned()) }
}

pub(crate) fn check_range(size: u64, offset: u64, len: u64, longest: u64) -> Result<(), String> {
    if len > longest {
        return Err(format!("{len} bytes exceed the limit of {longest}"));
    }
    match offset.checked_add(len) {
        Some(end) if end <= size => Ok(()),
        _ => Err(format!("{len} bytes at {offset} lie outside the volume, which has {size}")),
    }
}

/// The leader calls this before it proposes a command. Once in the log, a command that cannot be applied would stop every replica.
pub(crate) fn check(size: u64, command: &Command) -> Result<(), String> {
    let len = command.data.len() as u64;
    match &command.change.kind {
        Some(Kind::Write(write)) if write.number.checked_sub(write.done).is_none_or(|ahead| ahead >= WRITE_WINDOW) => {
            Err(format!("a write's number must be 0 to {} above the number of finished writes", WRITE_WINDOW - 1))
        }
        Some(Kind::Write(write)) if write.zeroes == 0 => check_range(size, write.offset, len, MAX_IO as u64),
        _ if len > 0 => Err("only a write has data".to_owned()),
        Some(Kind::Write(write)) => check_range(size, write.offset, write.zeroes, u64::MAX),
        Some(Kind::Checksum(sum)) => check_range(size, sum.offset, sum.len, MAX_CHECKSUM),
        Some(Kind::Resize(resize)) => check_volume_size(resize.size).map(drop),
        Some(Kind::Open(open)) if open.owner.len() > MAX_OWNER => {
            Err(format!("an owner has at most {MAX_OWNER} bytes"))
        }
        Some(Kind::Open(open)) if open.epoch == open.from => Err("an owner needs a new epoch".to_owned()),
        Some(Kind::Open(_) | Kind::Close(_)) => Ok(()),
        None => Err("this node does not know the change; upgrade it".to_owned()),
    }
}

impl From<&Machine> for proto::Machine {
    fn from(machine: &Machine) -> Self {
        let members = &machine.meta.last_membership;
        Self {
            applied: machine.meta.last_log_id.map(Into::into),
            members_since: members.log_id().map(Into::into),
            members: Some(members.membership().into()),
            ownership: Some(machine.ownership.clone()),
            is_resized: machine.is_resized,
            done: machine.done,
            seen: machine.seen.iter().copied().collect(),
        }
    }
}

impl From<proto::Machine> for Machine {
    fn from(stored: proto::Machine) -> Self {
        let members = stored.members.unwrap_or_default().into();
        let last_membership = StoredMembershipOf::<Types>::new(stored.members_since.map(Into::into), members);
        Self {
            meta: SnapshotMetaOf::<Types> { last_log_id: stored.applied.map(Into::into), last_membership },
            ownership: stored.ownership.unwrap_or_default(),
            is_resized: stored.is_resized,
            done: stored.done,
            seen: stored.seen.into_iter().collect(),
        }
    }
}
