//! The flush of shared mounts before a snapshot.

use meta_client::MetaService;
use namespace::{Flushed, Lease, LeaseAction, LeaseRequest, LeaseResponse, WHOLE_VOLUME};
use tokio::time::{Instant, sleep};
use types::SessionId;

use super::{FILE, Health, NEIGHBOR, OTHER, World, seconds};

pub(super) async fn flush(world: &World) -> Flushed {
    let request = LeaseRequest {
        volume: world.volume,
        session: SessionId(0),
        generation: 0,
        action: LeaseAction::FlushMounts,
    };
    match world.leader().lease(request).await {
        Ok(LeaseResponse::Flushed(flushed)) => flushed,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_leaves_all_read_leases_alone() {
    let world = World::at_level(2);
    let [reader, writer, third] = world.mounts().await;
    reader.lease(OTHER, Lease::Read).await;
    writer.lease(FILE, Lease::Write).await;
    assert_eq!(flush(&world).await, Flushed::All);
    third.change(NEIGHBOR).await;
    sleep(seconds(15.0)).await;
    assert_eq!(reader.state().recalled, []);
    let recalled = Vec::from_iter(writer.state().recalled.iter().map(|recall| (recall.ino, recall.keeps)));
    assert_eq!(recalled, [(WHOLE_VOLUME, Lease::Read)]);
    assert!(writer.relies_on_leases() && world.leader().late_holders().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_neither_fences_a_sick_writer_nor_lets_it_block_other_files() {
    for health in [Health::Away, Health::Stuck] {
        let world = World::at_level(2);
        let [writer, other] = world.mounts().await;
        writer.lease(FILE, Lease::Write).await;
        writer.set(health);
        let beside = async {
            sleep(seconds(3.0)).await;
            other.change(NEIGHBOR).await
        };
        assert_eq!(tokio::join!(flush(&world), beside), (Flushed::Unresponsive, seconds(0.0)));
        let began = Instant::now();
        assert_eq!((flush(&world).await, began.elapsed()), (Flushed::Unresponsive, seconds(0.0)));
        writer.set(Health::Well);
        sleep(seconds(3.0)).await;
        assert!(writer.is_open());
        assert_eq!(flush(&world).await, Flushed::All);
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_refused_while_a_flush_still_makes_progress() {
    let world = World::at_level(2);
    let [writer, _] = world.mounts().await;
    writer.lease(FILE, Lease::Write).await;
    writer.set(Health::Stuck);
    let progress = async {
        sleep(seconds(6.0)).await;
        writer.commit_data().await;
    };
    assert_eq!(tokio::join!(flush(&world), progress).0, Flushed::Late);
}
