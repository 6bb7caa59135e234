//! A shared buffer that forked children do not copy.

use ucrpc::SharedBuf;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_buffer_that_is_wiped_on_fork_keeps_its_bytes_in_the_parent() {
    let content = block(9, 1 << 20);
    let mut buffer = SharedBuf::new(content.len()).unwrap();
    buffer.wipe_on_fork();
    buffer.copy_from_slice(&content);

    let server = serve(Server::builder(), ADDRESSES[1], Store::default());
    let client = connect(&server).await;
    client.put(job(0)).attachment(buffer.freeze().unwrap()).await.unwrap();
    assert!(*client.get(job(0)).await.unwrap().attachment() == content);
}
