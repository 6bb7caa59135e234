//! Calls of streaming methods through a stack of tower layers.

use std::sync::Arc;

use prost::Message;
use ucrpc_transport::__private::Mutex;

use super::opener::Opener;
use super::tower::Layered;
use crate::call::Response;
use crate::client::call::decode_response;
use crate::client::streaming_call::Opened;
use crate::client::{Call, RawCall, RawCaller, StreamingCall};
use crate::streaming::Streaming;
use crate::wire::StreamKind;
use crate::{Code, Status};

/// The server streams.
impl<S, Req, T> IntoFuture for Call<Layered<S>, Req, Streaming<T>>
where
    Layered<S>: RawCaller,
    Req: Message,
    T: Message + Default + 'static,
{
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let parts = self.into_raw();
        Box::pin(async move {
            let (layers, call) = parts?;
            Ok(open(layers, call, StreamKind::Responses).await?.receive())
        })
    }
}

/// The client streams. The requests are sent below the layers, so that those see the server's answer.
impl<S, Req, Resp> IntoFuture for Call<Layered<S>, Streaming<Req>, Resp>
where
    Layered<S>: RawCaller,
    Req: Message + Default + 'static,
    Resp: Message + Default + 'static,
{
    type Output = Result<Response<Resp>, Status>;
    type IntoFuture = StreamingCall<Response<Resp>>;

    fn into_future(self) -> Self::IntoFuture {
        let parts = self.into_opening();
        Box::pin(async move {
            let (layers, requests, mut call) = parts?;
            attach_upload(&mut call, requests);
            decode_response(layers.into_call(call).await?)
        })
    }
}

/// Both sides stream.
impl<S, Req, T> IntoFuture for Call<Layered<S>, Streaming<Req>, Streaming<T>>
where
    Layered<S>: RawCaller,
    Req: Message + Default + 'static,
    T: Message + Default + 'static,
{
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let parts = self.into_opening();
        Box::pin(async move {
            let (layers, requests, call) = parts?;
            Ok(open(layers, call, StreamKind::Both).await?.exchange(requests))
        })
    }
}

/// Opens a stream. Its response passes through the layers, while the stream itself waits beside them.
async fn open(layers: impl RawCaller, mut call: RawCall, kind: StreamKind) -> Result<Opened, Status> {
    let latest = Arc::new(Mutex::new(None));
    // A layer may keep a duplicate of the call. That must not keep the stream open after the caller has gone.
    let place = Arc::downgrade(&latest);
    Opener::attach(&mut call, move |channel, call| {
        let place = place.clone();
        let opening = Opened::open(channel, call, kind);
        Box::pin(async move {
            let mut opened = opening.await?;
            let response = std::mem::take(&mut opened.response);
            if let Some(place) = place.upgrade() {
                let earlier = place.lock().replace(opened);
                drop(earlier);
            }
            Ok(response)
        })
    });
    let response = layers.into_call(call).await?;
    let opened = latest.lock().take();
    let mut opened = opened.ok_or_else(|| {
        Status::new(Code::EINVAL, "a layer answered a call that expects a stream: pass such calls on to the channel")
    })?;
    opened.response = response;
    Ok(opened)
}

/// Gives the requests to the first attempt whose stream opens, so that a layer can repeat a call that was refused.
fn attach_upload<Req: Message + 'static>(call: &mut RawCall, requests: Streaming<Req>) {
    let unsent = Arc::new(Mutex::new(Some(requests)));
    Opener::attach(call, move |channel, call| {
        let unsent = unsent.clone();
        Box::pin(async move {
            let repeated =
                || Status::new(Code::EINVAL, "a layer repeated a call whose requests have been sent already");
            if unsent.lock().is_none() {
                return Err(repeated());
            }
            let opened = Opened::open(channel, call, StreamKind::Requests).await?;
            let requests = unsent.lock().take().ok_or_else(repeated)?;
            opened.upload(requests, Ok).await
        })
    });
}
