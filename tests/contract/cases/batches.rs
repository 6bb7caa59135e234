//! Bursts of frames. Over UCX, the small frames of one turn share an active message, and a lone frame does not wait for others.

use std::{
    pin::pin,
    sync::mpsc,
    task::{Context, Waker},
};

use fastrand::Rng;
use ucrpc_transport::{Connection, ConnectionConfig, Sender, Transport};

use super::{Case, On};
use crate::{
    bed::Bed,
    tools::{block_on, check_numbered, eventually, numbered, while_paused},
};

pub const CASES: &[Case] = &[
    Case::on("queued_small_frames_share_messages", On::Ucx, queued).and_auto(),
    Case::on("a_lone_frame_leaves_at_once_and_a_burst_together", On::Ucx, lone_and_burst),
    Case::on("batches_keep_their_place_among_other_frames", On::Ucx, mixed),
    Case::all("only_over_ucx_a_task_yields_before_it_adds_to_the_queue", backlog),
];

fn expect(from: &mut Connection, count: u32) {
    for number in 0..count {
        assert_eq!(check_numbered(from.blocking_recv().unwrap()), (0, number));
    }
}

/// Runs `send` in a task of the connection's dispatcher.
fn in_task<R: Send + 'static>(on: &Connection, send: impl FnOnce(&Sender) -> R + Send + 'static) -> R {
    let (sender, (done, result)) = (on.sender(), mpsc::channel());
    on.dispatcher().spawn_task(move || async move { done.send(send(&sender)).unwrap() });
    result.recv().unwrap()
}

fn queued(bed: &Bed) {
    const FRAMES: u32 = 1000;
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let frames = (0..FRAMES).map(|number| numbered(0, number, 32, [0, 32][number as usize % 2]));
    while_paused(&bed.client, || frames.for_each(|frame| client.try_send(frame).unwrap()));
    let kept: Vec<_> = (0..FRAMES).map(|_| server.blocking_recv().unwrap()).collect();
    let messages = client.stats().ucx_messages_sent;
    assert!((1..u64::from(FRAMES) / 16).contains(&messages), "{messages} messages");
    eventually("the frames that are kept hold none of UCX's memory", || bed.server.stats().ucx_held == 0);
    assert!(kept.into_iter().map(check_numbered).eq((0..FRAMES).map(|number| (0, number))));
}

fn lone_and_burst(bed: &Bed) {
    const FRAMES: u32 = 200;
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let [before, after_first, after_all] = in_task(&client, |sender| {
        let messages = || sender.stats().ucx_messages_sent;
        let send = |number| sender.try_send(numbered(0, number, 64, 0)).unwrap();
        let before = messages();
        send(0);
        let after_first = messages();
        (1..FRAMES).for_each(send);
        [before, after_first, messages()]
    });
    assert_eq!(after_first, before + 1, "the first frame has left before the task went on");
    assert!(after_all - before < u64::from(FRAMES) / 8, "{} messages", after_all - before);
    expect(&mut server, FRAMES);
}

/// The window is short, tracked frames and rendezvous lie between the small ones, and the sender closes at once.
fn mixed(bed: &Bed) {
    const FRAMES: u32 = 400;
    let (client, mut server) = bed.pair(&ConnectionConfig::default().recv_window_frames(100));
    let tracked = in_task(&client, |sender| {
        let (mut rng, mut tracked) = (Rng::with_seed(5), Vec::new());
        for number in 0..FRAMES {
            let lengths = [0, 0, 0, 0, 0, 1, 100, 500, 2036, 2040, 2041, 8184, 8185, 300_000];
            let frame = numbered(0, number, 8, lengths[rng.usize(..lengths.len())]);
            match rng.u64(..10) {
                0 => tracked.push(sender.send_tracked(frame).unwrap()),
                1..5 => sender.try_send(frame).unwrap(),
                _ => sender.send_deferred(frame).unwrap(),
            }
        }
        tracked
    });
    let closing = std::thread::spawn(move || block_on(client.close()));
    expect(&mut server, FRAMES);
    closing.join().unwrap().unwrap();
    tracked.into_iter().for_each(|sent| block_on(sent).unwrap());
}

fn backlog(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default().recv_window_frames(8));
    let polls = in_task(&client, |sender| {
        let polls_of = |number| {
            let mut send = pin!(sender.send(numbered(0, number, 8, 0)));
            (1..10).find(|_| send.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready())
        };
        (0..11).map(polls_of).collect::<Vec<_>>()
    });
    // Eight frames have credit, and the ninth finds the queue empty. On a socket, a yield would cost a write for each frame.
    let queued = if matches!(client.transport(), Some(Transport::Ucx(_))) { 2 } else { 1 };
    assert_eq!(polls, [[Some(1); 9].as_slice(), &[Some(queued); 2]].concat());
    expect(&mut server, 11);
}
