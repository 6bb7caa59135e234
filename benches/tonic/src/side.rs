//! What is compared.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Side {
    Tonic,
    /// HTTP/2's default frames of 16 KiB are better for some loads.
    TonicSmallFrames,
    TunnelShm,
    TunnelTcp,
    /// tonic's client, and a server that has the tunnel.
    PlainClient,
    /// ucrpc's own generated code, over shared memory.
    Rewritten,
}

impl Side {
    pub(crate) const BASELINES: [Self; 2] = [Self::Tonic, Self::TonicSmallFrames];
    pub(crate) const OTHERS: [Self; 4] = [Self::TunnelShm, Self::TunnelTcp, Self::PlainClient, Self::Rewritten];

    pub(crate) fn max_frame_size(self) -> u32 {
        if self == Self::TonicSmallFrames { 16 << 10 } else { 256 << 10 }
    }
}

/// Applies the same settings to any of the four builders.
macro_rules! tuned {
    ($builder:expr, $side:expr) => {
        $builder
            .tcp_nodelay(true)
            .max_frame_size($side.max_frame_size())
            .initial_stream_window_size(2 << 20)
            .initial_connection_window_size(64 << 20)
    };
}

pub(crate) use tuned;
