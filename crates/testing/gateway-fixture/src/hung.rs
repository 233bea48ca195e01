//! A mount that hangs while it holds leases.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meta_client::SharedSession;
use namespace::{GATEWAY_INCARNATION, Lease, LeaseAction, LeaseRequest, LeaseResponse};
use types::Ino;

use crate::Fixture;

impl Fixture {
    /// Leases inodes of the first volume to a session that never answers a recall. The service ends them after 10 s or more.
    pub async fn lease_to_hung_mount(&self, inos: &[Ino], lease: Lease) {
        let (service, volume) = (&self.cluster.service, self.cluster.volumes[0].1);
        let node = self.others.fetch_add(1, Ordering::Relaxed);
        let hung = SharedSession::open(Arc::clone(service), volume, node, GATEWAY_INCARNATION).await;
        let session = hung.expect("a session").session().info().session;
        let ask = |action| service.lease(LeaseRequest { volume, session, generation: 1, action });
        let Ok(LeaseResponse::Reset { leader, .. }) = ask(LeaseAction::Poll { after: 0, waits: false }).await
        else {
            panic!("the service grants no leases")
        };
        assert_eq!(ask(LeaseAction::Join { leader }).await, Ok(LeaseResponse::Done));
        for ino in inos {
            let granted = ask(LeaseAction::Acquire { inos: vec![*ino], lease, for_pages: true }).await;
            assert!(
                matches!(&granted, Ok(LeaseResponse::Granted { inos, .. }) if inos == &[*ino]),
                "{granted:?}"
            );
        }
    }
}
