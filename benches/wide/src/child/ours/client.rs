//! The callers on ucrpc's `Channel` and `GrpcChannel`.

use futures_util::future::BoxFuture;
use ucrpc::{
    Call, Channel, Code, Response, Status, Streaming, Tls,
    cluster::{self, Hash},
    raw::{
        client::{RawCaller, StreamingCall},
        streaming::StreamSender,
    },
};
use ucrpc_http::GrpcChannel;

use super::common::{Headers, Setting, TOKEN, stream};
use crate::{
    child::{
        caller::{Caller, Callers, Result, ensure},
        proto::wide::{Count, Msg, wide_client::WideClient},
        script::Script,
    },
    job::{AUTHORITY_FILE, Client, Job},
    workload::{Balance, Op, Work},
};

/// Opens the connections of a job, and returns their callers.
pub(crate) async fn callers(job: &'static Job<Client>) -> Result<Callers> {
    let (workload, dialer) = (&job.workload, Dialer::new(job)?);
    let script = dialer.script;
    for _ in 0..workload.idle_connections {
        let client = Box::leak(Box::new(WideClient::new(dialer.connect_fully().await?)));
        client.echo(Msg::default()).await?;
    }

    let mut callers = Callers::new();
    for _ in 0..workload.connections {
        let each = 0..workload.callers;
        if workload.op == Op::Churn {
            callers.extend(each.map(|_| Box::new(Churn(dialer)) as _));
        } else if job.library == Client::GrpcChannel {
            let channel = GrpcChannel::connect(&dialer.address).await?;
            callers.extend(each.map(|_| Box::new(Calls::new(channel.clone(), script)) as _));
        } else {
            let channel = dialer.connect_fully().await?;
            for _ in 0..workload.quiet_streams {
                let messages = WideClient::new(channel.clone()).down(Count { messages: 1 }).await?;
                tokio::spawn(script.read(messages));
            }
            callers.extend(each.map(|_| match workload.op {
                Op::FanOut | Op::Merge => Box::new(FanOut { channel: channel.clone(), script }) as Box<dyn Caller>,
                _ => Box::new(Calls::new(channel.clone(), script)),
            }));
        }
    }
    Ok(callers)
}

/// What is needed to open a channel. It is prepared once, so that connecting reads no certificate.
struct Dialer {
    library: Client,
    address: String,
    tls: Option<Tls>,
    script: &'static Script,
}

impl Dialer {
    fn new(job: &Job<Client>) -> Result<&'static Self> {
        let scheme = match job.library {
            Client::Tcp => "tcp://",
            Client::Shm => "auto://",
            _ => "",
        };
        let address = job.targets.iter().map(|target| format!("{scheme}{target}")).collect::<Vec<_>>().join(",");
        let tls =
            if job.workload.tls { Some(Tls::anonymous().trust(AUTHORITY_FILE)?.expect("localhost")) } else { None };
        Ok(Box::leak(Box::new(Self { library: job.library, address, tls, script: Script::new(job.workload)? })))
    }

    async fn connect(&self) -> Result<Channel> {
        let workload = &self.script.workload;
        let mut builder = match workload.servers {
            1 => Channel::builder(self.address.as_str()),
            _ => Channel::cluster(format!("list://{}", self.address)).balance(match workload.balance {
                Balance::P2c => cluster::Balance::P2c,
                Balance::Turns => cluster::Balance::Turns,
                Balance::Random => cluster::Balance::Random,
                Balance::Ring => cluster::Balance::Ring(Hash::Murmur3),
            }),
        };
        if let Some(tls) = &self.tls {
            builder = builder.tls(tls.clone());
        }
        if workload.metadata {
            builder = builder.credentials(TOKEN).interceptor(Headers);
        }
        Ok(builder.connect().await?)
    }

    /// Connects, and also waits until the channel has its fastest transport.
    async fn connect_fully(&self) -> Result<Channel> {
        let channel = self.connect().await?;
        channel.connected().await?;
        Ok(channel)
    }
}

/// A call with a stream, which results in `T`. The two kinds of channel have no trait for those in common.
trait Opens<T>: IntoFuture<Output = std::result::Result<T, Status>, IntoFuture = StreamingCall<T>> {}

impl<T, C: IntoFuture<Output = std::result::Result<T, Status>, IntoFuture = StreamingCall<T>>> Opens<T> for C {}

/// A caller on a channel that stays open.
struct Calls<C> {
    client: WideClient<C>,
    script: &'static Script,
    /// The two directions of the stream for [`Op::PingPong`].
    open: Option<(StreamSender<Msg>, Streaming<Msg>)>,
}

impl<C: RawCaller> Calls<C> {
    fn new(channel: C, script: &'static Script) -> Self {
        Self { client: WideClient::new(channel), script, open: None }
    }

    async fn echo(&mut self, step: usize) -> Result<()> {
        let workload = &self.script.workload;
        let mut call = self.client.echo(self.script.request());
        match workload.codec.map(Setting::from) {
            Some(Setting::Compress(compress)) => call = call.compress(compress),
            Some(Setting::Checksum(checksum)) => call = call.checksum(checksum, false),
            None => {}
        }
        if workload.balance == Balance::Ring {
            call = call.key(step.to_le_bytes());
        }
        match call.await {
            Err(status) if workload.work == Work::Fail && status.code() == Code::ENOENT => Ok(()),
            Ok(_) if workload.work == Work::Fail => Err("a call has succeeded that should fail".into()),
            response => self.script.messages.check(step, &*response?),
        }
    }

    async fn ping_pong(&mut self, step: usize) -> Result<()>
    where
        Call<C, Streaming<Msg>, Streaming<Msg>>: Opens<Streaming<Msg>>,
    {
        let (sender, replies) = match &mut self.open {
            Some(open) => open,
            unopened => {
                let (sender, requests) = Streaming::channel(16);
                unopened.insert((sender, self.client.both(requests).await?))
            }
        };
        sender.send(self.script.request()).await?;
        self.script.messages.check(step, &replies.next().await.ok_or("the stream has ended")??)
    }
}

impl<C: RawCaller> Caller for Calls<C>
where
    Call<C, Count, Streaming<Msg>>: Opens<Streaming<Msg>>,
    Call<C, Streaming<Msg>, Count>: Opens<Response<Count>>,
    Call<C, Streaming<Msg>, Streaming<Msg>>: Opens<Streaming<Msg>>,
{
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        let script = self.script;
        let requests = || stream(script.feed, script.count.messages);
        Box::pin(async move {
            match script.workload.op {
                Op::Down => script.read(self.client.down(script.count).await?).await,
                Op::Both => script.read(self.client.both(requests()).await?).await,
                Op::Up => script.check_count(self.client.up(requests()).await?.messages as usize),
                Op::PingPong => self.ping_pong(step).await.map(|()| 1),
                _ => self.echo(step).await.map(|()| 1),
            }
        })
    }
}

/// A caller that opens a channel for each call.
struct Churn(&'static Dialer);

impl Caller for Churn {
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        let dialer = self.0;
        Box::pin(async move {
            match dialer.library {
                Client::GrpcChannel => {
                    Calls::new(GrpcChannel::connect(&dialer.address).await?, dialer.script).echo(step).await?;
                }
                _ => Calls::new(dialer.connect().await?, dialer.script).echo(step).await?,
            }
            Ok(1)
        })
    }
}

/// A caller that sends each request to all servers of a cluster.
struct FanOut {
    channel: Channel,
    script: &'static Script,
}

impl Caller for FanOut {
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        let (call, script) = (WideClient::new(self.channel.all()).echo(self.script.request()), self.script);
        Box::pin(async move {
            let workload = &script.workload;
            if workload.op == Op::Merge {
                ensure(call.await?.records.len() == workload.len * workload.servers, "the merged answer lacks rows")?;
            } else {
                let responses = call.each().await?;
                ensure(responses.len() == workload.servers, "not every server was called")?;
                for (_, response) in responses {
                    script.messages.check(step, &*response?)?;
                }
            }
            Ok(1)
        })
    }
}
