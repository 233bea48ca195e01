//! The lease of an exclusive mount on its volume.

use leases::{EXCLUSIVE_TERM, SERVICE_TERM};

use super::*;

/// An exclusive session under a leader that is older than any lease.
async fn mounted() -> (Arc<World>, SessionInfo) {
    let world = World::at_level(2);
    sleep(2 * SERVICE_TERM).await;
    let (volume, node) = (world.volume, 1);
    world.replicas.order(Command::RegisterNode { node, incarnation: 1 });
    let Answer::NextSession(session) = world.replicas.ask(&Query::NextSession { volume }) else {
        panic!("no number")
    };
    let open = Command::OpenNumbered { volume, node, incarnation: 1, session, nonce: 1 };
    let Reply::Session(info) = world.replicas.order(open) else { panic!("no session") };
    (world, info)
}

async fn ask(world: &World, info: SessionInfo, action: LeaseAction) -> LeaseResponse {
    let request = LeaseRequest { volume: info.volume, session: info.session, generation: 0, action };
    world.leader().lease(request).await.expect("an answer")
}

async fn poll(world: &World, info: SessionInfo) -> LeaseResponse {
    ask(world, info, LeaseAction::AwaitFlush { flushed: 0, waits: false }).await
}

fn fence(world: &World, SessionInfo { volume, session, .. }: SessionInfo) -> MetaFuture<Reply> {
    world.leader().call(Envelope { slot: None, command: Command::FenceSession { volume, session } })
}

fn is_open(world: &World, info: SessionInfo) -> bool {
    world.replicas.ask(&namespace::row_of_session(&info)) != Answer::Rows(Vec::new())
}

#[tokio::test(start_paused = true)]
async fn an_exclusive_session_is_closed_only_after_its_lease_under_any_leader() {
    for changes_leader in [false, true] {
        let (world, info) = mounted().await;
        assert_eq!(poll(&world, info).await, LeaseResponse::Done);
        let renewed = Instant::now();
        if changes_leader {
            world.change_leader().await;
        }
        // Its caller goes away.
        assert!(tokio::time::timeout(seconds(1.0), fence(&world, info)).await.is_err());
        tokio::time::sleep_until(renewed + EXCLUSIVE_TERM + seconds(1.5)).await;
        assert!(is_open(&world, info), "the mount's kernel may still answer from its caches");
        assert_eq!(poll(&world, info).await, LeaseResponse::Fenced, "a revoked lease is not renewed");
        sleep(seconds(2.5)).await;
        assert!(!is_open(&world, info));
    }
}

#[tokio::test(start_paused = true)]
async fn a_fence_waits_neither_for_a_released_lease_nor_for_an_expired_one() {
    for releases in [false, true] {
        let (world, info) = mounted().await;
        poll(&world, info).await;
        match releases {
            true => _ = ask(&world, info, LeaseAction::Release(Vec::new())).await,
            false => sleep(SERVICE_TERM).await,
        }
        let fenced = tokio::time::timeout(seconds(0.1), fence(&world, info)).await;
        assert_eq!((fenced, is_open(&world, info)), (Ok(Ok(Reply::Done)), false));
    }
}
