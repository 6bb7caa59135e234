//! Requests to etcd's JSON gateway, and the login that they may need.
//!
//! A login costs etcd a tenth of a second of CPU time, which it spends even if the client has left. So a client logs in only when
//! etcd asks for it, waits long for the answer, and keeps its token through failures. Otherwise the logins after a restart would
//! make each other time out for ever.

use std::time::Duration;

use serde_json::{Value, json};
use ucrpc_rpc::cluster::ResolveError;
use ureq::BodyReader;

use crate::json;
use crate::retry::Trouble;
use crate::service::{Result, Service, quietly, read_whole};

/// What etcd's errors say if a request needs a new login: its token has expired, users or roles have changed since it was issued,
/// or it has no token.
const NEEDS_LOGIN: [&str; 4] =
    ["401 Unauthorized", "invalid auth token", "revision of auth store is old", "user name is empty"];

/// A member that answers within this time is not overloaded.
const PROMPT: Duration = Duration::from_millis(500);

/// The body of a successful answer, as it arrives.
type Answer = BodyReader<'static>;

fn post(service: &Service, path: &str, message: &Value, token: Option<&str>, silence: Duration) -> Result<Answer> {
    // A member that is cut off from the others then ends the watch, and does not just fall silent.
    let mut request = service.post(path, silence).header("Grpc-Metadata-Hasleader", "true");
    if let Some(token) = token {
        request = request.header("Authorization", token);
    }
    service.reader(quietly(|| request.send(message.to_string())))
}

/// Makes a request, and gives its answer to `read`. If either says that a login is needed, logs in and repeats both.
pub(crate) fn send<T>(
    service: &mut Service,
    path: &str,
    message: &Value,
    silence: Duration,
    read: impl Fn(Answer) -> Result<T>,
) -> Result<T> {
    let attempt = |service: &Service| post(service, path, message, service.token.as_deref(), silence).and_then(&read);
    match attempt(service) {
        Err(error) if service.name.login.is_some() && needs_login(&error) => {
            service.trouble.take();
            log_in(service)?;
            attempt(service)
        }
        Err(error) if is_held_up_by_token(service) => {
            service.token = None;
            Err(error)
        }
        answer => answer,
    }
}

/// Makes a request, and returns the whole body of its answer.
pub(crate) fn ask(service: &mut Service, path: &str, message: &Value) -> Result<Vec<u8>> {
    send(service, path, message, service.patience(), read_whole)
}

fn needs_login(error: &ResolveError) -> bool {
    let text = error.to_string();
    NEEDS_LOGIN.iter().any(|part| text.contains(part))
}

/// Returns true if requests keep timing out, although the member promptly answers one without the token.
///
/// etcd's default tokens contain an index of its log, and a member waits for that index before it checks the token. After a restore
/// from a snapshot, it may wait for ever.
fn is_held_up_by_token(service: &Service) -> bool {
    if service.token.is_none() || service.trouble.get() != Trouble::Silent || !service.has_failed_a_round() {
        return false;
    }
    // Any key will do, because the answer is only that a login is needed.
    let range = json!({ "key": "AA==", "count_only": true });
    post(service, "/v3/kv/range", &range, None, PROMPT).err().is_none_or(|error| needs_login(&error))
}

/// Gets a token. There is none if etcd's authentication has been switched off.
fn log_in(service: &mut Service) -> Result<()> {
    let Some((name, password)) = &service.name.login else { return Ok(()) };
    let login = json!({ "name": name, "password": password });
    let answer = post(service, "/v3/auth/authenticate", &login, None, service.login_timeout);

    service.token = match answer.and_then(read_whole) {
        Ok(body) => json::parse::<Value>(&body)?["token"].as_str().map(str::to_owned),
        Err(error) if error.to_string().contains("authentication is not enabled") => None,
        Err(error) => return Err(error),
    };
    Ok(())
}
