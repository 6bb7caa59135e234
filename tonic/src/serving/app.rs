//! The application's service with all its layers, as one type.

use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Request, Response};
use tonic::body::Body;
use tower::{Service, ServiceExt, util::BoxCloneService};

use crate::{BoxError, BoxFuture};

/// It is no alias, because the compiler cannot prove that a future with the boxed service is `Send`.
#[derive(Clone)]
pub(super) struct App(BoxCloneService<Request<Body>, Response<Body>, BoxError>);

impl App {
    pub(super) fn new<S, B>(service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<B>, Error: Into<BoxError>, Future: Send> + Clone + Send + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self(BoxCloneService::new(service.map_response(|response| response.map(Body::new)).map_err(Into::into)))
    }
}

impl Service<Request<Body>> for App {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request)
    }
}
