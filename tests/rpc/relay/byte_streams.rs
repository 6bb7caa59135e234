//! Streams of bytes through a relay.

use futures_util::{TryStreamExt, future::join};
use testkit::calls::bytes_of;
use ucrpc::Code;
use ucrpc::raw::call::RawMessage;
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::streaming::{ByteStream, StreamConfig};

use super::worker::{Scene, call, raw};
use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    a_relayed_byte_stream_is_confirmed_by_its_far_end,
    a_relay_confirms_no_message_that_it_still_holds,
    a_relayed_byte_stream_that_breaks_does_not_look_closed,
];

/// The ends of the caller and of the worker, in both orders. Each pair is opened when it is taken.
fn both_ways(scene: &Scene) -> impl Iterator<Item = (ByteStream, ByteStream)> {
    [false, true].into_iter().map(|is_swapped| {
        let opening = call::<_, RawMessage>(&scene.channel, "Open", raw("hello")).open_stream(StreamConfig::default());
        let (response, caller) = scene.channel.block_on(opening).unwrap();
        assert_eq!(response.message, raw("hello"));
        let worker = scene.seen.stream.lock().unwrap().take().unwrap();
        if is_swapped { (worker, caller) } else { (caller, worker) }
    })
}

fn a_relayed_byte_stream_is_confirmed_by_its_far_end(bed: &Bed) {
    let scene = Scene::new(bed);
    let sent = Vec::from_iter([0, 10, 3 << 20, 5000, 3 << 20, 1].map(|len| bytes_of(len, len)));
    for (mut writer, reader) in both_ways(&scene) {
        let writing = async {
            for message in &sent {
                writer.send(message.clone()).await?;
            }
            writer.finish().await
        };
        let (finished, received) = scene.channel.block_on(join(writing, reader.try_collect::<Vec<_>>()));
        finished.unwrap();
        assert!(received.unwrap() == sent);
    }
}

/// The first message fills the window towards the reader, so the second one stays at the relay.
fn a_relay_confirms_no_message_that_it_still_holds(bed: &Bed) {
    let scene = Scene::new(bed);
    for closes in [true, false] {
        for (mut writer, reader) in both_ways(&scene) {
            let status = scene.channel.block_on(async {
                writer.send(bytes_of(1, 3 << 20)).await.unwrap();
                writer.send(bytes_of(2, 10)).await.unwrap();
                let leave = async { if closes { reader.close() } else { drop(reader) } };
                join(writer.finish(), leave).await.0.unwrap_err()
            });
            assert_eq!(status.code(), if closes { Code::ECLOSE } else { Code::ECONNRESET }, "{status}");
        }
    }
}

fn a_relayed_byte_stream_that_breaks_does_not_look_closed(bed: &Bed) {
    let scene = Scene::new(bed);
    for (mut writer, mut reader) in both_ways(&scene) {
        scene.channel.block_on(async {
            writer.send(&b"part"[..]).await.unwrap();
            drop(writer);
            assert_eq!(reader.next().await.unwrap().unwrap(), "part");
            assert_eq!(reader.next().await.unwrap().unwrap_err().code(), Code::ECONNRESET);
        });
    }

    let (mut caller, _worker) = both_ways(&scene).next().unwrap();
    drop(scene.worker);
    let status = scene.channel.block_on(caller.next()).unwrap().unwrap_err();
    assert_eq!(status.server(), Some(&*scene.gateway.address().to_string()));
}
