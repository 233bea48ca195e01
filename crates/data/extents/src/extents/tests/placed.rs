//! Writers follow the placement rule: classes, strict and preferred locality, and narrow spread.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::poll_immediate;
use parking_lot::Mutex;
use store::{DiskId, Space, StoreFuture};
use types::DeviceClass::{self, Hdd, Ssd};
use types::{PathPolicy, SessionId, VolumeId};

use super::group;
use crate::memory::{MemoryPlacement, MemoryStore};
use crate::rule::tests::options;
use crate::{BadCopy, Extents, Group, GroupPlace, Placement, SealError};

/// The bytes that a one-byte extent occupies on a disk.
const UNIT: u64 = 8192;

/// The groups as a process on node `a` sees them, with a clock that the test sets.
struct Client {
    map: Arc<MemoryPlacement>,
    now: Mutex<Duration>,
}

impl Placement for Client {
    fn groups(&self) -> Arc<Vec<Group>> {
        self.map.groups()
    }

    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        self.map.changed(seen)
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        self.map.lost(disks)
    }

    fn bad_copy(&self, _: BadCopy) {}

    fn node(&self) -> Option<Arc<str>> {
        Some("a".into())
    }

    fn now(&self) -> Option<Duration> {
        Some(*self.now.lock())
    }
}

/// A group of one disk with room for `units` one-byte extents.
fn single(id: u32, node: &str, class: DeviceClass, units: u64) -> Group {
    let place = GroupPlace::of(false, [(Some(node.into()), Some(class))]);
    Group { place, ..group(id, &[&Arc::new(MemoryStore::new(units * UNIT))]) }
}

fn pinned(mut group: Group) -> Group {
    group.place.is_pinned = true;
    group
}

/// A writer of a volume with one copy and these further options.
fn writer(groups: &[Group], text: &str) -> (Extents, Arc<Client>) {
    let client = Arc::new(Client { map: MemoryPlacement::of(groups.to_vec()), now: Mutex::default() });
    let extents = Extents::new(VolumeId(3), SessionId(9), 1, client.clone(), None);
    extents.follow(&options(&format!("redundancy=replica:1 {text}")));
    (extents, client)
}

/// The groups that take the next `count` extents.
async fn written(extents: &Extents, policy: PathPolicy, count: usize) -> Vec<u32> {
    let mut groups = BTreeSet::new();
    for _ in 0..count {
        groups.insert(extents.seal_as(policy, b"x").await.expect("sealed").group.0);
    }
    Vec::from_iter(groups)
}

#[tokio::test]
async fn a_volume_has_the_space_of_its_class_or_its_node_and_no_more() {
    for (text, ids, units) in [
        ("", &[1, 2][..], 60),
        ("deviceClass=ssd", &[1], 20),
        ("deviceClass=ssd coldDeviceClass=hdd", &[1, 2], 60),
        ("coldDeviceClass=hdd", &[1, 2], 60),
        ("locality=strict node=b", &[4, 5], 12),
        ("locality=strict node=b deviceClass=hdd", &[5], 7),
    ] {
        let groups = [
            single(1, "a", Ssd, 20),
            single(2, "b", Hdd, 40),
            pinned(single(3, "a", Ssd, 3)),
            pinned(single(4, "b", Ssd, 5)),
            pinned(single(5, "b", Hdd, 7)),
        ];
        let (extents, space) = (writer(&groups, text).0, Space { total: units * UNIT, free: units * UNIT });
        assert_eq!((extents.space(), extents.grown_space()), (space, space), "{text}");
        assert_eq!(written(&extents, PathPolicy::INHERIT, units as usize).await, ids, "{text}");
        assert_eq!(
            (extents.seal(b"x").await, extents.space().free),
            (Err(SealError::NoSpace(1)), 0),
            "{text}"
        );
    }
}

#[tokio::test]
async fn only_a_nearly_full_class_overflows_to_the_cold_class() {
    let groups = [single(1, "a", Ssd, 100), single(2, "b", Hdd, 1000)];
    let (extents, client) = writer(&groups, "deviceClass=ssd coldDeviceClass=hdd");
    assert_eq!(written(&extents, PathPolicy::INHERIT, 90).await, [1]);
    let mut away = groups.to_vec();
    away[0].slots[0].store = None;
    client.map.set(away);
    assert!(poll_immediate(Box::pin(extents.seal(b"x"))).await.is_none(), "an absent class is waited for");
    client.map.set(groups.to_vec());
    assert_eq!(written(&extents, PathPolicy::INHERIT, 5).await, [1]);
    assert_eq!(written(&extents, PathPolicy::INHERIT, 20).await, [2]);
}

#[tokio::test]
async fn a_class_without_a_group_waits_until_another_stands_in() {
    let mut groups = [single(2, "b", Hdd, 100)];
    let (extents, client) = writer(&groups, "deviceClass=ssd coldDeviceClass=hdd");
    let mut seal = Box::pin(extents.seal(b"x"));
    assert!(poll_immediate(&mut seal).await.is_none());
    groups[0].place.stands_in_for = vec![Ssd];
    client.map.set(groups.to_vec());
    assert_eq!(seal.await.map(|row| row.group.0), Ok(2));
    assert_eq!(extents.grown_space().free, 99 * UNIT, "the disk counts once");
}

#[tokio::test]
async fn the_class_of_a_path_is_recorded_and_yields_to_that_of_the_volume() {
    let (extents, _) = writer(&[single(1, "a", Ssd, 10), single(2, "b", Hdd, 100)], "");
    let mut with_path = options("redundancy=replica:1 deviceClass=hdd");
    with_path.set("pathPolicies", "1 ssd").expect("a summary");
    extents.follow(&with_path);
    let fast = PathPolicy { device_class: Some(Ssd), ..PathPolicy::INHERIT };
    let (own, plain) =
        (extents.seal_as(fast, b"x").await.expect("sealed"), extents.seal(b"x").await.expect("sealed"));
    assert_eq!([own, plain].map(|row| (row.group.0, row.codec.class())), [(1, Some(Ssd)), (2, None)]);
    assert_eq!(extents.read(&own, 0..1).await, Ok(b"x".to_vec()));
    assert_ne!(extents.fingerprint(&own, b"x"), extents.fingerprint(&plain, b"x"));
    assert_eq!(written(&extents, fast, 9).await, [1]);
    assert_eq!(written(&extents, fast, 9).await, [2], "space was reserved for these on the volume's class");
}

#[tokio::test]
async fn a_mount_writes_to_its_own_node_and_a_replicator_to_the_volumes() {
    let groups = [single(1, "a", Ssd, 100), single(2, "b", Ssd, 1000), single(3, "c", Ssd, 1000)];
    let (mount, client) = writer(&groups, "locality=preferred node=b");
    assert_eq!(written(&mount, PathPolicy::INHERIT, 85).await, [1]);
    assert_eq!(written(&mount, PathPolicy::INHERIT, 20).await, [2], "its own node is crowded");
    client.map.set(vec![single(1, "a", Ssd, 100), groups[1].clone()]);
    let replicator = Extents::new(VolumeId(3), SessionId(10), 1, client, None).without_mount();
    replicator.follow(&options("redundancy=replica:1 locality=preferred node=b"));
    assert_eq!(written(&replicator, PathPolicy::INHERIT, 20).await, [2]);
}

#[tokio::test]
async fn a_narrow_volume_uses_few_groups_and_more_as_it_grows() {
    let pair = |id| group(id, &[&Arc::new(MemoryStore::new(1 << 30)), &Arc::new(MemoryStore::new(1 << 30))]);
    let (extents, _) = writer(&Vec::from_iter((1..=100).map(pair)), "redundancy=replica:2 spread=narrow");
    assert_eq!(written(&extents, PathPolicy::INHERIT, 200).await.len(), 12);
    extents.note_stored(48 << 30);
    assert_eq!(written(&extents, PathPolicy::INHERIT, 200).await.len(), 15);
}

#[tokio::test]
async fn one_narrow_copy_waits_a_minute_for_its_node() {
    let home = Arc::new(MemoryStore::new(100 * UNIT));
    let at_home = Group { place: single(2, "b", Ssd, 0).place, ..group(2, &[&home]) };
    let groups = vec![single(1, "a", Ssd, 1000), at_home];
    let (extents, client) = writer(&groups, "spread=narrow node=b");
    for (is_back, seconds, id) in [(true, 59, 2), (true, 59, 2), (false, 60, 1)] {
        home.set_broken(true);
        let mut seal = Box::pin(extents.seal(b"x"));
        assert!(poll_immediate(&mut seal).await.is_none());
        *client.now.lock() += Duration::from_secs(seconds);
        home.set_broken(!is_back);
        client.map.set(groups.clone());
        assert_eq!(seal.await.map(|row| row.group.0), Ok(id));
    }
    home.set_broken(false);
    assert_eq!(written(&extents, PathPolicy::INHERIT, 93).await, [2]);
    assert_eq!(written(&extents, PathPolicy::INHERIT, 5).await, [1], "a full node is not waited for");
}
