//! What /proc shows of a kernel's threads: whether one still has to process a reply, where it is in which system call, and the file
//! that it reads.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shared_mount::{Call, Stack, ThreadState, Threads};

use super::kernel::{Inode, Kernel};
use super::syscalls::Thread;

/// The engine's own thread, which has the kernel refresh a size.
const REFRESHER: u32 = (1 << 23) - 1;

/// A call with the file that it reads, if any.
type CallOnFile = (Call, Option<Arc<Inode>>);

#[derive(Default)]
pub(super) struct ThreadTable {
    /// For each thread, the number of its [`Runnable`] guards.
    runnable: Mutex<BTreeMap<u32, usize>>,
    calls: Mutex<BTreeMap<u32, CallOnFile>>,
    past_walk: Mutex<BTreeSet<u32>>,
}

/// Keeps a thread runnable. It uses no processor time, like a thread that the scheduler passes over.
pub(super) struct Runnable<'a>(&'a ThreadTable, u32);

/// Lasts as long as a system call.
pub(super) struct InCall<'a>(&'a ThreadTable, u32);

/// Lasts as long as a permission check under a directory's lock.
pub(super) struct PastWalk<'a>(&'a ThreadTable, u32);

/// The engine's view of a kernel.
pub(super) struct Proc {
    pub(super) kernel: Weak<Kernel>,
    pub(super) table: Arc<ThreadTable>,
    pub(super) shows_stacks: bool,
}

impl ThreadTable {
    pub(super) fn wake(&self, tid: u32) -> Runnable<'_> {
        *self.runnable.lock().entry(tid).or_default() += 1;
        Runnable(self, tid)
    }

    pub(super) fn enter(&self, tid: u32, call: Call, file: Option<Arc<Inode>>) -> InCall<'_> {
        self.calls.lock().insert(tid, (call, file));
        InCall(self, tid)
    }

    pub(super) fn pass_walk(&self, tid: u32) -> PastWalk<'_> {
        self.past_walk.lock().insert(tid);
        PastWalk(self, tid)
    }

    fn file_of(&self, tid: u32) -> Option<Arc<Inode>> {
        self.calls.lock().get(&tid)?.1.clone()
    }
}

impl Drop for Runnable<'_> {
    fn drop(&mut self) {
        *self.0.runnable.lock().entry(self.1).or_insert(1) -= 1;
    }
}

impl Drop for InCall<'_> {
    fn drop(&mut self) {
        self.0.calls.lock().remove(&self.1);
    }
}

impl Drop for PastWalk<'_> {
    fn drop(&mut self) {
        self.0.past_walk.lock().remove(&self.1);
    }
}

impl Threads for Proc {
    fn state(&self, tid: u32) -> Option<ThreadState> {
        let is_runnable = self.table.runnable.lock().get(&tid).is_some_and(|guards| *guards > 0);
        Some(ThreadState { is_runnable, cpu: Duration::ZERO })
    }

    fn call(&self, tid: u32) -> Option<Call> {
        Some(self.table.calls.lock().get(&tid).map_or(Call::Other, |(call, _)| *call))
    }

    fn stack(&self, tid: u32) -> Stack {
        Stack {
            is_past_walk: self.shows_stacks && self.table.past_walk.lock().contains(&tid),
            ..Stack::default()
        }
    }

    fn cached_size(&self, tid: u32, _: u32) -> Option<u64> {
        Some(self.table.file_of(tid)?.cached.lock().size)
    }

    fn refresh_size(&self, tid: u32, _: u32) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let (kernel, file) = (self.kernel.upgrade(), self.table.file_of(tid));
        let refreshed = tokio::spawn(async move {
            let Some((kernel, file)) = kernel.zip(file) else { return };
            kernel.world.saw("refreshed sizes");
            let _ = Thread { kernel: &kernel, pid: REFRESHER, lateness: Duration::ZERO }.refresh(&file).await;
        });
        Box::pin(async move { drop(refreshed.await) })
    }
}
