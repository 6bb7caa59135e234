//! The options of a call that say where it goes, and how often.

use std::sync::Arc;
use std::time::Duration;

use crate::call::Among;
use crate::client::{Call, Channel};
use crate::cluster::Hash;
use crate::{IntoAddress, Status};

impl<Req, Resp> Call<Channel, Req, Resp> {
    /// Sends the call to this server of the channel, whatever the balancer would choose. Retries go there too.
    ///
    /// `address` is one that [`Channel::health`] or [`Status::server`] gives, or a listed host name with its port. The scheme before a host
    /// may differ or be missing, because the call takes the channel's own connection. The call fails with
    /// [`ENODATA`](crate::Code::ENODATA) if the channel has no such server, and with [`EINVAL`](crate::Code::EINVAL) if it is no address.
    pub fn server(mut self, address: impl IntoAddress) -> Self {
        self.options.routing.server = Some(Arc::new(address.into_address().map_err(Status::from)));
        self
    }
}

impl<C, Req, Resp> Call<C, Req, Resp> {
    /// Says whether the handler may run twice. The default is `true` for methods with `idempotency_level = NO_SIDE_EFFECTS` in their
    /// `.proto` file. `IDEMPOTENT` does not count, because a late copy of a write could undo a later write.
    ///
    /// With `true`, the call is repeated after a broken connection, and [hedged](crate::client::ChannelBuilder::hedge). With `false`,
    /// it is repeated only if its handler certainly did not run, whatever else is set. So is every call that opens a stream.
    #[doc(alias = "idempotent")]
    pub fn repeatable(mut self, may_run_twice: bool) -> Self {
        self.options.repeatable = Some(may_run_twice);
        self
    }

    /// Sends a second request to another server if there is no answer this long after the first was sent. Both handlers may
    /// run. The first answer counts, and the other request is cancelled.
    #[doc(alias = "set_backup_request_ms")]
    pub fn hedge_after(mut self, after: Duration) -> Self {
        self.options.hedge_after = Some(after);
        self
    }

    /// Limits the attempts, including the first. With 1 there is neither a retry nor a hedge. Default: as the channel's
    /// [`RetryPolicy`](crate::client::RetryPolicy).
    #[doc(alias = "set_max_retry")]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.options.max_attempts = Some(attempts);
        self
    }

    /// On a [ring](crate::cluster::Balance::Ring), calls with the same key go to the same server. Other channels ignore it.
    /// This is [`Self::request_code`] with the key's MurmurHash3.
    pub fn key(self, key: impl AsRef<[u8]>) -> Self {
        self.request_code(Hash::Murmur3.of(key))
    }

    /// Sets the call's place on a [ring](crate::cluster::Balance::Ring), as brpc's `set_request_code`. It should be a hash:
    /// numbers that are close to each other go to the same server.
    #[doc(alias = "set_request_code")]
    pub fn request_code(mut self, code: u32) -> Self {
        self.options.set_request_code(code);
        self
    }

    /// Sends the call to a server with the tag `index/of`. A channel to one address ignores it.
    pub fn partition(mut self, index: u32, of: u32) -> Self {
        self.options.routing.among = Among::Partition { index, of };
        self
    }
}
