//! The connection for large calls exists only while it is in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use identity::{Authority, Role};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{Cluster, ECHO, GATED, Service, large, message, soon, until};
use crate::{CallError, Limits, Link, RetryPolicy};

#[tokio::test]
async fn the_large_connection_opens_for_a_call_outlasts_it_and_closes_alone() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (relay, server) = (listener.local_addr().unwrap(), served.address);
    let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let counted = Arc::clone(&counts);
    tokio::spawn(async move {
        loop {
            let (mut client, counted) = (listener.accept().await.unwrap().0, Arc::clone(&counted));
            counted[0].fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let mut server = TcpStream::connect(server).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
                counted[1].fetch_add(1, Ordering::Relaxed);
            });
        }
    });
    let opened_and_closed = || counts.each_ref().map(|count| count.load(Ordering::Relaxed));

    let idle = Duration::from_millis(20);
    let limits = Limits { idle: Some(idle), ..Limits::default() };
    let (_addresses, among) = watch::channel(vec![relay]);
    let link = Link::among(among, Role::Agent, cluster.credentials(Role::Client), limits);
    soon(link.call(message(ECHO, &[]), RetryPolicy::Once)).await.unwrap();
    assert_eq!(opened_and_closed(), [1, 0]);
    for round in 1..=2 {
        let call = tokio::spawn(link.call(large(GATED), RetryPolicy::Once));
        until("the call has arrived", || service.begun() == 1 + round).await;
        tokio::time::sleep(idle * 5).await;
        service.gate.add_permits(1);
        soon(call).await.unwrap().expect("a slow call keeps its connection");
        until("it is closed", || opened_and_closed() == [1 + round, round]).await;
    }
    assert!(*link.connected().borrow());
}

#[tokio::test]
async fn a_peer_that_accepts_no_new_connection_does_not_keep_large_calls_waiting() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let link = || cluster.link(served.address, Limits::default());
    let (on_demand, always) =
        (link(), cluster.link(served.address, Limits { idle: None, ..Limits::default() }));
    soon(on_demand.meet()).await.unwrap();
    soon(always.call(large(ECHO), RetryPolicy::UntilAnswered)).await.unwrap();

    let other = Authority::new(cluster.authority.cluster()).unwrap();
    other
        .issue(&cluster.name(Role::Agent), super::DAY)
        .unwrap()
        .save(&cluster.dir.path().join("agent"))
        .unwrap();
    soon(async {
        while link().meet().await.is_ok() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    let answer = soon(on_demand.call(large(ECHO), RetryPolicy::WhileHeard(Duration::from_secs(2)))).await;
    assert_eq!(answer.unwrap_err(), CallError::TimedOut);
    soon(always.call(large(ECHO), RetryPolicy::UntilAnswered)).await.unwrap();
}
