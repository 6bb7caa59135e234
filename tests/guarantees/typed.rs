//! The messages of typed streams, which are the same in both directions, and the simulated disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use ucrpc::raw::__private::FileJob;
use ucrpc::transport::spawn_local;
use ucrpc::{FileRange, FileTarget, Status, Streaming};

use crate::order::{Carrier, Order, content, sleep};
use crate::settings::time;

/// The length of a message.
const PIECE: usize = 70_000;

/// The bytes of a file that stand for one message. The longest range exceeds a stream's window.
const FILE_PIECE: usize = 140_001;

/// Each read or write takes its own time, so they end in any order.
pub(crate) fn run_on_disk(job: FileJob) {
    let disk = async move {
        sleep(time(13)).await;
        job();
    };
    spawn_local(disk).unwrap();
}

/// A range with the [`content`] of this number.
pub(crate) fn range(number: usize, len: usize) -> FileRange {
    static FILE: LazyLock<Arc<File>> = LazyLock::new(|| {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&content(0, 3 << 20), 0).unwrap();
        file.into()
    });
    FileRange::new(FILE.clone(), number as u64..(number + len) as u64)
}

/// The lengths of the message with this index, and of its attachment.
fn lengths(order: Order, at: usize) -> (usize, usize) {
    match order.carrier {
        Carrier::Attachments => [(0, 140_000), (10, 0), (PIECE, 300), (10, 4096), (10, 300_000)][(order.call + at) % 5],
        Carrier::Message | Carrier::File => (PIECE, 0),
    }
}

pub(crate) fn messages<T: Default + 'static>(
    order: Order,
    attachment: impl Fn(usize, usize) -> Bytes + Send + 'static,
    message: fn(Bytes) -> T,
) -> Streaming<T> {
    if order.carrier == Carrier::File {
        return range(order.call, order.answer * FILE_PIECE).into_stream();
    }
    let pairs = (0..order.answer).map(move |at| {
        let (len, attached) = lengths(order, at);
        Ok((message(content(at, len)), attachment(at + 1, attached)))
    });
    Streaming::iter(pairs).attach()
}

/// Takes all messages, and compares them with those of [`messages`]. It waits after the first one, or before a file.
pub(crate) async fn check<T: prost::Message + 'static>(
    order: Order,
    all: Streaming<T>,
    payload: fn(T) -> Bytes,
) -> Result<(), Status> {
    if order.carrier == Carrier::File {
        sleep(order.wait).await;
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().join("copy");
        let saved = all.save_to(FileTarget::replace(&copy).await?.sync(false)).await;
        assert_eq!(copy.exists(), saved.is_ok(), "guarantee 1: a file appears if and only if all of it has arrived");
        let written = std::fs::read(&copy).unwrap_or_default();
        assert_eq!(saved?, written.len() as u64);
        assert!(written == content(order.call, order.answer * FILE_PIECE), "guarantee 1: a file is wrong");
        return Ok(());
    }
    let mut all = all.with_attachments();
    for at in 0..=order.answer {
        if at == 1 && !order.wait.is_zero() {
            sleep(order.wait).await;
        }
        let (len, attached) = lengths(order, at);
        let expected = (at < order.answer).then(|| (content(at, len), content(at + 1, attached)));
        let got = all.next().await.transpose()?.map(|(message, attachment)| (payload(message), attachment));
        assert!(got == expected, "guarantee 1: a message of a typed stream is wrong");
    }
    Ok(())
}
