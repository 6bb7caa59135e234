//! Sends and receives the bodies of a plan in their kinds of memory, and checks all that arrive.

use std::{
    ops::Range,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ucrpc::{
    Bytes, CallContext, Dispatcher, MemoryRegion, RecvLoan, SendLoan, Status,
    transport::{Purpose, RecvBuf},
};

use super::plan::{Memory, Plan, Side};
use crate::store::{EchoRequest, EchoResponse, echo_client::EchoClient, echo_server::Echo, request};

/// Each body has a range of this length in the region.
pub const SLOT: usize = 600 << 10;

/// A message begins with the number of its body. This one has none, and asks for a response that takes a send of its own.
pub const FILLER: u8 = u8::MAX;

static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut period = vec![0; 65_537];
    fastrand::Rng::with_seed(1).fill(&mut period);
    period.repeat(65)
});

pub fn slot(number: usize) -> Range<usize> {
    number * SLOT..(number + 1) * SLOT
}

struct Counted {
    bytes: Vec<u8>,
    _reference: Arc<()>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub struct Bodies {
    pub plan: Plan,
    pub dispatcher: Dispatcher,
    pub region: MemoryRegion,
    /// Each body that is sent from the heap has a clone.
    pub on_heap: Arc<()>,
    pub wrong: AtomicUsize,
}

impl Bodies {
    fn content(&self, number: usize) -> &'static [u8] {
        &CONTENT[number * 61..][..self.plan.bodies[number].len()]
    }

    fn head(&self, number: usize) -> Vec<u8> {
        vec![number as u8; self.plan.bodies[number].head]
    }

    fn check(&self, number: usize, head: &[u8], body: &[u8]) {
        self.wrong.fetch_add((head != self.head(number) || body != self.content(number)).into(), Relaxed);
    }

    fn in_region(&self, number: usize) -> Result<RecvBuf, Status> {
        let mut buffer = self.region.try_take(slot(number))?;
        buffer.truncate(self.plan.bodies[number].len());
        Ok(buffer.into())
    }

    fn source(&self, number: usize) -> Result<Vec<Bytes>, Status> {
        let (body, content) = (self.plan.bodies[number], self.content(number));
        let buffer = match body.source {
            Memory::Region | Memory::Loan => Some(self.in_region(number)?),
            // An exhausted side has no send quota.
            Memory::Pool => self.dispatcher.pool().get(content.len(), Purpose::Send).ok().map(RecvBuf::Pool),
            Memory::Heap | Memory::List => None,
        };

        let mut whole = match buffer {
            Some(mut buffer) => {
                buffer.as_mut_slice().copy_from_slice(content);
                buffer.freeze()
            }
            None => Bytes::from_owner(Counted { bytes: content.to_vec(), _reference: self.on_heap.clone() }),
        };
        Ok(body.pieces().iter().map(|len| whole.split_to(*len)).collect())
    }

    fn list(&self, number: usize) -> Vec<Vec<u8>> {
        vec![vec![0; self.content(number).len() / 2]; 2]
    }

    pub async fn call(&self, client: EchoClient, number: usize) -> Result<(), Status> {
        if self.plan.sender == Side::Client { self.put(client, number).await } else { self.get(client, number).await }
    }

    async fn put(&self, client: EchoClient, number: usize) -> Result<(), Status> {
        let (call, pieces) = (client.echo(request(self.head(number))), self.source(number)?);
        if self.plan.bodies[number].source != Memory::Loan {
            return call.attachment(pieces).await.map(drop);
        }

        let loan = SendLoan::new(pieces);
        let result = call.attachment(&loan).await;
        loan.take_back().await;
        result.map(drop)
    }

    async fn get(&self, client: EchoClient, number: usize) -> Result<(), Status> {
        let call = client.echo(request(vec![number as u8]));
        let (response, filled) = match self.plan.bodies[number].target {
            Memory::Pool => (call.await?, None),
            Memory::Region => (call.receive_into(self.in_region(number)?).await?, None),
            Memory::Heap => (call.receive_into(vec![0; self.content(number).len()]).await?, None),
            Memory::List => call.receive_into_list(self.list(number)).await.map(|(it, list)| (it, Some(list)))?,
            Memory::Loan => {
                let mut loan = RecvLoan::new(vec![self.in_region(number)?]);
                let mut response = match call.receive_into_loan(&loan).await {
                    Ok(response) => response,
                    Err(status) => {
                        loan.take_back().await;
                        return Err(status);
                    }
                };
                let filled = loan.finish(&mut response.raw).await?;
                (response, Some(filled))
            }
        };

        self.check(number, &response.payload, &filled.map_or_else(|| response.attachment().to_vec(), join));
        Ok(())
    }

    /// Only a server that takes its attachments on demand can choose their memory.
    pub fn is_on_demand(&self) -> bool {
        self.plan.sender == Side::Client && self.plan.bodies[0].target != Memory::Pool
    }

    async fn receive(&self, context: &mut CallContext, number: usize) -> Result<Vec<u8>, Status> {
        if !self.is_on_demand() {
            return Ok(context.take_attachment().to_vec());
        }

        Ok(join(match self.plan.bodies[number].target {
            Memory::Region => vec![context.receive_attachment(self.in_region(number)?).await?],
            Memory::Pool | Memory::Heap => vec![context.receive_attachment(vec![0; context.attachment_len()]).await?],
            Memory::List => context.receive_attachment_list(self.list(number)).await?,
            Memory::Loan => context.receive_attachment_into(&mut RecvLoan::new(vec![self.in_region(number)?])).await?,
        }))
    }
}

fn join(buffers: Vec<RecvBuf>) -> Vec<u8> {
    buffers.iter().map(RecvBuf::as_slice).collect::<Vec<_>>().concat()
}

impl Echo for &'static Bodies {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.payload[0] == FILLER {
            return Ok(EchoResponse { payload: vec![0; 2100].into() });
        }

        let number = request.payload[0].into();
        if self.plan.sender == Side::Server {
            context.set_attachment(self.source(number)?);
            return Ok(EchoResponse { payload: self.head(number).into() });
        }

        self.check(number, &request.payload, &self.receive(context, number).await?);
        Ok(EchoResponse::default())
    }
}
