//! Chainable setters for all configurations, in one place, so that they have one style.

use std::{sync::Arc, time::Duration};

use crate::{
    ClusterKey,
    config::{ConnectionConfig, DispatcherConfig, Keepalive, Lanes, ListenConfig, WaitPolicy},
    framing::Framer,
    memory::{PoolConfig, SizeClass},
    plan::Planner,
    tls::Tls,
};

/// Writes a setter for each field. A field after the semicolon also takes a value without `Some`.
#[doc(hidden)]
#[macro_export]
macro_rules! __setters {
    ($($config:ident { $($field:ident: $value:ty,)* $(; $($option:ident: $some:ty,)*)? })*) => {
        $(impl $config {
            $(
                #[doc = concat!("Sets the field `", stringify!($field), "`.")]
                #[must_use]
                pub fn $field(mut self, $field: $value) -> Self {
                    self.$field = $field;
                    self
                }
            )*
            $($(
                #[doc = concat!("Sets the field `", stringify!($option), "`.")]
                #[must_use]
                pub fn $option(mut self, $option: impl Into<Option<$some>>) -> Self {
                    self.$option = $option.into();
                    self
                }
            )*)?
        })*
    };
}

__setters! {
    PoolConfig { classes: Vec<SizeClass>, receive_quota: u64, send_quota: u64, }
    DispatcherConfig {
        wait: WaitPolicy,
        ucx: bool,
        shared_memory: bool,
        lanes: Lanes,
        short_rdma_queues: bool,
        pool: PoolConfig,
        turn_bytes: usize,
        turn_frames: usize,
        detector: Duration,
        max_connections: usize,
        nice: i32,
        stack_size: usize,
        ;
        pin: usize,
        key: ClusterKey,
    }
    ConnectionConfig {
        max_message: u64,
        max_head: u32,
        send_queue_frames: u32,
        send_queue_bytes: u64,
        prove_timeout: Duration,
        frame_progress: u64,
        linger: Duration,
        byte_stream: bool,
        tcp_first: bool,
        ;
        pause_timeout: Duration,
        require_rdma: bool,
        rendezvous_from: u64,
        tls: Tls,
    }
    ListenConfig {
        connection: ConnectionConfig,
        backlog: u32,
        accept_queue: usize,
        max_handshakes: usize,
        ucx: bool,
        reuse_port: bool,
    }
}

impl DispatcherConfig {
    /// Sets the field `name`.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }
}

impl ConnectionConfig {
    /// Sets the field `recv_window_frames`. The window then does not grow.
    #[must_use]
    pub fn recv_window_frames(mut self, recv_window_frames: u32) -> Self {
        self.recv_window_frames = recv_window_frames;
        self.by_setter.window = true;
        self
    }

    /// Sets the field `recv_window_bytes`. The window then does not grow.
    #[must_use]
    pub fn recv_window_bytes(mut self, recv_window_bytes: u64) -> Self {
        self.recv_window_bytes = recv_window_bytes;
        self.by_setter.window = true;
        self
    }

    /// Sets the field `connect_timeout`.
    #[must_use]
    pub fn connect_timeout(mut self, connect_timeout: Duration) -> Self {
        self.connect_timeout = connect_timeout;
        self.by_setter.connect_timeout = true;
        self
    }

    /// Sets the field `frame_timeout`.
    #[must_use]
    pub fn frame_timeout(mut self, frame_timeout: Duration) -> Self {
        self.frame_timeout = frame_timeout;
        self.by_setter.frame_timeout = true;
        self
    }

    /// Sets the field `keepalive`.
    #[must_use]
    pub fn keepalive(mut self, keepalive: impl Into<Option<Keepalive>>) -> Self {
        self.keepalive = keepalive.into();
        self.by_setter.keepalive = true;
        self
    }

    /// Sets the field `planner`.
    #[must_use]
    pub fn planner(mut self, planner: impl Planner) -> Self {
        self.planner = Some(Arc::new(planner));
        self
    }

    /// Adds to the field `framers`.
    #[must_use]
    pub fn framer(mut self, framer: impl Framer + 'static) -> Self {
        self.framers.push(Arc::new(framer));
        self
    }
}
