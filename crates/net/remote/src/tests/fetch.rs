//! Copies that go from agent to agent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use device::{IoBuf, IoError};
use extents::memory::MemoryStore;
use identity::Role;
use rpc::Limits;
use store::{DiskId, Fetch, FetchError, FragmentStore, Put, PutError, ReadError};
use types::{Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

use super::{Cluster, listener};
use crate::AgentServer;
use crate::remote_store::{RemoteStore, Said};

const EPOCH: Epoch = Epoch(1);
const DISK: DiskId = DiskId([7; 16]);

/// An agent with one disk.
pub(super) struct Agent {
    disk: Arc<MemoryStore>,
    stores: Arc<AgentServer>,
    at: SocketAddr,
}

impl Agent {
    pub(super) async fn start(cluster: &Cluster, capacity: u64) -> Agent {
        let disk = Arc::new(MemoryStore::new(capacity));
        let (who, limits) = (cluster.credentials(Role::Agent, "a"), Limits::default());
        let disks = vec![(DISK, Arc::clone(&disk) as Arc<dyn FragmentStore>)];
        let stores = AgentServer::new(disks, Arc::clone(&who), limits.clone(), |_| {});
        // As under a leader that checks no callers.
        stores.grants().note(&Default::default());
        let (listener, at) = listener().await;
        tokio::spawn(rpc::serve(listener, who, limits, stores.clone()));
        Agent { disk, stores, at }
    }

    /// Its disk, for a process of this role.
    pub(super) fn seen_by(&self, cluster: &Cluster, role: Role) -> Arc<dyn FragmentStore> {
        RemoteStore::new(DISK, cluster.agent_link(self.at, role), Said::default())
    }
}

fn fragment(index: u8) -> FragmentId {
    let extent = ExtentId { volume: VolumeId(1), session: SessionId(2), counter: 3 };
    FragmentId { group: GroupId(4), extent, layout: LayoutId(0), index, kind: FragmentKind::Data }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_goes_from_agent_to_agent() {
    let cluster = Cluster::new();
    let (one, other) = (Agent::start(&cluster, 1 << 20).await, Agent::start(&cluster, 200 << 10).await);
    let bytes: Vec<u8> = (0..100_000_u32).map(|n| n as u8).collect();
    let block_crcs = checksum::block_crcs(&bytes);
    let content_crc = checksum::content_crc(&block_crcs);
    let put = Put { id: fragment(0), epoch: EPOCH, stored_len: 100_000, block_crcs, content_crc };
    one.disk.put(put, vec![IoBuf::from_bytes(&bytes)]).await.expect("put");

    let (from, to) = (one.seen_by(&cluster, Role::Operator), other.seen_by(&cluster, Role::Operator));
    let fetch = Fetch {
        id: fragment(1),
        epoch: EPOCH,
        from: fragment(0),
        stored_len: 100_000,
        content_crc: Some(content_crc),
        replaces: false,
    };
    for _ in 0..2 {
        assert_eq!(to.clone().fetch(fetch, from.clone()).await, Ok(()));
    }
    let read = other.disk.read(fragment(1), 0..100_000).await.expect("it is there");
    assert_eq!(read.blocks.iter().flat_map(|block| block.to_vec()).collect::<Vec<_>>()[read.range], bytes);
    assert_eq!((one.stores.served(), other.stores.served()), (0, 2), "no byte came this way");

    let wrong = Fetch { content_crc: Some(!content_crc), replaces: true, ..fetch };
    assert_eq!(to.clone().fetch(wrong, from.clone()).await, Err(FetchError::OtherContent(fragment(0))));
    let missing = Fetch { from: fragment(9), ..fetch };
    let not_found = FetchError::Read(ReadError::NotFound(fragment(9)));
    assert_eq!(to.clone().fetch(missing, from.clone()).await, Err(not_found));
    let full = FetchError::Put(PutError::NoSpace(100_000));
    assert_eq!(to.clone().fetch(Fetch { id: fragment(2), ..fetch }, from.clone()).await, Err(full));

    // Agents may read, and order nothing.
    let seen = other.seen_by(&cluster, Role::Agent);
    assert!(seen.read(fragment(1), 0..10).await.is_ok());
    let refused = seen.clone().fetch(Fetch { id: fragment(3), ..fetch }, from).await;
    assert_eq!(refused, Err(FetchError::Put(PutError::Io(IoError::Gone))));
    assert!(seen.delete(vec![fragment(1)]).await.is_err());
    assert_eq!(other.disk.fragments(), 1);
}

#[tokio::test]
async fn a_fence_passes_the_copies_of_a_large_rebuild() {
    let cluster = Cluster::new();
    let (one, other) = (Agent::start(&cluster, 1 << 20).await, Agent::start(&cluster, 1 << 20).await);
    one.disk.before_reads(|_| Box::pin(std::future::pending()));
    let (from, to) = (one.seen_by(&cluster, Role::Operator), other.seen_by(&cluster, Role::Operator));
    let (id, content_crc) = (fragment(1), Some(0));
    let fetch = Fetch { id, epoch: EPOCH, from: fragment(0), stored_len: 1, content_crc, replaces: false };
    let mut copies = tokio::task::JoinSet::new();
    for _ in 0..2 * Limits::default().for_disks().calls {
        copies.spawn(to.clone().fetch(fetch, from.clone()));
    }
    while other.stores.served() == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let fenced = tokio::time::timeout(Duration::from_secs(60), to.fence(GroupId(9), EPOCH)).await;
    assert_eq!(fenced, Ok(Ok(())));
}
