//! The feature level reaches the log's header on every path, and keeps older replicas out.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use meta_raft::{Group, PeerFuture, Peers};
use namespace::{Command, Envelope, FEATURE_LEVEL, PlacementChange, Reply};
use types::Nanos;

use super::{Wire, call, make, small, until};
use crate::{Reader, Replica, Restored};

fn raise() -> Envelope {
    Envelope { slot: None, command: Command::Placement(PlacementChange::RaiseLevel { level: FEATURE_LEVEL }) }
}

/// The version in the log's header. Release 0.1 reads up to 2.
fn version(data: &Path) -> u8 {
    std::fs::read(data.join("meta/raft.log")).unwrap()[8]
}

fn create(folder: &Path, name: &str) -> std::path::PathBuf {
    let data = folder.join(name);
    std::fs::create_dir_all(&data).unwrap();
    Replica::create(&data, &small()).unwrap();
    data
}

/// A network on which the replica at "b" refuses what release 0.1 does not know, while `is_old` is set.
#[derive(Default)]
struct WithOld {
    wire: Wire,
    is_old: AtomicBool,
    refusals: AtomicU32,
}

impl Peers for WithOld {
    fn call(&self, address: &str, mut request: Vec<u8>) -> PeerFuture {
        if address == "b" && request[1] > 8 && self.is_old.load(Ordering::Acquire) {
            self.refusals.fetch_add(1, Ordering::AcqRel);
            request[1] = u8::MAX;
        }
        self.wire.call(address, request)
    }
}

#[tokio::test]
async fn the_level_is_recorded_by_entries_snapshots_and_restores_and_an_old_replica_cannot_join() {
    let (folder, net) = (tempfile::tempdir().unwrap(), Arc::new(WithOld::default()));
    let [a, b] = ["a", "b"].map(|name| create(folder.path(), name));
    let group = Group { peers: net.clone(), address: "a".into(), others: Vec::new(), may_begin: true };
    let first = Arc::new(Replica::open(&a, small(), group).unwrap());
    net.wire.0.lock().insert("a".into(), Arc::clone(&first));
    make(&[&first], "before").await;
    assert_eq!(version(&a), 2);
    assert_eq!(call(&[&first], raise()).await, Reply::Done);
    assert_eq!((version(&a), first.stats().partition.feature_level), (3, FEATURE_LEVEL));

    let mut bytes = Vec::new();
    let backup = first.leads().await.unwrap().backup([1; 16], Nanos(1)).unwrap();
    assert_eq!(backup.head().level, FEATURE_LEVEL);
    let mut keep = |part| {
        bytes.extend(part);
        Ok(())
    };
    backup.write(&mut keep).unwrap();
    let restored = Restored::build(folder.path(), &small(), Reader::open(&bytes[..]).unwrap(), &mut |_| ());
    assert_eq!(version(restored.unwrap().path()), 3);

    // Once the entry that raised the level is purged, a new replica needs a snapshot.
    let raised_at = first.stats().partition.applied.unwrap().index;
    for n in 0.. {
        assert!(n < 5_000, "the log is never purged");
        if first.stats().partition.log_first > raised_at {
            break;
        }
        make(&[&first], &format!("v{n}")).await;
    }
    net.is_old.store(true, Ordering::Release);
    let second = net.wire.start(&b, "b", &["a"]);
    until("two attempts to join", || net.refusals.load(Ordering::Acquire) >= 2).await;
    assert_eq!((first.replicas().1.len(), version(&b)), (1, 2));

    net.is_old.store(false, Ordering::Release);
    until("the snapshot", || second.stats().partition.feature_level == FEATURE_LEVEL).await;
    assert_eq!(version(&b), 3);
    let member = first.replicas().1.into_iter().find(|member| member.address == "b").unwrap();
    assert_eq!(first.level_of(&member).await, Some(FEATURE_LEVEL));
    net.is_old.store(true, Ordering::Release);
    assert_eq!(first.level_of(&member).await, Some(0));
    drop(net.wire.stop("b"));
    assert_eq!(first.level_of(&member).await, None);
    drop(net.wire.stop("a"));
}
