//! Calls of streaming methods over other channels than [`Channel`](crate::Channel).

use std::pin::Pin;

use bytes::Bytes;
use futures_core::Stream;
use prost::Message;

use super::call::decode_response;
use super::{Call, RawCall, RawCaller, StreamingCall};
use crate::Status;
use crate::call::decode::decode_streamed_response;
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

    /// Makes the call with [`Self::call_for_one`] and decodes its response.
    ///
    /// A channel decodes before it tells its interceptors the result, so that they see a decoding error.
    #[doc(hidden)]
    fn decode_one<T: Message + Default + 'static>(
        &self,
        call: RawCall,
        requests: RawRequests,
    ) -> StreamingCall<Response<T>> {
        let started = self.call_for_one(call, requests);
        Box::pin(async move { decode_response(started.await?) })
    }

    /// Makes the call with [`Self::call_for_many`] and decodes its replies.
    ///
    /// If a reply cannot be decoded, a channel gives its interceptors that error as the call's result.
    #[doc(hidden)]
    fn decode_many<T: Message + Default + 'static>(
        &self,
        call: RawCall,
        requests: Option<RawRequests>,
    ) -> StreamingCall<(RawResponse, Streaming<T>)> {
        let started = self.call_for_many(call, requests);
        Box::pin(async move {
            let (response, mut messages) = started.await?;
            let late = messages.late_metadata();
            let decoded = Streaming::decode(decode_streamed_response, move |cx| Pin::new(&mut messages).poll_next(cx));
            Ok((response, decoded.with_late_metadata(late)))
        })
    }
}

/// The server streams.
impl<C: StreamCaller, Req: Message, T: Message + Default + 'static> IntoFuture for Call<C, Req, Streaming<T>> {
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        replies(self.into_raw().map(|(caller, call)| caller.decode_many(call, None)))
    }
}

/// The client streams.
impl<C: StreamCaller, Req: Message + 'static, T: Message + Default + 'static> IntoFuture
    for Call<C, Streaming<Req>, T>
{
    type Output = Result<Response<T>, Status>;
    type IntoFuture = StreamingCall<Response<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let started = encoded(self).map(|(caller, requests, call)| caller.decode_one(call, requests));
        Box::pin(async move { started?.await })
    }
}

/// Both sides stream.
impl<C: StreamCaller, Req: Message + 'static, T: Message + Default + 'static> IntoFuture
    for Call<C, Streaming<Req>, Streaming<T>>
{
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        replies(encoded(self).map(|(caller, requests, call)| caller.decode_many(call, Some(requests))))
    }
}

fn encoded<C, Req: Message + 'static, Resp>(
    call: Call<C, Streaming<Req>, Resp>,
) -> Result<(C, RawRequests, RawCall), Status> {
    let (caller, requests, call) = call.serialize(|_, _| MessageBuf::with_capacity(0, 0))?;
    Ok((caller, Streaming::from_batches(Streaming::poll_fn(batches(requests))), call))
}

fn replies<T: 'static>(
    started: Result<StreamingCall<(RawResponse, Streaming<T>)>, Status>,
) -> StreamingCall<Streaming<T>> {
    Box::pin(async move { started?.await.map(|(response, replies)| replies.with_response(response)) })
}
