//! What a round costs, and how it meets limits and other features.

use std::sync::atomic::Ordering::Relaxed;

use clock::Clock;
use namespace::replication::Action;
use namespace::{Answer, Command, NewKind, Query, Reply, SnapshotChange};
use random::content;
use site_fixture::{Mount, ROOT, SIZE};
use types::{Encryption, Errno, Ino, Redundancy, VolumeOptions};

use super::world::{EAST, WEST, World};
use crate::ErrorKind;

const MIB: u64 = 1 << 20;

pub(super) async fn write_large(world: &World, site: usize, name: &str, mebibytes: u64) -> Ino {
    let mut mount = world.mount(site);
    let ino = mount.create(Ino::ROOT, name, NewKind::File);
    for at in 0..mebibytes {
        mount.write(ino, at * MIB, &content(at, MIB as usize), MIB as usize).await;
    }
    ino
}

/// Interrupts rounds ever later, until west has this many bytes of an incomplete transfer.
pub(super) async fn send_part(world: &mut World, bytes: u64) {
    let used = |world: &World| world.clusters[WEST].metadata().volume(world.volumes[WEST][0]).used;
    let (wanted, mut step) = (used(world) + bytes, 0);
    while used(world) < wanted {
        world.step_with_fault(EAST, step, true).await.unwrap();
        step += 1;
    }
    assert!(world.state(WEST).await.incoming.is_some());
}

#[tokio::test]
async fn only_changed_bytes_are_sent() {
    let mut world = World::simple().await;
    let ino = write_large(&world, EAST, "large", 4).await;
    assert!((4 * MIB..4 * MIB + 4_096).contains(&world.round(EAST).await.bytes));
    for at in (0..30).map(|write| write % 10 * 400_001) {
        world.mount(EAST).write(ino, at, &content(at, 8_192), 8_192).await;
    }
    assert!((81_920..83_000).contains(&world.round(EAST).await.bytes));
    assert!(world.round(EAST).await.bytes < 300);
}

#[tokio::test]
async fn the_cost_of_a_round_does_not_grow_with_the_files() {
    let mut costs = Vec::new();
    for files in [20, 2_000] {
        let mut world = World::simple().await;
        let mut mount = world.mount(EAST);
        let inodes: Vec<Ino> =
            (0..files).map(|at| mount.create(Ino::ROOT, &at.to_string(), NewKind::File)).collect();
        world.round(EAST).await;
        mount.write(inodes[7], 0, b"changed", 7).await;
        world.clusters[EAST].rows_read.store(0, Relaxed);
        costs.push((world.round(EAST).await, world.clusters[EAST].rows_read.load(Relaxed)));
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test]
async fn a_resumed_transfer_sends_only_the_rest() {
    let mut world = World::simple().await;
    write_large(&world, EAST, "large", 12).await;
    send_part(&mut world, 6 * MIB).await;
    assert!(world.round(EAST).await.bytes < 7 * MIB);
}

#[tokio::test]
async fn a_full_secondary_continues_when_it_has_room() {
    let mut world = World::simple().await;
    write_large(&world, EAST, "large", 6).await;
    let volume = world.volumes[WEST][0];
    world.clusters[WEST].metadata().send(None, Command::SetLimit { volume, limit: MIB });
    assert_eq!(world.refusal(EAST).await, ErrorKind::Mismatch);
    world.clusters[WEST].metadata().send(None, Command::SetLimit { volume, limit: SIZE });
    world.clusters[WEST].disk.set_longest(0);
    assert_eq!(world.refusal(EAST).await, ErrorKind::NoSpace);
    assert_eq!(world.replicators[WEST].status().problem.unwrap().kind, ErrorKind::NoSpace);
    world.clusters[WEST].disk.set_longest(300 << 10);
    world.round(EAST).await;
    assert!(world.replicators.iter().all(|replicator| replicator.status().problem.is_none()));
}

#[tokio::test]
async fn deleting_files_at_the_primary_frees_a_full_secondary() {
    let mut world = World::simple().await;
    // The deleted file is less than a tenth of the volume.
    write_large(&world, EAST, "old", 2).await;
    world.round(EAST).await;
    let ino = write_large(&world, EAST, "large", 0).await;
    world.mount(EAST).write(ino, 0, &content(0, 65_536), 65_536).await;
    world.clusters[WEST].disk.set_longest(0);
    assert_eq!(world.refusal(EAST).await, ErrorKind::NoSpace);
    world.mount(EAST).call(Command::Unlink {
        parent: Ino::ROOT,
        name: "large".into(),
        pinned: false,
        cred: ROOT,
    });
    world.clusters[EAST].metadata().settle();
    assert_eq!(world.refusal(EAST).await, ErrorKind::NoSpace);
    world.round(EAST).await;
}

#[tokio::test]
async fn each_site_stores_with_its_own_redundancy() {
    let coded = VolumeOptions { redundancy: Redundancy::coded(2, 1), ..VolumeOptions::default() };
    let mut world = World::new(0, 1, [VolumeOptions::default(), coded]);
    world.clusters[WEST].add_coded_groups();
    world.create().await;
    write_large(&world, EAST, "there", 2).await;
    world.change(EAST, Action::Demote).await.unwrap();
    world.round(EAST).await;
    assert_eq!(world.clusters[WEST].shards.each_ref().map(|disk| disk.fragments()), [2; 3]);
    world.change(WEST, Action::Promote(None)).await.unwrap();
    write_large(&world, WEST, "back", 1).await;
    world.clusters[WEST].shards[0].set_broken(true);
    world.round(WEST).await;
}

#[tokio::test]
async fn volumes_that_do_not_fit_together_are_refused() {
    let encrypted = VolumeOptions { encryption: Encryption::Aes256Gcm, ..VolumeOptions::default() };
    let plain = VolumeOptions::default;
    let mut worlds = [encrypted, plain(), plain()].map(|options| World::new(0, 2, [options, plain()]));
    worlds[1].volumes[WEST].reverse();
    worlds[2].volumes[WEST].pop();
    for world in worlds {
        world.create().await;
        assert_eq!(world.refusal(EAST).await, ErrorKind::Mismatch);
    }
}

#[tokio::test]
async fn encrypted_intents_get_the_secondarys_key_once_it_supports_them() {
    use std::sync::atomic::Ordering::Relaxed;
    let encrypted = || VolumeOptions { encryption: Encryption::Aes256Gcm, ..VolumeOptions::default() };
    let mut world = World::new(0, 1, [encrypted(), encrypted()]);
    world.create().await;
    let mut mount = world.mount(EAST);
    let (ino, secret) = (mount.create(Ino::ROOT, "log", NewKind::File), b"a synced secret");
    let write = |dseq| namespace::LoggedWrite {
        dseq: types::Dseq(dseq),
        offset: dseq * 9,
        time: types::Nanos(1),
        kill_priv: false,
        data: secret.to_vec(),
    };
    for overlapping in [1..3, 2..5] {
        assert_eq!(mount.log(ino, overlapping.map(write).collect()), Reply::Done);
    }
    world.clusters[WEST].level.store(1, Relaxed);
    assert_eq!(world.refusal(EAST).await, ErrorKind::Mismatch);
    world.clusters[WEST].level.store(2, Relaxed);
    world.round(EAST).await;
    assert!(world.replicators[EAST].verify().await.unwrap().differing.is_empty());
    let metadata = world.clusters[WEST].metadata();
    let logged = metadata.ask(namespace::rows_of_intents(world.volumes[WEST][0], ino, types::Dseq(0)));
    let Answer::Rows(rows) = logged else { panic!("no rows") };
    assert!(
        rows.len() == 2 && rows.iter().all(|(_, row)| row.windows(secret.len()).all(|bytes| bytes != secret))
    );
}

#[tokio::test]
async fn link_targets_and_attributes_arrive_in_the_form_that_the_secondary_stores() {
    for sites in [[true, true], [true, false], [false, true]] {
        let options = sites.map(|encrypts_attributes| VolumeOptions {
            encryption: Encryption::Aes256Gcm,
            encrypts_attributes,
            ..VolumeOptions::default()
        });
        let mut world = World::new(0, 1, options);
        world.create().await;
        for name in ["first", "second"] {
            world.mount(EAST).link_and_label(name, b"a secret that is longer than a salt and a tag");
            world.round(EAST).await;
            assert!(world.replicators[EAST].verify().await.unwrap().differing.is_empty());
        }
    }
}

#[tokio::test]
async fn refused_intents_stop_the_rounds_only_until_they_are_gone() {
    let mut world = World::simple().await;
    world.round(EAST).await;
    let mut mount = world.mount(EAST);
    let ino = mount.create(Ino::ROOT, "log", NewKind::File);
    // A secondary refuses intents that exceed the size of its volume.
    for dseq in (1..=SIZE >> 16).map(types::Dseq) {
        let (time, data) = (types::Nanos(1), vec![1; 1 << 16]);
        let write = namespace::LoggedWrite { dseq, offset: 0, time, kill_priv: false, data };
        assert_eq!(mount.log(ino, vec![write]), Reply::Done);
    }
    assert_eq!(world.refusal(EAST).await, ErrorKind::Malformed);
    mount.call(Command::Unlink { parent: Ino::ROOT, name: "log".into(), pinned: false, cred: ROOT });
    drop(mount);
    world.round(EAST).await;
}

#[tokio::test]
async fn nothing_disturbs_a_secondary_or_the_common_snapshot() {
    let mut world = World::simple().await;
    world.round(EAST).await;
    write_large(&world, EAST, "large", 4).await;
    send_part(&mut world, MIB).await;
    assert_eq!(Mount::open(&world.clusters[WEST], world.volumes[WEST][0]).err(), Some(Errno::EROFS));
    for site in [EAST, WEST] {
        let (mut metadata, volume) = (world.clusters[site].metadata(), world.volumes[site][0]);
        let (base, refused) = (metadata.snapshots(volume)[0].1, Reply::Failed(Errno::EPERM));
        assert_eq!(metadata.change(SnapshotChange::Delete(base)), refused);
        assert_eq!(metadata.change(SnapshotChange::Trash { volume, seconds: 1 }), refused);
        assert_eq!(metadata.send(None, Command::DeleteVolume { volume }), refused);
        if site == WEST {
            assert_eq!(metadata.change(SnapshotChange::Rollback { to: base, saved_as: "s".into() }), refused);
            let create = SnapshotChange::Create { name: "s".into(), volumes: vec![(volume, true)] };
            assert_eq!(metadata.change(create), Reply::Failed(Errno::EBUSY));
            metadata.clone_of(base, "drill");
        }
    }
    world.round(EAST).await;
}

#[tokio::test]
async fn compaction_ignores_the_snapshots_of_replication() {
    let mut world = World::simple().await;
    let (ino, volume) = (write_large(&world, EAST, "log", 0).await, world.volumes[EAST][0]);
    for at in 0..20 {
        world.mount(EAST).write(ino, at * 8_192, &content(at, 8_192), 8_192).await;
    }
    let scattered = |world: &World| {
        world.clusters[EAST].metadata().ask(Query::Scattered { volume, ino, start: 0, look: 100 })
    };
    let before = scattered(&world);
    world.round(EAST).await;
    assert_eq!(scattered(&world), before);
    world.clusters[EAST]
        .metadata()
        .change(SnapshotChange::Create { name: "s".into(), volumes: vec![(volume, true)] });
    world.round(EAST).await;
    assert_ne!(scattered(&world), before);
}

#[tokio::test]
async fn the_lag_is_the_age_of_the_snapshot_whatever_the_clocks_say() {
    let mut world = World::simple().await;
    world.change(EAST, Action::Demote).await.unwrap();
    world.change(EAST, Action::Snapshot { point: 1, is_flushed: true }).await.unwrap();
    world.clusters.iter().for_each(|cluster| cluster.metadata().time += 90_000_000_000);
    world.round(EAST).await;
    for site in [EAST, WEST] {
        assert_eq!(world.state(site).await.lag(world.clusters[site].now()).unwrap().as_secs(), 90);
    }
}

#[tokio::test]
async fn verify_finds_one_different_byte() {
    let mut world = World::simple().await;
    let ino = write_large(&world, EAST, "file", 0).await;
    let backup = world.clusters[EAST].metadata().clone();
    // East has the same point twice, with the same attributes. It sends only the first.
    for (bytes, differing) in [(b"original", 0), (b"originaL", 1)] {
        *world.clusters[EAST].metadata() = backup.clone();
        // Another session, for another extent ID.
        (0..differing).for_each(|_| drop(world.mount(EAST)));
        world.clusters[EAST].metadata().time = backup.time + 1_000_000;
        world.mount(EAST).write(ino, 3, bytes, 3).await;
        world.change(EAST, Action::Demote).await.unwrap();
        world.change(EAST, Action::Snapshot { point: 1, is_flushed: true }).await.unwrap();
        world.restart(2);
        world.replicators[EAST].step().await.unwrap();
        assert_eq!(world.replicators[EAST].verify().await.unwrap().differing.len(), differing);
    }
}
