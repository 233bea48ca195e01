//! Tests fetched rows that arrive after the mount has changed them and evicted its newer version.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use budget::Budget;
use namespace::{Answer, Command, DirEntry, Envelope, NewKind, Query, Reply, SetAttr};
use tokio::sync::watch;
use types::Ino;

use super::{Hand, ROOT, Slow, VOLUME, arena_of};
use crate::exclusive::{WriteBackClient, WriteBackOptions};
use crate::{MetaFuture, MetaService, Session};

/// The memory budget of the metadata cache.
const BUDGET: u64 = 32 << 20;

/// A service that applies commands, and returns multi-row answers, only while the test allows it.
struct Gated {
    near: Arc<Slow>,
    commands: watch::Sender<bool>,
    answers: watch::Sender<bool>,
    /// The number of answers that were read but are being held back.
    held: Arc<AtomicUsize>,
}

impl MetaService for Gated {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let (near, mut open) = (Arc::clone(&self.near), self.commands.subscribe());
        Box::pin(async move {
            drop(open.wait_for(|open| *open).await);
            near.call_promised(envelope).await
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let answer = namespace::query(&self.near.state().rows, &query).expect("sound rows");
        let is_held = match &query {
            Query::Rows { .. } => true,
            Query::RowsAt { keys } => keys.len() > 1,
            _ => false,
        };
        let (held, mut open) = (Arc::clone(&self.held), self.answers.subscribe());
        Box::pin(async move {
            if is_held {
                held.fetch_add(1, Ordering::Relaxed);
                drop(open.wait_for(|open| *open).await);
                held.fetch_sub(1, Ordering::Relaxed);
            }
            Ok(answer)
        })
    }
}

struct Mounted {
    service: Arc<Gated>,
    mount: WriteBackClient,
    budget: Arc<Budget>,
}

fn make(name: String) -> Command {
    let name = name.into_bytes();
    Command::Create { parent: Ino::ROOT, name, kind: NewKind::File, mode: 0o644, umask: 0, cred: ROOT }
}

impl Mounted {
    /// A mount with an empty cache, of a volume with this many files.
    async fn new(files: usize) -> Mounted {
        let (near, held) = (Slow::new(1, false, 1 << 40), Arc::default());
        let (commands, answers) = (watch::Sender::new(true), watch::Sender::new(true));
        let service = Arc::new(Gated { near, commands, answers, held });
        let meta: Arc<dyn MetaService> = service.clone();
        let session = Session::open(Arc::clone(&meta), VOLUME, 1, 1).await.expect("a session");
        for file in 0..files {
            assert!(matches!(session.call(make(format!("old{file}"))).await, Ok(Reply::Attr(_))));
        }
        session.close().await.expect("closed");
        let session = Session::open(meta, VOLUME, 1, 1).await.expect("a session");
        let journal = Arc::clone(arena_of(session.info()).journal());
        let clock = Arc::new(Hand(AtomicI64::new(1_000_000_000)));
        let budget = Budget::new(BUDGET, 0);
        let options = WriteBackOptions { budget: Arc::clone(&budget) };
        let mount = WriteBackClient::new(Arc::new(session), clock, options, journal).await.expect("a mount");
        Mounted { service, mount, budget }
    }

    async fn list(&self, attrs: bool) -> Vec<DirEntry> {
        let query = Query::ReadDir { volume: VOLUME, ino: Ino::ROOT, after: 2, max: 8000, attrs };
        match self.mount.read(query).await {
            Ok(Answer::Entries(entries)) => entries,
            other => panic!("{other:?}"),
        }
    }

    /// Lists the root directory. Between the service's read of the rows and their arrival, `meanwhile` runs
    /// and becomes durable, and the cache is emptied.
    async fn list_while(&self, attrs: bool, meanwhile: impl Future<Output = ()>) -> Vec<DirEntry> {
        self.service.answers.send_replace(false);
        let others = async {
            while self.service.held.load(Ordering::Relaxed) == 0 {
                tokio::task::yield_now().await;
            }
            meanwhile.await;
            assert_eq!(self.mount.sync().await, Ok(()));
            let mut greedy = self.budget.join();
            greedy.hold(2 * BUDGET);
            self.mount.trim().await;
            assert!(self.mount.state.lock().await.cache.group(Ino::ROOT, 0).is_none(), "it is not forgotten");
            drop(greedy);
            self.service.answers.send_replace(true);
        };
        tokio::join!(self.list(attrs), others).0
    }
}

/// The names are created before the listing begins, but reach the service only after it has read the rows.
#[tokio::test]
async fn a_listing_that_was_read_too_early_lacks_no_name() {
    // More entries than one fetch returns, so that part of the directory is not cached when the names are
    // created.
    let mounted = Mounted::new(1400).await;
    mounted.service.commands.send_replace(false);
    for n in 0..40 {
        assert!(matches!(mounted.mount.call(make(format!("new{n}"))).await, Ok(Reply::Attr(_))));
    }
    let applied = async {
        mounted.service.commands.send_replace(true);
    };
    assert_eq!(mounted.list_while(false, applied).await.len(), 1440);
    assert_eq!(mounted.list(false).await.len(), 1440);
}

/// The attributes change between the service's read and the arrival of its answer.
#[tokio::test]
async fn attributes_that_were_read_too_early_are_not_kept() {
    let mounted = Mounted::new(10).await;
    let ino = mounted.list(false).await[3].ino;
    let chmod = async {
        let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
        let command = Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: ROOT };
        assert!(matches!(mounted.mount.call(command).await, Ok(Reply::Attr(_))));
    };
    assert_eq!(mounted.list_while(true, chmod).await.len(), 10);
    match mounted.mount.read(Query::GetAttr { volume: VOLUME, ino }).await {
        Ok(Answer::Attr(attr)) => assert_eq!(attr.mode, 0o600),
        other => panic!("{other:?}"),
    }
}
