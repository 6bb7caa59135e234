//! Which requests share a write. The test runs the loop by hand, so what the socket has before a turn was written by its caller.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use ucrpc_transport::{DispatcherConfig, LocalDispatcher};

use crate::call::{MethodName, encode_error};
use crate::client::call::{Call, CallFuture};
use crate::mux::decode_head;
use crate::wire::{FRAME_HEADER_LEN, Limits, Meta, Signal};
use crate::{Channel, Code};

struct Scene {
    calls: Vec<CallFuture<Channel, ()>>,
    channel: Channel,
    server: UnixStream,
    local: LocalDispatcher,
}

impl Scene {
    /// Starts calls on another thread than the loop's. Returns the ids of those that their caller has written, and of those that the
    /// next turn writes.
    fn call(&mut self, count: usize) -> (Vec<i64>, Vec<i64>) {
        let call = || Call::<_, (), ()>::new(self.channel.clone(), MethodName::from_static("a.Store", "Get"), ());
        let calls: Vec<_> = (0..count).map(|_| call()).collect();
        let start = move || calls.into_iter().map(IntoFuture::into_future).collect::<Vec<_>>();
        self.calls.extend(std::thread::spawn(start).join().unwrap());

        let alone = self.read();
        self.local.turn();
        (alone, self.read())
    }

    fn read(&mut self) -> Vec<i64> {
        let mut ids = Vec::new();
        let mut frame = vec![0; FRAME_HEADER_LEN];
        while self.server.read_exact(&mut frame).is_ok() {
            let len = u32::from_be_bytes(frame[4..8].try_into().unwrap());
            (&self.server).take(len.into()).read_to_end(&mut frame).unwrap();
            let mut meta = Meta::default();
            decode_head(&frame, 0, &Limits::DEFAULT, &mut meta).unwrap();
            ids.push(meta.correlation_id);
            drop(meta);
            frame.truncate(FRAME_HEADER_LEN);
        }
        ids
    }

    /// Answers these calls in one write, and runs the loop until their callers are woken.
    fn answer(&mut self, ids: &[i64]) {
        let left = self.channel.stats().in_flight - ids.len() as u64;
        let answer = |id: &i64| encode_error(&Code::ENOENT.into(), *id, Signal::None, &Limits::DEFAULT).to_vec();
        self.server.write_all(&ids.iter().flat_map(answer).collect::<Vec<_>>()).unwrap();
        while self.channel.stats().in_flight > left {
            self.local.turn();
        }
    }
}

#[test]
fn callers_that_were_woken_together_share_a_write_and_a_lone_one_writes_at_once() {
    let path = std::env::temp_dir().join(format!("ucrpc-rounds-{}", std::process::id()));
    let listener = UnixListener::bind(&path).unwrap();
    let local = LocalDispatcher::new(DispatcherConfig::default().ucx(false)).unwrap();
    let channel = Channel::builder(format!("unix://{}", path.display())).on(local.handle()).connect_lazy().unwrap();
    local.block_on(channel.connected()).unwrap();
    let (server, _) = listener.accept().unwrap();
    std::fs::remove_file(&path).unwrap();
    server.set_nonblocking(true).unwrap();
    let mut scene = Scene { calls: Vec::new(), channel, server, local };

    let (alone, together) = scene.call(8);
    assert_eq!((alone.len(), together.len()), (1, 7), "only the first call of a burst cannot know of the others");
    let mut waiting = [alone, together].concat();
    for callers in [8, 2, 8] {
        scene.answer(&waiting.drain(..callers).collect::<Vec<_>>());
        let (alone, together) = scene.call(callers);
        assert_eq!((alone.len(), together.len()), (0, callers));
        waiting.extend(together);
    }

    // Seven long polls go on waiting.
    for _ in 0..3 {
        scene.answer(&[waiting.pop().unwrap()]);
        let (alone, together) = scene.call(1);
        assert_eq!((alone.len(), together.len()), (1, 0));
        waiting.extend(alone);
    }
}
