//! Finds out whether a channel's server has the tunnel.
//!
//! The first call waits for a probe, because a stream stays on the path on which it began. So does the first call after the
//! tunnel has ended. If the probe fails, calls take gRPC. A gRPC response that offers the tunnel starts another probe in the background.
//!
//! A channel that requires RDMA has no gRPC. Its calls fail with the reason of the probe, and a later call starts the next one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::{ConnectError, transport::Error};
use ucrpc_transport::{__private::Mutex, log};

use super::dial::{Dialler, timers};
use super::fallback::Fallback;
use super::route::Route;
use crate::clock::{is_paused, within};
use crate::error::transport_error;

/// How long calls wait for a server that does not answer a probe. The probe itself goes on.
const PATIENCE: Duration = Duration::from_secs(1);

/// After this time, a second connection finds out whether the server is silent, or RDMA is slow to start. Calls do wait for that.
const SLOW: Duration = Duration::from_millis(250);

/// The pauses after offers that led to no tunnel. A proxy forwards the offer, but not the tunnel.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// For how long the failure of a probe answers the calls of a channel that requires RDMA.
const REFUSAL: Duration = Duration::from_millis(100);

/// What a call finds without waiting.
pub(super) enum Known {
    Tunnel(Arc<ucrpc_rpc::Channel>),
    Grpc,
    Nothing,
}

enum State {
    /// The next call starts a probe.
    Unknown,
    /// Calls wait for a probe.
    Awaited,
    /// Calls take gRPC during a probe.
    Probing {
        reason: String,
    },
    /// Calls take gRPC. Offers count again when `pause` has passed.
    Absent {
        reason: String,
        since: Instant,
        pause: Duration,
    },
    Open(Arc<ucrpc_rpc::Channel>),
}

pub(super) struct Prober {
    state: watch::Sender<State>,
    dialler: Dialler,
    /// `None` if the channel requires RDMA.
    pub(super) fallback: Option<Fallback>,
    runtime: Handle,
    /// The last route in the log. Each call probes a server that is down.
    reported: Mutex<String>,
    last_failure: Mutex<String>,
}

impl Prober {
    pub(super) fn new(dialler: Dialler, fallback: Option<Fallback>) -> Arc<Self> {
        Arc::new(Self {
            state: watch::Sender::new(State::Unknown),
            dialler,
            fallback,
            runtime: Handle::current(),
            reported: Mutex::default(),
            last_failure: Mutex::default(),
        })
    }

    pub(super) fn route(&self) -> Route {
        match self.findings() {
            Route::Grpc(_) if self.fallback.is_none() => Route::Undecided,
            route => route,
        }
    }

    fn findings(&self) -> Route {
        if is_paused() {
            return Route::Grpc("tokio's clock is paused".to_owned());
        }
        match &*self.state.borrow() {
            State::Unknown | State::Awaited => Route::Undecided,
            State::Probing { reason } | State::Absent { reason, .. } => Route::Grpc(reason.clone()),
            State::Open(tunnel) => Route::through(tunnel),
        }
    }

    /// The error for a call that has got no tunnel, and must not take gRPC.
    pub(super) fn refusal(&self) -> Error {
        let reason = if is_paused() { "tokio's clock is paused".to_owned() } else { self.last_failure.lock().clone() };
        transport_error(ConnectError(format!("no tunnel over rdma to {}: {reason}", self.dialler.server).into()))
    }

    /// Returns true if the next call starts a probe.
    fn is_due(&self, state: &State) -> bool {
        match state {
            State::Absent { since, .. } => self.fallback.is_none() && since.elapsed() >= REFUSAL,
            state => matches!(state, State::Unknown),
        }
    }

    pub(super) fn known(&self) -> Known {
        match &*self.state.borrow() {
            state @ (State::Probing { .. } | State::Absent { .. }) if !self.is_due(state) => Known::Grpc,
            _ if is_paused() => Known::Grpc,
            State::Open(tunnel) => Known::Tunnel(tunnel.clone()),
            _ => Known::Nothing,
        }
    }

    /// Returns the tunnel, or `None` if calls take gRPC.
    pub(super) async fn tunnel(self: &Arc<Self>) -> Option<Arc<ucrpc_rpc::Channel>> {
        match self.known() {
            Known::Tunnel(tunnel) => Some(tunnel),
            Known::Grpc => None,
            Known::Nothing => self.await_probe().await,
        }
    }

    async fn await_probe(self: &Arc<Self>) -> Option<Arc<ucrpc_rpc::Channel>> {
        if self.change(|state| self.is_due(state).then_some(State::Awaited)) {
            self.start(Duration::ZERO);
        }

        match &*self.state.subscribe().wait_for(|state| !matches!(state, State::Awaited)).await.ok()? {
            State::Open(tunnel) => Some(tunnel.clone()),
            _ => None,
        }
    }

    /// A gRPC response has offered the tunnel.
    pub(super) fn on_offer(self: &Arc<Self>) {
        let mut last_pause = Duration::ZERO;
        let is_due = self.change(|state| match state {
            State::Absent { reason, since, pause } if since.elapsed() >= *pause => {
                last_pause = *pause;
                Some(State::Probing { reason: reason.clone() })
            }
            _ => None,
        });

        if is_due {
            self.start((2 * last_pause).clamp(FIRST_PAUSE, MAX_PAUSE));
        }
    }

    /// gRPC cannot connect either, so the last probe says nothing about the next server.
    pub(super) fn on_server_down(&self) {
        self.change(|state| matches!(state, State::Absent { .. }).then_some(State::Unknown));
    }

    /// `tunnel` takes no more calls. Those that are running keep it open.
    pub(super) fn on_break(&self, tunnel: &Arc<ucrpc_rpc::Channel>, cause: &ucrpc_rpc::Status) {
        let is_current = |state: &State| matches!(state, State::Open(current) if Arc::ptr_eq(current, tunnel));
        if self.change(|state| is_current(state).then_some(State::Unknown)) {
            log!(debug, "the tunnel to {} has ended: {cause}", self.dialler.server);
        }
    }

    fn change(&self, next: impl FnOnce(&State) -> Option<State>) -> bool {
        self.state.send_if_modified(|state| next(state).map(|next| *state = next).is_some())
    }

    fn start(self: &Arc<Self>, pause: Duration) {
        self.runtime.spawn(Probe { prober: self.clone(), pause, result: None }.run());
    }

    fn report(&self) {
        let route = self.route().to_string();
        let before = std::mem::replace(&mut *self.reported.lock(), route.clone());
        if route != before {
            log!(info, "calls to {} take {route}", self.dialler.server);
        }
    }
}

/// Publishes its result when it is dropped, so that no call waits for a runtime that has stopped.
struct Probe {
    prober: Arc<Prober>,
    /// The pause after a failure.
    pause: Duration,
    result: Option<Result<ucrpc_rpc::Channel, ucrpc_rpc::Status>>,
}

impl Probe {
    async fn run(mut self) {
        let dialler = &self.prober.dialler;
        let timers = match timers() {
            Ok(timers) => timers,
            Err(cause) => {
                self.result = Some(Err(cause));
                return;
            }
        };
        let silence = async {
            timers.sleep_until(Instant::now() + SLOW).await;
            if within(&timers, PATIENCE - SLOW, dialler.has_tunnel()).await != Some(true) {
                self.prober.state.send_replace(State::Probing { reason: "the server has not answered yet".into() });
            }
            std::future::pending().await
        };

        let result = tokio::select! {
            result = dialler.open_tunnel() => result,
            never = silence, if self.prober.fallback.is_some() => never,
        };
        self.result = Some(result);
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        let absent = |reason| State::Absent { reason, since: Instant::now(), pause: self.pause };

        let is_open = matches!(self.result, Some(Ok(_)));
        if let Some(Err(cause)) = &self.result {
            *self.prober.last_failure.lock() = cause.to_string();
        }
        self.prober.state.send_replace(match self.result.take() {
            Some(Ok(tunnel)) => State::Open(Arc::new(tunnel)),
            Some(Err(cause)) => absent(format!("the server showed no tunnel when it was last asked: {cause}")),
            None => absent("the channel's runtime has stopped".into()),
        });
        if is_open && let Some(fallback) = &self.prober.fallback {
            fallback.close();
        }
        self.prober.report();
    }
}
