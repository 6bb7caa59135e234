//! Bytes that go through the socket, and peers that break the rules for them.

use std::{io::Write, os::fd::AsFd};

use super::{
    super::{
        pieces::{MAX_ASKED, Unshared},
        socket::Note,
    },
    hostile::assert_refused,
    *,
};
use crate::Body;

fn pair_with_pieces() -> [End; 2] {
    let budget = budget_of(|| IDLE_BYTES);
    pair_on(TERMS, |end| end.count_against(budget))
}

fn say(end: &End, note: Note) {
    assert!(end.writer.insides().0.socket.send(note, &[]).expect("a socket"));
}

/// Sends a frame as if the descriptor of its new buffer were lost, and returns the body.
fn lose_descriptor([sender, receiver]: &mut [End; 2], sent: &Frame) -> Shared {
    assert!(sender.push(&[], sent));
    sender.writer.publish();
    loop {
        match receiver.writer.insides().0.socket.receive().expect("a socket") {
            socket::Heard::Note(note @ Note::Buffer { .. }, _) => break say(sender, note),
            heard => assert!(matches!(heard, socket::Heard::Note(Note::Ring, _)), "{heard:?}"),
        }
    }
    let Payload::There(body) = receiver.wait().body else { panic!("it is large") };
    assert!(!body.is_mapped());
    body
}

fn pull([sender, receiver]: &mut [End; 2], from: &Shared) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..1000 {
        bytes.extend(receiver.reader.pull(from, bytes.len()).expect("a socket").into_iter().flatten());
        sender.reader.listen().expect("an honest peer");
        receiver.reader.listen().expect("an honest peer");
        if bytes.len() == from.len() {
            return bytes;
        }
    }
    panic!("{} of {} bytes have arrived", bytes.len(), from.len())
}

#[test]
fn a_buffer_whose_descriptor_is_lost_comes_in_pieces_and_the_next_one_is_mapped() {
    let mut constant = SharedBuf::new(400_000).expect("memory");
    constant.copy_from_slice(&frame(1, 0, 400_000).body.into_bytes().expect("bytes"));
    let constant = constant.freeze().expect("memory").slice(777..300_000);
    let copied = frame(2, 0, 300_001).body.into_bytes().expect("bytes");
    // The smallest send buffer has no room for a whole answer.
    for (bytes, send_buffer) in [(&copied, None), (&constant, None), (&copied, Some(1))] {
        let mut pair = pair_with_pieces();
        if let Some(size) = send_buffer {
            rustix::net::sockopt::set_socket_send_buffer_size(pair[0].reader.socket(), size).expect("a socket");
        }
        let sent = Frame::new("head", bytes.clone());
        let body = lose_descriptor(&mut pair, &sent).lend().expect_err("there is nothing to lend");
        assert!(pull(&mut pair, &body) == *bytes);
        drop(body);
        let [sender, receiver] = &mut pair;
        sender.reader.free_spent();
        assert_eq!(sender.writer.insides().1.counts(), (0, 0, 0));
        assert!(sender.push(&[], &sent));
        sender.writer.publish();
        assert_same(receiver.wait(), &[], sent);
    }
}

#[test]
fn any_range_of_a_frame_in_many_parts_can_be_read() {
    for seed in 0..200 {
        let mut random = Random(seed);
        let all = frame(seed, 1000, 0).head;
        let mut cuts: Vec<_> = (0..=random.below(40)).map(|_| random.below(100) * 10).chain([all.len()]).collect();
        cuts.sort_unstable();
        let parts = cuts.windows(2).map(|cut| all.slice(cut[0]..cut[1])).collect();
        let unshared = Unshared::new(all.slice(..cuts[0]), &Body::Segments(parts)).expect("nothing is copied");
        let at = random.below(all.len() + 1);
        let mut read = vec![0; random.below(all.len() - at + 1)];
        unshared.read(at, &mut read);
        assert!(unshared.len() == all.len() && read == all[at..][..read.len()], "seed {seed}");
    }
}

#[test]
fn each_rule_of_requests_is_checked() {
    let ask = |at, len| Note::Ask { slot: 0, at, len };
    let cases: [(&str, &[Note]); 4] = [
        ("may not have", &[ask(0, MAX_ASKED as u32 + 1)]),
        ("may not have", &[ask(1 << 17, 1)]),
        ("may not have", &[ask(u64::MAX, 2)]),
        ("unexpected note", &[ask(0, 1), ask(1, 1)]),
    ];
    for (why, notes) in cases {
        let [mut sender, receiver] = pair_with_pieces();
        assert!(sender.push(&[], &frame(1, 0, 1 << 17)));
        notes.iter().for_each(|note| say(&receiver, *note));
        assert_refused(sender.reader.listen(), why);
    }
    let [mut sender, mut receiver] = pair_with_pieces();
    say(&receiver, Note::Ask { slot: 200, at: 0, len: 1 });
    sender.reader.listen().expect("a peer that closes may have released the buffer");
    receiver.reader.listen().expect("nothing has been sent");
}

#[test]
fn each_rule_of_pieces_is_checked() {
    for (why, has_asked, announced, sent) in [
        ("nobody has asked", false, 1_u32, 1),
        ("nobody has asked", true, 0, 0),
        ("nobody has asked", true, 10_001, 10_001),
        ("half a piece", true, 100, 99),
        ("half a piece", true, 100, 0),
    ] {
        let mut pair = pair_with_pieces();
        let body = lose_descriptor(&mut pair, &frame(1, 0, 10_000));
        let [sender, receiver] = &mut pair;
        if has_asked {
            assert_eq!(receiver.reader.pull(&body, 0).expect("a socket"), None);
        }
        say(sender, Note::Piece { len: announced });
        let socket = sender.reader.socket().as_fd().try_clone_to_owned().expect("a descriptor");
        UnixStream::from(socket).write_all(&vec![0; sent]).expect("room");
        assert_refused(receiver.reader.listen(), why);
    }
}
