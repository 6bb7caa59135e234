//! Reads a map, either as an object or as brpc's list of entries.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, btree_map},
    ops::Range,
};

use jiter::Peek;

use super::{
    cursor::Token,
    faults::Fault,
    lookahead::Wanted,
    reader::Reader,
    scalar::{Wrong, scalar},
};
use crate::{
    error::{Place, Step},
    schema::{Field, Kind, Message},
};

/// An entry that has been converted.
struct Entry {
    /// Where the output has its record. It is empty if the entry is ignored.
    span: Range<usize>,
    done: Result<(), Fault>,
}

impl<'a> Reader<'a> {
    /// Reads a map whose entries have the type `pair`, and writes them in the order of their keys' texts.
    pub(super) fn map(&mut self, field: &Field, pair: &'a Message, at: &Place<'_>) -> Result<(), Fault> {
        let start = self.out.position();
        let mut entries = BTreeMap::new();
        // Of the entries with one key, the last counts. This returns the key if it is not new.
        let mut add = |key: Cow<'a, str>, entry| match entries.entry(key) {
            btree_map::Entry::Vacant(vacant) => {
                vacant.insert(entry);
                None
            }
            btree_map::Entry::Occupied(mut occupied) => {
                occupied.insert(entry);
                Some(occupied.key().clone())
            }
        };
        if self.json.first() == Peek::Array {
            self.each_item(at, |reader, item| {
                let (key, entry) = reader.listed(field, pair, item, at)?;
                add(key, entry).map_or(Ok(()), |key| reader.given_twice(&at.then(Step::Key(&key))))
            })?;
        } else {
            let mut twice = None;
            self.each_key(at, |reader, key| {
                let entry = reader.entry(field, pair, &key, at);
                twice = twice.take().or(add(key, entry));
            })?;
            twice.map_or(Ok(()), |key| self.given_twice(&at.then(Step::Field(&key))))?;
        }

        // Different texts may mean the same number, such as `1` and `1.0`.
        let kind = &pair.fields[0].kind;
        let mut numbers = BTreeSet::new();
        for (key, entry) in &entries {
            if matches!(kind, Kind::Integer(_))
                && scalar(&Token::Bare(key), kind).is_ok_and(|(number, _)| !numbers.insert(number))
            {
                self.given_twice(&at.then(Step::Key(key)))?;
            }
            entry.done?;
        }
        self.out.arrange(start, entries.values().map(|entry| entry.span.clone()));
        Ok(())
    }

    /// Reads the value for `key` in the map at `at`, and writes the entry.
    fn entry(&mut self, field: &Field, pair: &'a Message, key: &str, at: &Place<'_>) -> Entry {
        let key_field = &pair.fields[0];
        let value_field = &pair.fields[1];
        let start = self.out.position();
        let record = self.out.open(field.number, field.wire);
        let is_literal = matches!(key_field.kind, Kind::Bool) && matches!(key, "true" | "false");
        let token = if is_literal { Token::Bare(key) } else { Token::Quoted(key.into()) };
        let at = at.then(Step::Key(key));
        let mut is_ignored = false;
        let done = match scalar(&token, &key_field.kind) {
            Ok((bits, bytes)) => {
                self.put(key_field, bits, &bytes);
                self.nested(&at, |reader| {
                    if !field.is_map && reader.skip_absent(value_field) {
                        Ok(())
                    } else {
                        let done = reader.field_if_known(value_field, &at);
                        is_ignored = done.is_none() && field.is_map;
                        done.unwrap_or(Ok(()))
                    }
                })
            }
            Err(wrong) => {
                self.json.skip();
                Err(self.faults.add(|| wrong.error(&serde_json::Value::from(key).to_string(), &at)))
            }
        };
        self.out.close(record, true);
        Entry { span: start..if is_ignored { start } else { self.out.position() }, done }
    }

    /// Reads the object at `item`, which has the `key` and the `value` of an entry in the map at `at`.
    fn listed(
        &mut self,
        field: &Field,
        pair: &'a Message,
        item: &Place<'_>,
        at: &Place<'_>,
    ) -> Result<(Cow<'a, str>, Entry), Fault> {
        const KEYS: [&str; 2] = ["key", "value"];
        const INCOMPLETE: &str = "each entry of a map needs a key and a value";
        let given = self.lookahead.find(&mut self.json, Wanted::Key);
        let (token, json) = given.filter(|(_, json)| !json.starts_with(['n', '[', '{'])).unzip();
        let value = self.lookahead.locate(&mut self.json, Wanted::Value);
        let mut key = token.and_then(|token| match token {
            Token::Quoted(key) => Some(key),
            Token::Bare(key) | Token::Float(_, key) => Some(key.into()),
            Token::NotUnicode => None,
        });
        let mut entry = None;
        let read = |reader: &mut Self, _| {
            // Only the last value is converted, because each one would take a copy of the key.
            match key.take_if(|_| value == Some(reader.json.position())) {
                Some(key) => entry = Some((key.clone(), reader.entry(field, pair, &key, at))),
                None => drop(reader.json.token()),
            }
            None
        };
        let rank_of = |key: &str| KEYS.iter().position(|known| *known == key);
        self.object(item, rank_of, read, |reader, _, unknown| {
            if json.is_none() || value.is_none() {
                return Err(reader.fail(item, INCOMPLETE));
            }
            reader.unknown(unknown, "an entry of a map", item)
        })?;
        entry.ok_or_else(|| self.faults.add(|| Wrong::NOT_UNICODE.error(json.unwrap_or_default(), item)))
    }
}
