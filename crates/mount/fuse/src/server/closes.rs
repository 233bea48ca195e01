//! Lets a dying process close its files on a shared mount during an outage.
//!
//! A close must release the process's record locks at the metadata service, and no signal ends the wait for its reply. So a dying
//! caller is answered after a while, and its close goes on. The requests that depend on the file's locks wait for that close, because
//! the kernel gives the ID of a dead lock owner to the next process.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use types::{Errno, Ino};
use vfs::{Ctx, Filesystem, Op, OpFuture, Outcome};

/// How long the first close waits. That outlasts an election, so other nodes still find the locks of an exited process free.
const PATIENCE: Duration = Duration::from_secs(8);

/// How often the caller of a waiting request is checked.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The most closes that go on after their replies. Further ones wait.
const UNFINISHED_MAX: usize = 65_536;

/// The closes that were answered early, and still run.
pub(super) struct Closes {
    /// How many each file has.
    files: Mutex<HashMap<Ino, usize>>,
    /// Their sum, so that other requests need no lock.
    count: AtomicUsize,
    is_dying: fn(u32) -> bool,
}

impl Closes {
    /// `is_dying` tells whether a thread is killed, or exits.
    pub(super) fn new(is_dying: fn(u32) -> bool) -> Arc<Closes> {
        Arc::new(Closes { files: Mutex::default(), count: AtomicUsize::new(0), is_dying })
    }

    /// Starts an operation on the filesystem.
    pub(super) fn handle(self: &Arc<Self>, filesystem: Arc<dyn Filesystem>, op: Op, ctx: Ctx) -> OpFuture {
        match op {
            Op::Flush { ino, .. } => {
                Box::pin(Arc::clone(self).close(ino, ctx.pid, filesystem.handle(op, ctx)))
            }
            Op::SetLock { ino, .. } | Op::GetLock { ino, .. } | Op::Release { ino, .. } if self.has(ino) => {
                let (closes, has_caller) = (Arc::clone(self), !matches!(op, Op::Release { .. }));
                Box::pin(async move {
                    while closes.has(ino) {
                        if has_caller && (closes.is_dying)(ctx.pid) {
                            return Err(Errno::EINTR);
                        }
                        sleep(LOOK_EVERY).await;
                    }
                    filesystem.handle(op, ctx).await
                })
            }
            op => filesystem.handle(op, ctx),
        }
    }

    fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    fn has(&self, ino: Ino) -> bool {
        self.count() > 0 && self.files.lock().contains_key(&ino)
    }

    async fn close(self: Arc<Self>, ino: Ino, pid: u32, mut work: OpFuture) -> Result<Outcome, Errno> {
        // A process closes its files one after the other.
        let mut patience = if self.count() == 0 { PATIENCE } else { Duration::ZERO };
        loop {
            if let Ok(result) = timeout(patience, &mut work).await {
                return result;
            }
            if self.count() < UNFINISHED_MAX && (self.is_dying)(pid) {
                break;
            }
            patience = LOOK_EVERY;
        }
        *self.files.lock().entry(ino).or_default() += 1;
        self.count.fetch_add(1, Ordering::SeqCst);
        tokio::spawn(async move {
            // Nobody is left to learn the result.
            let _ = work.await;
            self.end(ino);
        });
        Ok(Outcome::Done)
    }

    fn end(&self, ino: Ino) {
        let mut files = self.files.lock();
        if let Some(left) = files.remove(&ino).filter(|left| *left > 1) {
            files.insert(ino, left - 1);
        }
        self.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use namespace::{LockKind, LockOwner, LockRange};
    use tokio::sync::Semaphore;
    use tokio::task::JoinHandle;
    use vfs::Handle;

    use super::*;

    const DYING: u32 = 1;
    const ALIVE: u32 = 2;

    /// Its closes wait for a permit each.
    struct Outage(Semaphore);

    impl Filesystem for Outage {
        fn handle(self: Arc<Self>, op: Op, _: Ctx) -> OpFuture {
            Box::pin(async move {
                if matches!(op, Op::Flush { .. }) {
                    self.0.acquire().await.expect("open").forget();
                }
                Ok(Outcome::Done)
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_dying_callers_close_is_answered_and_still_precedes_the_files_lock_requests() {
        let (closes, outage) = (Closes::new(|pid| pid == DYING), Arc::new(Outage(Semaphore::new(0))));
        let call = |op, pid| -> JoinHandle<_> {
            tokio::spawn(closes.handle(outage.clone(), op, Ctx { pid, ..crate::server::internal() }))
        };
        let close = |ino| Op::Flush { ino: Ino(ino), handle: Handle(0), owner: 1 };
        let test = |ino| Op::GetLock {
            ino: Ino(ino),
            owner: LockOwner { kind: LockKind::Record, id: 1 },
            range: LockRange { start: 0, last: 9, exclusive: true },
        };
        let (first, alive) = (call(close(7), DYING), call(close(8), ALIVE));
        sleep(PATIENCE - LOOK_EVERY).await;
        assert!(!first.is_finished(), "an election must not end it");
        sleep(2 * LOOK_EVERY).await;
        let passing = [first, call(close(7), DYING), call(test(8), ALIVE), call(test(7), DYING)];
        let release = Op::Release { ino: Ino(7), handle: Handle(0) };
        let waiting = [alive, call(test(7), ALIVE), call(release, DYING)];
        sleep(LOOK_EVERY).await;
        assert!(passing.iter().all(JoinHandle::is_finished));

        // One of the two closes of file 7 is left.
        outage.0.add_permits(2);
        sleep(PATIENCE).await;
        assert_eq!(waiting.each_ref().map(JoinHandle::is_finished), [true, false, false]);
        outage.0.add_permits(1);
        for call in waiting {
            assert_eq!(call.await.expect("no panic"), Ok(Outcome::Done));
        }
        assert_eq!((closes.count(), outage.0.available_permits()), (0, 0));
    }
}
