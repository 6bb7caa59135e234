//! Calls of streaming methods over other channels than [`Channel`](crate::Channel).

use std::pin::Pin;

use bytes::Bytes;
use futures_core::Stream;
use prost::Message;

use super::{Call, RawCall, RawCaller, StreamingCall};
use crate::Status;
use crate::call::decode::{decode_response_message, decode_streamed_response};
use crate::call::{RawResponse, Response};
use crate::streaming::{Streaming, batches};
use crate::wire::MessageBuf;

/// Serialized requests. Those that were ready at the same time come together.
pub type RawRequests = Streaming<Vec<MessageBuf>>;

/// A [`RawCaller`] that also carries methods that are declared with `stream`, such as a channel for gRPC.
pub trait StreamCaller: RawCaller {
    /// Starts a call that sends `requests` instead of its message, and gets one response.
    fn call_for_one(&self, call: RawCall, requests: RawRequests) -> StreamingCall<RawResponse>;

    /// Starts a call that gets a stream. If there are `requests`, it sends them instead of its message. The response
    /// becomes [`Streaming::response`].
    fn call_for_many(
        &self,
        call: RawCall,
        requests: Option<RawRequests>,
    ) -> StreamingCall<(RawResponse, Streaming<Bytes>)>;
}

/// The server streams.
impl<C: StreamCaller, Req: Message, T: Message + Default + 'static> IntoFuture for Call<C, Req, Streaming<T>> {
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        decoded(self.into_raw().map(|(caller, call)| caller.call_for_many(call, None)))
    }
}

/// The client streams.
impl<C: StreamCaller, Req: Message + 'static, T: Message + Default + 'static> IntoFuture
    for Call<C, Streaming<Req>, T>
{
    type Output = Result<Response<T>, Status>;
    type IntoFuture = StreamingCall<Response<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let started = encoded(self).map(|(caller, requests, call)| caller.call_for_one(call, requests));
        Box::pin(async move {
            let mut raw = started?.await?;
            Ok(Response { message: decode_response_message(std::mem::take(&mut raw.message))?, raw })
        })
    }
}

/// Both sides stream.
impl<C: StreamCaller, Req: Message + 'static, T: Message + Default + 'static> IntoFuture
    for Call<C, Streaming<Req>, Streaming<T>>
{
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        decoded(encoded(self).map(|(caller, requests, call)| caller.call_for_many(call, Some(requests))))
    }
}

fn encoded<C, Req: Message + 'static, Resp>(
    call: Call<C, Streaming<Req>, Resp>,
) -> Result<(C, RawRequests, RawCall), Status> {
    let (caller, requests, call) = call.serialize(|_, _| MessageBuf::with_capacity(0, 0))?;
    Ok((caller, Streaming::from_batches(Streaming::poll_fn(batches(requests))), call))
}

fn decoded<T: Message + Default + 'static>(
    started: Result<StreamingCall<(RawResponse, Streaming<Bytes>)>, Status>,
) -> StreamingCall<Streaming<T>> {
    Box::pin(async move {
        let (response, mut messages) = started?.await?;
        let late = messages.late_metadata();
        let decoded = Streaming::decode(decode_streamed_response, move |cx| Pin::new(&mut messages).poll_next(cx));
        Ok(decoded.with_response(response).with_late_metadata(late))
    })
}
