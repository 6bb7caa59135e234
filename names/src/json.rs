//! What the answers of all name services have in common.

use std::fmt::Display;
use std::str::FromStr;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error};
use serde_json::Value;
use ucrpc_rpc::cluster::{Endpoint, ResolveError};

use crate::service::Result;

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| unexpected(&error))
}

pub(crate) fn unexpected(error: &serde_json::Error) -> ResolveError {
    ResolveError::new(format!("unexpected JSON: {error}"))
}

/// Reads a number in quotes, which is how etcd's gateway writes those of 64 bits.
pub(crate) fn quoted<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(from: D) -> Result<T, D::Error> {
    String::deserialize(from)?.parse().map_err(D::Error::custom)
}

/// A field of metadata as a word of a tag.
pub(crate) fn word(key: &str, value: &str) -> String {
    format!("{key}={value}").replace(char::is_whitespace, "_")
}

/// Metadata as a tag. Each field of an object becomes a word `key=value`, except `tag`, which stands for itself.
pub(crate) fn tag(metadata: &Value) -> String {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    };
    let Value::Object(fields) = metadata else { return text(metadata).unwrap_or_default() };
    let field = |(key, value): (&String, &Value)| match key.as_str() {
        "tag" => text(value),
        _ => Some(word(key, &text(value)?)),
    };
    let mut words: Vec<_> = fields.iter().filter_map(field).collect();
    words.sort();
    words.join(" ")
}

/// As [`Endpoint::parse`], but a tag that is a number is no weight. It may be a shard, a version or a date.
pub(crate) fn labelled(address: &str, tag: &str) -> Result<Endpoint> {
    let digits = tag.trim().trim_prefix('-');
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Endpoint::parse(address, tag);
    }
    // The limits of an entry still hold.
    let mut endpoint = Endpoint::parse(address, &format!("#{tag}"))?;
    endpoint.tag = tag.trim().into();
    Ok(endpoint)
}

/// A server whose weight is `weight` times the `w=` of its tag.
pub(crate) fn endpoint(host: &str, port: i64, tag: &str, weight: u32) -> Result<Endpoint> {
    let is_v6 = host.contains(':') && !host.starts_with('[');
    let address = if is_v6 { format!("auto://[{host}]:{port}") } else { format!("auto://{host}:{port}") };
    let mut endpoint = labelled(&address, tag)?;
    endpoint.weight = endpoint.weight.saturating_mul(weight);
    Ok(endpoint)
}
