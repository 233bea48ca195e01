//! Moving to RDMA and back, over a simulated fabric that can fail.

use std::net::IpAddr;
use std::sync::Arc;

use identity::{Credentials, Name, Role};
use parking_lot::Mutex;
use rdma::{Offer, Window};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::{oneshot, watch};

use super::over_rdma::warm_up;
use super::{Cluster, DAY, ECHO, GATED, Served, Service, large, message, soon, until};
use crate::fabric::{Connecting, Fabric};
use crate::{BoxFuture, Fallback, Limits, Link, Reason, RetryPolicy, Transport};

#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum Condition {
    #[default]
    Working,
    /// Connections end with an error, as when the device is removed.
    Removed,
    /// Connections carry nothing, as when a switch drops all RDMA packets.
    Silent,
    ClientLacks(Reason),
    ServerLacks(Reason),
}

/// A fabric in memory.
#[derive(Default)]
pub(super) struct Simulated {
    condition: watch::Sender<Condition>,
    /// The listeners, by the first byte of their tickets.
    listeners: Mutex<Vec<Option<oneshot::Sender<DuplexStream>>>>,
}

impl Simulated {
    pub(super) fn cluster() -> (Cluster, Arc<Simulated>) {
        let fabric = Arc::new(Simulated::default());
        (Cluster { fabric: fabric.clone(), ..Cluster::new() }, fabric)
    }
}

impl Fabric for Simulated {
    fn probe(&self, _: Window) -> BoxFuture<Result<(), Fallback>> {
        Box::pin(std::future::ready(match *self.condition.borrow() {
            Condition::ClientLacks(reason) => Err(Fallback::new(reason, "the client lacks it")),
            _ => Ok(()),
        }))
    }

    fn listen(
        &self,
        _: Window,
        preferred: Option<IpAddr>,
    ) -> BoxFuture<Result<(Offer, Connecting), Fallback>> {
        if let Condition::ServerLacks(reason) = *self.condition.borrow() {
            return Box::pin(async move { Err(Fallback::new(reason, "the server lacks it")) });
        }
        let ((listener, accepted), mut listeners) = (oneshot::channel(), self.listeners.lock());
        let offer =
            Offer { ticket: [listeners.len() as u8; 16], addresses: vec![(preferred.unwrap(), 1).into()] };
        listeners.push(Some(listener));
        let accepting: Connecting = Box::pin(async { Ok(Box::new(accepted.await.unwrap()) as _) });
        Box::pin(async { Ok((offer, accepting)) })
    }

    fn connect(&self, offer: Offer, _: Window) -> Connecting {
        let mut condition = self.condition.subscribe();
        if *condition.borrow() != Condition::Working {
            return Box::pin(async { Err(Fallback::new(Reason::Unreachable, "no route")) });
        }
        let ((client, mut left), (server, mut right)) = (duplex(65536), duplex(65536));
        let _ = self.listeners.lock()[usize::from(offer.ticket[0])].take().unwrap().send(server);
        tokio::spawn(async move {
            let is_silent = tokio::select! {
                biased;
                now = condition.wait_for(|now| *now != Condition::Working) => {
                    now.is_ok_and(|now| *now == Condition::Silent)
                }
                _ = copy_bidirectional(&mut left, &mut right) => false,
            };
            if is_silent {
                std::future::pending::<()>().await;
            }
        });
        Box::pin(async { Ok(Box::new(client) as _) })
    }
}

struct Bench {
    cluster: Cluster,
    fabric: Arc<Simulated>,
    service: Arc<Service>,
    served: Served,
    link: Arc<Link>,
}

impl Bench {
    async fn new() -> Bench {
        let ((cluster, fabric), service) = (Simulated::cluster(), Service::new());
        let served = cluster.serve(&service, Limits::default()).await;
        let link = cluster.link(served.address, Limits::default());
        Bench { cluster, fabric, service, served, link }
    }

    fn sent(&self) -> [u64; 2] {
        self.link.state().traffic.map(|traffic| traffic.sent)
    }

    async fn until_reason(&self, reason: Reason) -> String {
        let found = Mutex::new(None);
        until(reason.as_str(), || {
            let mut found = found.lock();
            *found = self.link.state().fallback.filter(|fallback| fallback.reason == reason);
            found.is_some()
        })
        .await;
        found.into_inner().unwrap().why
    }
}

/// Fails the fabric while calls of every policy are in flight, and repairs it.
async fn calls_survive(failure: Condition) {
    let bench = Bench::new().await;
    warm_up(&bench.link).await;
    let (mut connected, [tcp, rdma]) = (bench.link.connected(), bench.sent());
    connected.borrow_and_update();
    let silence = Limits::default().silence;
    let policies = [
        RetryPolicy::UntilAnswered,
        RetryPolicy::WhileHeard(silence),
        RetryPolicy::Once,
        RetryPolicy::Within(DAY),
    ];
    let calls =
        policies.into_iter().flat_map(|repeat| [(message(GATED, b"x"), repeat), (large(GATED), repeat)]);
    let calls: Vec<_> = calls.map(|(call, repeat)| tokio::spawn(bench.link.call(call, repeat))).collect();
    until("all have arrived", || bench.service.begun() == 8).await;
    let half = 2 * ((1 << 20) + 1);
    assert_eq!(bench.sent(), [tcp + half, rdma + half]);

    bench.fabric.condition.send_replace(failure);
    until("the calls that used RDMA have arrived again", || bench.service.begun() == 12).await;
    let state = bench.link.state();
    assert_eq!(state.transport, Some(Transport::Tcp));
    assert!(matches!(state.fallback.unwrap().reason, Reason::Lost | Reason::Unreachable));
    bench.service.gate.add_permits(12);
    for call in calls {
        soon(call).await.unwrap().unwrap();
    }
    assert_eq!(bench.sent(), [tcp + 2 * half, rdma + half]);
    assert!(!connected.has_changed().unwrap(), "the link lost its connection");
    assert!(bench.service.counts.lock().rejected.is_empty());

    bench.fabric.condition.send_replace(Condition::Working);
    warm_up(&bench.link).await;
    assert_eq!(bench.link.state().fallback, None);
    assert!(crate::transports().fallbacks >= 2);
}

#[tokio::test]
async fn no_call_fails_when_the_device_is_removed() {
    calls_survive(Condition::Removed).await;
}

#[tokio::test]
async fn no_call_fails_when_the_fabric_falls_silent() {
    calls_survive(Condition::Silent).await;
}

#[tokio::test]
async fn a_link_reports_why_it_uses_tcp() {
    for (condition, reason, why) in [
        (Condition::ClientLacks(Reason::NoLibraries), Reason::NoLibraries, "the client lacks it"),
        (
            Condition::ServerLacks(Reason::NoMemory),
            Reason::Peer,
            "the peer cannot use RDMA: the server lacks it",
        ),
        (Condition::Removed, Reason::Unreachable, "no route"),
    ] {
        let bench = Bench::new().await;
        bench.fabric.condition.send_replace(condition);
        soon(bench.link.call(message(ECHO, b"x"), RetryPolicy::UntilAnswered)).await.unwrap();
        assert_eq!(bench.until_reason(reason).await, why);
        soon(bench.link.call(message(ECHO, b"x"), RetryPolicy::UntilAnswered)).await.unwrap();
        assert_eq!(bench.sent(), [2, 0]);
    }
}

#[tokio::test]
async fn a_link_that_carries_only_raft_and_heartbeats_asks_for_no_rdma() {
    let bench = Bench::new().await;
    for repeat in [RetryPolicy::Once, RetryPolicy::Within(DAY)].repeat(10) {
        soon(bench.link.call(message(ECHO, b"x"), repeat)).await.unwrap();
    }
    bench.until_reason(Reason::NotNeeded).await;
    assert!(bench.fabric.listeners.lock().is_empty());
    let is_listed =
        || crate::transports().links.iter().any(|link| link.address == Some(bench.served.address));
    assert!(is_listed());
    assert_eq!(bench.link.state().node.as_deref(), Some("node1"));
    drop(bench.link);
    assert!(!is_listed());
}

#[tokio::test]
async fn rdma_ends_with_its_tcp_connection() {
    let bench = Bench::new().await;
    warm_up(&bench.link).await;
    assert_eq!(bench.fabric.condition.receiver_count(), 2);
    bench.served.end().await;
    until("both ends have closed RDMA", || bench.fabric.condition.receiver_count() == 0).await;
    until("the link is down", || bench.link.state().transport.is_none()).await;
}

#[tokio::test]
async fn an_offer_is_only_for_the_identity_that_requested_it() {
    let bench = Bench::new().await;
    let dir = bench.cluster.dir.path().join(Role::Client.as_str());
    let other = Name { node: "node2".into(), ..bench.cluster.name(Role::Client) };
    let other_dir = dir.with_file_name("other");
    std::fs::create_dir(&other_dir).unwrap();
    bench.cluster.authority.issue(&other, DAY).unwrap().save(&other_dir).unwrap();
    let peer = |who| crate::peer::Peer {
        to: watch::channel(None).1,
        seek: None,
        role: Role::Agent,
        who,
        limits: Limits::default(),
        fabric: bench.fabric.clone(),
    };
    let owner = peer(Credentials::load(&dir).unwrap());
    let mut tcp = soon(owner.connect(bench.served.address)).await.unwrap();
    for (number, user, is_served) in
        [(0, &peer(Credentials::load(&other_dir).unwrap()), false), (1, &owner, true)]
    {
        tcp.writer.message(crate::frame::What::RdmaRequest, number, None, &message(1, &[])).await.unwrap();
        until("it listens", || bench.fabric.listeners.lock().len() as u64 > number).await;
        let offer = Offer { ticket: [number as u8; 16], addresses: Vec::new() };
        let stream = bench.fabric.connect(offer, Window::Small).await.unwrap();
        assert_eq!(soon(user.greet(async { Ok(stream) })).await.is_ok(), is_served);
    }
}
