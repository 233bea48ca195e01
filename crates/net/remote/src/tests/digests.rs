//! Digests of ranges over RPC, also from an agent that does not know them.

use std::sync::Arc;

use device::{IoBuf, IoVec};
use extents::memory::MemoryStore;
use identity::{Name, Role};
use prost::Message as _;
use rpc::{BoxFuture, Limits, Message, Refused, Rejection, Serve};
use store::{DIGESTS_MAX, DigestRequest, DiskId, ExtentKey, FragmentStore, Put, RangeEnds, SlotKey};
use types::{Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

use super::{Cluster, listener};
use crate::AgentServer;
use crate::messages::{ListCall, decode};
use crate::remote_store::{RemoteStore, Said};

const DISK: DiskId = DiskId([1; 16]);

/// An agent of release 0.3, which skips the field of the request.
struct Old(Arc<AgentServer>);

impl Serve for Old {
    fn call(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let head = ListCall { digests: None, ..decode(&call.head).expect("a listing") }.encode_to_vec();
        self.0.call(peer, Message { kind: call.kind, head, bulk: IoVec::new() })
    }

    fn rejected(&self, _why: Rejection) {}
}

fn id(counter: u64, index: u8) -> FragmentId {
    let extent = ExtentId { volume: VolumeId(1), session: SessionId(1), counter };
    FragmentId { group: GroupId(7), extent, layout: LayoutId(0), index, kind: FragmentKind::Shard(4) }
}

async fn remote(cluster: &Cluster, disk: Arc<MemoryStore>, is_old: bool) -> Arc<RemoteStore> {
    let (who, (listener, at)) = (cluster.credentials(Role::Agent, "a"), listener().await);
    let server = AgentServer::new(vec![(DISK, disk as _)], Arc::clone(&who), Limits::default(), |_| ());
    if is_old {
        tokio::spawn(rpc::serve(listener, who, Limits::default(), Arc::new(Old(server))));
    } else {
        tokio::spawn(rpc::serve(listener, who, Limits::default(), server));
    }
    RemoteStore::new(DISK, cluster.agent_link(at, Role::Metadata), Said::default())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_answers_with_its_disks_digests_and_an_old_one_with_none() {
    let (cluster, disk) = (Cluster::new(), Arc::new(MemoryStore::new(8 << 20)));
    let block_crcs = checksum::block_crcs(&[5; 4096]);
    let content_crc = checksum::content_crc(&block_crcs);
    for id in (1..=100).map(|counter| id(counter, 2)).chain([id(5, 3)]) {
        let put = Put { id, epoch: Epoch(1), stored_len: 4096, block_crcs: block_crcs.clone(), content_crc };
        disk.put(put, vec![IoBuf::from_bytes(&[5; 4096])]).await.expect("stored");
    }
    let (new, old) =
        (remote(&cluster, disk.clone(), false).await, remote(&cluster, disk.clone(), true).await);
    let key = |counter| ExtentKey::of(&id(counter, 2));
    let request = |ends| DigestRequest { slot: SlotKey::of(&id(1, 2)), after: Some(key(10)), ends };
    for (ends, counts) in [
        (RangeEnds::Split(ExtentKey::MAX), [32, 32, 26]),
        (RangeEnds::At([11, 50, 60].map(key).into()), [1, 39, 10]),
    ] {
        let digests = new.digests(request(ends.clone())).await.expect("an answer").expect("digests");
        assert!(digests.others == 1 && digests.ranges.iter().map(|(_, digest)| digest.count).eq(counts));
        assert_eq!(disk.digests(request(ends.clone())).await, Ok(Some(digests)));
        assert_eq!(old.digests(request(ends)).await, Ok(None));
    }
    for ends in [vec![], vec![key(9)], vec![key(30), key(20)], vec![key(20); DIGESTS_MAX + 1]] {
        assert!(new.digests(request(RangeEnds::At(ends))).await.is_err());
    }
}
