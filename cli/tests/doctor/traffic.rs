//! `--peer` checks payloads where the peer returns them.

use ucrpc::{CallContext, Status};

use self::generated::{
    Host, Nothing, Payload, PerftestPort, StatsReply, StatsRequest,
    perf_server::{Perf, PerfServer},
};
use crate::{Said, doctor, run, util::Server};

#[allow(unreachable_pub, missing_docs, dead_code, reason = "generated for any crate")]
mod generated {
    ucrpc::include_proto!("ucrpc.perf");
}

enum Faulty {
    SmallMtu,
    /// It swaps two pages of a large payload.
    WrongBytes,
}

impl Perf for Faulty {
    async fn echo(&self, context: &mut CallContext, request: Payload) -> Result<Payload, Status> {
        let mut bytes = context.take_attachment().to_vec();
        match self {
            Self::SmallMtu if bytes.len() > 1400 => return Err(Status::deadline_exceeded("lost")),
            Self::WrongBytes if bytes.len() > 100_000 => bytes[..8192].rotate_left(4096),
            _ => {}
        }
        context.set_attachment(bytes);
        Ok(request)
    }

    async fn stats(&self, _: &mut CallContext, _: StatsRequest) -> Result<StatsReply, Status> {
        Ok(StatsReply::default())
    }

    async fn push(&self, _: &mut CallContext, _: Payload) -> Result<Nothing, Status> {
        Err(Status::unimplemented("push"))
    }

    async fn chat(&self, _: &mut CallContext, _: Payload) -> Result<Payload, Status> {
        Err(Status::unimplemented("chat"))
    }

    async fn describe(&self, _: &mut CallContext, _: Nothing) -> Result<Host, Status> {
        Err(Status::unimplemented("describe"))
    }

    async fn start_perftest(&self, _: &mut CallContext, _: Nothing) -> Result<PerftestPort, Status> {
        Err(Status::unimplemented("perftest"))
    }
}

fn ask(peer: &str) -> Said {
    let mut command = doctor();
    command.args(["--quick", "--peer", peer]).env("UCRPC_UCX_LIBRARY", "none");
    run(command)
}

#[test]
fn a_perf_server_passes_even_after_a_fallback() {
    let server = Server::start("tcp://127.0.0.1:0");
    let said = ask(&server.over("auto"));
    assert!(said.find("peer-traffic", "ok").is_some() && said.find("peer", "error").is_none(), "{:?}", said.findings());
}

#[test]
fn lost_and_changed_payloads_are_errors() {
    for (fault, expected) in
        [(Faulty::SmallMtu, "1200 bytes arrive"), (Faulty::WrongBytes, "1 MiB came back with other bytes")]
    {
        let server = ucrpc::Server::builder()
            .service(PerfServer::new(fault))
            .listen("tcp://127.0.0.1:0")
            .start()
            .expect("a server");
        let text = ask(&server.address().to_string()).expect("peer-traffic", "error");
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn payloads_take_the_fastest_transport() {
    let server = Server::start("auto://127.0.0.1:0");
    let finding = ask(&server.address).find("peer-traffic", "ok").expect("it passes").to_string();
    assert!(finding.contains("unchanged over shared memory"), "{finding}");
}
