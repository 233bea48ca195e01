//! Keeps a read on an exclusive mount from returning zeros while its file is being truncated.
//!
//! The kernel lowers a file's size only when the truncating thread wakes up after its reply, and until then ignores that a fill is
//! short (`FUSE_I_SIZE_UNSTABLE` in fs/fuse). It pads the fill with zeros, and a read would return them up to the old size. So such a
//! fill is answered only after that thread has woken.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use types::Ino;
use vfs::{Ctx, ProcThreads, Threads};

/// The interval between two inspections of a truncating thread.
const LOOK: Duration = Duration::from_millis(1);

/// Above this many truncations, the older half is forgotten if they are answered.
const KEPT_MAX: usize = 4_096;

#[derive(Clone, Copy)]
struct Truncation {
    caller: Ctx,
    size: u64,
    is_answered: bool,
}

/// The last truncation of each file, until its thread is known to have woken. The kernel runs one at a time for a file.
#[derive(Default)]
pub(crate) struct Truncations(Mutex<State>);

#[derive(Default)]
struct State {
    files: HashMap<Ino, Truncation>,
    /// The files of the unanswered requests.
    unanswered: HashMap<u64, Ino>,
}

impl Truncations {
    /// Notes a truncation before it is run.
    pub(crate) fn begin(&self, ino: Ino, size: u64, caller: Ctx) {
        let State { files, unanswered } = &mut *self.0.lock();
        if files.len() >= KEPT_MAX {
            let mut numbers: Vec<u64> = files.values().map(|truncation| truncation.caller.unique).collect();
            let middle = *numbers.select_nth_unstable(KEPT_MAX / 2).1;
            files.retain(|_, truncation| !truncation.is_answered || truncation.caller.unique > middle);
        }
        files.insert(ino, Truncation { caller, size, is_answered: false });
        unanswered.insert(caller.unique, ino);
    }

    /// Notes that a request has been answered, which may be a truncation.
    pub(crate) fn answered(&self, unique: u64) {
        let State { files, unanswered } = &mut *self.0.lock();
        let truncation = unanswered.remove(&unique).and_then(|ino| files.get_mut(&ino));
        if let Some(truncation) = truncation.filter(|truncation| truncation.caller.unique == unique) {
            truncation.is_answered = true;
        }
    }

    /// Notes a buffered write. It has the file's lock, which a truncation releases only at its end.
    pub(crate) fn note_write(&self, ino: Ino) {
        self.0.lock().files.remove(&ino);
    }

    /// Waits until the kernel has finished a truncation that may have caused a short fill, which has `len` bytes at `offset`.
    pub(crate) async fn outlast(&self, ino: Ino, offset: u64, len: u64) {
        let (mut request, mut first_cpu) = (None, None);
        loop {
            let truncation = self.0.lock().files.get(&ino).copied();
            let Some(Truncation { caller, size, is_answered }) = truncation else { return };
            if *request.get_or_insert(caller.unique) != caller.unique || offset + len > size.max(offset) {
                return;
            }
            if is_answered
                && ProcThreads
                    .state(caller.pid)
                    .is_none_or(|state| state.has_woken(*first_cpu.get_or_insert(state.cpu)))
            {
                let files = &mut self.0.lock().files;
                if files.get(&ino).is_some_and(|last| last.caller.unique == caller.unique) {
                    files.remove(&ino);
                }
                return;
            }
            sleep(LOOK).await;
        }
    }
}
