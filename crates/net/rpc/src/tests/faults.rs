//! Servers that go and come, peers that freeze, certificates that change.

use std::sync::Arc;

use identity::{Authority, Credentials, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{Cluster, DAY, ECHO, GATED, Service, message, quick, soon, until};
use crate::{CallError, Limits, Link, Rejection, RetryPolicy};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_outlive_their_server() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let mut served = cluster.serve(&service, Limits::default()).await;
    let (address, to) = watch::channel(Some(served.address));
    let link = Link::new(to, Role::Agent, cluster.credentials(Role::Client), Limits::default());
    let mut waiting = Vec::new();
    for round in 1..=5 {
        for number in 0..10u8 {
            waiting.push((
                number,
                tokio::spawn(link.call(message(GATED, &[number]), RetryPolicy::UntilAnswered)),
            ));
        }
        let once = tokio::spawn(link.call(message(GATED, &[]), RetryPolicy::Once));
        let before = service.begun();
        until("all were heard by this server", || service.begun() > before.max(round * 10)).await;
        let ended = served.address;
        served.end().await;
        let once = soon(once).await.unwrap().unwrap_err();
        assert!(matches!(once, CallError::Lost | CallError::NotSent), "{once}");
        served = cluster.serve(&service, Limits::default()).await;
        assert_ne!(served.address, ended);
        address.send_replace(Some(served.address));
    }
    service.gate.add_permits(10_000);
    for (number, answer) in waiting {
        assert_eq!(soon(answer).await.unwrap().unwrap().head, [number]);
    }
    assert!(service.begun() > 55, "nothing was sent again");
}

async fn until_true(value: &mut watch::Receiver<bool>) {
    let _ = value.wait_for(|value| *value).await;
}

/// Passes bytes between clients and a server, until it is frozen: then it keeps the sockets and does nothing.
pub(super) async fn relay(listener: TcpListener, to: std::net::SocketAddr, frozen: watch::Receiver<bool>) {
    loop {
        let client = listener.accept().await.unwrap().0;
        let server = TcpStream::connect(to).await.unwrap();
        let ((client_in, client_out), (server_in, server_out)) = (client.into_split(), server.into_split());
        for (mut from, mut to) in [(client_in, server_out), (server_in, client_out)] {
            let mut frozen = frozen.clone();
            tokio::spawn(async move {
                let mut buf = vec![0; 65536];
                loop {
                    let read = tokio::select! {
                        biased;
                        () = until_true(&mut frozen) => std::future::pending().await,
                        read = from.read(&mut buf) => read.unwrap_or(0),
                    };
                    if read == 0 || to.write_all(&buf[..read]).await.is_err() {
                        return;
                    }
                }
            });
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_peer_is_given_up_on_both_sides() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, quick()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, to) = watch::channel(Some(listener.local_addr().unwrap()));
    let (freeze, frozen) = watch::channel(false);
    let relay = tokio::spawn(relay(listener, served.address, frozen));
    let link = Link::new(to, Role::Agent, cluster.credentials(Role::Client), quick());
    soon(link.call(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
    // An idle connection whose peer lives is kept.
    let mut connected = link.connected();
    connected.borrow_and_update();
    assert!(tokio::time::timeout(quick().silence * 3, connected.changed()).await.is_err());
    assert!(link.heard().unwrap() < quick().silence);

    let once = tokio::spawn(link.call(message(GATED, &[]), RetryPolicy::Once));
    let again = tokio::spawn(link.fetch(message(GATED, &[]), RetryPolicy::UntilAnswered));
    let mut heard =
        tokio::spawn(link.call(message(GATED, &[]), RetryPolicy::WhileHeard(quick().silence / 2)));
    until("all were heard", || service.begun() == 4).await;
    assert!(tokio::time::timeout(quick().silence * 2, &mut heard).await.is_err(), "it is slow, and speaks");
    freeze.send_replace(true);
    assert_eq!(soon(heard).await.unwrap().unwrap_err(), CallError::TimedOut);
    assert_eq!(soon(once).await.unwrap().unwrap_err(), CallError::Lost);
    until("the server gives up both connections", || service.rejected(Rejection::Silent) == 2).await;
    address.send_replace(Some(served.address));
    service.gate.add_permits(4);
    soon(again).await.unwrap().unwrap();
    relay.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_exchanged_under_a_running_server() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let old = cluster.link(served.address, Limits::default());
    soon(old.call(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();

    // This client's certificate is from a new CA, which the server does not trust yet.
    let next = Authority::new(cluster.authority.cluster()).unwrap();
    let both = format!("{}{}", cluster.authority.certificate(), next.certificate());
    let dir = tempfile::tempdir().unwrap();
    next.issue(&cluster.name(Role::Client), DAY).unwrap().save(dir.path()).unwrap();
    std::fs::write(dir.path().join("ca.crt"), &both).unwrap();
    let who: Arc<Credentials> = Credentials::load(dir.path()).unwrap();
    let to = watch::channel(Some(served.address)).1;
    let new = Link::new(to, Role::Agent, who, Limits::default());
    let waits = tokio::spawn(new.call(message(ECHO, &[]), RetryPolicy::UntilAnswered));
    until("it is turned away", || service.rejected(Rejection::ForeignAuthority) > 0).await;
    assert!(!waits.is_finished());

    std::fs::write(cluster.dir.path().join("agent/ca.crt"), &both).unwrap();
    soon(waits).await.unwrap().unwrap();
    soon(old.call(message(ECHO, &[]), RetryPolicy::Once)).await.unwrap();
}
