//! Memory that the application lends to a call, and takes back.

use ucrpc::{RecvLoan, SendLoan, transport::RecvBuf};

use super::*;

/// Two buffers that hold a block together, of which one has a foreign owner.
fn buffers() -> Vec<RecvBuf> {
    vec![vec![0; 1 << 20].into(), RecvBuf::from_owner(vec![0_u8; 1 << 20].into_boxed_slice())]
}

fn joined(buffers: Vec<RecvBuf>) -> Vec<u8> {
    buffers.into_iter().map(RecvBuf::freeze).collect::<Vec<_>>().concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_sends_from_a_loan_and_receives_into_one() {
    for address in ADDRESSES {
        let server = serve(Server::builder(), address, Store::default());
        let client = connect(&server).await;

        let memory = block(1);
        let sent = SendLoan::new(vec![memory.clone()]);
        client.put(job(0)).attachment(&sent).await.unwrap();
        sent.take_back().await;
        assert!(memory.is_unique());

        let mut into = RecvLoan::new(buffers());
        let mut response = client.get(job(0)).receive_into_loan(&into).await.unwrap();
        assert!(joined(into.finish(&mut response.raw).await.unwrap()) == memory);
    }
}

struct Receives;

impl Jobs for Receives {
    async fn put(&self, cx: &mut CallContext, job: Job) -> Result<Job, Status> {
        let filled = cx.receive_attachment_into(&mut RecvLoan::new(buffers())).await?;
        cx.set_attachment(joined(filled));
        Ok(job)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_receives_into_a_loan_and_a_failed_call_returns_one() {
    for address in ADDRESSES {
        let server = serve(Server::builder(), address, Receives);
        let client = connect(&server).await;
        assert!(*client.put(job(0)).attachment(block(2)).await.unwrap().attachment() == block(2));

        let into = RecvLoan::new(buffers());
        assert_eq!(client.get(job(0)).receive_into_loan(&into).await.unwrap_err().code(), Code::ENOMETHOD);
        assert_eq!(into.take_back().await.len(), 2);
    }
}
