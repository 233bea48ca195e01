//! The threads that copy, encode and checksum large extents, so that one stream of writes uses many cores.
//!
//! All mounts of a process share them. They start under load and end when idle. They take jobs from a queue and need nothing
//! from the caller meanwhile, so a mount that is stalled keeps no thread from the others. Volumes take turns in the queue.

use std::time::{Duration, Instant};

use budget::{Contention, FairQueue};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;
use types::{EXTENT_MAX, VolumeId};

use super::Extents;

/// Work on at most this many bytes takes less time than waking a thread.
const INLINE_MAX: usize = 64 << 10;

/// A thread ends after this time without work.
const IDLE: Duration = Duration::from_secs(10);

static POOL: Pool = Pool::new();

type Job = Box<dyn FnOnce() + Send>;

struct Pool {
    state: Mutex<State>,
    filled: Condvar,
}

struct State {
    /// The queued jobs, each with the time of its arrival. The memory budget for extents being written bounds their number.
    jobs: FairQueue<(Duration, Job)>,
    contention: Contention,
    started: Option<Instant>,
    threads: usize,
    idle: usize,
}

impl State {
    fn now(&mut self) -> Duration {
        self.started.get_or_insert_with(Instant::now).elapsed()
    }

    fn push(&mut self, volume: VolumeId, bytes: usize, job: Job) {
        let now = self.now();
        self.contention.note(volume, now);
        self.jobs.push(volume, bytes as u64, (now, job));
    }

    fn pop(&mut self) -> Option<Job> {
        let ((volume, (since, job)), now) = (self.jobs.pop()?, self.now());
        self.contention.count_wait(volume, since, now);
        Some(job)
    }
}

impl Extents {
    /// Seals large extents on other threads. Without this the caller does all work, as a simulation requires.
    pub fn with_seal_threads(self) -> Extents {
        Extents { has_threads: true, ..self }
    }

    /// Runs `work`, which processes about `bytes` bytes, on a pool thread if it is large enough to be worth
    /// it. Dropping the future does not cancel it.
    pub async fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if !self.has_threads || bytes <= INLINE_MAX {
            return work();
        }
        POOL.run(budget::sizing().threads, self.volume, bytes, work).await.expect("a seal thread panicked")
    }
}

impl Pool {
    const fn new() -> Pool {
        Pool {
            state: Mutex::new(State {
                jobs: FairQueue::new(EXTENT_MAX as u32),
                contention: Contention::new(),
                started: None,
                threads: 0,
                idle: 0,
            }),
            filled: Condvar::new(),
        }
    }

    /// Queues work, and starts a thread if all are busy and there are fewer than `most`.
    fn run<T: Send + 'static>(
        &'static self,
        most: usize,
        volume: VolumeId,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (answer, answered) = oneshot::channel();
        let mut state = self.state.lock();
        state.push(volume, bytes, Box::new(move || drop(answer.send(work()))));
        if state.jobs.len() > state.idle && state.threads < most {
            match std::thread::Builder::new().name("seal".into()).spawn(|| self.work()) {
                Ok(_) => state.threads += 1,
                Err(error) => tracing::debug!(%error, "cannot start a seal thread"),
            }
        }
        let unattended = if state.threads == 0 { state.pop() } else { None };
        drop(state);
        match unattended {
            Some(job) => job(),
            None => {
                self.filled.notify_one();
            }
        }
        answered
    }

    fn work(&self) {
        let mut state = self.state.lock();
        loop {
            state.idle += 1;
            self.filled.wait_while_for(&mut state, |state| state.jobs.is_empty(), IDLE);
            state.idle -= 1;
            let Some(job) = state.pop() else { break };
            drop(state);
            job();
            state = self.state.lock();
        }
        state.threads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Barrier};
    use std::thread;

    use device::IoBuf;
    use futures_util::future::join_all;
    use types::{GroupId, PathPolicy, SessionId, VolumeId};

    use super::Pool;
    use crate::memory::MemoryStore;
    use crate::{Extents, FixedPlacement, Group};

    #[tokio::test]
    async fn jobs_run_at_once_on_at_most_so_many_threads() {
        static POOL: Pool = Pool::new();
        let all_run = Arc::new(Barrier::new(4));
        let job = |_| {
            let all_run = Arc::clone(&all_run);
            POOL.run(4, VolumeId(1), 1 << 20, move || {
                all_run.wait();
                thread::current().id()
            })
        };
        let threads: HashSet<_> = join_all((0..40).map(job)).await.into_iter().flatten().collect();
        assert_eq!(threads.len(), 4);
    }

    #[tokio::test]
    async fn a_job_does_not_wait_for_the_backlog_of_another_volume() {
        static POOL: Pool = Pool::new();
        static BEGUN: AtomicUsize = AtomicUsize::new(0);
        let all_queued = Arc::new(Barrier::new(2));
        let first = Arc::clone(&all_queued);
        drop(POOL.run(1, VolumeId(1), 1 << 20, move || first.wait()));
        let job = |volume| POOL.run(1, VolumeId(volume), 1 << 20, || BEGUN.fetch_add(1, Ordering::Relaxed));
        let (backlog, other): (Vec<_>, _) = ((0..40).map(|_| job(1)).collect(), job(2));
        all_queued.wait();
        assert!(other.await.expect("it has run") <= 1);
        join_all(backlog).await;
    }

    #[tokio::test]
    async fn large_extents_are_sealed_on_other_threads_and_numbered_in_order() {
        let group = Group::numbered(GroupId(1), vec![Arc::new(MemoryStore::new(64 << 20))]);
        let extents = Extents::new(VolumeId(1), SessionId(1), 1, FixedPlacement::of(vec![group]), None)
            .with_seal_threads();
        let (caller, lens) = (thread::current().id(), [1 << 20, 70_000, 5000, 300_000]);
        let seals = lens.map(|len| {
            extents.seal_from(PathPolicy::INHERIT, len, move || {
                let is_right_thread = (thread::current().id() == caller) == (len == 5000);
                is_right_thread.then(|| IoBuf::from_bytes(&vec![7; len])).ok_or(len)
            })
        });
        for (counter, (sealed, len)) in (1..).zip(join_all(seals).await.into_iter().zip(lens)) {
            let (row, _) = sealed.expect("on the right thread").expect("sealed");
            assert_eq!(row.id.counter, counter);
            assert!(extents.read(&row, 0..len as u32).await.expect("read")[..] == vec![7; len]);
        }
        let unread = extents.seal_from(PathPolicy::INHERIT, 1 << 20, || Err::<IoBuf, _>(5)).await;
        assert_eq!((unread.err(), extents.in_flight()), (Some(5), 4), "its ID is given up");
    }
}
