//! The callers on tonic's channel.

use futures_util::future::{BoxFuture, try_join_all};
use tokio::sync::mpsc;
use tonic::{
    Code, Request, Streaming,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};

use super::common::{Outgoing, client, endpoint, headers};
use crate::{
    child::{
        caller::{Caller, Callers, Result},
        proto::{
            wide::{Count, Msg},
            wide_tonic::wide_client::WideClient,
        },
        script::Script,
    },
    job::{Client, Job},
    workload::{Op, Work},
};

/// Opens the connections of a job, and returns their callers.
pub(crate) async fn callers(job: &'static Job<Client>) -> Result<Callers> {
    let (workload, script) = (&job.workload, Script::new(job.workload)?);
    let endpoints = job.targets.iter().map(|address| endpoint(address, workload)).collect::<Result<Vec<_>>>()?;
    for _ in 0..workload.idle_connections {
        let client = Box::leak(Box::new(client(connect(&endpoints).await?, workload)));
        client.echo(Msg::default()).await?;
    }

    let mut callers = Callers::new();
    for _ in 0..workload.connections {
        let each = 0..workload.callers;
        match workload.op {
            Op::Churn => callers.extend(each.map(|_| Box::new(Churn { endpoints: endpoints.clone(), script }) as _)),
            Op::FanOut | Op::Merge => {
                let channels = try_join_all(endpoints.iter().map(Endpoint::connect)).await?;
                let fan_out = || FanOut(channels.iter().map(|channel| Calls::new(channel.clone(), script)).collect());
                callers.extend(each.map(|_| Box::new(fan_out()) as _));
            }
            _ => {
                let channel = connect(&endpoints).await?;
                for _ in 0..workload.quiet_streams {
                    let messages = client(channel.clone(), workload).down(Count { messages: 1 }).await?;
                    tokio::spawn(script.read(messages.into_inner()));
                }
                callers.extend(each.map(|_| Box::new(Calls::new(channel.clone(), script)) as _));
            }
        }
    }
    Ok(callers)
}

/// Opens a channel, which balances its calls if there are several endpoints.
async fn connect(endpoints: &[Endpoint]) -> Result<Channel> {
    match endpoints {
        [only] => Ok(only.connect().await?),
        all => Ok(Channel::balance_list(all.iter().cloned())),
    }
}

/// A caller on a channel that stays open.
struct Calls {
    client: WideClient<Channel>,
    script: &'static Script,
    /// The two directions of the stream for [`Op::PingPong`].
    open: Option<(mpsc::Sender<Msg>, Streaming<Msg>)>,
}

impl Calls {
    fn new(channel: Channel, script: &'static Script) -> Self {
        Self { client: client(channel, &script.workload), script, open: None }
    }

    async fn echo(&mut self, step: usize) -> Result<()> {
        let workload = &self.script.workload;
        let mut request = Request::new(self.script.request());
        if workload.metadata {
            for (key, value) in headers() {
                request.metadata_mut().insert(key, MetadataValue::from_static(value));
            }
        }
        match self.client.echo(request).await {
            Err(status) if workload.work == Work::Fail && status.code() == Code::NotFound => Ok(()),
            Ok(_) if workload.work == Work::Fail => Err("a call has succeeded that should fail".into()),
            response => self.script.messages.check(step, response?.get_ref()),
        }
    }

    async fn ping_pong(&mut self, step: usize) -> Result<()> {
        let (sender, replies) = match &mut self.open {
            Some(open) => open,
            unopened => {
                let (sender, requests) = Outgoing::channel(16);
                unopened.insert((sender, self.client.both(requests).await?.into_inner()))
            }
        };
        sender.send(self.script.request()).await?;
        self.script.messages.check(step, &replies.message().await?.ok_or("the stream has ended")?)
    }
}

impl Caller for Calls {
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        let script = self.script;
        let requests = || Outgoing::new(script.feed, script.count.messages);
        Box::pin(async move {
            match script.workload.op {
                Op::Down => script.read(self.client.down(script.count).await?.into_inner()).await,
                Op::Both => script.read(self.client.both(requests()).await?.into_inner()).await,
                Op::Up => script.check_count(self.client.up(requests()).await?.get_ref().messages as usize),
                Op::PingPong => self.ping_pong(step).await.map(|()| 1),
                _ => self.echo(step).await.map(|()| 1),
            }
        })
    }
}

/// A caller that opens a channel for each call.
struct Churn {
    endpoints: Vec<Endpoint>,
    script: &'static Script,
}

impl Caller for Churn {
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async move { Calls::new(connect(&self.endpoints).await?, self.script).echo(step).await.map(|()| 1) })
    }
}

/// A caller that sends each request on all of its channels.
struct FanOut(Vec<Calls>);

impl Caller for FanOut {
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        let calls: Vec<_> = self.0.iter_mut().map(|calls| calls.step(step)).collect();
        Box::pin(async move { try_join_all(calls).await.map(|_| 1) })
    }
}
