//! Nacos 1, 2 and 3: asks for the instances of a service again and again.

use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use ucrpc_rpc::cluster::{Endpoint, Feed, ResolveError, usable};

use crate::json;
use crate::service::{Answer, Result, Service, body};

/// The paths of Nacos 1 and 2, and those of Nacos 3, where the old ones are off by default.
const LIST: [&str; 2] = ["/nacos/v1/ns/instance/list", "/nacos/v3/client/ns/instance/list"];
const LOGIN: [&str; 2] = ["/nacos/v1/auth/login", "/nacos/v3/auth/user/login"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct List {
    #[serde(alias = "data")]
    hosts: Option<Vec<Instance>>,
    cache_millis: Option<u64>,
    message: Option<String>,
}

#[derive(Deserialize)]
struct Instance {
    #[serde(default)]
    ip: String,
    #[serde(default)]
    port: i64,
    weight: Option<f64>,
    enabled: Option<bool>,
    healthy: Option<bool>,
    #[serde(default)]
    metadata: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Login {
    access_token: String,
    token_ttl: u32,
}

/// The servers, and when to ask again.
pub(crate) fn parse(bytes: &[u8]) -> Result<(Vec<Endpoint>, Duration)> {
    let List { hosts, cache_millis, message } = json::parse(bytes)?;
    let hosts = hosts.ok_or_else(|| ResolveError::new(message.as_deref().unwrap_or("the answer has no list")))?;
    let good = hosts.into_iter().filter(|host| host.enabled != Some(false) && host.healthy != Some(false));
    // The weights of Nacos begin at 0.01.
    let weight = |host: &Instance| (host.weight.unwrap_or(1.0) * 100.0).round() as u32;
    let list = usable(good.map(|host| json::endpoint(&host.ip, host.port, &json::tag(&host.metadata), weight(&host))))?;
    Ok((list, Duration::from_millis(cache_millis.unwrap_or(5000).clamp(200, 60_000))))
}

/// Asks at the first path. If the server does not have it, the other one becomes the first.
fn either(paths: &mut [&str; 2], ask: impl Fn(&str) -> Answer) -> Result<Vec<u8>> {
    let answer = ask(paths[0]);
    if !answer.as_ref().is_ok_and(|response| [404, 410, 500, 501].contains(&response.status().as_u16())) {
        return body(answer);
    }
    paths.reverse();
    body(ask(paths[0]))
}

pub(crate) fn looker() -> impl FnMut(&mut Service, &Feed) -> Result<Duration> {
    let (mut list_paths, mut login_paths, mut renew_at) = (LIST, LOGIN, Instant::now());
    move |service, feed| {
        let needs_token = service.token.is_none() || Instant::now() >= renew_at;
        if let Some((user, password)) = service.login.as_ref().filter(|_| needs_token) {
            let ask = |path: &str| service.post(path).send_form([("username", user), ("password", password)]);
            let login: Login = json::parse(&either(&mut login_paths, ask)?)?;
            renew_at = Instant::now() + Duration::from_secs(login.token_ttl.into()) / 2;
            service.token = Some(login.access_token);
        }
        let ask = |path: &str| {
            let token = service.token.as_ref().map(|token| ("accessToken", token));
            service.get(path).query("serviceName", service.name()).query_pairs(token).call()
        };
        let (list, pause) = parse(&either(&mut list_paths, ask)?)?;
        feed.send(Ok(list));
        Ok(pause)
    }
}
