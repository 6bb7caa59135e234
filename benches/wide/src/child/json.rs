//! An echo of JSON: axum's server, and a client that costs so little that the server decides the rate.

use std::{ops::Range, sync::Arc};

use axum::{Json, Router, routing::post, serve::ListenerExt};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{
    caller::{Caller, Callers, Result, ensure},
    messages::message,
    proto::wide::Record,
};
use crate::{
    job::{Client, Job},
    workload::Op,
};

const PATH: &str = "/wide.Wide/Echo";
/// One of this many responses is parsed and compared, beginning with the first. Parsing costs as much as the server's work.
const FULL_CHECKS: usize = 64;

/// The fields of `wide.Msg` that the rows use, as a user of axum would declare them.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct JsonMsg {
    text: String,
    records: Vec<JsonRecord>,
    floats: Vec<f32>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct JsonRecord {
    id: i64,
    name: String,
    at: Option<JsonPoint>,
    tags: Vec<String>,
    active: bool,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct JsonPoint {
    x: f64,
    y: f64,
}

impl From<Record> for JsonRecord {
    fn from(Record { id, name, at, tags, active }: Record) -> Self {
        Self { id, name, at: at.map(|at| JsonPoint { x: at.x, y: at.y }), tags, active }
    }
}

/// Starts axum's server, and returns its address.
pub(super) async fn start_axum() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let app = Router::new().route(PATH, post(async |message: Json<JsonMsg>| message));
    tokio::spawn(axum::serve(listener.tap_io(|socket| _ = socket.set_nodelay(true)), app).into_future());
    Ok(address)
}

/// Returns callers that have a socket each. They connect in their first step.
pub(super) fn callers(job: &'static Job<Client>) -> Result<Callers> {
    let proto = message(&job.workload)?;
    let records = proto.records.into_iter().map(Into::into).collect();
    let message = JsonMsg { text: proto.text, records, floats: proto.floats };
    let body = serde_json::to_string(&message)?;
    let headers = format!("host: localhost\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());
    let request = Arc::new(Request { message, wire: format!("POST {PATH} HTTP/1.1\r\n{headers}\r\n\r\n{body}") });
    let caller = || Posts { job, request: request.clone(), socket: None, response: Vec::new() };
    Ok((0..job.workload.callers).map(|_| Box::new(caller()) as _).collect())
}

struct Request {
    message: JsonMsg,
    /// The head and the body, as they are sent.
    wire: String,
}

struct Posts {
    job: &'static Job<Client>,
    request: Arc<Request>,
    socket: Option<TcpStream>,
    response: Vec<u8>,
}

impl Caller for Posts {
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async move {
            let mut socket = match self.socket.take() {
                Some(socket) => socket,
                None => {
                    TcpStream::connect(&self.job.targets[0]).await.and_then(|it| it.set_nodelay(true).map(|()| it))?
                }
            };
            socket.write_all(self.request.wire.as_bytes()).await?;
            let body = read_response(&mut socket, &mut self.response).await?;
            if step.is_multiple_of(FULL_CHECKS) {
                ensure(serde_json::from_slice::<JsonMsg>(body)? == self.request.message, "an answer is wrong")?;
            }
            self.socket = (self.job.workload.op != Op::Churn).then_some(socket);
            Ok(1)
        })
    }
}

/// Reads a successful response into `buffer`, and returns its body.
async fn read_response<'a>(socket: &mut TcpStream, buffer: &'a mut Vec<u8>) -> Result<&'a [u8]> {
    buffer.clear();
    let mut body = None;
    loop {
        buffer.reserve(64 << 10);
        ensure(socket.read_buf(buffer).await? > 0, "the server has closed the connection")?;
        if body.is_none() {
            body = find_body(buffer)?;
        }
        if let Some(body) = body.take_if(|body| body.end <= buffer.len()) {
            return Ok(&buffer[body]);
        }
    }
}

/// Returns where the body of a response will be, or `None` if its head is not complete yet.
fn find_body(response: &[u8]) -> Result<Option<Range<usize>>> {
    let Some(end) = response.array_windows().position(|four| four == b"\r\n\r\n") else { return Ok(None) };
    let head = str::from_utf8(&response[..end])?;
    if !head.starts_with("HTTP/1.1 200") {
        return Err(format!("the server answered {:.400?}", String::from_utf8_lossy(response)).into());
    }
    let mut headers = head.lines().filter_map(|line| line.split_once(": "));
    let (_, len) =
        headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length")).ok_or("a response has no length")?;
    Ok(Some(end + 4..end + 4 + len.parse::<usize>()?))
}
