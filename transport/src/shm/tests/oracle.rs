//! Random operations, compared with a queue.

use std::{collections::VecDeque, thread};

use super::*;

/// What the model knows of one direction.
#[derive(Default)]
struct Model {
    sent: VecDeque<(u64, usize, usize)>,
    next: u64,
    held: Vec<(u64, usize, usize, [Bytes; 2])>,
}

fn one_thread(seed: u64) {
    let mut random = Random(seed);
    let mut ends = pair_with(seed.is_multiple_of(2));
    let mut models = [Model::default(), Model::default()];
    for _ in 0..400 {
        let from = random.below(2);
        let (end, model) = (&mut ends[from], &mut models[from]);
        match random.below(7) {
            0..=2 => {
                let (number, head, body) = (model.next, random.length(), random.length());
                if end.push(&number.to_le_bytes(), &frame(number, head, body)) {
                    model.next += 1;
                    model.sent.push_back((number, head, body));
                } else {
                    let empty = model.sent.is_empty() && model.held.is_empty();
                    assert!(!empty, "no room for {head} and {body} bytes though nothing is under way (seed {seed})");
                }
            }
            3 | 4 => {
                end.writer.publish();
                for _ in 0..random.below(6) {
                    let Some((number, head, body)) = model.sent.pop_front() else {
                        assert!(ends[1 - from].next().is_none());
                        break;
                    };
                    let received = ends[1 - from].next().expect("it was published");
                    assert!(!ends[1 - from].reader.is_armed(), "the peer has used up its ring");
                    let parts = assert_same(received, &number.to_le_bytes(), frame(number, head, body));
                    if random.below(3) == 0 {
                        model.held.push((number, head, body, parts));
                    }
                }
            }
            5 => {
                for _ in 0..model.held.len() / 2 {
                    let (number, head, body, parts) = model.held.swap_remove(random.below(model.held.len()));
                    let sent = frame(number, head, body);
                    assert!(parts[0] == sent.head && parts[1] == sent.body.into_bytes().expect("bytes"));
                }
            }
            _ => {
                end.writer.trim();
                let incoming = models[1 - from].sent.is_empty();
                ends[1 - from].writer.publish();
                let End { writer, reader, .. } = &mut ends[from];
                assert_eq!(reader.arm(writer, None).expect("an honest peer"), incoming);
                assert_eq!(reader.is_armed(), incoming);
            }
        }
    }
}

#[test]
fn a_connection_behaves_like_two_queues() {
    (0..60).for_each(one_thread);
}

/// Sends and receives at once, and sleeps whenever it can do neither.
fn talk(mut end: End, seed: u64, count: u64) {
    let mut random = Random(seed);
    let (mut sent, mut received) = (0, 0);
    let mut waiting: Option<Frame> = None;
    let mut held = VecDeque::new();
    while sent < count || received < count {
        let (mut worked, ended) = (false, end.reader.has_ended());
        for _ in 0..=random.below(20) {
            if sent == count {
                break;
            }
            let next = waiting.take().unwrap_or_else(|| frame(sent, sent as usize % 300, random.length()));
            if !end.push(&sent.to_le_bytes(), &next) {
                waiting = Some(next);
                break;
            }
            (sent, worked) = (sent + 1, true);
        }
        end.writer.publish();
        while let Some(next) = end.next() {
            worked = true;
            assert_eq!(next.header(), received.to_le_bytes());
            let (head, body) = (next.head.len(), next.body.len());
            let parts = assert_same(next, &received.to_le_bytes(), frame(received, head, body));
            received += 1;
            held.push_back(parts);
            if held.len() > random.below(30) {
                held.pop_front();
            }
        }
        // What it had published before its end is still received.
        assert!(worked || !ended || received == count, "the peer went too early");
        // What is held longer could keep both sides waiting for each other.
        if !worked && !held.is_empty() {
            held.clear();
        } else if !worked {
            end.sleep(waiting.as_ref());
        }
    }
}

#[test]
fn two_threads_that_sleep_at_once_lose_nothing() {
    let pairs = (0..4_u64).map(|seed| (seed, pair_with(seed % 2 == 0)));
    let threads: Vec<_> = pairs
        .flat_map(|(seed, ends)| ends.into_iter().enumerate().map(move |(side, end)| (seed * 2 + side as u64, end)))
        .map(|(seed, end)| thread::spawn(move || talk(end, seed, 500)))
        .collect();
    threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
}
