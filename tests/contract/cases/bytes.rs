//! Connections as streams of bytes. Nothing is lost, either side may stop first, and a slow reader slows the writer.

use std::{
    fs::File,
    future::poll_fn,
    io::{IoSlice, Read, Write},
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use fastrand::Rng;
use ucrpc_transport::{ByteReader, ByteWriter, ConnectionConfig, ErrorKind, Result, Socket};

use super::Case;
use crate::{
    bed::{Bed, Carrier, new_bed},
    tools::{block_for, block_on, full_after, random_bytes},
};

pub const CASES: &[Case] = &[
    Case::all("bytes_arrive_as_written_in_both_directions", both_directions).and_auto(),
    Case::all("bytes_can_follow_the_end_of_the_other_direction", answer_after_the_end),
    Case::all("bytes_wait_for_a_slow_reader", slow_reader),
    Case::all("bytes_end_when_a_half_is_dropped", dropped_halves),
    Case::all("bytes_of_small_writes_need_no_reader", small_writes),
    Case::all("bytes_arrive_although_the_dispatcher_stops", stopped_dispatcher),
    Case::all("bytes_without_ucx_have_a_socket", socket).and_auto(),
    Case::all("bytes_and_frames_do_not_mix", do_not_mix).and_auto(),
];

/// A busy machine may take long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Writes in pieces of all sizes.
fn write(writer: &mut ByteWriter, mut data: &[u8], seed: u64) -> Result<()> {
    let mut rng = Rng::with_seed(seed);
    while !data.is_empty() {
        let most = [1, 100, 20_000, 100_000, 400_000][rng.usize(..5)];
        let piece = &data[..data.len().min(rng.usize(1..=most))];
        let (first, second) = piece.split_at(rng.usize(..=piece.len()));
        let slices = [IoSlice::new(first), IoSlice::new(&[]), IoSlice::new(second)];
        data = &data[block_on(poll_fn(|cx| writer.poll_write(cx, &slices)))?..];
    }
    Ok(())
}

fn read_to_end(reader: &mut ByteReader, seed: u64) -> Result<Vec<u8>> {
    let (mut rng, mut all) = (Rng::with_seed(seed), Vec::new());
    loop {
        let before = all.len();
        block_on(poll_fn(|cx| {
            reader.poll_fill(cx).map_ok(|bytes| {
                // Reads less than has arrived each time.
                let few = bytes.len().min(rng.usize(1..=70_000));
                all.extend_from_slice(&bytes[..few]);
            })
        }))?;
        if all.len() == before {
            return Ok(all);
        }
        reader.consume(all.len() - before);
    }
}

fn shut_down(writer: &mut ByteWriter) -> Result<()> {
    block_on(poll_fn(|cx| writer.poll_shutdown(cx)))
}

fn both_directions(bed: &Bed) {
    let (client, server) = bed.pair(&ConnectionConfig::default());
    thread::scope(|scope| {
        for (number, end) in [(1, client), (2, server)] {
            let (mut reader, mut writer) = end.into_bytes();
            let (ours, theirs) = (random_bytes(number, 9 << 20), random_bytes(3 - number, 9 << 20));
            let sending = scope.spawn(move || {
                write(&mut writer, &ours, number).unwrap();
                shut_down(&mut writer).unwrap();
                writer
            });
            scope.spawn(move || {
                assert!(read_to_end(&mut reader, number).unwrap() == theirs, "other bytes came out");
                assert!(read_to_end(&mut reader, number).unwrap().is_empty(), "the end stays");
                sending.join().unwrap();
            });
        }
    });
}

fn answer_after_the_end(bed: &Bed) {
    let (client, server) = bed.pair(&ConnectionConfig::default());
    let ((mut reader, mut writer), (mut request, mut response)) = (client.into_bytes(), server.into_bytes());
    write(&mut writer, b"question", 1).unwrap();
    shut_down(&mut writer).unwrap();
    let late = block_on(poll_fn(|cx| writer.poll_write(cx, &[IoSlice::new(b"late")])));
    assert_eq!(late.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(read_to_end(&mut request, 1).unwrap(), b"question");
    let answer = random_bytes(4, 3 << 20);
    let expected = answer.clone();
    let answering = thread::spawn(move || {
        write(&mut response, &answer, 2).unwrap();
        drop((request, response));
    });
    assert!(read_to_end(&mut reader, 2).unwrap() == expected, "the answer is different or incomplete");
    answering.join().unwrap();
}

fn slow_reader(bed: &Bed) {
    const WINDOW: u64 = 1 << 20;
    let config = ConnectionConfig::default().send_queue_bytes(WINDOW).recv_window_bytes(WINDOW);
    let (client, server) = bed.pair(&config);
    let ((mut reader, _), (_, mut writer)) = (client.into_bytes(), server.into_bytes());
    let (piece, mut written) = (random_bytes(1, 50_000), 0);
    while let Some(done) =
        block_for(full_after(written <= WINDOW), poll_fn(|cx| writer.poll_write(cx, &[IoSlice::new(&piece)])))
    {
        written += done.unwrap() as u64;
        assert!(written < 8 * WINDOW, "nothing slows the writer");
    }
    assert!(written > WINDOW, "only {written} bytes fit");
    let reading = thread::spawn(move || read_to_end(&mut reader, 1).unwrap().len() as u64);
    write(&mut writer, &piece, 1).unwrap();
    shut_down(&mut writer).unwrap();
    assert_eq!(reading.join().unwrap(), written + piece.len() as u64);
}

/// The end must arrive even if the queue is full.
fn dropped_halves(bed: &Bed) {
    let config = ConnectionConfig::default().send_queue_frames(4).recv_window_frames(4).send_queue_bytes(100);
    let (client, server) = bed.pair(&config);
    let ((mut reader, back), (other, mut writer)) = (client.into_bytes(), server.into_bytes());
    let mut written = 0;
    while let Some(done) =
        block_for(Duration::from_millis(100), poll_fn(|cx| writer.poll_write(cx, &[IoSlice::new(b"x")])))
    {
        written += done.unwrap();
    }
    // As for a socket, nobody has to read first.
    let shut_down = writer.poll_shutdown(&mut Context::from_waker(Waker::noop()));
    std::assert_matches!(shut_down, Poll::Ready(Ok(())));
    drop(writer);
    assert_eq!(read_to_end(&mut reader, 1).unwrap().len(), written);
    let mut other = other;
    drop(back);
    assert!(read_to_end(&mut other, 1).unwrap().is_empty());
}

/// A program may send thousands of small requests before it reads an answer. The frames that the peer grants are fewer.
fn small_writes(bed: &Bed) {
    const REQUESTS: usize = 40_000;
    let (client, server) = bed.pair(&ConnectionConfig::default());
    let ((mut answers, mut writer), (mut requests, mut answering)) = (client.into_bytes(), server.into_bytes());
    let all = random_bytes(5, REQUESTS * 16);
    let serving = thread::spawn(move || {
        let mut open = Vec::new();
        loop {
            let count = block_on(poll_fn(|cx| {
                requests.poll_fill(cx).map_ok(|bytes| {
                    open.extend_from_slice(bytes);
                    bytes.len()
                })
            }))
            .unwrap();
            if count == 0 {
                return drop(answering);
            }
            requests.consume(count);
            for request in open.drain(..open.len() / 16 * 16).as_slice().chunks(16) {
                assert_eq!(block_on(poll_fn(|cx| answering.poll_write(cx, &[IoSlice::new(request)]))).unwrap(), 16);
            }
        }
    });
    for request in all.chunks(16) {
        let written = block_for(PATIENCE, poll_fn(|cx| writer.poll_write(cx, &[IoSlice::new(request)])));
        assert_eq!(written.expect("nobody has to read").unwrap(), 16);
    }
    drop(writer);
    assert!(read_to_end(&mut answers, 5).unwrap() == all, "the answers are different");
    serving.join().unwrap();
}

/// Whoever has written may stop, as with a socket.
fn stopped_dispatcher(bed: &Bed) {
    let own = new_bed(bed.backend);
    let (client, server) = own.pair(&ConnectionConfig::default().recv_window_bytes(1 << 20));
    let ((mut reader, _back), (_, mut writer)) = (client.into_bytes(), server.into_bytes());
    let all = random_bytes(6, 5 << 20);
    write(&mut writer, &all, 6).unwrap();
    let reading = thread::spawn(move || read_to_end(&mut reader, 6));
    own.server.shutdown();
    assert!(reading.join().unwrap().unwrap() == all, "the end is missing");
    own.client.shutdown();
}

fn socket(bed: &Bed) {
    let config = ConnectionConfig::default().byte_stream(true);
    let (mut client, mut server) = bed.pair(&config);
    let is_socket = matches!(bed.backend.carrier, Carrier::Mem | Carrier::Stream) && bed.tls.is_none();
    let (Some(ours), Some(theirs)) = (client.take_socket(), server.take_socket()) else {
        assert!(!is_socket && client.is_open() && server.is_open());
        return;
    };
    assert!(is_socket && client.take_socket().is_none());
    let blocking = |Socket { fd, ahead }: Socket| {
        assert!(ahead.is_empty(), "nobody has written anything");
        rustix::io::ioctl_fionbio(&fd, false).expect("a socket can block");
        File::from(fd)
    };
    let (mut ours, mut theirs) = (blocking(ours), blocking(theirs));
    let mut bytes = [0; 4];
    ours.write_all(b"ping").unwrap();
    theirs.read_exact(&mut bytes).unwrap();
    assert_eq!(&bytes, b"ping");
    theirs.write_all(b"pong").unwrap();
    ours.read_exact(&mut bytes).unwrap();
    assert_eq!(&bytes, b"pong");
    drop(ours);
    assert_eq!(theirs.read(&mut [0; 4]).unwrap(), 0);
}

fn do_not_mix(bed: &Bed) {
    let frames = ConnectionConfig::default();
    let bytes = ConnectionConfig::default().byte_stream(true);
    // Without a negotiation, the client of a byte stream sends nothing that identifies it.
    let negotiates = bed.backend.is_ucx() || bed.backend.name == "auto-none";
    for (client, server) in [(&frames, &bytes), (&bytes, &frames)].into_iter().take(1 + usize::from(negotiates)) {
        let listener = bed.listen_as(server);
        let error = bed.connect(listener.local_address(), client.clone()).blocking().unwrap_err();
        assert!(error.kind() == ErrorKind::Version && error.text().contains("stream of bytes"), "{error}");
    }
}
