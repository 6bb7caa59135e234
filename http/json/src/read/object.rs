//! Reads the objects whose keys the schema determines.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    faults::Fault,
    reader::{Member, Reader},
};
use crate::{
    dialect::Dialect,
    error::{Place, Step},
    schema::Message,
};

impl<'a> Reader<'a> {
    /// Reads an object whose keys each have a *rank*, which `rank_of` returns, and refuses a key that it has twice.
    ///
    /// `read` converts the value for a rank, and returns [`Member::done`]. At the end, `settle` gets the index from which
    /// [`Reader::members`] has this object's members, sorted by rank. It also gets the alphabetically first key that must be refused as unknown.
    #[inline]
    pub(super) fn object(
        &mut self,
        at: &Place<'_>,
        rank_of: impl Fn(&str) -> Option<usize>,
        mut read: impl FnMut(&mut Self, usize) -> Option<Result<(), Fault>>,
        settle: impl FnOnce(&mut Self, usize, Option<&str>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let base = self.members.len();
        let mut unknown = None::<BTreeSet<Cow<'_, str>>>;
        let mut twice = None;
        let done = self.each_key(at, |reader, key| {
            let repeated = if let Some(rank) = rank_of(&key) {
                let start = reader.out.position();
                let done = read(reader, rank);
                let is_new = reader.add_member(base, Member { rank, span: start..reader.out.position(), done });
                (!is_new).then_some(key)
            } else {
                reader.json.skip();
                (reader.dialect != Dialect::Lenient).then(|| unknown.get_or_insert_default().replace(key)).flatten()
            };
            if repeated.is_some() && twice.is_none() {
                twice = repeated;
            }
        });
        let done = done.and_then(|()| {
            twice.map_or(Ok(()), |key| self.given_twice(&at.then(Step::Field(&key))))?;
            settle(self, base, unknown.as_ref().and_then(|keys| keys.first()).map(|key| &**key))
        });
        self.members.truncate(base);
        done
    }

    /// Adds a member to the object whose members begin at `base`. Returns false if it replaces one with the same key.
    #[inline(always)]
    fn add_member(&mut self, base: usize, member: Member) -> bool {
        let own = &mut self.members[base..];
        if own.last().is_none_or(|last| last.rank < member.rank) {
            self.members.push(member);
            return true;
        }
        let found = own.binary_search_by_key(&member.rank, |member| member.rank);
        match found {
            Ok(index) => own[index] = member,
            Err(index) => self.members.insert(base + index, member),
        }
        found.is_err()
    }

    /// Reads an object with the fields of a message. If it `is_any`, it also has the key `@type`, which is passed over.
    pub(super) fn fields(&mut self, message: &'a Message, is_any: bool, at: &Place<'_>) -> Result<(), Fault> {
        let start = self.out.position();
        let rank_of = |key: &str| {
            if is_any && key == "@type" { Some(message.keys.len()) } else { message.ranks.get(key).copied() }
        };
        let read = |reader: &mut Self, rank: usize| {
            let Some(key) = message.keys.get(rank) else {
                reader.json.token();
                return None;
            };
            let field = &message.fields[key.slot];
            if reader.skip_absent(field) {
                None
            } else {
                reader.field_if_known(field, &at.then(Step::Field(&key.name)))
            }
        };
        self.object(at, rank_of, read, |reader, base, unknown| {
            let done = reader.check_fields(message, base, unknown, at);
            done.inspect_err(|fault| reader.faults.blame(*fault, &message.descriptor))?;
            let set = reader.members[base..].iter().filter(|member| member.done.is_some());
            reader.out.arrange(start, set.map(|member| member.span.clone()));
            Ok(())
        })
    }

    /// Returns the fault that counts in a message. Wrong keys come first, then missing fields, and then wrong values by their numbers.
    #[inline]
    fn check_fields(
        &mut self,
        message: &Message,
        base: usize,
        unknown: Option<&str>,
        at: &Place<'_>,
    ) -> Result<(), Fault> {
        if unknown.is_some() || may_conflict(&self.members[base..], message) {
            self.resolve_keys(message, base, unknown, at)?;
        }
        // The members and the required fields are both sorted by slot.
        let mut given = slots(&self.members[base..], message);
        if let Some(missing) = message.required.iter().find(|required| !given.any(|slot| slot == **required)) {
            return Err(self.faults.add(|| at.missing(message.fields[*missing].name(self.dialect))));
        }
        self.members[base..].iter().filter_map(|member| member.done).collect()
    }

    /// Refuses the alphabetically first key that is unknown, or that conflicts with an earlier one. Where the dialect allows both
    /// spellings of a name, the later one in the alphabet counts.
    #[cold]
    fn resolve_keys(
        &mut self,
        message: &Message,
        base: usize,
        unknown: Option<&str>,
        at: &Place<'_>,
    ) -> Result<(), Fault> {
        let set = self.members.iter().enumerate().skip(base).filter(|(_, member)| member.done.is_some());
        let mut keys: Vec<_> = set.map(|(index, member)| (&message.keys[member.rank], index)).collect();
        keys.sort_by_key(|(key, _)| &key.name);
        // Keys compete for their oneof, or else for their field.
        let mut winners = BTreeMap::new();
        for (key, index) in keys.into_iter().take_while(|(key, _)| unknown.is_none_or(|unknown| *key.name < *unknown)) {
            let oneof = message.fields[key.slot].oneof;
            let at = at.then(Step::Field(&key.name));
            let Some((other, loser)) = winners.insert(oneof.ok_or(key.slot), (key, index)) else { continue };
            if let Some(oneof) = oneof.filter(|_| other.slot != key.slot) {
                let other = &other.name;
                let oneof = &message.oneofs[oneof];
                return Err(self.fail(&at, format_args!("{other} is set, too, and both are in the oneof {oneof}")));
            }
            self.given_twice(&at)?;
            self.members[loser].done = None;
        }
        self.unknown(unknown, message.descriptor.full_name(), at)
    }
}

/// The slots of the fields that `members` set.
fn slots(members: &[Member], message: &Message) -> impl Iterator<Item = usize> {
    members.iter().filter(|member| member.done.is_some()).map(|member| message.keys[member.rank].slot)
}

/// Returns false if no two `members` set the same field or the same oneof.
fn may_conflict(members: &[Member], message: &Message) -> bool {
    let mut previous = None;
    let mut oneofs = 0_u64;
    slots(members, message).any(|slot| {
        let oneof = message.fields[slot].oneof.map_or(0, |oneof| 1 << (oneof % 64));
        let is_taken = oneofs & oneof != 0;
        oneofs |= oneof;
        previous.replace(slot) == Some(slot) || is_taken
    })
}
