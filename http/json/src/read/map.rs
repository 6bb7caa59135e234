//! Reads a map, either as an object or as brpc's list of entries.

use std::{borrow::Cow, collections::BTreeSet, ops::Range};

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
struct Entry<'j> {
    key: Cow<'j, str>,
    /// The value of the key, if that is a valid number or boolean.
    number: Option<u64>,
    /// Where the output has its record. The span is never empty, so it also tells the order in the JSON.
    span: Range<usize>,
    done: Result<(), Fault>,
}

impl<'a> Reader<'a> {
    /// Reads a map whose entries have the type `pair`, and writes them in the order of their keys' texts.
    pub(super) fn map(&mut self, field: &Field, pair: &'a Message, at: &Place<'_>) -> Result<(), Fault> {
        let (start, mut entries) = (self.out.position(), Vec::new());
        let is_listed = self.json.first() == Peek::Array;
        let listed = if is_listed {
            self.each_item(at, |reader, item| reader.listed(field, pair, item, at).map(|entry| entries.push(entry)))
        } else {
            self.each_key(at, |reader, key| entries.push(reader.entry(field, pair, key, at)))?;
            Ok(())
        };

        // Of the entries with one key, the last counts.
        entries.sort_unstable_by(|a, b| a.key.cmp(&b.key).then(b.span.start.cmp(&a.span.start)));
        let repeated = entries.array_windows().filter(|[later, earlier]| later.key == earlier.key);
        if let Some([Entry { key, .. }, _]) = repeated.min_by_key(|[later, _]| later.span.start) {
            self.given_twice(&at.then(if is_listed { Step::Key(key) } else { Step::Field(key) }))?;
            entries.dedup_by(|a, b| a.key == b.key);
        }
        listed?;

        // Different texts may mean the same number, such as `1` and `1.0`.
        let mut numbers = BTreeSet::new();
        for entry in &entries {
            if entry.number.is_some_and(|number| !numbers.insert(number)) {
                self.given_twice(&at.then(Step::Key(&entry.key)))?;
            }
            entry.done?;
        }
        self.out.arrange(start, entries.iter().map(|entry| entry.span.clone()));
        Ok(())
    }

    /// Reads the value for `key` in the map at `at`, and writes the entry.
    fn entry(&mut self, field: &Field, pair: &'a Message, key: Cow<'a, str>, at: &Place<'_>) -> Entry<'a> {
        let (key_field, value_field) = (&pair.fields[0], &pair.fields[1]);
        let (start, record) = (self.out.position(), self.out.open(field.number, field.wire));
        let is_literal = matches!(key_field.kind, Kind::Bool) && matches!(&*key, "true" | "false");
        let token = if is_literal { Token::Bare(&key) } else { Token::Quoted(Cow::Borrowed(&key)) };
        let (at, mut number) = (at.then(Step::Key(&key)), None);
        let done = match scalar(&token, &key_field.kind) {
            Ok((bits, bytes)) => {
                number = (!matches!(key_field.kind, Kind::String)).then_some(bits);
                self.put(key_field, bits, &bytes);
                self.nested(&at, |reader| {
                    if !field.is_map && reader.skip_absent(value_field) {
                        Ok(())
                    } else {
                        reader.field(value_field, &at)
                    }
                })
            }
            Err(wrong) => {
                self.json.skip();
                Err(self.faults.add(|| wrong.error(&serde_json::Value::from(&*key).to_string(), &at)))
            }
        };
        self.out.close(record, true);
        Entry { key, number, span: start..self.out.position(), done }
    }

    /// Reads the object at `item`, which has the `key` and the `value` of an entry in the map at `at`.
    fn listed(
        &mut self,
        field: &Field,
        pair: &'a Message,
        item: &Place<'_>,
        at: &Place<'_>,
    ) -> Result<Entry<'a>, Fault> {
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
                Some(key) => entry = Some(reader.entry(field, pair, key, at)),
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
