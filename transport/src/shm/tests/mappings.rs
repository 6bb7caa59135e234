//! A process that is short of memory mappings.

use super::{
    super::words::{Mine, Word},
    *,
};

#[test]
fn a_peer_with_few_mappings_gets_few_buffers_and_every_frame() {
    let [mut sender, mut receiver] = pair();
    let short_of_mappings = |end: &End| end.writer.insides().0.mine.store(Word::FewMappings, 1);
    let mut kept = Vec::new();
    for number in 0..100 {
        short_of_mappings(&receiver);
        let sent = frame(number, 10, 9000);
        assert!(sender.push(b"header", &sent), "the peer has read everything, and may keep what it has");
        short_of_mappings(&receiver);
        let waits = frame(number, 10, 200_000);
        if number == 0 {
            assert!(!sender.push(b"header", &waits), "the first buffer may come back");
            assert!(receiver.reader.arm(&mut receiver.writer, None).is_ok());
            assert!(sender.reader.arm(&mut sender.writer, Some(&waits)).expect("an honest peer"), "it may sleep");
        }
        sender.writer.publish();
        let parts = assert_same(receiver.wait(), b"header", sent);
        kept.extend((number < 3).then_some(parts));
        assert!(receiver.next().is_none());
        // The receiver has rung, although it keeps the buffer.
        sender.poller.poll(if number == 0 { PATIENCE } else { Duration::ZERO });
        assert!(sender.poller.next().is_some() || number > 0, "a wake-up was lost");
    }
    assert!(sender.writer.insides().1.counts().0 <= kept.len() + 2);
}
