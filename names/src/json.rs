//! What the answers of all name services have in common.

use serde::de::DeserializeOwned;
use serde_json::Value;
use ucrpc_rpc::cluster::{Endpoint, ResolveError};

use crate::service::Result;

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| ResolveError::new(format!("unexpected JSON: {error}")))
}

/// Metadata as a tag. Each field of an object becomes a word `key=value`, except `tag`, which stands for itself.
pub(crate) fn tag(metadata: &Value) -> String {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    };
    let Value::Object(fields) = metadata else { return text(metadata).unwrap_or_default() };
    let word = |(key, value): (&String, &Value)| match key.as_str() {
        "tag" => text(value),
        _ => Some(format!("{key}={}", text(value)?).replace(char::is_whitespace, "_")),
    };
    let mut words: Vec<_> = fields.iter().filter_map(word).collect();
    words.sort();
    words.join(" ")
}

/// A server whose weight is `weight` times that of its tag.
pub(crate) fn endpoint(host: &str, port: i64, tag: &str, weight: u32) -> Result<Endpoint> {
    let is_v6 = host.contains(':') && !host.starts_with('[');
    let address = if is_v6 { format!("auto://[{host}]:{port}") } else { format!("auto://{host}:{port}") };
    let mut endpoint = Endpoint::parse(&address, tag)?;
    endpoint.weight = endpoint.weight.saturating_mul(weight);
    Ok(endpoint)
}
