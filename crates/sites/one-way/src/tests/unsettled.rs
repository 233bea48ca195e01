//! Queries about a volume whose rows contradict each other for a while. One that reported that would stop the metadata service.

use namespace::replication::Action;
use namespace::{Answer, Command, NewKind, Query, Reply, SnapshotChange};
use site_fixture::Tree;
use types::{Errno, Ino};

use super::seeds;
use super::world::{EAST, WEST, World};

/// Leaves out limits and logged writes. They are read as stored rows, which change in some step of a rollback.
fn files(mut tree: Tree) -> Tree {
    tree.lines.retain(|name, _| name.contains('/'));
    tree.lines.values_mut().for_each(|line| line.truncate(line.find(" logged ").unwrap_or(line.len())));
    tree
}

#[tokio::test]
async fn a_volume_shows_the_target_of_its_rollback_at_every_step() {
    for seed in seeds(2) {
        let mut world = World::new(seed, 1, Default::default());
        world.create().await;
        world.work(EAST, 60).await;
        world.round(EAST).await;
        world.force(WEST).await;
        let expected = files(world.heads(WEST).await.remove(0));
        world.mount(WEST).create(Ino::ROOT, "diverged", NewKind::File);
        world.work(WEST, 60).await;

        let (cluster, volume) = (&world.clusters[WEST], world.volumes[WEST][0]);
        cluster.metadata().settle();
        let (_, to) = cluster.metadata().snapshots(volume).remove(0);
        assert_eq!(
            cluster.metadata().change(SnapshotChange::Rollback { to, saved_as: "s".into() }),
            Reply::Done
        );
        let mut steps = 0;
        while matches!(cluster.metadata().send(None, Command::Reclaim { volume, steps: 1 }), Reply::Left(1..))
        {
            files(Tree::of_head(cluster, volume).await).assert_shows(&expected);
            steps += 1;
        }
        assert!(steps > 1, "the rollback was never seen half done");
    }
}

#[tokio::test]
async fn a_path_in_a_volume_that_is_being_deleted_is_whole_or_stale() {
    let mut world = World::simple().await;
    let ino = world.mount(EAST).create(Ino::ROOT, "dir", NewKind::Directory);
    world.round(EAST).await;
    world.change(WEST, Action::Delete).await.unwrap();

    let (mut metadata, volume) = (world.clusters[WEST].metadata(), world.volumes[WEST][0]);
    assert_eq!(metadata.send(None, Command::DeleteVolume { volume }), Reply::Done);
    let mut answers = Vec::new();
    for _ in 0..100 {
        answers.push(metadata.ask(Query::Path { volume, ino }));
        metadata.send(None, Command::Reclaim { volume, steps: 1 });
    }
    answers.dedup();
    assert_eq!(answers, [Answer::Bytes(b"/dir".into()), Answer::Failed(Errno::ESTALE)]);
}
