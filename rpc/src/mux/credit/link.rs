//! What tonic's tunnel adds to a connection's credit: its settings, wide and narrow windows, and keepalives.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;
use ucrpc_transport::Sender;

use super::account::{Credit, SHORTEST};
use super::outlet::Outlet;
use super::terms::Terms;
use crate::mux::reading::Reading;
use crate::mux::received::{AtLimit, Budget};
use crate::tunnel::config::TunnelConfig;
use crate::tunnel::keepalive::Keepalive;
use crate::wire::control::Control;
use crate::wire::stream::StreamConfig;
use crate::{Code, Status};

/// The range of narrow windows.
const MIN_WINDOW: u64 = 2 << 20;
const MAX_NARROW: u64 = 16 << 20;

/// How far this side's streams may write ahead.
#[derive(Clone, Copy)]
pub(super) struct Windows {
    narrow: u64,
    wide: u64,
}

/// The window that has room for `data` bytes of gRPC, however short its messages are.
fn wide(data: u64) -> u64 {
    (data + data / SHORTEST).max(MIN_WINDOW)
}

/// What a connection of tonic's tunnel has beyond an ordinary one.
pub(crate) struct Link {
    config: Arc<TunnelConfig>,
    outlet: Arc<Outlet>,
    keepalive: Arc<Keepalive>,
    has_announced: AtomicBool,
    /// Set by the peer's settings.
    windows: OnceLock<Windows>,
    is_wide: AtomicBool,
    pub(super) widened: Notify,
    pub(super) credit: Arc<Credit>,
}

impl Link {
    pub(in crate::mux) fn new(config: Arc<TunnelConfig>, sender: &Sender, reading: Arc<Reading>) -> Arc<Self> {
        let outlet = Outlet::new(sender.clone());
        let budget = match &config.unread {
            Some(limit) => limit.0.clone(),
            None => Budget::of(&sender.dispatcher(), AtLimit::Tunnel),
        };
        let terms = Terms {
            window: config.connection_window.into(),
            extra_windows: 0,
            may_narrow: wide(config.stream_window.into()) > MIN_WINDOW,
            // Growth would exceed a limit that the program has set.
            may_grow: config.unread.is_none(),
        };
        let credit = Credit::new(terms, outlet.clone(), budget, reading);
        credit.presume();
        Arc::new(Self {
            config,
            keepalive: Keepalive::new(outlet.clone()),
            credit,
            outlet,
            has_announced: AtomicBool::new(false),
            windows: OnceLock::new(),
            is_wide: AtomicBool::new(true),
            widened: Notify::new(),
        })
    }

    /// Sends this side's settings, once. A client does so before its first stream, and a server in reply.
    pub(crate) fn announce(&self) {
        if !self.has_announced.swap(true, SeqCst) {
            self.outlet.send(Control::Settings, self.config.stream_window.into());
        }
    }

    pub(super) fn on_settings(&self, window: u64) {
        let window = window.min(u32::MAX.into());
        let narrow = window.min(self.config.stream_window.into()).clamp(MIN_WINDOW, MAX_NARROW);
        _ = self.windows.set(Windows { narrow, wide: wide(window) });
        self.announce();
    }

    pub(super) fn windows(&self) -> Option<Windows> {
        self.windows.get().copied()
    }

    pub(super) fn window_now(&self, windows: Windows) -> u64 {
        if self.is_wide.load(SeqCst) { windows.wide } else { windows.narrow }
    }

    /// Gives a new stream the windows of the two readers.
    pub(in crate::mux) fn configure(&self, stream: &mut StreamConfig) {
        stream.grows = false;
        let Some(windows) = self.windows() else { return };
        stream.window = windows.wide;
        stream.wide_window = 0;
        stream.max_unconsumed += wide(self.config.stream_window.into());
    }

    /// Starts the keepalive, if the program has set one.
    pub(crate) fn keep_alive(self: &Arc<Self>, has_calls: impl Fn() -> bool + Send + 'static) {
        let Some(pings) = self.config.pings else { return };
        let this = Arc::downgrade(self);
        let is_understood = move || this.upgrade().is_some_and(|this| this.windows().is_some());
        let is_wanted = move || is_understood() && (pings.while_idle || has_calls());
        self.config.runtime.spawn(self.keepalive.clone().run(pings, self.config.has_given_up.clone(), is_wanted));
    }

    /// Notes a frame that a peer sends even if its runtime is stuck, so that it postpones no ping.
    pub(crate) fn note_automatic_frame(&self) {
        self.keepalive.automatic_frames.fetch_add(1, SeqCst);
    }

    /// The reason for the connection's end, if the keepalive has ended it.
    pub(crate) fn expiry(&self) -> Option<Status> {
        let text = "the peer's runtime has not answered a keepalive ping in time";
        self.keepalive.has_expired.load(SeqCst).then(|| Status::new(Code::ETIMEDOUT, text))
    }

    /// The peer narrows the windows of this side's streams, or restores them.
    pub(super) fn on_wide(&self, is_wide: bool) {
        if !self.is_wide.swap(is_wide, SeqCst) && is_wide {
            self.widened.notify_waiters();
        }
    }

    pub(super) fn on_ping(&self, number: u64) {
        self.keepalive.on_ping(number, &self.config.runtime);
    }

    pub(super) fn on_pong(&self, number: u64) {
        self.keepalive.on_pong(number);
    }
}
