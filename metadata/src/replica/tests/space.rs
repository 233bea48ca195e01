//! Replicas whose filesystems fill up.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meta_client::MetaService;
use namespace::{Command, Envelope, Reply};

use super::{Options, Replica, Wire, call, make, small, until, volume};
use crate::FreeSpace;

const PLENTY: u64 = 1 << 30;

/// Less than `small()` needs, but enough for deletions.
const SHORT: u64 = 900 << 10;

struct Free(AtomicU64);

impl FreeSpace for Free {
    fn free(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.0.load(Ordering::Relaxed))
    }
}

pub(super) struct Three {
    pub(super) replicas: [Arc<Replica>; 3],
    free: [Arc<Free>; 3],
    wire: Wire,
    _folder: tempfile::TempDir,
}

const NAMES: [&str; 3] = ["a", "b", "c"];

impl Three {
    pub(super) async fn start() -> Three {
        let (folder, wire) = (tempfile::tempdir().unwrap(), Wire::default());
        let free = NAMES.map(|_| Arc::new(Free(AtomicU64::new(PLENTY))));
        let replicas = [0, 1, 2].map(|at| {
            let (data, options) =
                (folder.path().join(NAMES[at]), Options { free: free[at].clone(), ..small() });
            std::fs::create_dir(&data).unwrap();
            Replica::create(&data, &options).unwrap();
            wire.start_with(&data, NAMES[at], &NAMES, options)
        });
        let three = Three { replicas, free, wire, _folder: folder };
        make(&three.all(), "first").await;
        let has_three =
            |one: &Arc<Replica>| matches!(&one.replicas().0.configs[..], [only] if only.len() == 3);
        until("three voters", || three.replicas.iter().all(has_three) && three.leader().is_some()).await;
        three
    }

    pub(super) fn all(&self) -> [&Replica; 3] {
        self.replicas.each_ref().map(Arc::as_ref)
    }

    /// Which one leads, and in which term.
    pub(super) fn leader(&self) -> Option<(usize, u64)> {
        (0..3).find_map(|at| Some((at, self.replicas[at].standing().borrow().leads?.term)))
    }

    fn set_free(&self, at: usize, bytes: u64) {
        self.free[at].0.store(bytes, Ordering::Relaxed);
    }

    fn is_read_only(&self) -> Option<bool> {
        self.leader().map(|(at, _)| self.replicas[at].stats().read_only.is_some())
    }
}

impl Drop for Three {
    fn drop(&mut self) {
        NAMES.iter().for_each(|name| drop(self.wire.stop(name)));
    }
}

#[tokio::test]
async fn a_full_leader_hands_over_and_the_others_go_on_without_it() {
    let three = Three::start().await;
    let (full, _) = three.leader().unwrap();
    three.set_free(full, 0);
    until("handed over", || three.leader().is_some_and(|(at, _)| at != full)).await;
    let full_id = three.replicas[full].id();
    let is_reported = || three.leader().is_some_and(|(at, _)| three.replicas[at].is_short_of_space(full_id));
    until("reported", is_reported).await;
    // More entries than half of its log holds.
    for number in 0..700 {
        make(&three.all(), &format!("v{number}")).await;
    }
    let applied = |at: usize| three.replicas[at].stats().partition.applied;
    let newest = (0..3).map(applied).max().unwrap();
    assert!(applied(full) < newest, "the full replica took every entry");
    three.set_free(full, PLENTY);
    until("caught up", || applied(full) >= newest && !is_reported()).await;
}

#[tokio::test]
async fn replicas_that_are_all_short_keep_their_leader_and_take_deletions() {
    let three = Three::start().await;
    let Reply::Volume(doomed) = call(&three.all(), volume("doomed")).await else { panic!("no volume") };
    let (leader, _) = three.leader().unwrap();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().for_each(|at| three.set_free(*at, SHORT));
    until("read-only without a majority that has room", || three.is_read_only() == Some(true)).await;
    three.set_free(leader, SHORT);
    until("short", || three.replicas[leader].is_short_of_space(three.replicas[leader].id())).await;
    let before = three.leader();
    // Three looks at the free space.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(three.leader(), before);
    let service = three.replicas[before.unwrap().0].leads().await.unwrap();
    assert!(service.call(volume("refused")).await.is_err());
    let delete = Envelope { slot: None, command: Command::DeleteVolume { volume: doomed } };
    assert_eq!(service.call(delete).await, Ok(Reply::Done));
    others.iter().for_each(|at| three.set_free(*at, PLENTY));
    until("writable", || three.is_read_only() == Some(false)).await;
    make(&three.all(), "after").await;
}
