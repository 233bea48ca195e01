//! Tests with a service that has the latency of another machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use namespace::{Answer, Envelope, Query, Reply};
use types::Ino;

use super::{Hand, ROOT, Slow, VOLUME, arena_of};
use crate::exclusive::{WriteBackClient, WriteBackOptions};
use crate::{MetaFuture, MetaService, Session};

/// The round trip between two machines in a rack, including the service's work.
const ROUND_TRIP: Duration = Duration::from_micros(300);

struct Far {
    near: Arc<Slow>,
    /// The reads in flight, and their highest number so far.
    reads: Arc<AtomicUsize>,
    most: Arc<AtomicUsize>,
    /// The total number of reads.
    count: AtomicUsize,
}

impl MetaService for Far {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.near.call_promised(envelope)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let answer = namespace::query(&self.near.state().rows, &query).expect("sound rows");
        let (reads, most) = (Arc::clone(&self.reads), Arc::clone(&self.most));
        self.count.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            most.fetch_max(reads.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            // Busy-wait, because timers are too coarse for this delay.
            let began = Instant::now();
            while began.elapsed() < ROUND_TRIP {
                tokio::task::yield_now().await;
            }
            reads.fetch_sub(1, Ordering::Relaxed);
            Ok(answer)
        })
    }
}

/// A mount of a volume with 8 directories of 200 files each, with an empty cache.
async fn cold() -> (Arc<Far>, WriteBackClient, Vec<Ino>) {
    let near = Slow::new(1, false, 1 << 40);
    let (reads, most) = (Arc::default(), Arc::default());
    let far = Arc::new(Far { near, reads, most, count: AtomicUsize::new(0) });
    let service: Arc<dyn MetaService> = far.clone();
    let session = Session::open(Arc::clone(&service), VOLUME, 1, 1).await.expect("a session");
    let make = |parent, name: String, kind| namespace::Command::Create {
        parent,
        name: name.into_bytes(),
        kind,
        mode: 0o755,
        umask: 0,
        cred: ROOT,
    };
    let mut dirs = Vec::new();
    for dir in 0..8 {
        let made = session.call(make(Ino::ROOT, format!("d{dir}"), namespace::NewKind::Directory)).await;
        let Ok(Reply::Attr(attr)) = made else { panic!("{made:?}") };
        dirs.push(attr.ino);
        for file in 0..200 {
            let made = session.call(make(attr.ino, format!("f{file}"), namespace::NewKind::File)).await;
            assert!(matches!(made, Ok(Reply::Attr(_))), "{made:?}");
        }
    }
    session.close().await.expect("closed");
    let session = Session::open(service, VOLUME, 1, 1).await.expect("a session");
    let journal = Arc::clone(arena_of(session.info()).journal());
    let clock = Arc::new(Hand(AtomicI64::new(1_000_000_000)));
    let options = WriteBackOptions::default();
    let mount = WriteBackClient::new(Arc::new(session), clock, options, journal).await.expect("a mount");
    far.most.store(0, Ordering::Relaxed);
    far.count.store(0, Ordering::Relaxed);
    (far, mount, dirs)
}

#[tokio::test]
async fn cold_names_do_not_wait_for_each_other() {
    let (far, mount, dirs) = cold().await;
    let mount = &mount;
    let began = Instant::now();
    join_all(dirs.into_iter().map(|parent| async move {
        for file in 0..200 {
            let query = Query::Lookup { volume: VOLUME, parent, name: format!("f{file}").into_bytes() };
            assert!(matches!(mount.read(query).await, Ok(Answer::Attr(_))));
        }
    }))
    .await;
    let took = began.elapsed();
    println!("1,600 cold names by 8 callers: {} us each", took.as_micros() / 1600);
    assert_eq!(far.most.load(Ordering::Relaxed), 8, "all of them read at once");
}

#[tokio::test]
async fn lookups_of_all_names_wait_for_the_service_a_few_times() {
    let (far, mount, dirs) = cold().await;
    for file in 0..200 {
        let name = format!("f{file}").into_bytes();
        let query = Query::Lookup { volume: VOLUME, parent: dirs[0], name };
        assert!(matches!(mount.read(query).await, Ok(Answer::Attr(_))));
    }
    let count = far.count.load(Ordering::Relaxed);
    assert!(count <= 6, "{count} questions for 200 names of one directory");
}

#[tokio::test]
async fn the_same_missing_rows_are_read_once() {
    let (far, mount, dirs) = cold().await;
    let (mount, parent) = (&mount, dirs[0]);
    join_all((0..8).map(|_| async move {
        let query = Query::ReadDir { volume: VOLUME, ino: parent, after: 2, max: 4096, attrs: true };
        match mount.read(query).await {
            Ok(Answer::Entries(entries)) => assert_eq!(entries.len(), 200),
            other => panic!("{other:?}"),
        }
    }))
    .await;
    assert_eq!(far.most.load(Ordering::Relaxed), 1);
}
