//! Replaced workers, copied clusters, restored metadata, and plans whose volumes change.

use std::time::Duration;

use namespace::backup_plans::Action;
use namespace::{Command, NewKind};
use types::Ino;

use super::world::{World, options};
use super::writer::{Stepped, Writer};
use crate::{ErrorKind, Warning};

/// A world with one backup and a change since, which keeps only the newest backup.
async fn before_second_backup() -> World {
    let mut world = World::simple().await;
    world.writer.kept = 1;
    world.create_file("old", 1, 100).await;
    world.back_up().await;
    world.create_file("new", 1, 100).await;
    world.next_hour().await;
    world
}

#[tokio::test]
async fn a_replaced_worker_does_no_harm_wherever_it_was_paused() {
    let (mut start, mut fenced) = (before_second_backup().await, 0);
    start.writer.tuning.checkpoint_interval = Duration::ZERO;
    for polls in 0.. {
        let mut world = start.fork().await;
        let (old, series) = (world.writer.successor().await, world.writer.plan().series);
        let mut paused = Stepped::new(old.round());
        if paused.advance(polls).await {
            break;
        }
        let newest = world.back_up().await.name;
        let result = paused.finish().await;
        fenced += u32::from(result.is_err_and(|error| error.kind == ErrorKind::Fenced));
        assert_eq!(world.writer.plan().series, series, "after {polls} polls");
        let taken = world.back_up().await;
        assert!(taken.manifest.full == 1 && taken.manifest.number > newest.id.number, "after {polls} polls");
        world.check().await;
        world.check_leaks().await;
    }
    assert!(fenced > 10, "only {fenced} workers were fenced");
}

#[tokio::test]
async fn a_copied_cluster_leaves_no_broken_backup_wherever_it_was_paused() {
    let (start, mut withdrawn) = (before_second_backup().await, 0);
    for (polls, kept) in (0..).flat_map(|polls| [(polls, 1), (polls, 3)]) {
        let mut world = start.fork().await;
        let twin = world.writer.twin().await;
        let mut paused = Stepped::new(twin.round());
        if paused.advance(polls).await {
            break;
        }
        world.writer.kept = kept;
        let (own, listed) = (world.back_up().await.name, world.listed().await);
        let was_publishing = twin.is_publishing();
        let foreign = paused.finish().await.unwrap().name;
        assert_ne!(own.id.series, foreign.id.series, "after {polls} polls");
        withdrawn += u32::from(was_publishing && foreign.id.number == 1);
        world.check().await;
        let now = world.listed().await;
        assert!(now.contains(&foreign) && now.len() <= listed.len() + 1, "after {polls} polls");
    }
    assert!(withdrawn > 0, "no manifest was withdrawn");
}

#[tokio::test]
async fn restored_metadata_starts_a_new_series_and_deletes_nothing() {
    // The metadata is saved at each step of a backup, also after the row has named the manifest.
    let start = before_second_backup().await;
    for (polls, later_backups) in (0..).flat_map(|polls| [(polls, 0), (polls, 1)]) {
        let mut world = start.fork().await;
        let writer = Writer { kept: 1 + later_backups, ..world.writer.clone() };
        let mut round = Stepped::new(writer.round());
        if round.advance(polls).await {
            break;
        }
        let saved = writer.twin().await;
        let series = round.finish().await.unwrap().manifest.series;
        world.writer = writer;
        for _ in 0..later_backups {
            world.back_up().await;
        }
        let listed = world.listed().await;
        world.writer = Writer { kept: 9, ..saved };
        let taken = world.back_up().await;
        assert!(taken.manifest.series != series || later_backups == 0, "after {polls} polls");
        assert_eq!(taken.warnings == [Warning::ForeignWriter(series)], taken.manifest.series != series);
        let now = world.listed().await;
        assert!(listed.iter().all(|name| now.contains(name)), "after {polls} polls");
        world.check().await;
    }
}

#[tokio::test]
async fn a_series_that_is_deleted_during_a_backup_keeps_no_broken_one() {
    let start = before_second_backup().await;
    for polls in 0.. {
        let mut world = start.fork().await;
        let (writer, series) = (world.writer.clone(), world.listed().await[0].id.series);
        let mut paused = Stepped::new(writer.take());
        if paused.advance(polls).await {
            break;
        }
        world.silence();
        assert!(writer.successor().await.upkeep().delete_series(series).await.unwrap().is_gone);
        _ = paused.finish().await;
        assert_ne!(world.back_up().await.manifest.series, series, "after {polls} polls");
        world.check().await;
    }
}

#[tokio::test]
async fn an_added_volume_joins_the_series_and_a_deleted_one_keeps_its_backups() {
    let mut world = before_second_backup().await;
    let first = world.back_up().await.manifest;
    let added = world.writer.cluster.create_volume("added", options(true));
    world.volumes.insert(0, added);
    world.mount().create(Ino::ROOT, "dir", NewKind::Directory);
    world.writer.change(Action::Set(world.volumes.clone()));
    let both = world.back_up().await;
    assert_eq!((both.manifest.series, both.manifest.full), (first.series, 1));
    assert_eq!(both.manifest.volumes[1].root, first.volumes[0].root);
    world.check().await;

    world.writer.cluster.metadata().send(None, Command::DeleteVolume { volume: world.volumes.remove(0) });
    let after = world.back_up().await;
    assert_eq!(after.warnings, [Warning::LastBackupKept("added".into(), both.name.id)]);
    assert_eq!((after.manifest.series, after.uploaded_bytes), (first.series, 0));
    for _ in 0..4 {
        assert_eq!(world.back_up().await.warnings, []);
    }
    let listed = world.listed().await;
    assert!(listed.contains(&both.name) && !listed.contains(&after.name), "{listed:?}");
    world.check().await;
}
