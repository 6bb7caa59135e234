//! A server and its client as child processes, and the figures that a client prints.

use std::{process::Command, time::Duration};

use serde_json::Value;

use crate::{Figures, Worker};

/// A client and its server. Dropping this ends the client first.
pub struct Pair {
    /// The side that measures.
    pub client: Worker,
    _server: Option<Worker>,
}

impl Pair {
    /// Starts a server that prints its address, and then the client that `client` makes from that address and the server's process.
    ///
    /// # Errors
    ///
    /// If a process cannot be started, or the server ends.
    pub fn start(server: &mut Command, client: impl FnOnce(&str, &Worker) -> Command) -> Result<Self, String> {
        let mut server = Worker::start(server)?;
        let line = server.line(Duration::ZERO)?;
        let client = Worker::start(&mut client(line.trim_start_matches("listening "), &server))?;
        Ok(Self { client, _server: Some(server) })
    }

    /// Starts the client of a server that runs already.
    ///
    /// # Errors
    ///
    /// If it cannot be started.
    pub fn without_server(client: &mut Command) -> Result<Self, String> {
        Ok(Self { client: Worker::start(client)?, _server: None })
    }
}

/// The numbers in the JSON that a client has printed. Those of `ucrpc perf client` get the names that the other clients use.
///
/// # Errors
///
/// If calls have failed.
pub fn figures(printed: &Value) -> Result<Figures, String> {
    if let Some(errors @ 1..) = printed["errors"].as_u64() {
        let texts = printed["error_texts"].as_object().into_iter().flat_map(|texts| texts.keys());
        return Err(format!("{errors} calls failed: {}", texts.cloned().collect::<Vec<_>>().join("; ")));
    }
    let name = |name| match name {
        "calls_s" => "rate",
        "cpu_s_per_100k" => "client",
        "server_cpu_s_per_100k" => "server",
        "switches_per_call" => "switches",
        same => same,
    };
    let fields = printed.as_object().into_iter().flatten();
    Ok(fields.filter_map(|(key, value)| Some((name(key.as_str()).to_owned(), value.as_f64()?))).collect())
}
