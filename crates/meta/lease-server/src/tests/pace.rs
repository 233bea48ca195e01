//! The shares of a volume's limits.

use budget::WHOLE_SHARE;
use meta_client::MetaService;
use namespace::{Demand, LeaseAction, LeaseRequest, LeaseResponse};
use tokio::time::sleep;

use super::{Mount, World, seconds};

/// Reports a mount's demand for bytes, and returns its new share of them.
async fn report(mount: &Mount, wanted: u32, held: Option<u32>) -> u32 {
    let demand = Demand { wanted: [wanted, 0, 0].into(), held: held.map(|held| [held; 3].into()) };
    let (info, action) = (mount.info, LeaseAction::Pace { demand: Some(demand) });
    let request = LeaseRequest { volume: info.volume, session: info.session, generation: 0, action };
    match mount.world.leader().lease(request).await {
        Ok(LeaseResponse::Pace(pace)) if pace.volume.id == info.volume => pace.shares.expect("shares").bytes,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn shares_begin_equal_follow_demand_and_survive_a_leader_change() {
    let world = World::at_level(2);
    let [busy, idle] = world.mounts().await;
    let (mut much, mut little) = (report(&busy, WHOLE_SHARE, None).await, report(&idle, 0, None).await);
    assert_eq!(much, WHOLE_SHARE / 2);
    for _ in 0..3 {
        sleep(seconds(1.0)).await;
        little = report(&idle, 0, Some(little)).await;
        much = report(&busy, WHOLE_SHARE, Some(much)).await;
    }
    assert!(much > WHOLE_SHARE / 100 * 95 && much + little <= WHOLE_SHARE, "{much} and {little}");
    world.change_leader().await;
    assert_eq!(report(&idle, WHOLE_SHARE, Some(little)).await, little, "the other mount still has its share");
}
