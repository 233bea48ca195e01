//! Extra lanes under a backlog, the shares of disks, and batches of small frames.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use device::IoBuf;
use tokio::io::{AsyncWrite, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::fallback::Simulated;
use super::over_rdma::warm_up;
use super::{Cluster, ECHO, GATED, Service, message, soon, until};
use crate::frame::What;
use crate::liveness::Liveness;
use crate::wire::{Reader, Writer};
use crate::{CallError, ExtraLanes, Limits, Link, Message, Rejection, RetryPolicy, Share, Transport};

type Call = JoinHandle<Result<Message, CallError>>;

const MIB: usize = 1 << 20;

fn with_extra(count: usize) -> Limits {
    Limits { extra_lanes: ExtraLanes::at_most(count), ..Limits::default() }
}

/// Starts a call that waits at the gate and claims an answer of `bytes`.
fn gated(link: &Link, bytes: usize, share: Option<&Arc<Share>>) -> Call {
    tokio::spawn(link.transfer(message(GATED, b"x"), RetryPolicy::UntilAnswered, bytes, share.cloned()))
}

/// Adds large calls until `is_enough`, each after the one before it has arrived.
async fn load_until(link: &Link, service: &Service, is_enough: impl Fn(usize) -> bool) -> Vec<Call> {
    let mut calls = Vec::new();
    while !is_enough(calls.len()) {
        assert!(calls.len() < 250, "only {} connections", link.connections());
        let begun = service.begun();
        calls.push(gated(link, MIB, None));
        until("the call has arrived", || service.begun() > begun).await;
        // Later calls leave more time for a handshake.
        tokio::time::sleep(Duration::from_millis(calls.len() as u64 / 4)).await;
    }
    calls
}

async fn answer_all(service: &Service, calls: Vec<Call>) {
    service.gate.add_permits(10_000);
    for call in calls {
        soon(call).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn lanes_open_only_under_a_backlog_up_to_the_limit_and_close_when_idle() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let link = cluster.link(served.address, with_extra(3));
    for _ in 0..20 {
        soon(link.transfer(message(ECHO, &[]), RetryPolicy::UntilAnswered, MIB, None)).await.unwrap();
    }
    soon(link.meet()).await.unwrap();
    assert_eq!(link.connections(), 2, "one call at a time is no backlog");

    let link =
        cluster.link(served.address, Limits { idle: Some(Duration::from_millis(300)), ..with_extra(3) });
    let mut calls = load_until(&link, &service, |_| link.connections() == 5).await;
    calls.extend(load_until(&link, &service, |count| count == 20).await);
    assert!(link.connections() <= 5);
    let sent = calls.len() as u64;
    answer_all(&service, calls).await;
    until("only the small lane is left", || link.connections() == 1).await;
    assert_eq!(link.state().traffic[Transport::Tcp as usize].received, sent, "closed lanes still count");
}

#[tokio::test]
async fn a_single_burst_spreads_over_several_lanes() {
    let cluster = Cluster::new();
    // On a busy machine, the handshakes can take longer than the calls wait.
    for _ in 0..20 {
        let service = Service::new();
        let served = cluster.serve(&service, Limits::default()).await;
        let link = cluster.link(served.address, with_extra(3));
        let calls: Vec<Call> = (0..16).map(|_| gated(&link, MIB, None)).collect();
        until("all calls have arrived", || service.begun() == 16).await;
        let connections = link.connections();
        answer_all(&service, calls).await;
        if connections == 5 {
            return;
        }
    }
    panic!("no burst opened all lanes");
}

#[tokio::test]
async fn a_refused_extra_lane_fails_no_call() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits { connections: 2, ..Limits::default() }).await;
    let link = cluster.link(served.address, with_extra(8));
    soon(link.meet()).await.unwrap();
    let mut calls = load_until(&link, &service, |_| service.rejected(Rejection::TooMany) > 0).await;
    calls.extend(load_until(&link, &service, |count| count == 10).await);
    assert_eq!(link.connections(), 2);
    answer_all(&service, calls).await;
}

#[tokio::test]
async fn the_calls_of_a_lost_extra_lane_move_to_the_first() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, server) = (listener.local_addr().unwrap(), served.address);
    let (opened, mut relays) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        loop {
            let mut client = listener.accept().await.unwrap().0;
            let _ = opened.send(tokio::spawn(async move {
                let _ = copy_bidirectional(&mut client, &mut TcpStream::connect(server).await.unwrap()).await;
            }));
        }
    });
    let link = cluster.link(address, with_extra(1));
    soon(link.meet()).await.unwrap();
    let mut calls = load_until(&link, &service, |_| link.connections() == 3).await;
    calls.extend(load_until(&link, &service, |count| count == 2).await);
    let [_, _, extra] = [(); 3].map(|()| relays.try_recv().unwrap());
    extra.abort();
    until("its calls are sent again", || service.begun() >= calls.len() + 2).await;
    answer_all(&service, calls).await;
}

#[tokio::test]
async fn extra_lanes_use_rdma_if_the_first_does() {
    let ((cluster, _fabric), service) = (Simulated::cluster(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let link = cluster.link(served.address, with_extra(2));
    warm_up(&link).await;
    let over_tcp = link.state().traffic[Transport::Tcp as usize];
    // The second extra lane opens only after the first has been given calls.
    let calls = load_until(&link, &service, |_| link.connections() == 4).await;
    answer_all(&service, calls).await;
    assert_eq!(link.state().traffic[Transport::Tcp as usize], over_tcp);
}

#[tokio::test]
async fn a_slow_disk_holds_only_its_share_even_after_its_callers_have_gone() {
    for (bytes, admitted) in [(4096, Share::CALLS), (MIB, Share::BYTES / MIB)] {
        let (cluster, service) = (Cluster::new(), Service::new());
        let served = cluster.serve(&service, Limits::default()).await;
        let link = cluster.link(served.address, Limits::default());
        let [slow, other] = [(); 2].map(|()| Arc::new(Share::default()));
        let call_other =
            || link.transfer(message(ECHO, &[]), RetryPolicy::UntilAnswered, bytes, Some(other.clone()));

        let first: Vec<_> = (0..500).map(|_| gated(&link, bytes, Some(&slow))).collect();
        until("the share is full", || service.begun() >= admitted).await;
        soon(call_other()).await.unwrap();
        assert_eq!(service.begun(), admitted + 1);

        first.iter().for_each(JoinHandle::abort);
        let second: Vec<_> = (0..10).map(|_| gated(&link, bytes, Some(&slow))).collect();
        for _ in 0..2 {
            soon(call_other()).await.unwrap();
        }
        assert_eq!(service.begun(), admitted + 3, "the server still works on the abandoned calls");
        if bytes == MIB {
            let small =
                link.transfer(message(ECHO, &[]), RetryPolicy::UntilAnswered, 4096, Some(slow.clone()));
            soon(small).await.expect("a small call does not wait for bytes");
        }
        answer_all(&service, second).await;
    }
}

#[tokio::test]
async fn a_lost_connection_frees_the_share_of_abandoned_calls() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits::default()).await;
    let (link, share) = (cluster.link(served.address, Limits::default()), Arc::new(Share::default()));
    let calls: Vec<_> = (0..Share::CALLS).map(|_| gated(&link, 0, Some(&share))).collect();
    until("the share is full", || service.begun() == Share::CALLS).await;
    for call in calls {
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
    }
    served.end().await;
    soon(share.admit(budget::NO_VOLUME, 0)).await;
}

#[tokio::test]
async fn a_volume_leaves_a_fifth_of_a_share_and_of_a_connection_to_the_others() {
    for (share, calls) in [(Some(Arc::new(Share::default())), Share::CALLS), (None, Limits::default().calls)]
    {
        let (cluster, service) = (Cluster::new(), Service::new());
        let served = cluster.serve(&service, Limits::default()).await;
        let link = cluster.link(served.address, Limits::default());
        let echo = || link.transfer(message(ECHO, &[]), RetryPolicy::UntilAnswered, 0, share.clone());
        soon(budget::with_volume(types::VolumeId(2), echo)).await.unwrap();
        let before = service.begun();
        let flood = || (0..2 * calls).map(|_| gated(&link, 0, share.as_ref())).collect();
        let _flood: Vec<_> = budget::with_volume(types::VolumeId(1), flood);
        until("the flood has its share", || service.begun() >= before + calls - calls / 5).await;
        soon(budget::with_volume(types::VolumeId(2), echo)).await.unwrap();
    }
}

#[tokio::test]
async fn calls_that_are_not_polled_keep_nothing_of_a_share() {
    for bytes in [4096, MIB] {
        let (cluster, service) = (Cluster::new(), Service::new());
        let served = cluster.serve(&service, Limits::default()).await;
        let (link, share) = (cluster.link(served.address, Limits::default()), Arc::new(Share::default()));
        let call =
            || link.transfer(message(ECHO, &[]), RetryPolicy::UntilAnswered, bytes, Some(share.clone()));
        let mut neglected: Vec<_> = (0..3 * Share::CALLS).map(|_| call()).collect();
        // Polled outside the test's task, whose budget would end the polls early.
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut cx = Context::from_waker(std::task::Waker::noop());
                assert!(neglected.iter_mut().all(|call| call.as_mut().poll(&mut cx).is_pending()));
            });
        });
        soon(call()).await.unwrap();
        for call in neglected {
            soon(call).await.unwrap();
        }
    }
}

/// Records each write.
#[derive(Default)]
struct Writes(Vec<Vec<u8>>);

impl AsyncWrite for Writes {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).take(300_000).collect();
        let written = bytes.len();
        self.0.push(bytes);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test]
async fn small_frames_share_writes_and_a_cut_frame_delivers_nothing() {
    let sizes = [vec![4096; 32], vec![MIB, 0, 4096]].concat();
    let mut writes = Writes::default();
    let mut writer = Writer::new(&mut writes);
    for (number, bytes) in sizes.iter().enumerate() {
        let bulk = vec![IoBuf::from_bytes(&vec![number as u8; *bytes])];
        writer
            .push(What::Answer, number as u64, None, &Message { bulk, ..Message::default() })
            .await
            .unwrap();
    }
    writer.flush().await.unwrap();
    assert_eq!(writes.0.len(), 2 + 4 + 1);

    let (stream, pulse) = (writes.0.concat(), Liveness::default());
    let mut reader = Reader::new(&stream[..stream.len() - 1], &pulse, super::PATIENCE);
    for (number, bytes) in sizes.iter().enumerate() {
        let begun = reader.begin().await.unwrap();
        assert_eq!(begun.header.call, number as u64);
        let bulk = reader.finish(begun).await.ok().map(|message| message.bulk);
        let received = bulk.map(|bulk| bulk.first().map_or(Vec::new(), |buf| buf.to_vec()));
        assert!(received == (number + 1 < sizes.len()).then(|| vec![number as u8; *bytes]), "frame {number}");
    }
}
