//! A channel, and the four kinds of calls.

use std::{pin::pin, sync::Arc, time::Duration};

use pyo3::{prelude::*, pybacked::PyBackedBytes, types::PyBytes};
use ucrpc::transport::__private::Locator;
use ucrpc::{
    Bytes, ChannelBuilder, DispatcherConfig, LocalDispatcher, RetryOn, RetryPolicy, Streaming, raw::call::RawMessage,
};

use crate::{
    batches,
    call::{Given, Prepared, split_message, to_scheme},
    cancel_scope::CancelScope,
    cluster,
    dispatchers::{self, Role},
    errors::{invalid, setup_failed, to_duration},
    item::Item,
    layout::Packed,
    limits,
    op::Op,
    own_calls::Places,
    request::Request,
    spin::wait_policy,
    stream::Receiver,
    tls::Tls,
};

/// The attributes of `ChannelSettings` in `_client/_channel_options.py`.
#[derive(FromPyObject)]
pub(crate) struct Settings {
    addresses: Vec<String>,
    timeout: Option<f64>,
    idle_timeout: Option<f64>,
    tls: Option<Py<Tls>>,
    credentials: Option<PyBackedBytes>,
    trust_network: bool,
    require_rdma: Option<bool>,
    balance: Option<String>,
    attempts: u32,
    retry: String,
    hedge: Option<f64>,
    wait_for_ready: bool,
    outage_timeout: Option<f64>,
    max_message: usize,
    max_streams: Option<usize>,
}

fn to_servers(addresses: &[String]) -> PyResult<ChannelBuilder> {
    match addresses {
        [] => Err(invalid("a channel needs an address")),
        [name] if Locator::split(name).is_some_and(Locator::is_name) => ucrpc_names::cluster(name).map_err(invalid),
        [first, others @ ..] => Ok(others.iter().fold(ucrpc::Channel::builder(first), ChannelBuilder::address)),
    }
}

fn configure(settings: &Settings) -> PyResult<ChannelBuilder> {
    let mut retry = RetryPolicy::default();
    retry.max_attempts = settings.attempts;
    retry.on = match settings.retry.as_str() {
        "not_started" => RetryOn::NotStarted,
        "retryable" => RetryOn::Retryable,
        other => return Err(invalid(format!("retry is {other:?}: use \"not_started\" or \"retryable\""))),
    };
    let mut builder = to_servers(&settings.addresses)?
        .timeout(settings.timeout.map(to_duration).transpose()?)
        .idle_timeout(settings.idle_timeout.map(to_duration).transpose()?)
        .transport(batches::connection_config())
        .retry(retry)
        .wait_policy(wait_policy()?)
        .wait_for_ready(settings.wait_for_ready)
        .trust_network(settings.trust_network)
        .limits(limits::for_messages(settings.max_message))
        .max_message(settings.max_message.min(limits::MAX_FRAME));
    if let Some(tls) = &settings.tls {
        builder = builder.tls(tls.get().inner.clone());
    }
    if let Some(credentials) = &settings.credentials {
        builder = builder.credentials(Bytes::copy_from_slice(credentials));
    }
    if let Some(is_required) = settings.require_rdma {
        builder = builder.require_rdma(is_required);
    }
    if let Some(balance) = &settings.balance {
        builder = builder.balance(balance.parse().map_err(invalid)?);
    }
    if let Some(timeout) = settings.outage_timeout {
        builder = builder.outage_timeout(to_duration(timeout)?);
    }
    if let Some(max) = settings.max_streams {
        builder = builder.max_streams(max);
    }
    if let Some(after) = settings.hedge {
        builder = builder.hedge(to_duration(after)?);
    }
    Ok(builder)
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Channel {
    pub(crate) inner: ucrpc::Channel,
    places: Places,
    scope: CancelScope,
    /// The server of calls whose statistics name none, which are those outside a cluster.
    address: Option<Arc<str>>,
}

impl Channel {
    fn prepare<Req, Resp>(
        &self,
        name: &str,
        request: Req,
        options: Given<'_>,
        parent: Option<&Request>,
    ) -> PyResult<Prepared<Req, Resp>> {
        let claim = options.prepared.as_ref().and_then(|options| options.claim).or_else(|| parent?.claim());
        let call = Prepared::new(self.inner.clone(), name, request, parent)?.at(self.address.clone()).with(options)?;
        Ok(call.sharing(claim.and_then(|claim| self.places.name_claim(claim))))
    }
}

#[pymethods]
impl Channel {
    #[new]
    fn new(py: Python<'_>, settings: Settings, scope: &CancelScope) -> PyResult<Self> {
        let mut builder = configure(&settings)?;
        if let Some(large) = dispatchers::shared_for(settings.max_message, Role::Channel)? {
            builder = builder.on(large);
        }
        let inner = py.detach(|| builder.connect_lazy()).map_err(setup_failed)?;
        let address = settings.addresses.first().map(|address| address.as_str().into());
        let places = Places::of(&settings.addresses);
        Ok(Self { inner, places, scope: scope.clone(), address })
    }

    /// Raises for settings that the constructor would refuse. Unlike that, it starts none of the process's dispatchers, after which
    /// forked children would have no RDMA.
    #[staticmethod]
    fn check(settings: Settings) -> PyResult<()> {
        let builder = configure(&settings)?;
        let idle = LocalDispatcher::new(DispatcherConfig::default().ucx(false)).map_err(setup_failed)?;
        builder.on(idle.handle()).connect_lazy().map(drop).map_err(setup_failed)
    }

    fn set_credentials(&self, token: &[u8]) {
        self.inner.set_credentials(Bytes::copy_from_slice(token));
    }

    fn is_busy(&self) -> bool {
        self.inner.is_busy()
    }

    fn renew_running_calls(&self, credentials: &[u8]) {
        self.inner.renew_running_calls(Bytes::copy_from_slice(credentials));
    }

    /// The fields of `ChannelStats` in `_client/_stats.py`, with their names.
    fn stats(&self) -> [(&'static str, u64); 8] {
        let stats = self.inner.stats();
        [
            ("calls", stats.calls),
            ("in_flight", stats.in_flight),
            ("failed", stats.failed),
            ("retries", stats.retries),
            ("hedges", stats.hedges),
            ("budget_refused", stats.budget_refused),
            ("connects", stats.connects),
            ("failed_connects", stats.failed_connects),
        ]
    }

    fn connected(&self) -> Op {
        let (channel, watch) = (self.inner.clone(), self.scope.watch());
        Op::new(async move { watch.guard(pin!(channel.connected())).await.map(|()| None::<bool>) })
    }

    fn servers(&self) -> Op {
        let (channel, watch) = (self.inner.clone(), self.scope.watch());
        Op::new(async move { watch.guard(pin!(cluster::servers(channel))).await })
    }

    /// Named as the schemes of addresses.
    fn transports(&self) -> Vec<&'static str> {
        self.inner.transports().into_iter().map(to_scheme).collect()
    }

    /// A call that gets one message. The request is `bytes` or a `Receiver`.
    #[pyo3(signature = (name, request, options, parent, packed = None))]
    fn call(
        &self,
        name: &str,
        request: &Bound<'_, PyAny>,
        options: Option<&Bound<'_, PyAny>>,
        parent: Option<&Request>,
        packed: Option<&Packed>,
    ) -> PyResult<Op> {
        let options = Given::read(options)?;
        Ok(match request.cast::<PyBytes>() {
            Ok(message) => {
                let message = RawMessage(Bytes::copy_from_slice(message.as_bytes()));
                let call = self.prepare(name, message, options, parent)?;
                call.with_packed(packed).receive_directly().into_op(self.scope.watch(), split_message)
            }
            Err(_) => {
                let messages = request.cast::<Receiver>()?.get().take()?;
                self.prepare::<_, RawMessage>(name, messages, options, parent)?
                    .into_op(self.scope.watch(), split_message)
            }
        })
    }

    /// A call that gets a stream. The request is `bytes` or a `Receiver`.
    #[pyo3(signature = (name, request, options, parent, in_pieces = false))]
    fn open(
        &self,
        name: &str,
        request: &Bound<'_, PyAny>,
        options: Option<&Bound<'_, PyAny>>,
        parent: Option<&Request>,
        in_pieces: bool,
    ) -> PyResult<Op> {
        type Many = Streaming<Item>;
        let options = Given::read(options)?;
        // The caller of a call in pieces waits for one result, however long the handler works.
        let idle_timeout = if in_pieces { Some(Duration::MAX) } else { options.plain.idle_timeout };
        let watch = self.scope.watch();
        let split =
            |messages: Many| (messages.response().cloned().unwrap_or_default(), Receiver::watched(messages, watch));
        Ok(match request.cast::<PyBytes>() {
            Ok(message) => {
                let message = RawMessage(Bytes::copy_from_slice(message.as_bytes()));
                let call = self.prepare::<_, Many>(name, message, options, parent)?;
                call.in_pieces(in_pieces).idle_timeout(idle_timeout).into_op(self.scope.watch(), split)
            }
            Err(_) => {
                let messages = request.cast::<Receiver>()?.get().take()?;
                self.prepare::<_, Many>(name, messages, options, parent)?
                    .in_pieces(in_pieces)
                    .idle_timeout(idle_timeout)
                    .into_op(self.scope.watch(), split)
            }
        })
    }
}
