//! Nacos 1, 2 and 3: asks for the instances of a service again and again.

use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use ucrpc_rpc::cluster::{Endpoint, Feed, ResolveError, usable};

use crate::json;
use crate::name::encode;
use crate::service::{Answer, Result, Service, quietly};

/// The paths of Nacos 1 and 2, and those of Nacos 3.
const LIST: [&str; 2] = ["/v1/ns/instance/list", "/v3/client/ns/instance/list"];
const LOGIN: [&str; 2] = ["/v1/auth/login", "/v3/auth/user/login"];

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

/// One request in the APIs of Nacos 1 and 2, and of Nacos 3, which can switch the old one off.
#[derive(Default)]
struct Either {
    prefers_new: bool,
}

impl Either {
    /// Asks in the API that has worked last, and in the other one if the host may not have that.
    fn ask(&mut self, service: &Service, ask: impl Fn(bool) -> Answer) -> Result<Vec<u8>> {
        // Nacos 3 answers 500 for a path that it does not know.
        let is_missing =
            |answer: &Answer| answer.as_ref().is_ok_and(|it| [404, 410, 500, 501].contains(&it.status().as_u16()));
        let first = quietly(|| ask(self.prefers_new));
        if !is_missing(&first) {
            return service.body(first);
        }
        let (error, second) = (service.body(first), quietly(|| ask(!self.prefers_new)));
        if is_missing(&second) {
            return error;
        }
        self.prefers_new ^= true;
        service.body(second)
    }
}

pub(crate) struct Nacos {
    /// The start of all paths.
    context: String,
    group: Option<String>,
    service: String,
    /// The names of Nacos's clusters, with commas.
    clusters: Option<String>,
    list: Either,
    login: Either,
    renew_at: Instant,
}

impl Nacos {
    pub(crate) fn new(service: &mut Service) -> Self {
        let name = &mut service.name;
        let context = name.take("contextPath").unwrap_or_else(|| "nacos".to_owned());
        let context = context.split('/').filter(|part| !part.is_empty()).map(|part| format!("/{}", encode(part)));
        let (clusters, cluster_name) = (name.take("clusters"), name.take("clusterName"));
        // Only the old API takes the group as a part of the name.
        let (group, whole) = (name.take("groupName"), name.service());
        let (group, service) =
            whole.split_once("@@").map_or((group, &*whole), |(group, rest)| (Some(group.to_owned()), rest));
        Self {
            context: context.collect(),
            group,
            service: service.to_owned(),
            clusters: clusters.or(cluster_name).filter(|clusters| !clusters.is_empty()),
            list: Either::default(),
            login: Either::default(),
            renew_at: Instant::now(),
        }
    }

    pub(crate) fn look(&mut self, service: &mut Service, feed: &Feed) -> Result<Duration> {
        let path = |paths: [&str; 2], is_new: bool| format!("{}{}", self.context, paths[usize::from(is_new)]);
        let needs_token = service.token.is_none() || Instant::now() >= self.renew_at;
        if let Some((user, password)) = service.name.login.as_ref().filter(|_| needs_token) {
            let form = [("username", user), ("password", password)];
            let ask = |is_new| service.post(&path(LOGIN, is_new), service.patience()).send_form(form);
            let login: Login = json::parse(&self.login.ask(service, ask)?)?;
            self.renew_at = Instant::now() + Duration::from_secs(login.token_ttl.into()) / 2;
            service.token = Some(login.access_token);
        }
        let ask = |is_new| {
            let clusters = self.clusters.as_deref();
            // The old API gives all clusters by default, and the new one only `DEFAULT`. It splits the value at commas, and does not
            // filter if that leaves no name.
            let filter = if is_new { ("clusterName", clusters.or(Some(","))) } else { ("clusters", clusters) };
            let pairs = [
                ("groupName", self.group.as_deref()),
                ("serviceName", Some(&*self.service)),
                filter,
                ("accessToken", service.token.as_deref()),
            ];
            let pairs = pairs.into_iter().filter_map(|(key, value)| Some((key, value?)));
            service.get(&path(LIST, is_new), Duration::ZERO).query_pairs(pairs).call()
        };
        let (list, pause) = parse(&self.list.ask(service, ask)?)?;
        feed.send(Ok(list));
        Ok(pause)
    }
}
