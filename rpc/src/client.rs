//! The client: channels that carry calls to one or more servers.

// A call makes one or more `attempts`, as its `retry` policy allows. For each, `balance` picks a server, whose `subchannel` provides a
// `connection`. The attempt waits in that connection's `table` until the `reader` completes it, and `ending` tells interceptors and counters.
//
// A call that has no connection yet waits in the `wait_queue`, from which `drain` sends it. The `gate` keeps the order of calls while a
// channel changes its connection, and `outage` decides what waits for a server that is cut off. `subchannel/connect.rs` dials, also to try
// RDMA again. `credentials` says which connections a call may take.

mod answers;
mod attempts;
pub(crate) mod balance;
mod builder;
pub(crate) mod call;
mod channel;
mod channel_call;
mod connection;
pub(crate) mod credentials;
mod deadlines;
mod detour;
mod drain;
pub(crate) mod ending;
mod gate;
pub(crate) mod idle_timer;
mod inner;
pub(crate) mod interceptor;
mod landing;
mod mailbox;
pub(crate) mod open_stream;
mod outage;
mod plain;
mod pool;
mod reader;
mod receive_buffers;
mod relay;
mod renewal;
mod retry;
mod send_queue;
mod side;
mod stall;
mod stats;
mod stream_attempt;
pub(crate) mod stream_caller;
pub(crate) mod streaming_call;
mod subchannel;
mod subchannels;
mod table;
mod wait_queue;
mod yielding;

pub use self::balance::{CombinedCall, Group, MergedCall, Parallel, Part, ServerHealth, ServerState};
pub use self::builder::ChannelBuilder;
pub use self::call::{Call, CallFuture, RawCall, RawCaller};
pub use self::channel::{Channel, ConnectionType};
pub use self::channel_call::ChannelCall;
pub use self::open_stream::OpenStream;
pub use self::relay::{Relay, Relayed};
pub use self::retry::{Backoff, BudgetConfig, RetryOn, RetryPolicy};
pub use self::stats::ChannelStats;
pub use self::streaming_call::StreamingCall;
pub(crate) use ucrpc_transport::park_on;
