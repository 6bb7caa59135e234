//! A long log is applied after a restart.

use super::*;
use crate::types::weight;

#[tokio::test]
async fn a_long_log_is_applied_whole_although_raft_holds_little_of_it() {
    let (folder, mut log, volume) = create().await;
    let (mut rng, mut model) = (fastrand::Rng::with_seed(1), vec![0; identity().size as usize]);
    let open_volume = Kind::Open(Open { epoch: 1, ..Open::default() });
    log.blocking_append([entry(id(1, 0), open_volume, Vec::new())]).await.unwrap();
    for index in 1..=160 {
        let data = vec![index as u8; [4096, 1 << 20][rng.usize(..2)]];
        let offset = rng.usize(..model.len() - data.len());
        model[offset..][..data.len()].copy_from_slice(&data);
        log.blocking_append([write(id(1, index), offset as u64, data)]).await.unwrap();
    }
    log.stop().await.unwrap();
    drop(volume);

    let (mut log, mut volume) = open(folder.path()).await.unwrap();
    assert!(log.bytes() > 64 << 20, "the test is too small");
    let collected: Vec<_> = log.entries_stream(..).await.try_collect().await.unwrap();
    assert!(collected.iter().map(weight).sum::<usize>() < 17 << 20);

    volume.replay_from(log);
    apply(&mut volume, &collected).await;
    assert!(content(&volume).await == model);

    // Without its log, a volume must not take an entry that lacks its data for an empty write.
    let (_folder, _, mut other) = create().await;
    assert!(other.apply(stream::iter(collected.into_iter().map(|entry| Ok((entry, None))))).await.is_err());
}
