//! Each item with exactly its types. The functions are generic, so a new bound does not compile either. None is called.

use std::fmt::Debug;
use std::hash::Hash;
use std::io;
use std::ops::Deref;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::network::RaftNetworkV2;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftNetworkFactory, RaftTypeConfig};
use serde::{Serialize, de::DeserializeOwned};
use ucrpc::raw::call::RawResponse;
use ucrpc::raw::client::RawCaller;
use ucrpc::{Bytes, ChannelBuilder, Service, Status};
use ucrpc_openraft::{
    Blob, Codec, GroupNetwork, Groups, Leader, Network, PeerNetwork, Pieces, Postcard, SnapshotData, not_leader,
    openraft, redirect_read, redirect_write,
};

fn is_shared<T: Send + Sync + Unpin + 'static>(_: &T) {}

pub fn blob(bytes: Bytes) -> Bytes {
    fn is_value<T: Clone + Debug + Default + Ord + Hash + Serialize + DeserializeOwned>(_: &T) {}
    fn holds_bytes<T: Deref<Target = Bytes> + From<Bytes> + From<Vec<u8>>>(_: &T) {}
    let blob = Blob(bytes);
    is_value(&blob);
    holds_bytes(&blob);
    is_shared(&blob);
    let Blob(bytes) = blob;
    bytes
}

pub fn codec<K: Codec, T: Serialize, U: DeserializeOwned>(codec: &K) {
    fn is_codec<K: Codec + Debug>(_: K) {}
    fn is_static<K: Send + Sync + 'static>(_: &K) {}
    let _: &'static str = K::NAME;
    let _: fn(&T, &mut Vec<u8>) -> io::Result<()> = K::encode::<T>;
    let _: fn(&[u8]) -> io::Result<U> = K::decode::<U>;
    is_static(codec);
    is_codec(Postcard);
}

pub fn snapshot<D: SnapshotData>(data: D, receiver: &D::Receiver) -> impl Future<Output = io::Result<D>> + Send {
    fn is_static<T: Send + 'static>(_: &T) {}
    fn is_sync<T: Send + Sync + 'static>(_: &T) {}
    fn takes_a_limit<D: SnapshotData<Receiver = usize>>() {}
    is_static(&data);
    is_sync(receiver);
    takes_a_limit::<Bytes>();
    let pieces: BoxStream<'static, io::Result<Bytes>> = data.into_pieces();
    let pieces: Pieces = pieces;
    D::from_pieces(receiver, pieces)
}

pub fn network<C: RaftTypeConfig, D: SnapshotData, K: Codec>(
    cluster: &str,
    dial: impl Fn(&C::Node) -> ChannelBuilder + Send + Sync + Clone + 'static,
) -> (GroupNetwork<C, D>, Option<PeerNetwork<D>>) {
    fn makes<C: RaftTypeConfig, F: RaftNetworkFactory<C, Network = N>, N: RaftNetworkV2<C, SnapshotData = D>, D>(
        _: &F,
    ) {
    }
    fn is_sync<T: Send + Sync + 'static>(_: &T) {}
    let custom: Network<C, K> = Network::with_codec(cluster, dial.clone());
    let group: GroupNetwork<C, D, K> = custom.clone().group::<D>(0_u64);
    makes::<C, _, PeerNetwork<D, K>, D>(&group);
    is_sync(&custom);
    let plain: Network<C> = Network::<C, Postcard>::new(cluster, dial);
    let group: GroupNetwork<C, D, Postcard> = plain.group(0);
    (group, None::<PeerNetwork<D, Postcard>>)
}

/// The service does not borrow from the groups.
pub fn groups<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K: Codec>(
    raft: Raft<C, M>,
    receiver: <M::SnapshotData as SnapshotData>::Receiver,
) -> impl Service {
    fn is_sync<T: Send + Sync + 'static>(_: &T) {}
    let _: fn(&str) -> Groups<C, M> = Groups::<C, M, Postcard>::new;
    let groups: Groups<C, M, K> = Groups::with_codec("cluster");
    let _: Option<Raft<C, M>> = groups.clone().insert(0_u64, raft, receiver);
    let _: Option<Raft<C, M>> = groups.remove(0_u64);
    is_sync(&groups);
    groups.service()
}

pub fn leader(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
    dial: impl Fn(&str) -> ChannelBuilder + Send + Sync + 'static,
) {
    fn is_caller<T: RawCaller<Future = BoxFuture<'static, Result<RawResponse, Status>>> + Clone + Debug>(_: &T) {}
    let _: fn(&Leader) -> Leader = Leader::another_group;
    let _: fn(&Leader, &str) -> Result<(), Status> = Leader::add;
    let leader: Result<Leader, Status> = Leader::new(addresses, dial);
    leader.iter().for_each(is_caller);
    leader.iter().for_each(is_shared);
}

pub fn redirects<C: RaftTypeConfig>(
    write: RaftError<C, ClientWriteError<C>>,
    read: RaftError<C, LinearizableReadError<C>>,
    first: impl FnOnce(&C::Node) -> String,
    second: impl FnOnce(&C::Node) -> String,
) -> [Status; 2] {
    let _: fn(Option<&str>) -> Status = not_leader;
    [redirect_write::<C>(write, first), redirect_read::<C>(read, second)]
}
