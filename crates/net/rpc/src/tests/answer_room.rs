//! Handlers that reserve the room for their answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use device::IoBuf;
use identity::{Name, Role};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::{Cluster, ECHO, GATED, LARGE, message, soon, until};
use crate::{BoxFuture, Limits, Message, Refused, RetryPolicy, Serve, with_answer_room};

const MIB: usize = 1 << 20;

/// Each answer has 1 MiB, and a disk of four buffers produces it. `GATED` is for a disk that never responds.
struct Disk {
    buffers: Semaphore,
    produced: AtomicUsize,
    stuck: AtomicUsize,
    /// `ECHO` keeps the memory of its call until this is closed.
    gate: Semaphore,
    echoes: AtomicUsize,
}

impl Serve for Arc<Disk> {
    fn call(&self, _: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let disk = Arc::clone(self);
        Box::pin(async move {
            if call.kind == ECHO {
                disk.echoes.fetch_add(1, SeqCst);
                let _ = disk.gate.acquire().await;
                return Ok(Message::default());
            }
            let read = async {
                if call.kind == GATED {
                    disk.stuck.fetch_add(1, SeqCst);
                    std::future::pending::<()>().await;
                }
                let buffer = disk.buffers.acquire().await;
                disk.produced.fetch_add(1, SeqCst);
                (buffer, IoBuf::zeroed(MIB))
            };
            let (_buffer, bytes) = with_answer_room(MIB, read).await;
            Ok(Message { bulk: vec![bytes], ..Message::default() })
        })
    }
}

async fn start(cluster: &Cluster, limits: Limits) -> (Arc<Disk>, std::net::SocketAddr) {
    let (produced, stuck, echoes) = Default::default();
    let disk =
        Arc::new(Disk { buffers: Semaphore::new(4), produced, stuck, gate: Semaphore::new(0), echoes });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(crate::serve(listener, cluster.credentials(Role::Agent), limits, Arc::new(disk.clone())));
    (disk, address)
}

#[tokio::test]
async fn answers_are_not_produced_beyond_the_room_for_them() {
    // Large messages get three quarters. One call fills the room of its connection, and then that of all connections.
    let small_room = 4 * MIB;
    let of_connection = Limits { bytes: small_room, ..Limits::default() };
    let of_all = Limits { bytes_of_all: small_room, ..Limits::default() };
    for (limits, expected) in [(of_connection, 0), (of_all, 4)] {
        let cluster = Cluster::new();
        let (disk, address) = start(&cluster, limits).await;
        let link = cluster.link(address, Limits::default());
        let filler = tokio::spawn(link.call(message(ECHO, &vec![0; 3 * MIB]), RetryPolicy::UntilAnswered));
        until("the room is full", || disk.echoes.load(SeqCst) == 1).await;
        let reads: Vec<_> = (0..20)
            .map(|_| tokio::spawn(link.fetch(message(LARGE, &[]), RetryPolicy::UntilAnswered)))
            .collect();
        let behind = tokio::spawn(link.fetch(message(ECHO, &[]), RetryPolicy::UntilAnswered));
        until("all have arrived", || disk.echoes.load(SeqCst) == 2).await;
        assert_eq!(disk.produced.load(SeqCst), expected);
        disk.gate.close();
        for call in reads.into_iter().chain([filler, behind]) {
            soon(call).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn work_that_never_ends_keeps_no_room_from_other_answers() {
    let cluster = Cluster::new();
    let (disk, address) =
        start(&cluster, Limits { bytes: 4 * MIB, bytes_of_all: 4 * MIB, ..Limits::default() }).await;
    let link = cluster.link(address, Limits::default());
    for _ in 0..6 {
        tokio::spawn(link.fetch(message(GATED, &[]), RetryPolicy::UntilAnswered));
    }
    until("the room is taken", || disk.stuck.load(SeqCst) >= 3).await;
    soon(link.fetch(message(LARGE, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
}
