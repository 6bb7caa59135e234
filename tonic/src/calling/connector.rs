//! An application's connector whose sockets are tokio's own, shared between gRPC and the tunnel.

use std::any::{Any, TypeId};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, sync::Mutex};
use tower::Service;

use crate::{BoxError, BoxFuture};

type Bare = TokioIo<TcpStream>;
type Opening = BoxFuture<Result<Bare, BoxError>>;

#[derive(Clone)]
pub(super) struct Connector(Arc<dyn Fn(Uri) -> Opening + Send + Sync>);

impl Connector {
    /// Gives `connector` back if its sockets have a wrapper.
    pub(super) fn new<C>(connector: C) -> Result<Self, C>
    where
        C: Service<Uri, Error: Into<BoxError>, Future: Send> + Send + 'static,
    {
        if TypeId::of::<C::Response>() != TypeId::of::<Bare>() {
            return Err(connector);
        }

        let connector = Arc::new(Mutex::new(connector));
        Ok(Self(Arc::new(move |uri| {
            let turn = connector.clone().lock_owned();
            Box::pin(async move {
                let mut connector = turn.await;
                poll_fn(|cx| connector.poll_ready(cx).map_err(Into::<BoxError>::into)).await?;
                let opening = connector.call(uri);
                drop(connector);

                let socket: Box<dyn Any> = Box::new(opening.await.map_err(Into::<BoxError>::into)?);
                Ok(*socket.downcast().expect("the type was checked"))
            })
        })))
    }

    pub(super) fn open(&self, uri: Uri) -> Opening {
        self.0(uri)
    }
}

impl Service<Uri> for Connector {
    type Response = Bare;
    type Error = BoxError;
    type Future = Opening;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Opening {
        self.open(uri)
    }
}
