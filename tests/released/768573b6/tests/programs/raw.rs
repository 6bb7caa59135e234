//! Calls without generated messages.

use prost::Message;
use ucrpc::raw::{
    call::{MethodName, RawMessage},
    client::Call,
};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_raw_message_is_exactly_its_bytes() {
    let server = serve(Server::builder(), ADDRESSES[1], Store::default());
    let channel = connect(&server).await.caller().clone();
    let message = RawMessage(job(9).encode_to_vec().into());

    let run = MethodName::from_static("jobs.Jobs", "Run");
    let response = Call::<_, RawMessage, RawMessage>::new(channel, run, message.clone()).await.unwrap();
    assert_eq!(*response, message);
}
