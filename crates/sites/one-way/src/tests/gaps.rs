//! Files that the primary cannot read.

use std::sync::atomic::Ordering::Relaxed;

use namespace::replication::{Action, KEPT_PREFIX};
use namespace::{Answer, Command, MapSegment, NAMESPACE_TABLE, NewKind, Query, Rows};
use random::content;
use site_fixture::{Cluster, ROOT};
use types::{Encryption, Ino, SessionId, VolumeId, VolumeOptions};

use super::rounds::write_large;
use super::world::{EAST, NAME, WEST, World};
use crate::{ErrorKind, control};

const MIB: u64 = 1 << 20;

fn segments(cluster: &Cluster, volume: VolumeId, ino: Ino) -> Vec<MapSegment> {
    match cluster.metadata().ask(Query::Map { volume, ino, start: 0, end: 1 << 40, max: 1_000 }) {
        Answer::Map { segments, .. } => segments,
        other => panic!("{other:?}"),
    }
}

/// Each piece of a file, or `None` where a mount's read would fail.
async fn read(cluster: &Cluster, volume: VolumeId, ino: Ino) -> Vec<Option<Vec<u8>>> {
    let info = cluster.metadata().volume(volume);
    let (extents, mut pieces) = (cluster.open(&info, SessionId(0)), Vec::new());
    for segment in segments(cluster, volume, ino) {
        let (row, at) = segment.data.unwrap();
        pieces.push(extents.read(&row, at..at + segment.len as u32).await.ok());
    }
    pieces
}

impl World {
    /// Flips a byte in the extent at an offset of a file. A second call repairs it.
    fn flip(&self, site: usize, ino: Ino, offset: u64) {
        self.clusters[site].flip(self.volumes[site][0], ino, offset);
    }

    async fn read(&self, site: usize, ino: Ino) -> Vec<Option<Vec<u8>>> {
        read(&self.clusters[site], self.volumes[site][0], ino).await
    }

    /// A round after which both sites count this many incomplete files.
    async fn round_without(&self, site: usize, count: u64) {
        self.replicators[site].step().await.unwrap().unwrap();
        let incomplete = control::incomplete_files(&*self.clusters[1 - site], NAME).await.unwrap();
        assert_eq!((incomplete.count, &incomplete), (count, &self.replicators[site].status().skipped));
        self.clusters.iter().for_each(|cluster| cluster.metadata().fsck());
    }

    /// How many rows about gaps west has, once its background work is done.
    fn gap_rows(&self) -> usize {
        let mut metadata = self.clusters[WEST].metadata();
        metadata.settle();
        let (mut count, volume) = (0, self.volumes[WEST][0]);
        assert!(!namespace::needs_reclaim(&metadata.rows, volume).unwrap());
        let ledger = |kind: u8| [&[NAMESPACE_TABLE][..], &volume.0.to_be_bytes(), &[kind]].concat();
        let mut each = |_: &[u8], _: &[u8]| {
            count += 1;
            true
        };
        metadata.rows.scan(&ledger(b'm'), &ledger(b'n'), false, &mut each).unwrap();
        count
    }

    /// Writes files with 512 damaged ranges each.
    async fn damage_scattered(&self, files: u64) {
        for number in 0..files {
            let mut mount = self.mount(EAST);
            let ino = mount.create(Ino::ROOT, &number.to_string(), NewKind::File);
            mount.write_scattered(ino, MIB, &content(number, 512)).await;
            drop(mount);
            self.flip(EAST, ino, MIB);
        }
    }

    /// Clones of the snapshots that west has kept.
    fn kept(&self) -> Vec<VolumeId> {
        let mut metadata = self.clusters[WEST].metadata();
        let kept = metadata
            .snapshots(self.volumes[WEST][0])
            .into_iter()
            .filter(|(name, _)| name.starts_with(KEPT_PREFIX));
        kept.map(|(name, id)| metadata.clone_of(id, &name)).collect()
    }

    /// Replicates a file of 3 MiB, and then overwrites its second MiB with data that rots.
    async fn damage_a_change(&mut self) -> Ino {
        let ino = write_large(self, EAST, "bad", 3).await;
        self.round(EAST).await;
        self.mount(EAST).write(ino, MIB, &content(9, MIB as usize), MIB as usize).await;
        self.flip(EAST, ino, MIB);
        ino
    }
}

fn unlink(world: &World, name: &str) {
    world.mount(EAST).call(Command::Unlink {
        parent: Ino::ROOT,
        name: name.into(),
        pinned: false,
        cred: ROOT,
    });
}

#[tokio::test]
async fn a_damaged_range_fails_at_the_secondary_until_it_is_repaired_rewritten_or_deleted() {
    for (remedy, encryption) in
        [(0, Encryption::None), (0, Encryption::Aes256Gcm), (1, Encryption::None), (2, Encryption::None)]
    {
        let options = VolumeOptions { encryption, ..VolumeOptions::default() };
        let mut world = World::new(0, 1, [options.clone(), options]);
        world.create().await;
        let ino = world.damage_a_change().await;
        let earlier = world.read(WEST, ino).await;
        for name in ["first", "second"] {
            let other = write_large(&world, EAST, name, 1).await;
            world.round_without(EAST, 1).await;
            assert_eq!(world.read(WEST, other).await, world.read(EAST, other).await);
            assert_eq!(world.read(WEST, ino).await, [earlier[0].clone(), None, earlier[2].clone()]);
            world.restart(1_024);
        }
        match remedy {
            0 => world.flip(EAST, ino, MIB),
            1 => _ = world.mount(EAST).write(ino, MIB, &content(8, MIB as usize), MIB as usize).await,
            _ => unlink(&world, "bad"),
        }
        world.round_without(EAST, 0).await;
        world.round(EAST).await;
        let [kept] = world.kept()[..] else { panic!("one snapshot is kept") };
        assert_eq!(read(&world.clusters[WEST], kept, ino).await, earlier);
    }
}

#[tokio::test]
async fn intact_files_cross_in_the_same_page_as_any_number_of_damaged_ones() {
    let (world, mut files) = (World::simple().await, Vec::new());
    let mut mount = world.mount(EAST);
    for number in 0..200 {
        let ino = mount.create(Ino::ROOT, &number.to_string(), NewKind::File);
        mount.write(ino, 0, &content(number, 8_192), 8_192).await;
        files.push(ino);
    }
    drop(mount);
    for count in [100, 0] {
        files.iter().step_by(2).for_each(|ino| world.flip(EAST, *ino, 0));
        world.round_without(EAST, count).await;
        for ino in &files {
            assert_eq!(world.read(WEST, *ino).await, world.read(EAST, *ino).await);
        }
    }
}

#[tokio::test]
async fn thousands_of_closed_gaps_do_not_hide_an_open_one() {
    let world = World::simple().await;
    world.damage_scattered(12).await;
    // Only the files of the first 4,096 gaps are counted.
    world.round_without(EAST, 8).await;
    (0..11).for_each(|number| unlink(&world, &number.to_string()));
    world.round_without(EAST, 1).await;
    world.change(WEST, Action::Promote(Some(world.state(WEST).await.epoch))).await.unwrap();
    assert_eq!(control::incomplete_files(&*world.clusters[WEST], NAME).await.unwrap().count, 1);
}

#[tokio::test]
async fn stale_gap_rows_are_deleted_behind_open_ones_at_a_promoted_site_and_after_a_deletion() {
    // One more row names the last point that has added a gap.
    let rows_of = |files: usize| files * 512 + 1;
    let world = World::simple().await;
    world.damage_scattered(4).await;
    world.round_without(EAST, 4).await;
    assert_eq!(world.gap_rows(), rows_of(4));
    unlink(&world, "3");
    world.round_without(EAST, 3).await;
    assert_eq!(world.gap_rows(), rows_of(3));

    // The base still has the gaps of a file that the promoted site deletes, and a resync could return to it.
    let name = b"2".to_vec();
    world.change(WEST, Action::Promote(Some(world.state(WEST).await.epoch))).await.unwrap();
    world.mount(WEST).call(Command::Unlink { parent: Ino::ROOT, name, pinned: false, cred: ROOT });
    assert_eq!(world.gap_rows(), rows_of(3));
    world.change(EAST, Action::Resync(world.state(EAST).await.epoch)).await.unwrap();
    world.replicators[WEST].step().await.unwrap().unwrap();
    assert_eq!(world.gap_rows(), rows_of(2));

    world.change(WEST, Action::Delete).await.unwrap();
    assert_eq!(world.gap_rows(), 0);
    world.clusters[WEST].metadata().fsck();
}

#[tokio::test]
async fn a_gap_is_recorded_and_filled_whatever_fails() {
    let mut world = World::simple().await;
    let ino = world.damage_a_change().await;
    for count in [1, 0] {
        // Each attempt gets one step further, until a round is shorter than that.
        for step in 0.. {
            world.faults.arm(step, true);
            let _interrupted = world.replicators[EAST].step().await;
            if world.faults.disarm().is_none() {
                break;
            }
            world.restart(1_024);
        }
        world.round_without(EAST, count).await;
        assert_eq!(world.read(WEST, ino).await, world.read(EAST, ino).await);
        world.flip(EAST, ino, MIB);
    }
    assert_eq!(world.kept().len(), 1);
}

#[tokio::test]
async fn a_promoted_secondary_names_its_incomplete_files_and_replicates_them_as_such() {
    let mut world = World::simple().await;
    let ino = world.damage_a_change().await;
    world.round_without(EAST, 1).await;
    world.change(WEST, Action::Promote(Some(world.state(WEST).await.epoch))).await.unwrap();
    let incomplete = control::incomplete_files(&*world.clusters[WEST], NAME).await.unwrap();
    assert!(incomplete.describe().unwrap().starts_with("in volume v0, /bad is damaged"), "{incomplete:?}");
    assert!(!incomplete.named[0].contains("at the primary"), "this site is the primary: {incomplete:?}");

    // Without a common point, east gets a full copy.
    control::delete(&*world.clusters[EAST], NAME).await.unwrap();
    control::create(&*world.clusters[EAST], NAME, &world.volumes[EAST], crate::Role::Secondary)
        .await
        .unwrap();
    world.change(EAST, Action::Resync(1)).await.unwrap();
    world.round_without(WEST, 1).await;
    assert_eq!(world.read(EAST, ino).await, world.read(WEST, ino).await);
}

#[tokio::test]
async fn a_secondary_below_level_2_makes_the_round_wait_for_its_upgrade_or_a_deletion() {
    for is_upgraded in [false, true] {
        let mut world = World::simple().await;
        world.clusters[WEST].level.store(1, Relaxed);
        world.damage_a_change().await;
        assert_eq!(world.refusal(EAST).await, ErrorKind::Malformed);
        assert!(world.replicators[EAST].status().problem.unwrap().message.contains("v0, /bad "));
        match is_upgraded {
            true => world.clusters[WEST].level.store(2, Relaxed),
            false => unlink(&world, "bad"),
        }
        world.round_without(EAST, is_upgraded.into()).await;
    }
}

#[tokio::test]
async fn a_primary_whose_leader_cannot_list_a_repair_sends_its_other_changes() {
    let mut world = World::simple().await;
    world.clusters[EAST].level.store(1, Relaxed);
    let ino = world.damage_a_change().await;
    world.round_without(EAST, 1).await;
    let other = write_large(&world, EAST, "other", 1).await;
    world.round_without(EAST, 1).await;
    assert_eq!(world.read(WEST, other).await, world.read(EAST, other).await);

    world.flip(EAST, ino, MIB);
    world.clusters[EAST].level.store(2, Relaxed);
    world.round_without(EAST, 0).await;
}
