//! Finds the members that say how to read their object: `@type` in an `Any`, and `key` and `value` in brpc's entry of a map.
//!
//! Such a member may come last, so the object is scanned before it is read. The scan also notes these members of all objects within,
//! so no text is scanned twice, however deeply such objects are nested.

use jiter::Peek;

use super::cursor::{Cursor, Token};

/// How many levels of JSON a scan enters. The reader accepts at most 128 steps in a path, and each may take two levels.
const MAX_LEVELS: usize = 2 * 128 + 2;

/// A key that can be looked for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wanted {
    Type,
    Key,
    Value,
}

impl Wanted {
    fn of(key: &Token<'_>) -> Option<Self> {
        let Token::Quoted(key) = key else { return None };
        match &**key {
            "@type" => Some(Self::Type),
            "key" => Some(Self::Key),
            "value" => Some(Self::Value),
            _ => None,
        }
    }
}

/// What the last scan has found.
#[derive(Default)]
pub(super) struct Lookahead {
    /// Each member as the position of its object, its key, and the position of its value. The list is sorted.
    found: Vec<(usize, Wanted, usize)>,
    /// The position at which the scan has ended.
    end: usize,
}

impl Lookahead {
    /// Returns the position of the last value for `wanted` in the object at the cursor. The cursor does not move.
    pub(super) fn locate(&mut self, json: &mut Cursor<'_>, wanted: Wanted) -> Option<usize> {
        let object = json.position();
        if object >= self.end && json.first() == Peek::Object {
            self.found.clear();
            self.scan(json, MAX_LEVELS);
            self.found.sort_unstable();
            self.end = json.position();
            json.go_to(object);
        }
        let earlier = &self.found[..self.found.partition_point(|member| (member.0, member.1) <= (object, wanted))];
        earlier.last().filter(|member| (member.0, member.1) == (object, wanted)).map(|member| member.2)
    }

    /// Returns the value that [`Self::locate`] finds, and its text. The cursor does not move.
    pub(super) fn find<'j>(&mut self, json: &mut Cursor<'j>, wanted: Wanted) -> Option<(Token<'j>, &'j str)> {
        let object = json.position();
        let start = self.locate(json, wanted)?;
        json.go_to(start);
        let value = (json.token(), json.since(start));
        json.go_to(object);
        Some(value)
    }

    fn scan(&mut self, json: &mut Cursor<'_>, levels: usize) {
        let start = json.position();
        let mut is_first = true;
        match json.first() {
            Peek::Object if levels > 0 => {
                while let Some(key) = json.next_key(std::mem::take(&mut is_first)) {
                    self.found.extend(Wanted::of(&key).map(|wanted| (start, wanted, json.position())));
                    self.scan(json, levels - 1);
                }
            }
            Peek::Array if levels > 0 => {
                while json.next_item(std::mem::take(&mut is_first)) {
                    self.scan(json, levels - 1);
                }
            }
            _ => drop(json.token()),
        }
    }
}
