//! Tests commands and queries on a file that overlapping unpredicted commands keep blocked.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use budget::Budget;
use namespace::{Answer, Command, Envelope, NewKind, Query, Reply, SetAttr};
use tokio::sync::Semaphore;
use types::Ino;

use super::{Hand, ROOT, Slow, VOLUME, arena_of, turns};
use crate::exclusive::call::BLOCKED_WAITS_MAX;
use crate::exclusive::{WriteBackClient, WriteBackOptions};
use crate::{MetaFuture, MetaService, Session};

/// Enough turns for every task to do all that it can.
const SETTLED: u64 = 500;

/// A service that applies one batch of commands for each permit.
struct Stepped {
    near: Arc<Slow>,
    permits: Arc<Semaphore>,
}

impl MetaService for Stepped {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let (near, permits) = (Arc::clone(&self.near), Arc::clone(&self.permits));
        Box::pin(async move {
            permits.acquire().await.expect("never closed").forget();
            near.call_promised(envelope).await
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.near.read(query)
    }
}

/// Runs `victim` on a file whose next rewrite always begins before the last one has ended, and returns its result.
async fn while_blocked<F>(victim: impl FnOnce(Arc<WriteBackClient>, Ino) -> F) -> F::Output
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(100));
    let service = Arc::new(Stepped { near: Slow::new(1, false, 1 << 40), permits: Arc::clone(&permits) });
    let session = Session::open(service, VOLUME, 1, 1).await.expect("a session");
    let journal = Arc::clone(arena_of(session.info()).journal());
    let (clock, options) =
        (Arc::new(Hand(AtomicI64::new(1))), WriteBackOptions { budget: Budget::alone(1 << 20) });
    let mount =
        Arc::new(WriteBackClient::new(Arc::new(session), clock, options, journal).await.expect("a mount"));
    let create = Command::Create {
        parent: Ino::ROOT,
        name: b"f".to_vec(),
        kind: NewKind::File,
        mode: 0o644,
        umask: 0,
        cred: ROOT,
    };
    let Ok(Reply::Attr(file)) = mount.call(create).await else { panic!("no file") };
    assert_eq!(mount.sync().await, Ok(()));
    permits.forget_permits(usize::MAX);

    let begin_rewrite = async || {
        let rewrite =
            Command::Rewrite { ino: file.ino, from: Vec::new(), extents: Vec::new(), to: Vec::new() };
        let mount = Arc::clone(&mount);
        tokio::spawn(async move { mount.call(rewrite).await });
        turns(SETTLED).await;
    };
    begin_rewrite().await;
    let victim = tokio::spawn(victim(Arc::clone(&mount), file.ino));
    turns(SETTLED).await;
    for ended in 0..2 * BLOCKED_WAITS_MAX {
        if victim.is_finished() {
            assert!(ended >= BLOCKED_WAITS_MAX, "the file was not blocked after {ended} rewrites");
            return victim.await.expect("no panic");
        }
        begin_rewrite().await;
        permits.add_permits(1);
        turns(SETTLED).await;
    }
    panic!("it still waits for the file");
}

#[tokio::test]
async fn a_query_goes_to_the_service_if_its_file_stays_blocked() {
    let answer =
        while_blocked(|mount, ino| async move { mount.read(Query::GetAttr { volume: VOLUME, ino }).await })
            .await;
    assert!(matches!(&answer, Ok(Answer::Attr(attr)) if attr.mode == 0o644), "{answer:?}");
}

#[tokio::test]
async fn a_command_goes_to_the_service_if_its_file_stays_blocked() {
    let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
    let chmod = move |ino| Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: ROOT };
    let reply = while_blocked(|mount, ino| async move { mount.call(chmod(ino)).await }).await;
    assert!(matches!(&reply, Ok(Reply::Attr(attr)) if attr.mode == 0o600), "{reply:?}");
}
