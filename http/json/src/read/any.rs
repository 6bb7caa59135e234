//! Reads a `google.protobuf.Any`.

use prost::encoding::WireType;
use ucrpc_rpc::__private::wire::Record;

use super::{cursor::Token, faults::Fault, lookahead::Wanted, reader::Reader, scalar::string};
use crate::{
    error::{Place, Step, short},
    schema::{Form, Message, pools::type_name},
};

const EMPTY: &str = "google.protobuf.Empty";

impl<'a> Reader<'a> {
    pub(super) fn any(&mut self, any: &Message, at: &Place<'_>) -> Result<(), Fault> {
        let given = self.lookahead.find(&mut self.json, Wanted::Type);
        let url = given.as_ref().and_then(|(token, _)| string(token).ok());
        let Some((url, (schema, message))) = url.and_then(|url| Some((url, self.others.find(url, self.schema)?)))
        else {
            return self.untyped(given, at);
        };
        self.out.put(&Record::new(1, WireType::LengthDelimited, 0, url.as_bytes()));
        let value = self.out.open(2, WireType::LengthDelimited);
        let home = std::mem::replace(&mut self.schema, schema);
        // Some libraries, such as prost-reflect, write a value for `Empty`.
        let is_wrapped = message.form != Form::Object || message.descriptor.full_name() == EMPTY;
        let done = if is_wrapped { self.wrapped(any, message, at) } else { self.fields(message, true, at) };
        self.schema = home;
        done.map(|()| self.out.close(value, false))
    }

    /// Reads an `Any` whose type is not known, which is valid only if it is empty. `given` is the value of its `@type`.
    fn untyped(&mut self, given: Option<(Token<'_>, &str)>, at: &Place<'_>) -> Result<(), Fault> {
        let start = self.json.position();
        self.object(at, |_| None, |_, _| None, |_, _, _| Ok(()))?;
        let Some((token, json)) = given else {
            let is_empty = self.json.since(start).trim_prefix('{').trim_ascii_start() == "}";
            return if is_empty { Ok(()) } else { Err(self.fail(at, "an Any needs the key @type")) };
        };
        Err(self.faults.add(|| match string(&token) {
            Ok(url) => at.error(format_args!("no schema has the type {}", short(type_name(url)))),
            Err(wrong) => wrong.error(json, &at.then(Step::Field("@type"))),
        }))
    }

    /// Reads an `Any` that has its `message` under the key `value`.
    fn wrapped(&mut self, any: &Message, message: &'a Message, at: &Place<'_>) -> Result<(), Fault> {
        const KEYS: [&str; 2] = ["@type", "value"];
        let start = self.out.position();
        let inner = at.then(Step::Field("value"));
        let read = |reader: &mut Self, rank: usize| {
            if KEYS[rank] == "value" {
                return Some(reader.message(message, &inner));
            }
            reader.json.token();
            None
        };
        let rank_of = |key: &str| KEYS.iter().position(|known| *known == key);
        self.object(at, rank_of, read, |reader, base, unknown| {
            let value = reader.members[base..].iter().find_map(|member| Some((member.done?, member.span.clone())));
            if value.is_none() && message.form != Form::Object {
                return Err(reader.fail(at, format_args!("an Any with a {} needs a value", message.descriptor.name())));
            }
            reader.unknown(unknown, any.descriptor.full_name(), at)?;
            // An `Empty` without a value is as deep as one with `{}`.
            let Some((done, span)) = value else { return reader.check_depth(&inner) };
            done.map(|()| reader.out.arrange(start, std::iter::once(span)))
        })
    }
}
