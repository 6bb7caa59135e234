//! The header with which a gRPC response says that its server has the tunnel.

use http::{HeaderName, HeaderValue, Response};

pub(crate) static OFFER: HeaderName = HeaderName::from_static("ucrpc-tunnel");

pub(crate) fn offer<B>(mut response: Response<B>) -> Response<B> {
    _ = response.headers_mut().try_insert(&OFFER, HeaderValue::from_static("1"));
    response
}
