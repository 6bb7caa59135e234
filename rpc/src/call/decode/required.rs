//! Finds a missing `required` field in a serialized message. prost would give such a field its default value.
//!
//! `ucrpc-build` writes a table with the [`Rules`] of each type that has a required field, or can contain a message with one.

use prost::encoding::WireType;

use super::records::{Malformed, Records, varint};

/// What the check must know about one type of message.
#[derive(Debug)]
pub struct Rules {
    /// In the order of their numbers.
    fields: &'static [Rule],
    /// How many of `fields` are required.
    required: usize,
}

/// A field that is required, that can contain a required field, or that shares a oneof with such a field.
#[derive(Debug)]
pub struct Rule {
    number: u32,
    name: &'static str,
    label: Label,
    value: Value,
}

/// How often a field occurs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Label {
    /// It may be missing.
    Optional,
    /// It must not be missing.
    Required,
    /// It is a list or a map.
    Repeated,
    /// It replaces the other members of the oneof with this index.
    Oneof(u32),
}

/// What there is to check in a field's value.
#[derive(Debug)]
pub enum Value {
    /// Nothing.
    Any,
    /// It is a closed enum with these numbers, in ascending order. With another number, protobuf counts the field as missing.
    Enum(&'static [i32]),
    /// It is a message, whose rules have this index in the table.
    Message(usize),
}

impl Rules {
    /// `fields` must be in the order of their numbers.
    pub const fn new(fields: &'static [Rule]) -> Self {
        let mut at = 0;
        let mut required = 0;
        while at < fields.len() {
            required += matches!(fields[at].label, Label::Required) as usize;
            at += 1;
        }
        Self { fields, required }
    }

    /// Finds a field. Most writers keep the order of the numbers, so it is usually the one at `likely`.
    #[inline(always)]
    fn find(&self, number: u32, likely: usize) -> Option<usize> {
        match self.fields.get(likely) {
            Some(rule) if rule.number == number => Some(likely),
            _ => self.fields.binary_search_by_key(&number, |rule| rule.number).ok(),
        }
    }
}

impl Rule {
    /// Describes a field.
    pub const fn new(number: u32, name: &'static str, label: Label, value: Value) -> Self {
        Self { number, name, label, value }
    }
}

/// Checks a message whose rules are `table[index]`. The error names a missing field, with its path.
#[inline]
pub(crate) fn check(table: &[Rules], index: usize, mut message: &[u8]) -> Result<(), String> {
    let mut seen = Seen::default();
    if seen.read(table, &table[index], Records::OUTERMOST, &mut message).is_err() {
        return Err("the message is malformed, or nested too deeply".to_owned());
    }
    seen.finish(table, &table[index]).map_err(|missing| match *missing {
        Missing { path, unknown: None } => format!("the required field {path} is missing"),
        Missing { path, unknown: Some(number) } => {
            format!("the required field {path} has the number {number}, which is not in its enum")
        }
    })
}

struct Missing {
    path: String,
    /// The field's value, if it counts as missing only because its enum does not declare that value.
    unknown: Option<i32>,
}

impl Missing {
    #[cold]
    fn new(rule: &Rule, unknown: Option<i32>) -> Box<Self> {
        Box::new(Self { path: rule.name.to_owned(), unknown })
    }

    /// Puts the name of the enclosing field before the path.
    #[cold]
    fn inside(mut self: Box<Self>, rule: &Rule) -> Box<Self> {
        self.path = format!("{}.{}", rule.name, self.path);
        self
    }
}

/// The required fields of a message that have occurred.
///
/// A message in a singular field is judged only at the end of the outermost one. If its field occurs again, protobuf merges both values,
/// and a later member of its oneof replaces it.
#[derive(Default)]
struct Seen {
    count: usize,
    /// One bit for each of the first 64 rules.
    first: u64,
    /// The bits of the other rules.
    more: Vec<u64>,
    /// The messages in singular fields, with the index of their rule.
    inner: Vec<(usize, Self)>,
    /// The first fault that no later record can mend.
    fault: Option<Box<Missing>>,
}

impl Seen {
    fn read(&mut self, table: &[Rules], rules: &Rules, records: Records, bytes: &mut &[u8]) -> Result<(), Malformed> {
        let mut likely = 0;
        while let Some(key) = records.next(bytes)? {
            let Some(at) = rules.find(key.number, likely) else {
                key.skip(bytes)?;
                continue;
            };
            let rule = &rules.fields[at];
            likely = at + usize::from(rule.label != Label::Repeated);
            match rule.label {
                Label::Required => self.mark(at),
                Label::Oneof(_) => {
                    self.inner.retain(|(other, _)| *other == at || rules.fields[*other].label != rule.label)
                }
                Label::Optional | Label::Repeated => {}
            }
            match rule.value {
                Value::Enum(numbers) if key.wire == WireType::Varint => {
                    let number = varint(bytes)? as i32;
                    // prost would keep an unknown number, and the field's getter would turn it into the default.
                    if !contains(numbers, number) {
                        self.fault.get_or_insert_with(|| Missing::new(rule, Some(number)));
                    }
                }
                Value::Message(index) if rule.label != Label::Repeated => {
                    self.inner(at).read(table, &table[index], records.enter(key, bytes)?, bytes)?;
                }
                Value::Message(index) if self.fault.is_none() => {
                    let mut element = Self::default();
                    element.read(table, &table[index], records.enter(key, bytes)?, bytes)?;
                    self.fault = element.finish(table, &table[index]).err().map(|missing| missing.inside(rule));
                }
                _ => key.skip(bytes)?,
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn mark(&mut self, at: usize) {
        let word = if at < 64 { &mut self.first } else { later_word(&mut self.more, at) };
        self.count += usize::from(*word & bit(at) == 0);
        *word |= bit(at);
    }

    fn has(&self, at: usize) -> bool {
        let word = if at < 64 { Some(&self.first) } else { self.more.get(at / 64 - 1) };
        word.is_some_and(|word| word & bit(at) != 0)
    }

    fn inner(&mut self, at: usize) -> &mut Self {
        match self.inner.iter().position(|(other, _)| *other == at) {
            Some(place) => &mut self.inner[place].1,
            None => &mut self.inner.push_mut((at, Self::default())).1,
        }
    }

    fn finish(&mut self, table: &[Rules], rules: &Rules) -> Result<(), Box<Missing>> {
        let is_missing = |(at, rule): &(usize, &Rule)| rule.label == Label::Required && !self.has(*at);
        if self.count < rules.required
            && let Some((_, rule)) = rules.fields.iter().enumerate().find(is_missing)
        {
            return Err(Missing::new(rule, None));
        }
        for (at, inner) in &mut self.inner {
            let rule = &rules.fields[*at];
            if let Value::Message(index) = rule.value {
                inner.finish(table, &table[index]).map_err(|missing| missing.inside(rule))?;
            }
        }
        self.fault.take().map_or(Ok(()), Err)
    }
}

#[inline(always)]
fn bit(at: usize) -> u64 {
    1 << (at % 64)
}

#[cold]
fn later_word(more: &mut Vec<u64>, at: usize) -> &mut u64 {
    more.resize(more.len().max(at / 64), 0);
    &mut more[at / 64 - 1]
}

/// Most enums count from 0, so a number is usually its own index.
#[inline]
fn contains(numbers: &[i32], number: i32) -> bool {
    numbers.get(number as usize) == Some(&number) || numbers.binary_search(&number).is_ok()
}
