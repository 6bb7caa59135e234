//! etcd, through its JSON gateway: reads the keys below a prefix, and then watches them from that revision.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::{Value, json};
use ucrpc_rpc::cluster::{Endpoint, Feed, MAX_LIST, MAX_SERVERS, ResolveError, usable};

use crate::json;
use crate::service::{Answer, PATIENCE, Result, Service, WATCH, body, reader};

/// The pause after a watch has ended.
const PACE: Duration = Duration::from_millis(50);

/// The longest key, in base64.
const MAX_KEY: usize = 8 << 10;

#[derive(Deserialize)]
struct Range {
    header: Header,
    #[serde(default)]
    kvs: Vec<Pair>,
}

#[derive(Deserialize)]
struct Header {
    /// The gateway writes 64-bit numbers as text.
    revision: String,
}

/// Both are base64.
#[derive(Deserialize)]
struct Pair {
    key: String,
    #[serde(default)]
    value: String,
}

#[derive(Deserialize)]
struct Line {
    result: Option<Watched>,
    #[serde(default)]
    error: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Watched {
    canceled: bool,
    cancel_reason: String,
    compact_revision: Option<String>,
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct Event {
    /// A put has none.
    r#type: Option<String>,
    kv: Pair,
}

/// Reads a value: JSON as etcd's resolver for gRPC has it, or an entry as in a file.
pub(crate) fn entry(value: &[u8]) -> Result<Endpoint> {
    if !value.trim_ascii_start().starts_with(b"{") {
        return std::str::from_utf8(value).map_err(ResolveError::new)?.parse();
    }
    let value: Value = json::parse(value)?;
    let address = value["Addr"].as_str().ok_or_else(|| ResolveError::new("a value has no Addr"))?;
    Endpoint::parse(address, &json::tag(&value["Metadata"]))
}

#[derive(Default)]
pub(crate) struct Keys(BTreeMap<String, Result<Endpoint>>);

impl Keys {
    /// The keys of an answer, and its revision.
    pub(crate) fn of_range(bytes: &[u8]) -> Result<(Self, u64)> {
        let (Range { header, kvs }, mut keys) = (json::parse(bytes)?, Self::default());
        kvs.into_iter().try_for_each(|pair| keys.put(pair))?;
        Ok((keys, header.revision.parse().map_err(|_| ResolveError::new("the revision is no number"))?))
    }

    fn put(&mut self, Pair { key, value }: Pair) -> Result<()> {
        if key.len() > MAX_KEY || (self.0.len() == MAX_SERVERS && !self.0.contains_key(&key)) {
            return Err(ResolveError::new(format!("there are more than {MAX_SERVERS} keys, or one is too long")));
        }
        self.0.insert(key, BASE64_STANDARD.decode(value).map_err(ResolveError::new).and_then(|value| entry(&value)));
        Ok(())
    }

    /// Applies a line of a watch. Returns false if etcd has compacted the revisions that the watch needs.
    pub(crate) fn apply(&mut self, line: &[u8]) -> Result<bool> {
        let Line { result, error } = json::parse(line)?;
        let watched = result.ok_or_else(|| ResolveError::new(format!("the watch has failed: {error}")))?;
        if watched.canceled && watched.compact_revision.is_none() {
            return Err(ResolveError::new(format!("the watch was cancelled: {}", watched.cancel_reason)));
        }
        for Event { r#type, kv } in watched.events {
            match r#type.as_deref() {
                Some("DELETE") => drop(self.0.remove(&kv.key)),
                _ => self.put(kv)?,
            }
        }
        Ok(!watched.canceled)
    }

    pub(crate) fn list(&self) -> Result<Vec<Endpoint>> {
        usable(self.0.values().cloned())
    }
}

pub(crate) fn service(text: &str) -> Result<Service> {
    Service::parse("etcd", text, 2379)
}

/// The key that is the name and `rest`, as the gateway wants it.
pub(crate) fn key(service: &Service, rest: &str) -> String {
    BASE64_STANDARD.encode(format!("{}{rest}", service.name().trim_end_matches('/')))
}

fn send(service: &mut Service, path: &str, message: &Value, time: Duration) -> Result<Answer> {
    let post = |service: &Service| {
        // A member that is cut off from the others then ends the watch, and does not just fall silent.
        let mut request = service.post(path).header("Grpc-Metadata-Hasleader", "true");
        if let Some(token) = &service.token {
            request = request.header("Authorization", token);
        }
        request.config().timeout_global(Some(time)).build().send(message.to_string())
    };
    let Some((name, password)) = &service.login else { return Ok(post(service)) };
    let has_expired = |answer: &Answer| answer.as_ref().is_ok_and(|response| response.status() == 401);
    if let Some(answer) = service.token.is_some().then(|| post(service)).filter(|answer| !has_expired(answer)) {
        return Ok(answer);
    }
    let login = json!({ "name": name, "password": password }).to_string();
    let answer: Value = json::parse(&body(service.post("/v3/auth/authenticate").send(login))?)?;
    service.token = answer["token"].as_str().map(str::to_owned);
    Ok(post(service))
}

pub(crate) fn ask(service: &mut Service, path: &str, message: &Value) -> Result<Vec<u8>> {
    body(send(service, path, message, PATIENCE)?)
}

pub(crate) fn look(service: &mut Service, feed: &Feed) -> Result<Duration> {
    // `0` is the character after the slash.
    let (key, end) = (key(service, "/"), key(service, "0"));
    let range = json!({ "key": key, "range_end": end, "limit": MAX_SERVERS + 1 });
    let (mut keys, revision) = Keys::of_range(&ask(service, "/v3/kv/range", &range)?)?;
    feed.send(keys.list());
    let watch = json!({ "key": key, "range_end": end, "start_revision": revision.saturating_add(1).to_string() });
    let began = Instant::now();
    let mut lines = BufReader::new(reader(send(service, "/v3/watch", &json!({ "create_request": watch }), WATCH)?)?);
    while !feed.is_closed() {
        let mut line = Vec::new();
        match (&mut lines).take(MAX_LIST as u64).read_until(b'\n', &mut line) {
            Err(_) if began.elapsed() + PATIENCE >= WATCH => break,
            Err(error) => return Err(ResolveError::new(error)),
            Ok(0) => return Err(ResolveError::new("the watch has ended")),
            Ok(_) if !keys.apply(&line)? => break,
            // Changes that arrive together make one list.
            Ok(_) if lines.buffer().contains(&b'\n') => {}
            Ok(_) => feed.send(keys.list()),
        }
    }
    Ok(PACE)
}
