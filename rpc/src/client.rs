//! The client: channels that carry calls to one or more servers.

mod answers;
mod attempts;
pub(crate) mod balance;
mod builder;
pub(crate) mod call;
mod channel;
mod channel_call;
mod connection;
mod deadlines;
pub(crate) mod ending;
mod fence;
mod inner;
pub(crate) mod interceptor;
mod mailbox;
pub(crate) mod open_stream;
mod outage;
mod plain;
mod reader;
mod receive_buffers;
mod retry;
mod send_queue;
mod side;
mod stats;
pub(crate) mod stream_caller;
pub(crate) mod streaming_call;
mod table;

pub use self::balance::{CombinedCall, Group, Parallel, Part, ServerHealth, ServerState};
pub use self::builder::ChannelBuilder;
pub use self::call::{Call, CallFuture, RawCall, RawCaller};
pub use self::channel::{Channel, ConnectionType};
pub use self::channel_call::ChannelCall;
pub use self::open_stream::OpenStream;
pub use self::retry::{Backoff, BudgetConfig, RetryOn, RetryPolicy};
pub use self::stats::ChannelStats;
pub use self::streaming_call::StreamingCall;
pub(crate) use ucrpc_transport::park_on;
