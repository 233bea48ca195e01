//! What an executor shares with its wakers, its timers, and the threads that help it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, TryLockError};
use std::task::{Context, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use clock::{Clock, SimClock};
use inline_poll::Help;
use parking_lot::{Mutex, MutexGuard};

/// A future that the executor owns.
pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The task ID of the main future, which was passed to `Executor::run`.
pub(super) const MAIN: u64 = 0;

thread_local! {
    static CURRENT: RefCell<Option<Arc<Shared>>> = const { RefCell::new(None) };
    /// The simulated host of the task that this thread is polling.
    static HOST: Cell<u64> = const { Cell::new(0) };
}

/// The real monotonic time since the first call.
pub(super) fn machine_time() -> Duration {
    static EPOCH: OnceLock<Instant> = OnceLock::new();
    EPOCH.get_or_init(Instant::now).elapsed()
}

/// The time of this thread's executor, or the real monotonic time if the thread has no executor.
pub(in crate::runtime) fn now() -> Duration {
    CURRENT.with_borrow(|current| current.as_ref().map_or_else(machine_time, |shared| shared.now()))
}

/// A random number from the executor of this thread.
pub(in crate::runtime) fn random() -> u64 {
    current().lock().draw()
}

/// Whether this thread's executor is a simulation.
pub(in crate::runtime) fn is_simulated() -> bool {
    current().simulated.is_some()
}

/// Returns the shared state of this thread's executor.
pub(in crate::runtime) fn current() -> Arc<Shared> {
    CURRENT.with_borrow(|current| current.clone()).expect("only tasks of the executor call its runtime")
}

/// The maximum number of polls that a helping thread makes at a time. A commit takes a few dozen. The executor's own
/// thread polls whatever is still ready.
const HELP_MAX: usize = 256;

/// A task, its waker, and the host that it runs on.
pub(super) struct Running {
    task: Task,
    waker: Waker,
    host: u64,
}

/// Tasks by id.
pub(super) type Tasks = BTreeMap<u64, Running>;

/// The lock of the tasks. A task that panics poisons it, which reports the panic to the other threads that poll.
#[expect(clippy::disallowed_types, reason = "relies on poisoning")]
pub(super) type TasksLock = std::sync::Mutex<Tasks>;

/// The executor state that wakers, timers and helping threads access from any thread.
pub(in crate::runtime) struct Shared {
    pub(super) state: Mutex<State>,
    /// Held by the thread that polls. Taken before `state`.
    pub(super) tasks: TasksLock,
    pub(super) simulated: Option<SimClock>,
}

pub(super) struct State {
    /// The IDs of the tasks that are ready to be polled. The set must be ordered for determinism; see the `runtime`
    /// module.
    pub(super) ready: BTreeSet<u64>,
    /// Newly spawned tasks that are not in the task table yet, as (ID, host, task).
    pub(super) fresh: Vec<(u64, u64, Task)>,
    /// The simulated hosts that have crashed. Their tasks no longer run.
    pub(super) ended: BTreeSet<u64>,
    /// The paused hosts, each with those of its tasks that were woken during the pause.
    pub(super) frozen: BTreeMap<u64, BTreeSet<u64>>,
    /// Whether a crashed host may still have tasks that need to be dropped.
    pub(super) has_dead: bool,
    pub(super) timers: BTreeMap<(Duration, u64), Waker>,
    /// The counter from which task, timer and host IDs are allocated.
    pub(super) next: u64,
    /// The task that was polled last.
    pub(super) last: u64,
    pub(super) random: u64,
    /// Set while the executor's thread is parked: the thread, and the deadline at which it wakes by itself.
    pub(super) asleep: Option<(Thread, Option<Duration>)>,
    pub(super) closed: bool,
}

impl State {
    /// Returns the next random number (splitmix64).
    fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(super) fn next_timer(&self) -> Option<Duration> {
        self.timers.first_key_value().map(|((deadline, _), _)| *deadline)
    }

    /// Removes the next task to poll from the ready set: at random in a simulation, otherwise round-robin.
    pub(super) fn choose(&mut self, simulated: bool) -> Option<u64> {
        if !simulated || self.ready.is_empty() {
            return self.take_turn(MAIN);
        }
        let nth = (self.draw() % self.ready.len() as u64) as usize;
        let id = *self.ready.iter().nth(nth)?;
        Some(self.take(id))
    }

    /// Removes the next ready task in round-robin order, considering only IDs of at least `first`.
    fn take_turn(&mut self, first: u64) -> Option<u64> {
        let next = self.ready.range(first.max(self.last + 1)..).next();
        let id = *next.or_else(|| self.ready.range(first..).next())?;
        Some(self.take(id))
    }

    fn take(&mut self, id: u64) -> u64 {
        self.ready.remove(&id);
        self.last = id;
        id
    }
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn now(&self) -> Duration {
        // Simulated time starts at one hour, so that subtracting a timeout from it cannot underflow.
        self.simulated.as_ref().map_or_else(machine_time, |clock| clock.elapsed() + Duration::from_secs(3600))
    }

    pub(super) fn wake(self: &Arc<Self>, id: u64) {
        let mut state = self.lock();
        state.ready.insert(id);
        let sleeps = state.asleep.is_some();
        drop(state);
        if sleeps && !inline_poll::leave(Arc::clone(self) as Arc<dyn Help>) {
            self.wake_own();
        }
    }

    /// Tries to lock the task table for polling. Returns `None` if another thread is polling.
    ///
    /// # Panics
    /// If a task panicked on the thread that polled.
    fn turn(&self) -> Option<std::sync::MutexGuard<'_, Tasks>> {
        match self.tasks.try_lock() {
            Ok(tasks) => Some(tasks),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => panic!("a task panicked on a helping thread"),
        }
    }

    /// Adds newly spawned tasks to the table, and drops the tasks of crashed hosts.
    pub(super) fn take_fresh(self: &Arc<Self>, tasks: &mut Tasks) {
        let mut state = self.lock();
        let fresh = std::mem::take(&mut state.fresh);
        let has_dead = std::mem::take(&mut state.has_dead);
        drop(state);
        let run = |(id, host, task)| (id, Running { task, waker: self.waker(id), host });
        tasks.extend(fresh.into_iter().map(run));
        if has_dead {
            let ended = self.lock().ended.clone();
            let dead: Vec<_> = tasks.extract_if(.., |_, running| ended.contains(&running.host)).collect();
            // A task's destructors may wake or spawn tasks. Spawned tasks must belong to the same crashed host.
            for (_, running) in dead {
                let before = HOST.replace(running.host);
                drop(running);
                HOST.set(before);
            }
        }
    }

    /// Crashes a simulated host: its tasks are never polled again.
    pub(in crate::runtime) fn end_host(&self, host: u64) {
        let mut state = self.lock();
        state.ended.insert(host);
        state.frozen.remove(&host);
        state.has_dead = true;
    }

    /// Pauses the tasks of a simulated host.
    pub(in crate::runtime) fn freeze(&self, host: u64) {
        self.lock().frozen.entry(host).or_default();
    }

    /// Resumes the tasks of a paused host.
    pub(in crate::runtime) fn thaw(&self, host: u64) {
        let mut state = self.lock();
        let held = state.frozen.remove(&host).unwrap_or_default();
        state.ready.extend(held);
    }

    /// Whether task `id` belongs to a paused host. If so, the task is remembered and becomes ready when the host
    /// resumes.
    pub(super) fn holds(&self, tasks: &Tasks, id: u64) -> bool {
        let Some(running) = tasks.get(&id) else { return false };
        let mut state = self.lock();
        state.frozen.get_mut(&running.host).map(|held| held.insert(id)).is_some()
    }

    /// Allocates the ID of a new simulated host.
    pub(in crate::runtime) fn new_host(&self) -> u64 {
        let mut state = self.lock();
        state.next += 1;
        state.next
    }

    pub(super) fn waker(self: &Arc<Self>, id: u64) -> Waker {
        Waker::from(Arc::new(TaskWaker { shared: Arc::clone(self), id }))
    }

    /// Spawns a task on the same simulated host as the calling task.
    pub(in crate::runtime) fn spawn(&self, task: Task) {
        self.spawn_on(HOST.get(), task);
    }

    pub(in crate::runtime) fn spawn_on(&self, host: u64, task: Task) {
        let mut state = self.lock();
        if state.closed || state.ended.contains(&host) {
            drop(state);
            return;
        }
        state.next += 1;
        let id = state.next;
        state.fresh.push((id, host, task));
        state.ready.insert(id);
    }

    /// Wakes `waker` at `deadline`, and returns the timer's ID. Pass an earlier ID to update that timer, or 0 to
    /// create one.
    pub(in crate::runtime) fn set_timer(&self, deadline: Duration, id: u64, waker: &Waker) -> u64 {
        let mut state = self.lock();
        let id = if id == 0 {
            state.next += 1;
            state.next
        } else {
            id
        };
        let replaced = state.timers.insert((deadline, id), waker.clone());
        drop(state);
        drop(replaced);
        id
    }

    pub(in crate::runtime) fn drop_timer(&self, deadline: Duration, id: u64) {
        let waker = self.lock().timers.remove(&(deadline, id));
        drop(waker);
    }

    /// Fires the timers that are due, and returns the deadline of the next timer.
    pub(super) fn fire(&self) -> Option<Duration> {
        let now = self.now();
        loop {
            let mut state = self.lock();
            let first = state.timers.first_entry()?;
            let deadline = first.key().0;
            if deadline > now {
                return Some(deadline);
            }
            let waker = first.remove();
            drop(state);
            waker.wake();
        }
    }
}

/// Polls a task. A late wake-up of a completed task is ignored.
pub(super) fn poll(tasks: &mut Tasks, id: u64) {
    let Some(Running { task, waker, host }) = tasks.get_mut(&id) else { return };
    let before = HOST.replace(*host);
    let polled = task.as_mut().poll(&mut Context::from_waker(waker));
    HOST.set(before);
    if polled.is_ready() {
        tasks.remove(&id);
    }
}

impl Help for Shared {
    fn help(self: Arc<Self>) {
        let _owner = WakeOwner(&self);
        let Some(mut tasks) = self.turn() else { return };
        let _entered = Entered::new(&self);
        for _ in 0..HELP_MAX {
            self.fire();
            // Skip the main future, which lives on the stack of the executor's own thread.
            let chosen = self.lock().take_turn(MAIN + 1);
            self.take_fresh(&mut tasks);
            let Some(id) = chosen else { return };
            poll(&mut tasks, id);
        }
    }

    fn is_ready(&self) -> bool {
        !self.lock().ready.is_empty()
    }

    fn wake_own(&self) {
        if let Some((thread, _)) = self.lock().asleep.take() {
            thread.unpark();
        }
    }
}

/// A guard that wakes the executor's thread if a helping thread leaves work behind. It also does so after a panic,
/// which the executor's thread must propagate.
struct WakeOwner<'a>(&'a Shared);

impl Drop for WakeOwner<'_> {
    fn drop(&mut self) {
        let state = self.0.lock();
        let first = state.next_timer();
        let sooner = match (&state.asleep, first) {
            (Some((_, Some(until))), Some(first)) => first < *until,
            (Some((_, None)), first) => first.is_some(),
            _ => false,
        };
        let due = sooner || !state.ready.is_empty() || std::thread::panicking();
        drop(state);
        if due {
            self.0.wake_own();
        }
    }
}

/// Wakes one task of one executor.
struct TaskWaker {
    shared: Arc<Shared>,
    id: u64,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.shared.wake(self.id);
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.shared.wake(self.id);
    }
}

/// A guard that makes an executor the current one on this thread until it is dropped.
pub(super) struct Entered {
    executor: Option<Arc<Shared>>,
    /// A task that panics leaves its own host behind, which would then own the tasks of the next simulation.
    host: u64,
}

impl Entered {
    pub(super) fn new(shared: &Arc<Shared>) -> Entered {
        Entered { executor: CURRENT.replace(Some(shared.clone())), host: HOST.get() }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.executor.take());
        HOST.set(self.host);
    }
}
