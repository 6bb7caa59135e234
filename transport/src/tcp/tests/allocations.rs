//! Counts the heap allocations of the hot paths.

use std::io::{Read as _, Write as _};

use allocation_counter::measure;

use super::*;

struct Count(usize);

impl Sink for Count {
    fn on_header(&mut self, header: &[u8], _: u64) -> Result<u64, Error> {
        Ok(u64::from_le_bytes(*header.first_chunk().unwrap()))
    }

    fn wants_plan(&self) -> bool {
        false
    }

    fn place(&mut self, _: &Bytes, _: u64) -> Result<Destination, Error> {
        unreachable!("all frames are small")
    }

    fn grow(&mut self, _: &mut RecvBuf, _: usize, _: bool) -> Result<bool, Error> {
        unreachable!("all frames are small")
    }

    fn on_frame(&mut self, _: Frame) -> Result<(), Error> {
        self.0 += 1;
        Ok(())
    }
}

#[test]
fn small_frames_are_received_without_allocation() {
    let (ours, mut theirs) = unix_pair();
    let mut reader = Reader::new(Mode::Native, LIMITS, &[]);
    let (mut scratch, mut sink) = (vec![0; 65_536], Count(0));
    let mut receive = |sent: &Sent| {
        theirs.write_all(&sent.on_wire()).unwrap();
        let taken = measure(|| {
            let end = reader.read(&ours, &mut scratch, &mut usize::MAX.clone(), &mut sink).unwrap();
            assert_eq!(end, ReadEnd::Drained);
        });
        taken.count_total
    };
    // The first frames allocate the thread's chunks. These are reused after the frames in them have been dropped.
    assert!((0..1000).map(|_| receive(&frame(0, 64, 0))).sum::<u64>() > 0);
    let small = [frame(0, 64, 0), frame(0, 0, 64), frame(0, 0, 0), frame(0, 32, 64)];
    assert_eq!((0..100).flat_map(|_| &small).map(&mut receive).sum::<u64>(), 0);
    assert_eq!(receive(&frame(0, 3000, 0)), 1);
    // Head and body share one buffer. The second allocation is the reference count of `Bytes`.
    assert_eq!(receive(&frame(0, 3000, 64)), 2);
    assert_eq!(sink.0, 1402);
}

#[test]
fn small_frames_are_sent_without_allocation() {
    let (ours, mut theirs) = unix_pair();
    let mut writer = Writer::default();
    let payload = Bytes::from(vec![1; 64]).slice(..);
    let larger = Bytes::from(vec![2; 3000]).slice(..);
    let mut sink = vec![0; 300_000];
    let mut round = || {
        let taken = measure(|| {
            for _ in 0..20 {
                writer.copy(&[0; 24]);
                writer.push(payload.clone().into());
                writer.push(Frame::new(payload.clone(), larger.clone()));
            }
            assert_eq!(writer.flush(|slices| ours.write_vectored(slices)), Ok(true));
            writer.write(&ours, &payload).unwrap();
        });
        assert!(theirs.read(&mut sink).unwrap() > 60_000);
        taken.count_total
    };
    // The first round allocates the queue, which the thread then keeps as a spare one.
    assert!(round() > 0);
    assert_eq!((0..10).map(|_| round()).sum::<u64>(), 0);
    assert!(writer.queue.is_none());
}

#[test]
fn idle_connections_are_small() {
    assert!(size_of::<Reader>() <= 136, "{}", size_of::<Reader>());
    assert!(size_of::<Writer>() <= 48, "{}", size_of::<Writer>());
    let made = measure(|| drop((Reader::new(Mode::Native, LIMITS, &[]), Writer::default())));
    assert_eq!(made.count_total, 0);
}
