//! Transfers that change an image in place.

use futures_util::FutureExt;

use super::*;
use crate::proto::HashRequest;
use crate::store::delta::Base;

type Checkpoint = SnapshotOf<Types, Snapshot>;

/// The first one opens the volume.
fn entries(seed: u64) -> Vec<Entry> {
    [vec![open_entry()], random_changes(seed, 399)].concat()
}

async fn with_entries(entries: &[Entry]) -> (TempDir, Volume) {
    let (folder, _, mut volume) = create().await;
    apply(&mut volume, entries).await;
    (folder, volume)
}

async fn checkpoint(volume: &mut Volume) -> Checkpoint {
    volume.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

async fn patches(checkpoint: &Checkpoint, receiver: &Volume) -> ucrpc_openraft::Pieces {
    patches_for(checkpoint, base(receiver).await)
}

fn patches_for(checkpoint: &Checkpoint, base: Base) -> ucrpc_openraft::Pieces {
    Snapshot { base: Some(base), ..checkpoint.snapshot.clone() }.into_pieces()
}

async fn base(receiver: &Volume) -> Base {
    let receiver = receiver.clone();
    let revision = receiver.hashes(HashRequest::default()).await.unwrap().revision;
    let applied = receiver.live().machine.meta.last_log_id.map_or(0, |id| id.index + 1);
    let ask = move |offset| {
        let receiver = receiver.clone();
        async move { receiver.hashes(HashRequest { volume: 1, offset, pieces: 3 }).await }.boxed()
    };
    Base { revision, applied, lacks_room: false, ask: Arc::new(ask) }
}

async fn cut_off(checkpoint: &Checkpoint, receiver: &Volume, pieces: usize) {
    let broken = patches(checkpoint, receiver).await.take(pieces).chain(stream::iter([Err(io::Error::other("cut"))]));
    assert!(Snapshot::from_pieces(receiver, broken.boxed()).await.is_err());
}

async fn assert_equal(a: &Volume, b: &Volume) {
    assert!(content(a).await == content(b).await);
    assert_eq!(a.live().machine, b.live().machine);
}

#[tokio::test]
async fn an_interrupted_transfer_is_completed_by_the_log_or_by_the_next_one() {
    for seed in 0..8 {
        let entries = entries(seed);
        let (_a, mut sender) = with_entries(&entries[..200]).await;
        let (folder, mut receiver) = with_entries(&entries[..100]).await;
        checkpoint(&mut receiver).await;
        let sent = checkpoint(&mut sender).await;
        apply(&mut sender, &entries[200..300]).await;
        cut_off(&sent, &receiver, 2 + seed as usize / 2).await;
        apply(&mut sender, &entries[300..]).await;
        receiver.close().await;
        receiver = Volume::open(&Folder::new(folder.path()), 1, Arc::new(Transfers::new(u64::MAX))).unwrap();
        if seed % 2 == 0 {
            apply(&mut receiver, &entries[100..200]).await;
        } else {
            let received = Snapshot::from_pieces(&receiver, patches(&sent, &receiver).await).await.unwrap();
            receiver.install_snapshot(&sent.meta, received).await.unwrap();
            let holes = |volume: &Volume| volume.live().image.map(0..identity().size, 9999).unwrap();
            assert_eq!(holes(&receiver), holes(&sender));
        }
        apply(&mut receiver, &entries[200..]).await;
        assert_equal(&sender, &receiver).await;
        assert_eq!(receiver.live().image.number, 0);
    }
}

#[tokio::test]
async fn an_entry_fails_a_transfer_under_way_and_is_skipped_after_its_end() {
    let entries = entries(1);
    let (_a, mut sender) = with_entries(&entries).await;
    let (_b, mut receiver) = with_entries(&entries[..100]).await;
    let sent = checkpoint(&mut sender).await;
    let count = patches(&sent, &receiver).await.count().await;
    for (at, entry) in [0, 3, count].into_iter().zip(&entries[100..]) {
        let mut pieces: Vec<_> = patches(&sent, &receiver).await.collect().await;
        let later = pieces.split_off(at);
        let (mut volume, entry) = (receiver.clone(), entry.clone());
        let interruption = stream::once(async move {
            apply(&mut volume, &[entry]).await;
            stream::iter(later)
        });
        let failed = Snapshot::from_pieces(&receiver, stream::iter(pieces).chain(interruption.flatten()).boxed()).await;
        assert!(failed.err().unwrap().to_string().contains("has changed"), "at piece {at}");
    }
    let received = Snapshot::from_pieces(&receiver, patches(&sent, &receiver).await).await.unwrap();
    apply(&mut receiver, &entries[103..200]).await;
    receiver.install_snapshot(&sent.meta, received).await.unwrap();
    assert_equal(&sender, &receiver).await;
}

#[tokio::test]
async fn neither_an_older_transfer_nor_an_older_checkpoint_takes_a_replica_back() {
    let entries = entries(2);
    let (_a, mut sender) = with_entries(&entries).await;
    let (_b, mut deposed) = with_entries(&entries[..200]).await;
    let (folder, mut receiver) = with_entries(&entries[..100]).await;
    let mut late = receiver.get_snapshot_builder().await;
    let (new, old) = (checkpoint(&mut sender).await, checkpoint(&mut deposed).await);
    let received = Snapshot::from_pieces(&receiver, patches(&new, &receiver).await).await.unwrap();
    Snapshot::from_pieces(&receiver, patches(&old, &receiver).await).await.unwrap();
    receiver.install_snapshot(&new.meta, received).await.unwrap();
    late.build_snapshot().await.unwrap();
    assert_eq!(state::read(folder.path()).unwrap().machine.unwrap().applied.unwrap().index, 399);
    assert_equal(&sender, &receiver).await;
    Snapshot::from_pieces(&sender, patches(&old, &sender).await).await.unwrap();
    assert_equal(&sender, &receiver).await;
}

#[tokio::test]
async fn only_blocks_that_differ_are_sent_also_if_their_crcs_are_equal() {
    let entries =
        [open_entry(), write(id(1, 1), 0, with_crc(1).repeat(256)), write(id(1, 2), 8192, with_crc(2).repeat(2))];
    let (_a, mut sender) = with_entries(&entries).await;
    let (folder, mut receiver) = with_entries(&entries[..2]).await;
    receiver.live().image.sync().unwrap();
    let sums = std::fs::File::options().write(true).open(folder.path().join("hashes.0")).unwrap();
    [80, 8000].into_iter().for_each(|at| sums.write_all_at(b"rot", at).unwrap());
    let sent = checkpoint(&mut sender).await;
    let generation = receiver.live().image.generation();
    let everything = Base { applied: 0, ..base(&receiver).await };
    let received = Snapshot::from_pieces(&receiver, patches_for(&sent, everything)).await.unwrap();
    receiver.install_snapshot(&sent.meta, received).await.unwrap();
    assert_eq!(receiver.home().received.load(std::sync::atomic::Ordering::Relaxed) / 4096, 3);
    assert_ne!(receiver.live().image.generation(), generation);
    assert_equal(&sender, &receiver).await;
}

#[tokio::test]
async fn salvage_reports_an_image_that_a_transfer_has_left_mixed() {
    let (root, _, receiver) = in_directory();
    let (_a, mut sender) = with_entries(&entries(3)).await;
    cut_off(&checkpoint(&mut sender).await, &receiver, 3).await;
    assert!(loss(&root).contains("unfinished transfer"));
}

#[tokio::test]
async fn salvage_reports_a_mixture_until_the_replica_has_the_writes_from_during_its_transfer() {
    let writes = [(1, 0), (2, 7 << 20), (3, 0), (4, 7 << 20)].map(|(n, at)| write(id(1, n), at, vec![n as u8; 9]));
    for is_whole in [false, true] {
        let (root, _, mut receiver) = in_directory();
        let (_a, mut sender) = with_entries(&[&[open_entry()], &writes[..2]].concat()).await;
        let sent = checkpoint(&mut sender).await;
        let mut pieces = if is_whole { sent.snapshot.clone().into_pieces() } else { patches(&sent, &receiver).await };
        let early: Vec<_> = pieces.by_ref().take(2).collect().await;
        apply(&mut sender, &writes[2..]).await;

        // A bound from before the end of the transfer must not count.
        let volume = receiver.clone();
        let late = async move { volume.bound_transfer(async { Some(3) }).await.map(|()| pieces).unwrap() };
        let received = Snapshot::from_pieces(&receiver, stream::iter(early).chain(late.flatten_stream()).boxed()).await;
        receiver.install_snapshot(&sent.meta, received.unwrap()).await.unwrap();
        let mixture = content(&receiver).await;
        assert_eq!([mixture[0], mixture[7 << 20]], [1, 4]);
        assert!(loss(&root).contains("unfinished transfer"));

        receiver.bound_transfer(async { Some(5) }).await.unwrap();
        assert!(loss(&root).contains("unfinished transfer"));
        apply(&mut receiver, &writes[2..]).await;
        checkpoint(&mut receiver).await;
        assert_eq!(loss(&root), "");
    }
}

#[tokio::test]
async fn a_transfer_passes_damage_on() {
    let entries = [open_entry(), write(id(1, 1), 0, vec![1; 8192]), write(id(1, 2), 0, vec![2; 8192])];
    let (folder, mut sender) = with_entries(&entries).await;
    let (_b, receiver) = with_entries(&entries[..2]).await;
    let sent = checkpoint(&mut sender).await;
    poke(&folder.path().join("data.0"), 0, b"rot");

    let received = Snapshot::from_pieces(&receiver, patches(&sent, &receiver).await).await.unwrap();
    assert_eq!(received.image.inspect(4095..4097).unwrap(), (vec![1, 2], vec![0]));
    assert_eq!(receiver.live().reached(), 3, "a repair would take the old block from a replica that lags");

    let is_taken = |damaged| Patch::unseal(1 << 20, &Patch { runs: Vec::new(), damaged }.seal()).is_ok();
    assert!(is_taken((0..1 << 20).step_by(4096).collect()));
    assert!(![vec![1], vec![1 << 20], vec![0; 257]].into_iter().any(is_taken));
}

/// Returns the patches that were sent.
async fn transfer(sender: &mut Volume, receiver: &mut Volume, lacks_room: bool) -> Vec<Patch> {
    let sent = checkpoint(sender).await;
    let pieces: Vec<_> = patches_for(&sent, Base { lacks_room, ..base(receiver).await }).try_collect().await.unwrap();
    let received = Snapshot::from_pieces(receiver, stream::iter(pieces.clone()).map(Ok).boxed()).await.unwrap();
    receiver.install_snapshot(&sent.meta, received).await.unwrap();
    assert_equal(sender, receiver).await;
    pieces[1..].iter().map(|piece| Patch::unseal(identity().size, piece).unwrap()).collect()
}

#[tokio::test]
async fn a_transfer_compares_only_what_has_changed_as_far_as_the_sender_knows() {
    let entries = entries(4);
    let (folder, mut sender) = with_entries(&entries[..50]).await;
    let (_b, mut receiver) = with_entries(&entries[..50]).await;
    let (_c, mut third) = with_entries(&entries[..50]).await;
    for change in entries[50..56].chunks(1) {
        apply(&mut sender, change).await;
        assert!(transfer(&mut sender, &mut receiver, false).await.len() <= 2);
    }

    // A replica knows nothing of the entries that it has got by a transfer, or before a restart.
    transfer(&mut receiver, &mut third, false).await;
    apply(&mut sender, &entries[56..60]).await;
    checkpoint(&mut sender).await;
    transfer(&mut reopen(folder.path()), &mut receiver, false).await;
}

#[tokio::test]
async fn a_receiver_without_room_gets_the_holes_first() {
    let trim = Kind::Write(Write { epoch: 1, number: 2, done: 2, offset: 7 << 20, zeroes: 1 << 20 });
    let entries = [
        open_entry(),
        write(id(1, 1), 7 << 20, vec![1; 9]),
        entry(id(1, 2), trim, vec![]),
        write(id(1, 3), 0, vec![2]),
    ];
    let (_a, mut sender) = with_entries(&entries).await;
    let (_b, mut receiver) = with_entries(&entries[..2]).await;
    let first = transfer(&mut sender, &mut receiver, true).await.into_iter().flat_map(|patch| patch.runs).next();
    assert_eq!(first.unwrap().hole, 4096);
}
