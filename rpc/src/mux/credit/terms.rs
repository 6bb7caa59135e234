//! The size of a connection's credit, and what it lets through.

use crate::wire::stream::StreamConfig;

/// The size of a writer's credit, bytes. It is part of the wire format.
pub(super) const CREDIT: u64 = 8 << 20;

/// A writer reports whenever it has spent this much.
pub(super) const REPORT_STEP: u64 = CREDIT / 4;

/// The most that one message takes. With less than a step unreported, there is always enough for it.
pub(super) const MAX_PRICE: u64 = CREDIT - REPORT_STEP;

/// The most bytes that an ordinary connection's credit lets through to streams with these limits. It is 48 MiB by default.
pub(in crate::mux) fn most_explained(config: &StreamConfig) -> u64 {
    let longest = config.max_message as u64;
    let window = config.max_unconsumed.saturating_sub(longest).max(CREDIT / 2);
    let credit = window.saturating_mul(Terms::ORDINARY.extra_windows).saturating_add(CREDIT);
    // A long message takes less credit than it has bytes.
    credit.saturating_mul(longest.div_ceil(MAX_PRICE).max(1))
}

/// Where the credit of tonic's tunnel differs from that of an ordinary connection.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    /// The bytes that the connection may leave unread, whatever the others do.
    pub(super) window: u64,
    /// How many of its own windows a stream may write beyond the credit.
    pub(super) extra_windows: u64,
    /// The peer's streams have a wide and a narrow window.
    pub(super) may_narrow: bool,
    pub(super) may_grow: bool,
}

impl Terms {
    /// With two extra windows, the credit never slows a single stream, however large its window is.
    pub(super) const ORDINARY: Self = Self { window: 2 << 20, extra_windows: 2, may_narrow: false, may_grow: true };
}
