//! Promotion, split brain, resync, and restored backups.

use namespace::replication::Action;
use namespace::{Command, NewKind, Reply, SnapshotChange};
use types::{Epoch, Ino, Nanos};

use super::rounds::{send_part, write_large};
use super::world::{EAST, WEST, World};
use crate::{ErrorKind, Role};

async fn assert_refused(world: &World, site: usize, action: Action, why: &str) {
    let error = world.change(site, action).await.unwrap_err();
    assert!(error.kind == ErrorKind::Refused && error.message.contains(why), "{error}");
}

#[tokio::test]
async fn a_split_brain_changes_nothing_and_the_failback_is_incremental() {
    let mut world = World::simple().await;
    assert_refused(&world, WEST, Action::Promote(Some(1)), "no complete snapshot").await;
    write_large(&world, EAST, "common", 2).await;
    world.round(EAST).await;
    write_large(&world, EAST, "lost", 4).await;
    send_part(&mut world, 1).await;
    assert_refused(&world, WEST, Action::Promote(None), "--force").await;
    world.force(WEST).await;
    write_large(&world, WEST, "new", 0).await;

    for site in [EAST, WEST] {
        let before = world.heads(1 - site).await;
        assert_eq!(world.refusal(site).await, ErrorKind::SplitBrain);
        assert_eq!(world.replicators[1 - site].status().problem.unwrap().kind, ErrorKind::SplitBrain);
        assert_eq!(world.heads(1 - site).await, before);
    }
    let mount = world.mount(EAST);
    assert_refused(&world, EAST, Action::Resync(1), "unmount").await;
    assert_refused(&world, EAST, Action::Demote, "unmount").await;
    drop(mount);
    world.change(EAST, Action::Demote).await.unwrap();
    assert_eq!(world.refusal(WEST).await, ErrorKind::SplitBrain, "a demotion gives up no data");
    world.resync(EAST).await;
    assert!(world.round(WEST).await.bytes < 1_000);

    world.change(WEST, Action::Demote).await.unwrap();
    world.round(WEST).await;
    world.change(EAST, Action::Promote(None)).await.unwrap();
    assert!(world.round(EAST).await.bytes < 1_000);
    assert_refused(&world, WEST, Action::Promote(Some(1)), "out of date").await;
    assert_refused(&world, EAST, Action::Resync(1), "out of date").await;
}

#[tokio::test]
async fn after_an_undone_demotion_the_peer_needs_force() {
    let mut world = World::simple().await;
    world.round(EAST).await;
    write_large(&world, EAST, "last", 4).await;
    world.change(EAST, Action::Demote).await.unwrap();
    send_part(&mut world, 1).await;
    let before = world.state(WEST).await.incoming.unwrap().point;
    world.change(EAST, Action::Promote(Some(1))).await.unwrap();
    send_part(&mut world, 1).await;
    let after = world.state(WEST).await.incoming.unwrap().point;
    assert_eq!((after.id, before.is_final, after.is_final), (before.id, true, false));
}

#[tokio::test]
async fn a_restored_backup_at_either_site_demands_a_resync() {
    for site in [EAST, WEST] {
        let mut world = World::simple().await;
        world.work(EAST, 60).await;
        world.round(EAST).await;
        let mut backup = world.clusters[site].metadata().clone();
        world.work(EAST, 60).await;
        world.round(EAST).await;
        backup.send(None, Command::Restored { epoch: Epoch(1), sessions: Vec::new(), keep_until: Nanos(0) });
        *world.clusters[site].metadata() = backup;
        assert_eq!(world.refusal(EAST).await, ErrorKind::NeedsResync);
        world.resync(WEST).await;
        world.round(EAST).await;
    }
}

#[tokio::test]
async fn long_walks_for_quotas_and_for_a_full_copy_take_several_steps() {
    let mut world = World::new(0, 1, Default::default());
    for site in [EAST, WEST] {
        let mut mount = world.mount(site);
        let dir = mount.create(Ino::ROOT, "home", NewKind::Directory);
        for user in 0..1_100 {
            let dir = mount.create(dir, &format!("{site}-{user}"), NewKind::Directory);
            if user < 40 {
                mount.call(Command::SetQuota { dir, bytes: None, inodes: Some(user) });
            }
        }
        assert!(matches!(
            mount.call(Command::SetQuota { dir, bytes: None, inodes: Some(5) }),
            Reply::Left(1..)
        ));
    }
    world.create().await;
    assert_eq!(world.refusal(EAST).await, ErrorKind::NeedsResync);
    world.resync(WEST).await;
    world.round(EAST).await;

    world.faults.arm(4, true);
    world.change(WEST, Action::Promote(Some(2))).await.unwrap_err();
    world.faults.disarm();
    assert_eq!(world.state(WEST).await.role, Role::Promoting);
    world.replicators[WEST].step().await.unwrap();
    assert_eq!(world.state(WEST).await.role, Role::Primary);
    assert_eq!(world.heads(WEST).await, world.heads(EAST).await);

    // This snapshot has the quotas in their suspended form.
    let (_, to) = world.clusters[WEST].metadata().snapshots(world.volumes[WEST][0]).pop().unwrap();
    assert_eq!(
        world.clusters[WEST].metadata().change(SnapshotChange::Rollback { to, saved_as: "s".into() }),
        Reply::Done
    );
    world.clusters[WEST].metadata().settle();
    assert_eq!(world.heads(WEST).await, world.heads(EAST).await);
    world.check().await;
}

#[tokio::test]
async fn deleting_a_secondary_during_its_first_transfer_leaves_empty_volumes() {
    let mut world = World::simple().await;
    write_large(&world, EAST, "large", 4).await;
    send_part(&mut world, 1).await;
    world.change(WEST, Action::Delete).await.unwrap();
    drop(world.mount(WEST));
    world.clusters[WEST].metadata().settle();
    let volume = world.clusters[WEST].metadata().volume(world.volumes[WEST][0]);
    assert_eq!((volume.inodes, volume.used), (1, 0));
    assert_eq!(world.refusal(EAST).await, ErrorKind::NotFound);
    world.check().await;
}
