//! Which threads run a server and its handlers.

use std::time::Duration;

use ucrpc_transport::{ErrorKind, WaitPolicy};

use super::{ServeError, ServerBuilder, invalid};
use crate::place::{Place, default_wait_policy};
use crate::server::admission::decompress;
use crate::server::execution::handlers::Handlers;
use crate::server::execution::hosts::Hosts;
use crate::server::execution::workers::Workers;

impl ServerBuilder {
    /// Declares that this server's calls are independent: their handlers may run in any order, at the same time, and on any
    /// thread, as with tonic and brpc. A slow handler then delays no other call, and the server uses all cores. Default: off, so
    /// that the handlers of a connection start in order and run on its dispatcher.
    ///
    /// Quick methods still run on the dispatcher, which saves two thread switches. A method runs on a pool of worker threads for its
    /// first calls, and while it spends most of its time computing or blocking for more than 50 us at a time. It returns by
    /// itself. If a method that has long been quick turns slow, two of its calls, or 5 ms of them, still hold the dispatcher.
    ///
    /// - **A handler that blocks until another call or task makes progress must be [declared blocking](Self::blocking_method).**
    /// - Workers start on demand: eight more than there are cores, and one for each that sleeps in a handler, up to [`Self::max_workers`].
    /// - Handlers may use the tokio runtime in which the server was started. They cannot rely on thread-locals,
    ///   [`Dispatcher::current`](ucrpc_transport::Dispatcher::current) or [`spawn_local`](ucrpc_transport::spawn_local).
    /// - Interceptors see a request on the dispatcher, so they must not block. They see the reply on the handler's thread.
    /// - Only handlers that await cause a refusal by [`Self::max_concurrency`] and the other limits. A call waits for the others.
    /// - With [`Self::handlers_on`], that runtime is the pool, and all handlers run there.
    /// - Without [`Self::on`] and [`Self::on_runtime`], further dispatchers start as clients connect, up to one for each core.
    ///
    /// # Side connections
    ///
    /// Without those two, the server also offers ucrpc's clients a side connection for frames of 128 KiB or more. A stream moves there
    /// when its frames of 32 KiB or more add up to that, which costs it one round trip, and stays until the side connection closes.
    ///
    /// Frames of up to about 1 MiB stay on the main connection while it carries nothing else and they come one at a time, because
    /// that saves two thread switches. So the first small call after a second of such traffic may wait for one of them. On one host,
    /// except over UCX, they also stay if small calls come between them, as long as no two calls overlap.
    ///
    /// Over RDMA, the frames of calls also stay if their bodies have at most 4 MiB. About 8 MiB are in flight, and small calls pass them.
    /// They leave if more than 768 KiB of them need a copy, or if the peer reads nothing for 50 ms while a side connection is open.
    /// Cancellations, errors and the frames of streams wait for those in flight.
    /// Calls pass each other in this way even where there can be no side connection. None opens while all
    /// large frames stay, and come from a `MemoryRegion` or from ucrpc's own buffers, unless a handler receives attachments
    /// on demand. A list of 128 KiB or more also opens one if any of its pieces is shorter than 64 KiB, as in a list of small pages.
    ///
    /// A side connection does not count in [`ServerStats::connections`](crate::server::ServerStats::connections) or in the lists of
    /// connections, and its bytes count as those of the main one. `mem://` and `ucx+cm://` have none.
    ///
    /// Neither has a channel that sets `connections`, nor a process that is short of descriptors or locked
    /// memory. A side connection goes to the same address and port, and joins with a token, so the authenticator does
    /// not run again. It cannot pass a proxy that ends TLS or reads the server's name from it. If a load balancer leads
    /// it to another server, the client tries again later.
    ///
    /// A busy connection opens up to four, but at most half as many as there are cores. They close when they are idle.
    /// If one breaks with a message under way, the main connection breaks too, and the channel does without them for a while.
    ///
    /// While more than 64 MiB of large responses wait for a client, the server reads none of its requests. Once the unread responses of
    /// all clients take a quarter of [`Self::max_running_bytes`], a single large response that waits has the same effect.
    ///
    /// Between hosts over TCP, a connection takes up to 16 if that doubles its rate, and each stream spreads over all of them. Only for
    /// that purpose do ordered servers, and servers and channels with dispatchers of your choice, get side connections. Those run on the
    /// dispatchers of the main connections, and an ordered server's carry only typed streams.
    pub fn concurrent(mut self, concurrent: bool) -> Self {
        self.is_concurrent = concurrent;
        self
    }

    /// Declares that a method's handlers may block, so that a [concurrent](Self::concurrent) server never runs them on a dispatcher.
    /// Each of its calls then pays for a thread switch. Add its service first.
    ///
    /// A handler needs this if it blocks until another call or task makes progress, with or without `block_in_place`: for example on a
    /// lock that is held across an `await`, on its own stream, or on a call to a server of this process.
    ///
    /// [`Self::start`] fails if there is no such method, or if the server has neither `concurrent(true)` nor [`Self::handlers_on`].
    ///
    /// A method that has used `Call::blocking` or `Streaming::blocking_next` stays on the pool by itself, but its first
    /// use may be on a dispatcher. If tokio's `block_on` waits there for that same dispatcher, its call or stream fails
    /// with `EINVAL`.
    pub fn blocking_method(mut self, service: &str, method: &str) -> Self {
        if let Some(method) = self.find(service, method) {
            self.blocking.push(method);
        }
        self
    }

    /// Declares all methods as [blocking](Self::blocking_method). Default: off.
    pub fn all_methods_blocking(mut self, blocking: bool) -> Self {
        self.are_all_blocking = blocking;
        self
    }

    /// Limits the threads in the pool of a [concurrent](Self::concurrent) server. It must not be 0. Default: 512, and more on a machine
    /// with over 248 cores.
    ///
    /// An eighth of the free ones is kept for handlers that resume after an `await`, and each method leaves a fifth of what it could take to the
    /// others. Both are rounded down. So by default, one method can start 359 handlers that block, and its further calls wait.
    ///
    /// A method gets fewer threads while its handlers only wait for each other, as at a mutex, for so long that new calls would miss their
    /// deadlines. Its calls then wait in the queue, where they can be shed. It keeps at least ten threads, and the limit
    /// lifts if none of its handlers finishes for a quarter of their timeout. Calls without a timeout never cause such a limit.
    ///
    /// Handlers that block after an `await` can take four fifths of the threads. If they wait for a call of their own
    /// method, that call then finds no worker. So keep the `max_method_concurrency` of such a method below that number,
    /// which is 410 by default.
    ///
    /// The pool reads from `/proc` which workers sleep. Without `/proc`, it also grows for handlers that compute.
    pub fn max_workers(mut self, max: usize) -> Self {
        self.max_workers = Some(max);
        self
    }

    /// Serves on these dispatchers. Default: [`Place::process`].
    ///
    /// Dispatchers that you have made run until you shut them down, also after the server has gone.
    pub fn on(mut self, place: impl Into<Place>) -> Self {
        self.place = Some(place.into());
        self
    }

    /// Sets how the server's dispatchers wait for work when the server starts. That also affects other servers that use them, as
    /// all do by default. It has no effect with [`Self::on_runtime`], which never spins. Default: they keep their policy. For those
    /// of [`Place::process`], the variable `UCRPC_WAIT` chooses it.
    pub fn wait_policy(mut self, policy: WaitPolicy) -> Self {
        self.wait_policy = Some(policy);
        self
    }

    /// Serves on the workers of a tokio runtime, multi-thread or current-thread. The worker that reads a request runs its handler
    /// and writes the response, so a handler that awaits another task of the runtime crosses no thread. It does not spin, so
    /// handlers that never wait are quicker without this. It excludes [`Self::on`] and [`Self::handlers_on`].
    ///
    /// Handlers must not block, not even with `block_in_place`, and cannot use [`spawn_local`](ucrpc_transport::spawn_local).
    /// [Other protocols](Self::protocol) still run on threads of the server. The server stops at once when the runtime does.
    ///
    /// The handlers of one connection are polled one at a time. Load shedding counts all connections of the server
    /// together.
    ///
    /// The server still has up to four threads of its own, which open and close connections and fire timers. While the
    /// runtime is blocked, they read requests about every 100 ms. When the runtime shuts down, running calls fail with
    /// `ELOGOFF`, and unread requests with `EEOF`.
    ///
    /// # Panics
    ///
    /// [`Self::start`] panics if the runtime was built without I/O, as tokio's own sockets do.
    pub fn on_runtime(mut self, runtime: tokio::runtime::Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// See [`crate::tunnel::wait_as_caller`].
    pub(crate) fn wait_as_caller(mut self) -> Self {
        self.waits_as_caller = true;
        self
    }

    /// How long the tasks of [`Self::on_runtime`] spin. Like callers, they do so only under the adaptive policy.
    fn host_spin(&self) -> Result<Option<Duration>, ServeError> {
        if !self.waits_as_caller {
            return Ok(None);
        }
        match self.wait_policy.map_or_else(default_wait_policy, Ok)? {
            WaitPolicy::Adaptive { spin } => Ok(Some(spin)),
            _ => Ok(None),
        }
    }

    pub(crate) fn has_place(&self) -> bool {
        self.place.is_some() || self.runtime.is_some()
    }

    /// Runs handlers on the threads of a tokio runtime instead of the dispatcher. [`Self::concurrent`] also lets handlers block,
    /// and costs quick methods nothing.
    ///
    /// Without this, handlers run on the dispatcher, and may use the tokio runtime in which the server was started:
    /// timers, sockets, `spawn` and `spawn_blocking`.
    pub fn handlers_on(mut self, runtime: tokio::runtime::Handle) -> Self {
        self.handlers_on = Some(runtime);
        self
    }

    /// Decides where handlers run, and starts the threads that this needs.
    pub(super) fn prepare_handlers(&mut self) -> Result<(), ServeError> {
        let named = self.runtime.as_ref().or(self.handlers_on.as_ref()).cloned();
        let mut handlers =
            Handlers::new(named.or_else(|| tokio::runtime::Handle::try_current().ok()), self.is_concurrent);
        if let Some(runtime) = &self.runtime {
            if self.place.is_some() || self.handlers_on.is_some() {
                return Err(invalid("`on_runtime` says where the whole server runs: leave out `on` and `handlers_on`"));
            }
            let spin = self.host_spin()?;
            self.inner.hosts_spin = spin.is_some();
            let hosts = Hosts::start(runtime, &self.inner.life, spin)?;
            self.place = Some(hosts.dispatchers.clone().into());
            handlers.use_hosts(hosts);
        }
        if let Some(runtime) = self.handlers_on.take() {
            handlers.use_runtime(runtime, &self.inner.methods);
        } else if self.is_concurrent {
            self.start_workers(&mut handlers)?;
        } else if self.are_all_blocking || !self.blocking.is_empty() {
            return Err(invalid("blocking methods need a pool of workers: add `concurrent(true)`"));
        }
        self.inner.handlers = handlers;
        Ok(())
    }

    fn start_workers(&mut self, handlers: &mut Handlers) -> Result<(), ServeError> {
        if self.max_workers == Some(0) {
            return Err(invalid("`max_workers` must be at least 1"));
        }

        let no_thread =
            |error| ucrpc_transport::Error::new(ErrorKind::System, format!("cannot start a worker: {error}"));
        let workers = Workers::start(self.max_workers).map_err(no_thread)?;
        let methods = &self.inner.methods;
        handlers.use_workers(workers, methods, &self.inner.admission);

        if self.are_all_blocking {
            (0..methods.len()).for_each(|index| handlers.pin(index));
        }
        for (service, method) in &self.blocking {
            handlers.pin(methods.index(service, *method) as usize);
        }

        self.inner.unpacking = Some(decompress::permits(&self.inner));
        Ok(())
    }
}
