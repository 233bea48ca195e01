//! What a manifest records about its volumes, and a volume that allows no snapshot.

use namespace::backup_plans::Action;
use namespace::{Command, NewKind, PlacementChange, Reply};
use types::{Ino, PathPolicy};

use super::world::{World, options};
use crate::{ErrorKind, restore};

#[tokio::test]
async fn a_manifest_has_the_path_policies() {
    let mut world = World::simple().await;
    assert!(world.back_up().await.manifest.volumes[0].path_policies.is_empty());
    let dir = world.mount().create(Ino::ROOT, "special", NewKind::Directory);
    let policies = vec![(dir, PathPolicy { dedupe: Some(true), ..PathPolicy::INHERIT })];
    let change = PlacementChange::SetPathPolicies { volume: world.volumes[0], policies };
    assert_eq!(world.writer.cluster.metadata().send(None, Command::Placement(change)), Reply::Done);
    assert_eq!(world.back_up().await.manifest.volumes[0].path_policies, ["/special: dedupe true"]);
}

#[tokio::test]
async fn a_manifest_identifies_its_volumes() {
    let mut world = World::simple().await;
    let ids = crate::volume_ids(&world.back_up().await.manifest);
    assert_eq!(ids.first(), Some(&world.volumes[0]));
}

#[tokio::test]
async fn a_manifest_tells_that_the_mounts_were_not_flushed() {
    // This metadata service has no lease server, so no mount responds.
    let mut world = World::simple().await;
    assert!(world.back_up().await.manifest.is_unflushed);
}

#[tokio::test]
async fn a_backup_says_why_it_waits_for_a_volume_that_is_being_filled() {
    let world = World::simple().await;
    let cluster = &world.writer.cluster;
    let volume = cluster.create_volume(&restore::temporary_name(1), options(false));
    restore::prepare(&**cluster, 1, volume, "incoming").await.unwrap();
    world.writer.change(Action::Set(vec![world.volumes[0], volume]));
    let error = world.writer.take().await.unwrap_err();
    assert!(error.kind == ErrorKind::Unavailable && error.to_string().contains("never pause"), "{error}");
}
