//! Requests that wait for a hung mount, and the calls of their connection that they hold. Time is paused.

use std::sync::Arc;
use std::time::Duration;

use lease_server::{LeaseServer, WAITERS_PER_NODE};
use meta_client::memory::MemoryService;
use meta_client::protocol::{Request, Response};
use meta_client::{MetaService, SharedSession};
use namespace::{
    Command, InodeUse, Lease, LeaseAction, LeaseRequest, LeaseResponse, PlacementChange, Query, SessionInfo,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::Ino;

use super::{MetaRpcService, ask, client, file, slotted};

const MOMENT: Duration = Duration::from_millis(100);

fn lease(info: SessionInfo, action: LeaseAction) -> LeaseRequest {
    LeaseRequest { volume: info.volume, session: info.session, generation: 1, action }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_waiters_hold_few_calls_and_the_newest_keep_theirs() {
    let service = Arc::new(MemoryService::new());
    service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    let (volume, leases) = (service.create_volume("v", 1 << 30), LeaseServer::start(service));
    let mut sessions = Vec::new();
    for node in 1..=3 {
        let session = SharedSession::open(leases.clone(), volume, node, 1).await.expect("a session");
        sessions.push(session.session().info());
    }
    let [hung, crowded, quiet] = sessions[..] else { unreachable!() };
    let polled = leases.lease(lease(hung, LeaseAction::Poll { after: 0, waits: false })).await;
    let Ok(LeaseResponse::Reset { leader, .. }) = polled else { panic!("{polled:?}") };
    let acquire = LeaseAction::Acquire { inos: vec![Ino::ROOT], lease: Lease::Write, for_pages: true };
    for action in [LeaseAction::Join { leader }, acquire] {
        leases.lease(lease(hung, action)).await.expect("a response");
    }

    let (served, query) =
        (MetaRpcService::new(leases.clone(), || None), Query::GetAttr { volume, ino: Ino::ROOT });
    let send = |calls: &mut JoinSet<Response>, info: SessionInfo, kind: usize| {
        let make_way = LeaseAction::MakeWay { uses: vec![InodeUse::read(Ino::ROOT)], waits: true };
        let request = match kind % 4 {
            0 => Request::Read(query.clone()),
            1 => Request::Lease(lease(info, LeaseAction::Read { query: query.clone(), is_leased: false })),
            2 => Request::Lease(lease(info, make_way)),
            _ => slotted(info, 1, file("f")),
        };
        let served = served.clone();
        calls.spawn(async move { ask(&served, client(info.node), request).await });
    };
    let (mut kept, mut crowd) = (JoinSet::new(), JoinSet::new());
    send(&mut kept, quiet, 0);
    sleep(MOMENT).await;
    (0..1_000).for_each(|kind| send(&mut crowd, crowded, kind));
    sleep(MOMENT).await;
    send(&mut kept, crowded, 0);
    while let Ok(Some(response)) = timeout(MOMENT, crowd.join_next()).await {
        assert!(matches!(response, Ok(Response::Later(_))), "{response:?}");
    }
    assert_eq!(crowd.len(), WAITERS_PER_NODE - 1);
    assert!(kept.try_join_next().is_none());

    let close = Command::CloseSession { volume, session: hung.session };
    leases.call(namespace::Envelope { slot: None, command: close }).await.expect("a reply");
    assert!(kept.join_all().await.iter().all(|response| matches!(response, Response::Answer(_))));
}
