//! A cluster is restored from the backup of a follower.

use std::path::Path;
use std::sync::Arc;

use meta_client::MetaService;
use namespace::{Command, Envelope, Reply};
use types::{Epoch, Nanos};

use super::{Wire, make, names, small, until};
use crate::{Reader, Replica, Restored, Service};

const ALL: [&str; 3] = ["a", "b", "c"];

/// Starts three replicas, of which those without a directory are empty, and waits until all vote.
async fn start(wire: &Wire, root: &Path) -> [Arc<Replica>; 3] {
    let all = ALL.map(|name| {
        let data = root.join(name);
        if !data.exists() {
            std::fs::create_dir_all(&data).unwrap();
            Replica::create(&data, &small()).unwrap();
        }
        let others: Vec<_> = ALL.into_iter().filter(|other| *other != name).collect();
        wire.start(&data, name, &others)
    });
    until("three voters", || all.iter().all(|one| one.replicas().0.votes(one.id()))).await;
    all
}

#[tokio::test]
async fn empty_replicas_join_the_restored_one_in_a_new_generation() {
    let (before, after) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let wire = Wire::default();
    let [a, b, c] = start(&wire, before.path()).await;
    make(&[&a, &b, &c], "kept").await;
    let applied = |one: &Replica| one.stats().partition.applied.map(|position| position.index);
    until("all have the volume", || applied(&a) == applied(&b) && applied(&b) == applied(&c)).await;
    let follower = [&a, &b, &c].into_iter().find(|one| one.standing().borrow().leads.is_none()).unwrap();
    let mut backup = Vec::new();
    let mut out = |part: Vec<u8>| {
        backup.extend(part);
        Ok(())
    };
    follower.unconfirmed().backup([7; 16], Nanos(5)).unwrap().write(&mut out).unwrap();
    make(&[&a, &b, &c], "forgotten").await;
    let old = a.generation().unwrap();
    drop((ALL.map(|name| wire.stop(name)), a, b, c));

    let data = after.path().join("b");
    std::fs::create_dir(&data).unwrap();
    let reader = Reader::open(backup.as_slice()).unwrap();
    let restored = Restored::build_for_cluster(&data, &small(), reader, &mut |_| {}).unwrap();
    let service = Service::open(restored.path(), small()).unwrap();
    let command = Command::Restored { epoch: Epoch(0), sessions: Vec::new(), keep_until: Nanos(0) };
    assert_eq!(service.call(Envelope { slot: None, command }).await.unwrap(), Reply::Done);
    assert!(service.close().await.closed);
    drop(service);
    restored.install().unwrap();

    let [a, b, c] = start(&wire, after.path()).await;
    assert_eq!(names(&[&a, &b, &c]).await, ["kept"]);
    let new = b.generation().unwrap();
    assert!(new.0 > old.0 + (1 << 20), "the generation follows the clock: {new} after {old}");
    until("all have the generation", || [&a, &c].iter().all(|one| one.generation() == Ok(new))).await;
    drop(ALL.map(|name| wire.stop(name)));
}
