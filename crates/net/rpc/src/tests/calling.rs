//! Calls and responses in normal operation and under overload.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use device::IoBuf;
use identity::Role;
use tokio::sync::watch;

use super::over_rdma::plain;
use super::{Cluster, ECHO, GATED, LARGE, REFUSED, Service, large, message, soon, until};
use crate::{
    BULK_MAX, CallError, HEAD_MAX, Limits, Link, Message, Refused, RefusedCode, RetryPolicy, TooLarge,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_come_in_any_order() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let link = cluster.ready_link(served.address, Limits::default()).await;
    let mut waiting = Vec::new();
    for number in 0..50u8 {
        waiting.push(tokio::spawn(link.call(message(GATED, &[number]), plain())));
    }
    until("all were heard", || service.begun() == 50).await;
    for number in 0..50u8 {
        let answer = soon(link.call(message(ECHO, &[number]), plain())).await.unwrap();
        assert_eq!(answer.head, [number], "it does not wait for the older ones");
    }
    service.gate.add_permits(50);
    for (number, answer) in waiting.into_iter().enumerate() {
        assert_eq!(soon(answer).await.unwrap().unwrap().head, [number as u8]);
    }
    let peers = service.counts.lock().peers.clone();
    assert_eq!(peers.into_keys().collect::<Vec<_>>(), [cluster.name(Role::Client)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_message_arrives_whole_in_one_aligned_buffer() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits { bytes: 1, bytes_of_all: 1, ..Limits::default() }).await;
    let link = cluster.ready_link(served.address, Limits::default()).await;
    let byte = |at: usize| (at * 7 % 251) as u8;
    let head: Vec<u8> = (0..HEAD_MAX).map(byte).collect();
    let bulk: Vec<u8> = (0..BULK_MAX).map(byte).collect();
    let (front, back) = bulk.split_at(12288);
    let call = Message {
        kind: ECHO,
        head: head.clone(),
        bulk: vec![IoBuf::from_bytes(front), IoBuf::from_bytes(back)],
    };
    let answer = soon(link.call(call, plain())).await.unwrap();
    assert!(answer.head == head && answer.bulk.len() == 1 && answer.bulk[0][..] == bulk[..]);
    assert_eq!(answer.bulk[0].as_ptr().addr() % 4096, 0);

    let got = soon(link.call(message(ECHO, &vec![0; HEAD_MAX + 1]), plain())).await.unwrap_err();
    assert_eq!(got, CallError::TooLarge(TooLarge { head: HEAD_MAX + 1, bulk: 0 }));
}

#[tokio::test]
async fn a_refusal_is_told() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let link = cluster.ready_link(served.address, Limits::default()).await;
    let got = soon(link.call(message(REFUSED, &[]), RetryPolicy::UntilAnswered)).await.unwrap_err();
    assert_eq!(got, CallError::Refused(Refused { code: RefusedCode::Busy, why: "ask later".into() }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_call_passes_large_ones_that_wait() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let limits = Limits { bytes: 8 << 20, bytes_of_all: 8 << 20, ..Limits::default() };
    let served = cluster.serve(&service, limits).await;
    let link = cluster.ready_link(served.address, Limits::default()).await;
    let waiting: Vec<_> =
        (0..20).map(|_| tokio::spawn(link.call(large(GATED), RetryPolicy::UntilAnswered))).collect();
    // Six calls fit into the three quarters of the memory that large messages may use.
    until("its memory is full", || service.begun() == 6).await;
    for number in 0..20 {
        soon(link.call(message(ECHO, &[0; 4096]), plain())).await.unwrap();
        assert_eq!(service.begun(), 6 + number + 1, "no large one was taken meanwhile");
    }
    service.gate.add_permits(20);
    for answer in waiting {
        soon(answer).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_takes_no_more_calls_than_its_limit_and_loses_none() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits { calls: 3, ..super::quick() }).await;
    let link = cluster.ready_link(served.address, super::quick()).await;
    let waiting: Vec<_> = (0..30).map(|_| tokio::spawn(link.call(message(GATED, &[]), plain()))).collect();
    until("three run", || service.begun() == 3).await;
    // Wait past the keepalive timeout: under backpressure, neither side may consider the other dead.
    let mut connected = link.connected();
    assert!(*connected.borrow_and_update());
    let lost = tokio::time::timeout(super::quick().silence * 3, connected.changed()).await;
    assert!(lost.is_err(), "the connection was given up");
    service.gate.add_permits(30);
    for answer in waiting {
        soon(answer).await.unwrap().unwrap();
    }
    let counts = service.counts.lock();
    assert_eq!((counts.begun, counts.running_most), (30, 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_answers_do_not_hold_up_small_ones() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let link = cluster.ready_link(served.address, Limits::default()).await;
    let ends = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for kind in [vec![LARGE; 100], vec![ECHO; 1]].concat() {
        let (answer, ends) = (link.call(message(kind, &[]), plain()), ends.clone());
        tasks.push(tokio::spawn(async move {
            soon(answer).await.unwrap();
            ends.lock().push(kind);
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }
    let place = ends.lock().iter().position(|kind| *kind == ECHO).unwrap();
    assert!(place < 60, "the small answer was number {place} of 101");
}

/// Polls on this thread, which has no runtime.
fn wait<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(value) => return value,
            Poll::Pending => std::thread::park(),
        }
    }
}

#[test]
fn threads_without_a_runtime_can_call() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = runtime.block_on(cluster.serve(&service, Limits::default()));
    let link = runtime.block_on(async { cluster.link(served.address, Limits::default()) });
    assert_eq!(wait(link.call(message(ECHO, b"x"), RetryPolicy::UntilAnswered)).unwrap().head, b"x");
    let within = RetryPolicy::Within(Duration::from_millis(50));
    assert_eq!(wait(link.call(message(GATED, b"x"), within)).unwrap_err(), CallError::TimedOut);
    let left = link.call(message(GATED, b"x"), RetryPolicy::UntilAnswered);
    let ending = std::thread::spawn(move || wait(left));
    while service.begun() < 3 {
        std::thread::yield_now();
    }
    drop(runtime);
    assert_eq!(ending.join().unwrap().unwrap_err(), CallError::Lost);
    assert_eq!(wait(link.call(message(ECHO, b"x"), within)).unwrap_err(), CallError::NotSent);
}

#[tokio::test]
async fn a_link_without_an_address_waits_for_one() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let (address, to) = watch::channel(None);
    let link = Link::new(to, Role::Agent, cluster.credentials(Role::Client), Limits::default());
    let once = soon(link.call(message(ECHO, &[]), RetryPolicy::Once)).await;
    assert_eq!(once.unwrap_err(), CallError::NotSent);
    assert_eq!(link.heard(), None);
    let waits = tokio::spawn(link.call(message(ECHO, &[]), RetryPolicy::UntilAnswered));
    let served = cluster.serve(&service, Limits::default()).await;
    address.send_replace(Some(served.address));
    soon(waits).await.unwrap().unwrap();
    assert!(link.heard().is_some() && *link.connected().borrow());
    let left = link.call(message(GATED, &[]), RetryPolicy::UntilAnswered);
    let left = tokio::spawn(left);
    until("it was heard", || service.begun() == 2).await;
    drop(link);
    assert_eq!(soon(left).await.unwrap().unwrap_err(), CallError::Lost, "a link ends with its last owner");
}
