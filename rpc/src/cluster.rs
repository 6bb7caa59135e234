//! Channels to many servers: how they are found, and how one is chosen.
//!
//! [`Channel::cluster`](crate::Channel::cluster) makes such a channel from a name. `docs/cluster.md` is the manual.
//!
//! # Names
//!
//! All channels of a process to the same name share one thread and one watch, which end with the last channel. The spellings of
//! brpc and gRPC work, too:
//!
//! | name | means |
//! |---|---|
//! | `dns:host:8000`, `dns:///host:8000` | `dns://host:8000` |
//! | `ipv4:10.0.0.1:8000,10.0.0.2:8000`, `ipv6:[fd00::1]:8000` | `list://` with these addresses |
//! | `http://host`, `redis://host` | `dns://host:80`, or the port that you give. The scheme does not change the protocol. `ucrpc call` and `ucrpc press` need `dns://`. |
//! | `https://host` | the same with port 443. The channel must have TLS. |
//!
//! # Entries
//!
//! Two entries with the same address and different tags count as two servers. A list may have at most 10,000 entries, an entry
//! 4 KiB, and a file 4 MiB.
//!
//! The channel logs a warning for each of the following entries, up to 100 for a list. It does not repeat a warning while the
//! entry stays the same.
//!
//! | entry | effect | `ucrpc servers` |
//! |---|---|---|
//! | invalid, such as `node7`, `node7:8000,` in a file, or `node7:8000 w=0.5` | It is skipped. The warning names its line or key. | fails |
//! | `node7:8000 node8:8000` | The second address is only a tag. | fails |
//! | `node7:8000 5 zone=b`, `node7:8000 weight=5` | The weight is 1. | fails |
//! | a weight of 0, or above a million | It applies. | warns |
//!
//! # Empty and invalid lists
//!
//! A channel keeps its servers if a new list is empty or invalid, if all of its weights are 0, or if the name service is down. It
//! logs the reason, returns it from [`resolve_error`](crate::Channel::resolve_error), and counts the event in
//! `stats().lists_refused`. For a channel that was given to `Http::channel` of `ucrpc-http`, that count is the metric
//! `ucrpc_channel_lists_refused_total`.
//!
//! A channel that is created while the list is empty has no servers to keep, so its calls fail with `ENODATA`. So do those of a
//! channel that has accepted an empty list because of [`allow_empty`](crate::client::ChannelBuilder::allow_empty).
//!
//! # DNS
//!
//! The list is the latest answer of the system's resolver. The channel resolves the name again at once when a server fails, and
//! then every second for 15 s, because a record often changes a little later than its server. SRV records are not read. TLS
//! checks the certificate against the host name.
//!
//! | answer | effect |
//! |---|---|
//! | other addresses than before | The addresses that are missing from the answer leave the list. If the name server returns only a random part of the set, connections therefore change with each answer. |
//! | only addresses that do not open | The answer may come from a stale cache. So open connections to missing addresses stay in use until one of the answer's addresses opens, but for at most 60 s. The channel does not open them again. |
//! | the name has no address | Open connections stay in use. The channel opens no new one, because the address may belong to somebody else now. If none is open, calls fail with `ENODATA`. |
//! | no answer, or an error of the name server | The list stays as it is. |
//! | both IPv4 and IPv6 addresses | Only IPv4 is used, unless the first three IPv4 addresses accept no connection and an IPv6 address does. The channel tests that with a TCP connection, which it closes at once. It repeats the test when the answer changes, when servers fail, and with each lookup while it uses IPv6. |
//!
//! # Files
//!
//! Replace a file by renaming a new one over it, as Kubernetes does for a ConfigMap. If you write it in place, the channel waits
//! until you close it, but for at most 10 s. It does not wait if it has no list yet. It cannot see a writer on another host of a
//! network file system, so it may read half of the list if that writer pauses for more than 20 ms.

pub use crate::client::balance::{
    Balance, Endpoint, Feed, Group, Hash, MAX_LIST, MAX_SERVERS, Parallel, Part, ResolveError, Resolver, ServerHealth,
    ServerState, feed, parse_list, usable, watch,
};
