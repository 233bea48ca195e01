//! A replica of partition 0 that reads partition 1 from the servers `dead` and `far`, of which only the second answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use meta_client::MetaService;
use meta_raft::{Group, PeerFuture, Peers, Unreachable};
use namespace::{
    Answer, BucketChange, Command, Cred, Envelope, PartitionChange, PlacementChange, Query, Reply, RowsError,
};
use remote::{Channel, ServerCall};
use rpc::CallError;
use tempfile::TempDir;
use types::Nanos;

use super::messages::{End, Part, Request};
use super::places::Transport;
use super::{Answers, Frozen, Need};
use crate::scheduled::Positions;
use crate::{Options, Replica};

struct Nobody;

impl Peers for Nobody {
    fn call(&self, _: &str, _: Vec<u8>) -> PeerFuture {
        Box::pin(async { Err(Unreachable("no replica is there".into())) })
    }
}

struct Cluster {
    main: Arc<Replica>,
    far: Arc<Replica>,
    answers: Arc<Answers>,
    is_cut: Arc<AtomicBool>,
    calls: Arc<AtomicUsize>,
    _data: [TempDir; 2],
}

fn open(data: &TempDir, address: &str) -> Arc<Replica> {
    let options = Options {
        log_bytes: 4 << 20,
        segment_bytes: 256 << 10,
        reserve_bytes: 1 << 20,
        read_only_below: 1 << 20,
        ..Options::default()
    };
    Replica::create(data.path(), &options).unwrap();
    let group =
        Group { peers: Arc::new(Nobody), address: address.into(), others: Vec::new(), may_begin: true };
    Arc::new(Replica::open(data.path(), options, group).unwrap())
}

async fn run(replica: &Replica, command: Command) -> Reply {
    replica.leads().await.unwrap().call(Envelope { slot: None, command }).await.unwrap()
}

async fn change(replica: &Replica, change: PlacementChange) {
    assert_eq!(run(replica, Command::Placement(change)).await, Reply::Done);
}

async fn make(replica: &Replica, name: &str) {
    let (name, cred) = (name.as_bytes().to_vec(), Cred { uid: 0, gid: 0 });
    let made =
        run(replica, Command::CreateVolume { name, limit: 1 << 30, hash_key: [1; 16], mode: 0o755, cred })
            .await;
    assert!(matches!(made, Reply::Volume(_)), "{made:?}");
}

async fn collect(rows: Frozen) -> Result<Vec<(Vec<u8>, Vec<u8>)>, RowsError> {
    tokio::task::spawn_blocking(move || rows.collect()).await.unwrap()
}

impl Cluster {
    /// Partition 0 has the volume `near`, and partition 1 has `a` to `e`. Each row is a part of its own.
    async fn new(expiry: Duration) -> Cluster {
        let data = [TempDir::new().unwrap(), TempDir::new().unwrap()];
        let (main, far) = (open(&data[0], "main"), open(&data[1], "far"));
        for replica in [&main, &far] {
            change(replica, PlacementChange::RaiseLevel { level: 1 }).await;
            change(replica, PlacementChange::RaiseLevel { level: 2 }).await;
        }
        make(&main, "near").await;
        change(&main, PlacementChange::Partitions(PartitionChange::Request(2))).await;
        change(&main, PlacementChange::Partitions(PartitionChange::Use(2))).await;
        let first = main.partitions().unwrap().first;
        change(&far, PlacementChange::Partitions(PartitionChange::Begin { own: 1, first })).await;
        for name in ["a", "b", "c", "d", "e"] {
            make(&far, name).await;
        }
        let mut answers = Answers::default();
        (answers.expiry, answers.part_bytes) = (expiry, 8);
        let cluster = Cluster {
            main,
            far,
            answers: Arc::new(answers),
            is_cut: Arc::default(),
            calls: Arc::default(),
            _data: data,
        };
        cluster.main.sources().connect(cluster.transport(), "main", false);
        cluster.main.sources().place(1, 1, vec!["dead".into(), "far".into()]);
        cluster
    }

    fn transport(&self) -> Transport {
        let (far, answers) = (Arc::downgrade(&self.far), Arc::clone(&self.answers));
        let (is_cut, calls) = (Arc::clone(&self.is_cut), Arc::clone(&self.calls));
        Box::new(move |address, call, _| {
            calls.fetch_add(1, Ordering::Relaxed);
            let is_reached = address == "far" && !is_cut.load(Ordering::Relaxed);
            let answer = is_reached.then(|| answers.answer(far.upgrade(), call));
            Box::pin(async move { answer.ok_or(CallError::NotSent)?.await.map_err(CallError::Refused) })
        })
    }

    /// The names of the listed volumes, and the unread partitions.
    fn listed(&self) -> (String, Vec<u8>) {
        let (volumes, listed) = self.main.unconfirmed().known_volumes().unwrap();
        let names: Vec<_> = volumes.iter().map(|volume| String::from_utf8_lossy(&volume.name)).collect();
        (names.join(" "), listed.partitions())
    }

    /// A part of a Freeze stream, or `None` if the request is refused.
    async fn ask(&self, request: Request) -> Option<Part> {
        let channel = Channel::Server { call: ServerCall::Freeze, generation: 0 };
        let call = remote::PartitionCall { partition: 1, channel, body: request.to_bytes() };
        let answer = self.answers.answer(Some(Arc::clone(&self.far)), call).await.ok()?;
        Some(Part::parse(&answer).unwrap())
    }

    async fn open_stream(&self) -> u64 {
        self.ask(Request::Open { need: Need::LED, subject: Vec::new() }).await.unwrap().stream
    }

    async fn until_no_stream_is_open(&self) {
        let closed = async {
            while self.answers.count() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), closed).await.expect("the streams end");
    }
}

const NEVER: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn a_remote_partition_has_the_same_rows_and_answers_as_a_local_one() {
    let cluster = Cluster::new(NEVER).await;
    let (source, need) = (cluster.main.source(1), Need::index(cluster.far.visible()));
    let peeked = source.peek(need, &Query::Volumes).await.unwrap();
    assert_eq!((Some(peeked.value), peeked.index >= need.index), (cluster.far.peek(&Query::Volumes), true));

    let (frozen, local) = (source.freeze(need).await.unwrap(), super::freeze(&cluster.far).unwrap());
    make(&cluster.far, "later").await;
    assert_eq!(frozen.index, local.index);
    let rows = collect(frozen.value).await.unwrap();
    assert!(rows.len() > 10);
    assert_eq!(rows, collect(local.value).await.unwrap());

    let behind = source.peek(Need::index(u64::MAX), &Query::Volumes).await.unwrap_err();
    assert!(behind.partition == 1 && behind.why.contains("not up to date"), "{behind}");
    cluster.until_no_stream_is_open().await;
}

#[tokio::test]
async fn changed_rows_arrive_with_an_index_that_covers_them() {
    let cluster = Cluster::new(NEVER).await;
    let source = cluster.main.source(1);
    assert!(source.changed_since(Need::LED, 1).await.unwrap().is_none(), "there was no cut");
    run(&cluster.far, Command::Placement(PlacementChange::Bucket(BucketChange::Cut))).await;
    make(&cluster.far, "later").await;
    let (made, mut all) = (cluster.far.visible(), Vec::new());
    for changes in [source.changed_since(Need::LED, 1).await.unwrap(), super::changed_since(&cluster.far, 1)]
    {
        let visit = move || {
            let mut rows = Vec::new();
            assert!(changes.unwrap().visit(&mut |index, batch| {
                rows.extend(batch);
                index >= made
            }));
            rows
        };
        all.push(tokio::task::spawn_blocking(visit).await.unwrap());
    }
    assert!(!all[0].is_empty());
    assert_eq!(all[0], all[1]);
}

#[tokio::test]
async fn a_broken_stream_fails_the_backup() {
    let cluster = Cluster::new(NEVER).await;
    let service = cluster.main.unconfirmed();
    assert!(service.backup([7; 16], Nanos(5)).is_err(), "it would lack partition 1");
    for is_cut in [false, true] {
        let backup = service.backup_of_all(&[], [7; 16], Nanos(5)).await.unwrap();
        cluster.is_cut.store(is_cut, Ordering::Relaxed);
        let written = tokio::task::spawn_blocking(move || backup.write(&mut |_| Ok(()))).await.unwrap();
        let error = written.err().map(|error| format!("{:#}", anyhow::Error::new(error)));
        assert_eq!(
            error.as_ref().map(|why| why.contains("partition 1: far does not answer")),
            is_cut.then_some(true),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn a_stream_ends_when_it_is_dropped_or_a_part_is_repeated_or_its_replica_stops() {
    let cluster = Cluster::new(NEVER).await;
    let frozen = cluster.main.source(1).freeze(Need::LED).await.unwrap();
    assert_eq!(cluster.answers.count(), 1);
    drop(frozen);
    cluster.until_no_stream_is_open().await;

    let stream = cluster.open_stream().await;
    assert_eq!(cluster.ask(Request::Next { stream, number: 1 }).await.map(|part| part.end), Some(End::More));
    assert_eq!(cluster.ask(Request::Next { stream, number: 1 }).await, None);
    assert_eq!(cluster.ask(Request::Next { stream, number: 2 }).await, None);

    let frozen = cluster.main.source(1).freeze(Need::LED).await.unwrap();
    cluster.far.close().await;
    cluster.until_no_stream_is_open().await;
    assert!(collect(frozen.value).await.is_err());
}

#[tokio::test]
async fn a_stream_that_is_not_read_expires_and_then_fails() {
    let cluster = Cluster::new(Duration::from_millis(300)).await;
    let frozen = cluster.main.source(1).freeze(Need::LED).await.unwrap();
    cluster.until_no_stream_is_open().await;
    let error = collect(frozen.value).await.unwrap_err();
    assert!(error.0.contains("expired"), "{error}");
}

#[tokio::test]
async fn an_unread_partition_is_named_and_keeps_its_last_known_volumes() {
    let cluster = Cluster::new(NEVER).await;
    let (source, service) = (cluster.main.source(1), cluster.main.unconfirmed());
    assert_eq!(cluster.listed(), ("near".into(), vec![1]));
    assert!(service.volumes().is_err());
    source.refresh().await;
    assert_eq!(cluster.listed(), ("a b c d e near".into(), vec![]));

    let volumes = service.volumes().unwrap();
    run(&cluster.far, Command::DeleteVolume { volume: volumes[0].id }).await;
    make(&cluster.far, "f").await;
    source.refresh().await;
    let live = service.volumes().unwrap().into_iter().filter(|volume| !volume.is_deleted());
    assert_eq!(live.map(|volume| volume.name).collect::<Vec<_>>().concat(), b"bcdefnear");

    let positions = Positions::of(&cluster.main, &[]).await.unwrap();
    let (known, _) = cluster.listed();
    cluster.is_cut.store(true, Ordering::Relaxed);
    source.refresh().await;
    assert_eq!(cluster.listed(), (known.clone(), vec![]), "an election is no outage");
    cluster.main.sources().cache.outdate(1);
    assert_eq!(cluster.listed(), (known, vec![1]));
    assert!(service.volumes().is_err() && !positions.are_current(&cluster.main).await);

    let calls = cluster.calls.load(Ordering::Relaxed);
    let named = |name: &str| Query::VolumeByName { name: name.into() };
    assert!(matches!(source.peek_stale(&named("b")).await, Some(Answer::Volume(_))));
    assert_eq!(source.peek_stale(&named("other")).await, None, "it may exist");
    let mut encrypted = volumes[1].clone();
    encrypted.options.set("encryption", "aes-256-gcm").unwrap();
    assert!(service.wrapped_keys(&encrypted).await.is_err());
    assert_eq!(cluster.calls.load(Ordering::Relaxed), calls, "nobody waits for servers that are silent");

    cluster.is_cut.store(false, Ordering::Relaxed);
    source.refresh().await;
    assert!(service.volumes().is_ok() && service.wrapped_keys(&encrypted).await.is_ok());
}

#[tokio::test]
async fn a_change_in_a_remote_partition_outdates_a_backup() {
    let cluster = Cluster::new(NEVER).await;
    let positions = Positions::of(&cluster.main, &[]).await.unwrap();
    assert!(positions.are_current(&cluster.main).await);
    make(&cluster.far, "later").await;
    assert!(!positions.are_current(&cluster.main).await);
}
