//! Attachments leave from the application's regions and arrive in them, whole or as lists.

use ucrpc::{Bytes, MemoryRegion, RecvBuf, RegionBuf, transport::ErrorKind};

use super::*;

const PAGE: usize = 4096;

/// Keeps the last attachment in every other page of a region.
struct Cache {
    region: MemoryRegion,
    pages: Mutex<Vec<Bytes>>,
}

impl Jobs for Cache {
    async fn put(&self, context: &mut CallContext, job: Job) -> Result<Job, Status> {
        self.pages.lock().unwrap().clear();
        let mut pages = Vec::new();
        for page in 0..context.attachment_len().div_ceil(PAGE) {
            pages.push(self.region.take(2 * page * PAGE..(2 * page + 1) * PAGE).await?);
        }
        let filled = context.receive_attachment_list(pages).await?;
        *self.pages.lock().unwrap() = filled.into_iter().map(RecvBuf::freeze).collect();
        Ok(job)
    }

    async fn get(&self, context: &mut CallContext, job: Job) -> Result<Job, Status> {
        context.set_attachment(self.pages.lock().unwrap().clone());
        Ok(job)
    }

    /// Asks for more than is free while the cache has a page.
    async fn run(&self, _: &mut CallContext, job: Job) -> Result<Job, Status> {
        self.region.try_alloc(self.region.size())?;
        Ok(job)
    }
}

fn cache(address: &str) -> Server {
    let cache = Cache { region: MemoryRegion::new(1 << 20).unwrap(), pages: Mutex::default() };
    let server = Server::builder().service(JobsServer::new(cache)).attachments_on_demand("jobs.Jobs", "Put");
    server.listen(address).start().unwrap()
}

fn content(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_goes_from_one_place_of_a_region_to_another() {
    for address in ADDRESSES {
        let (server, sent) = (cache(address), content(300_000));
        let (client, region) = (connect(&server).await, MemoryRegion::from_owner(vec![0; 1 << 20]));
        let mut block = region.alloc(sent.len()).await.unwrap();
        block.copy_from_slice(&sent);
        client.put(job(0, 0)).attachment(block.freeze()).await.unwrap();
        let place = region.take(500_000..900_000).await.unwrap();
        let response = client.get(job(0, 0)).receive_into(place).await.unwrap();
        assert!(*response.attachment() == sent);
        assert_eq!(region.offset_of(response.attachment()), Some(500_000));
        assert_eq!(client.run(job(0, 0)).await.unwrap_err().code(), Code::ELIMIT);
        drop(response);
        tokio::time::timeout(LONG, region.take(0..region.size())).await.expect("everything comes back").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_two_lists_of_a_transfer_are_independent() {
    for address in ADDRESSES {
        let (server, sent) = (cache(address), Bytes::from(content(100_000)));
        let (client, region) = (connect(&server).await, MemoryRegion::new(1 << 20).unwrap());
        let pieces = vec![sent.slice(..1), sent.slice(1..70_000), Bytes::new(), sent.slice(70_000..)];
        client.put(job(0, 0)).attachment(pieces).await.unwrap();
        let places = [900_000..960_000, 5..12, 100_000..200_000, 300_000..300_100];
        let into: Vec<RegionBuf> = places.into_iter().map(|place| region.try_take(place).unwrap()).collect();
        let (response, filled) = client.get(job(0, 0)).receive_into_list(into).await.unwrap();
        let filled: Vec<Bytes> = filled.into_iter().map(RecvBuf::freeze).collect();
        assert!(response.attachment().is_empty());
        assert_eq!(filled.iter().map(Bytes::len).collect::<Vec<_>>(), [60_000, 7, 39_993, 0]);
        assert_eq!(region.offset_of(&filled[2]), Some(100_000));
        assert!(filled.concat() == sent);
        let short = vec![region.try_alloc(PAGE).unwrap()];
        assert_eq!(client.get(job(0, 0)).receive_into_list(short).await.unwrap_err().code(), Code::EMSGSIZE);
    }
}

#[tokio::test]
async fn a_range_comes_back_with_its_content_when_its_last_slice_is_dropped() {
    let region = MemoryRegion::new(4 * PAGE).unwrap();
    let mut block = region.try_take(10..20).unwrap();
    block.fill(7);
    let slice = block.freeze().slice(..1);
    assert_eq!(region.try_take(19..30).unwrap_err().kind(), ErrorKind::Busy);
    assert_eq!(region.try_take(0..5 * PAGE).unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(region.offset_of(&region.try_alloc(100).unwrap()).unwrap() % PAGE, 0);
    let (again, ()) = tokio::join!(region.take(19..21), async { drop(slice) });
    assert_eq!(again.unwrap()[..], [7, 0]);
}
