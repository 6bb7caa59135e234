//! Messages there and back on streams.

use std::rc::Rc;

use bytes::Bytes;
use ucrpc::{
    raw::streaming::{StreamConfig, StreamReader, StreamWriter},
    transport::spawn_local,
};

use super::{
    run::{Flight, Run},
    service::{Payload, PerfClient},
};
use crate::exit::{Exit, Failure};

/// A stream to a server that sends each message back.
pub(crate) struct Echoes {
    reader: StreamReader,
    writer: StreamWriter,
}

impl Echoes {
    pub(crate) async fn open(client: &PerfClient) -> Result<Self, Failure> {
        let opened = client.chat(Payload::default()).open_stream(StreamConfig::default()).await;
        let (_, stream) = opened.map_err(|status| Failure::from(status).while_doing("opening a stream"))?;
        let (reader, writer) = stream.split();
        Ok(Self { reader, writer })
    }

    /// Sends messages until the run is over, at most `depth` at a time.
    pub(crate) async fn drive(self, run: Rc<Run>, payload: Bytes, depth: usize) -> Result<Self, Failure> {
        let flight = Rc::new(Flight::new(depth));
        let Self { mut reader, mut writer } = self;
        let (writer_flight, writer_run) = (flight.clone(), run.clone());
        let (give_back, mut given_back) = tokio::sync::mpsc::unbounded_channel();
        spawn_local(async move {
            let mut result = Ok(());
            while writer_flight.launch(&writer_run).await {
                result = writer.send(payload.clone()).await;
                if result.is_err() {
                    break;
                }
            }
            let _ = give_back.send((writer, result));
        })?;
        while flight.is_in_progress().await {
            match reader.next().await {
                Some(Ok(_)) => flight.land(&run),
                Some(Err(status)) => {
                    return Err(Failure::new(Exit::Lost, format!("the stream broke: {status}")));
                }
                None => return Err(Failure::new(Exit::Lost, "the server closed the stream")),
            }
        }
        let (writer, result) =
            given_back.recv().await.ok_or(Failure::new(Exit::Failed, "the writing task has ended"))?;
        Ok(result.map(|()| Self { reader, writer })?)
    }
}
