//! What /proc shows of a kernel's threads: whether one still has to process a reply, and which system call it is in.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use shared_mount::{Call, ThreadState, Threads};

#[derive(Default)]
pub(super) struct ThreadTable {
    /// For each thread, the number of its [`Runnable`] guards.
    runnable: Mutex<BTreeMap<u32, usize>>,
    calls: Mutex<BTreeMap<u32, Call>>,
}

/// Keeps a thread runnable. It uses no processor time, like a thread that the scheduler passes over.
pub(super) struct Runnable<'a>(&'a ThreadTable, u32);

/// Lasts as long as a system call.
pub(super) struct InCall<'a>(&'a ThreadTable, u32);

impl ThreadTable {
    pub(super) fn wake(&self, tid: u32) -> Runnable<'_> {
        *self.runnable.lock().entry(tid).or_default() += 1;
        Runnable(self, tid)
    }

    pub(super) fn enter(&self, tid: u32, call: Call) -> InCall<'_> {
        self.calls.lock().insert(tid, call);
        InCall(self, tid)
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

impl Threads for ThreadTable {
    fn state(&self, tid: u32) -> Option<ThreadState> {
        let is_runnable = self.runnable.lock().get(&tid).is_some_and(|guards| *guards > 0);
        Some(ThreadState { is_runnable, cpu: Duration::ZERO })
    }

    fn call(&self, tid: u32) -> Option<Call> {
        Some(self.calls.lock().get(&tid).copied().unwrap_or(Call::Other))
    }
}
