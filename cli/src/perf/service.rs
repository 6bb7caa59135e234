//! The service that `perf server` serves. `proto/perf.proto` describes it.

use measure::Usage;
use ucrpc::{
    CallContext, Dispatcher, Status,
    raw::{service::StreamOffer, streaming::StreamConfig},
    transport::spawn_local,
};

use super::remote::Remote;
use crate::{measurement::Wait, process};

#[allow(unreachable_pub, missing_docs, reason = "generated for any crate")]
mod generated {
    ucrpc::include_proto!("ucrpc.perf");
}

pub(crate) use self::generated::{
    Fact, Host, Nothing, Payload, PerftestPort, StatsReply, StatsRequest,
    perf_client::PerfClient,
    perf_server::{Perf, PerfServer},
};

/// The implementation.
pub(crate) struct Service {
    pub(crate) dispatchers: Vec<Dispatcher>,
    pub(crate) raw_port: u16,
    /// Whether clients may change how this process waits.
    pub(crate) obeys: bool,
    /// It exists with `--allow-compare`.
    pub(crate) remote: Option<Remote>,
}

impl Service {
    fn remote(&self) -> Result<&Remote, Status> {
        self.remote.as_ref().ok_or_else(|| Status::permission_denied("the server was started without --allow-compare"))
    }
}

impl Perf for Service {
    async fn echo(&self, context: &mut CallContext, request: Payload) -> Result<Payload, Status> {
        let attachment = context.take_attachment();
        if !attachment.is_empty() {
            context.set_attachment(attachment);
        }
        Ok(request)
    }

    async fn push(&self, _: &mut CallContext, _: Payload) -> Result<Nothing, Status> {
        Ok(Nothing {})
    }

    async fn chat(&self, context: &mut CallContext, _: Payload) -> Result<Payload, Status> {
        let mut stream = StreamOffer::from_context(context)?.accept(context, StreamConfig::default())?;
        let echo = async move {
            while let Some(Ok(message)) = stream.next().await {
                if stream.send(message).await.is_err() {
                    break;
                }
            }
        };
        spawn_local(echo).map_err(|error| Status::new(ucrpc::Code::EINTERNAL, error.to_string()))?;
        Ok(Payload::default())
    }

    async fn describe(&self, context: &mut CallContext, _: Nothing) -> Result<Host, Status> {
        let remote = self.remote()?;
        let facts = remote.facts(context).into_iter().map(|(name, value)| Fact { name, value }).collect();
        let [eager_port, rendezvous_port] = remote.ports.map(u32::from);
        Ok(Host { facts, eager_port, rendezvous_port, has_perftest: remote.perftest.is_some() })
    }

    async fn start_perftest(&self, context: &mut CallContext, _: Nothing) -> Result<PerftestPort, Status> {
        Ok(PerftestPort { port: self.remote()?.start_perftest(context).await?.into() })
    }

    async fn stats(&self, _: &mut CallContext, request: StatsRequest) -> Result<StatsReply, Status> {
        let wait = [Wait::Busy, Wait::Adaptive, Wait::Event].into_iter().find(|wait| wait.name() == request.wait);
        if let Some(wait) = wait.filter(|_| self.obeys) {
            self.dispatchers.iter().for_each(|dispatcher| dispatcher.set_wait_policy(wait.policy()));
        }
        let usage = Usage::own();
        Ok(StatsReply {
            cpu_ns: usage.cpu.as_nanos() as u64,
            context_switches: usage.switches,
            rss_bytes: process::resident(),
            connections: self.dispatchers.iter().map(|dispatcher| dispatcher.stats().connections).sum(),
            raw_port: self.raw_port.into(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        })
    }
}
