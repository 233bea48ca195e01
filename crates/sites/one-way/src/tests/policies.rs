//! The secondary's policies apply to what arrives, and shared data stays shared.

use std::sync::atomic::Ordering::Relaxed;

use namespace::{Answer, Command, ExtentRow, NewKind, PlacementChange, Query, RenameMode, Reply};
use random::content;
use site_fixture::ROOT;
use types::{Ino, PathPolicy, Redundancy};

use super::world::{EAST, WEST, World};

const MIB: usize = 1 << 20;

/// Writes a file at east, in extents of at most 1 MiB.
async fn write(world: &World, dir: Ino, name: &str, bytes: &[u8]) -> Ino {
    let mut mount = world.mount(EAST);
    let ino = mount.create(dir, name, NewKind::File);
    for (extent, at) in bytes.chunks(MIB).zip((0..).step_by(MIB)) {
        mount.write(ino, at, extent, MIB).await;
    }
    ino
}

fn copy(world: &World, from: Ino, dir: Ino, name: &str) -> Ino {
    let mut mount = world.mount(EAST);
    let (to, len) = (mount.create(dir, name, NewKind::File), 8 << 20);
    let reply =
        mount.call(Command::CopyRange { from, from_offset: 0, to, to_offset: 0, len, kill_priv: false });
    assert!(!matches!(reply, Reply::Failed(_)), "{reply:?}");
    to
}

/// The first extent of a file at west.
fn extent(world: &World, ino: Ino) -> ExtentRow {
    let query = Query::Map { volume: world.volumes[WEST][0], ino, start: 0, end: 1, max: 1 };
    let Answer::Map { segments, .. } = world.clusters[WEST].metadata().ask(query) else { panic!("no map") };
    segments[0].data.unwrap().0
}

/// Creates a directory, and gives it a policy at west.
async fn directory_with(world: &mut World, policy: PathPolicy) -> Ino {
    let dir = world.mount(EAST).create(Ino::ROOT, "special", NewKind::Directory);
    world.round(EAST).await;
    let change =
        PlacementChange::SetPathPolicies { volume: world.volumes[WEST][0], policies: vec![(dir, policy)] };
    assert_eq!(world.clusters[WEST].metadata().send(None, Command::Placement(change)), Reply::Done);
    dir
}

fn two_copies() -> PathPolicy {
    PathPolicy { redundancy: Some(Redundancy::copies(2)), ..PathPolicy::INHERIT }
}

#[tokio::test]
async fn copies_are_stored_once_within_a_page_across_pages_and_across_rounds() {
    for len in [20_000, 600_000] {
        let mut world = World::simple().await;
        let original = write(&world, Ino::ROOT, "original", &content(1, len)).await;
        for names in [["a", "b"], ["c", "d"]] {
            for name in names {
                copy(&world, original, Ino::ROOT, name);
            }
            world.replicators[EAST].step().await.unwrap();
            assert_eq!(world.clusters[WEST].disk.fragments(), 1, "files of {len} bytes");
        }
        world.round(EAST).await;
    }
}

#[tokio::test]
async fn nothing_is_shared_below_level_2_with_a_corrupt_extent_or_against_a_path_policy() {
    let mut world = World::simple().await;
    let unshared =
        directory_with(&mut world, PathPolicy { dedupe: Some(false), ..PathPolicy::INHERIT }).await;
    let original = write(&world, Ino::ROOT, "original", &content(1, 20_000)).await;
    world.round(EAST).await;
    let ExtentRow { id, group, layout, .. } = extent(&world, original);

    let ino = copy(&world, original, unshared, "a");
    world.round(EAST).await;
    assert_ne!(extent(&world, ino).id, id);

    let groups = world.clusters[WEST].groups();
    world.clusters[WEST]
        .disk
        .rot(groups.iter().find(|one| one.id == group).unwrap().fragment(id, layout, 0), 5);
    let healthy = copy(&world, original, Ino::ROOT, "b");
    world.replicators[EAST].step().await.unwrap();
    assert_ne!(extent(&world, healthy).id, id);

    for (level, name) in [(2, "c"), (1, "d")] {
        world.clusters[WEST].level.store(level, Relaxed);
        let ino = copy(&world, original, Ino::ROOT, name);
        world.replicators[EAST].step().await.unwrap();
        assert_eq!(extent(&world, ino).id == extent(&world, healthy).id, level == 2);
    }
}

#[tokio::test]
async fn a_file_gets_the_redundancy_of_its_path_whichever_page_brings_its_name() {
    for page_size in [1, 3, 1_024] {
        let mut world = World::simple().await;
        world.clusters[WEST].add_coded_groups();
        let important = directory_with(&mut world, two_copies()).await;
        let new = world.mount(EAST).create(important, "new", NewKind::Directory);
        let outside = write(&world, Ino::ROOT, "outside", &content(1, 20_000)).await;
        let inside = [copy(&world, outside, new, "copy"), write(&world, new, "small", b"data").await];
        world.restart(page_size);
        world.round(EAST).await;
        assert_eq!(extent(&world, outside).codec.label(), None);
        assert_eq!(inside.map(|ino| extent(&world, ino).codec.label()), [two_copies().redundancy; 2]);
        // The volume sets no redundancy, so the file outside may be on these disks too.
        assert!(world.clusters[WEST].shards[..2].iter().all(|disk| disk.fragments() >= 2));
    }
}

#[tokio::test]
async fn only_a_move_to_another_redundancy_has_the_leader_review_the_volume() {
    let mut world = World::simple().await;
    let plain = world.mount(EAST).create(Ino::ROOT, "plain", NewKind::Directory);
    write(&world, Ino::ROOT, "file", b"data").await;
    let important = directory_with(&mut world, two_copies()).await;
    for (parent, new_parent, generation) in [(Ino::ROOT, plain, 1), (plain, important, 2)] {
        let (name, new_name, mode) = ("file".into(), "file".into(), RenameMode::Replace);
        world.mount(EAST).call(Command::Rename {
            parent,
            name,
            new_parent,
            new_name,
            mode,
            pinned: false,
            cred: ROOT,
        });
        world.round(EAST).await;
        let options = world.clusters[WEST].metadata().volume(world.volumes[WEST][0]).options;
        assert_eq!(options.paths.generation, generation);
    }
}
