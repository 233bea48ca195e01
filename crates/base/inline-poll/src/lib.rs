//! Lets a waiting thread poll the tasks that it is waiting for.
//!
//! A short durable write passes through several tasks, each on its own thread: the disk's driver, the mount's sender and
//! the partition's log. When all of them are asleep, waking them in turn takes longer than the disk I/O. A thread that is
//! idle until the write is durable can therefore enter a [`Scope`]. Wake-ups inside the scope are deferred, and the thread
//! polls those tasks itself ([`Scope::help`]) unless another thread already does. Any remaining tasks are woken when the
//! scope ends, so no wake-up is lost and tasks also make progress without help.
//!
//! After [`wait_here`], short operations on real disks run synchronously in the calling thread. Inside a scope, so does a
//! flush, and a short write runs when its future is first polled.

mod polled;

pub use polled::InlinePolled;

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::sync::Arc;

/// A task, or tasks, that more than one thread can poll, one at a time.
pub trait Help: Send + Sync {
    /// Polls the ready tasks, unless another thread is polling them. A task that stays ready is eventually left to its
    /// owner.
    fn help(self: Arc<Self>);

    /// Whether a task is ready to be polled.
    fn is_ready(&self) -> bool;

    /// Wakes the thread or task that normally polls these tasks.
    fn wake_own(&self);
}

/// The state of a thread's open scope.
struct Open {
    /// Tasks whose wake-ups the scope has deferred.
    owed: Vec<Arc<dyn Help>>,
    /// The task that this thread is polling. Its wake-ups of itself need no entry in `owed`.
    here: Option<Arc<dyn Help>>,
}

thread_local! {
    static WAITS_HERE: Cell<bool> = const { Cell::new(false) };
    static OPEN: RefCell<Option<Open>> = const { RefCell::new(None) };
}

/// Runs `look` on the calling thread's scope. Returns `None` if the thread has no scope.
fn open<T>(look: impl FnOnce(&mut Open) -> T) -> Option<T> {
    // An exiting thread can still wake tasks after its thread-locals are destroyed. It then has no scope.
    OPEN.try_with(|open| open.borrow_mut().as_mut().map(look)).ok().flatten()
}

/// Makes the calling thread run short disk operations synchronously. Use it on dedicated threads, such as a log's
/// driver, and not on runtime workers.
pub fn wait_here() {
    WAITS_HERE.set(true);
}

/// Whether the calling thread does short operations of real disks itself.
pub fn waits_here() -> bool {
    WAITS_HERE.get() || in_scope()
}

/// Whether the calling thread is in a scope.
pub fn in_scope() -> bool {
    open(|_| ()).is_some()
}

/// Delivers the wake-ups that this thread's scope has deferred. Call it before blocking for long, because no other
/// thread would wake those tasks.
pub fn before_waiting() {
    let owed = open(|open| std::mem::take(&mut open.owed)).unwrap_or_default();
    wake(&owed);
}

fn wake(owed: &[Arc<dyn Help>]) {
    owed.iter().filter(|woken| woken.is_ready()).for_each(|woken| woken.wake_own());
}

/// Defers a wake-up to the calling thread's scope. Returns `false` if there is no scope; the caller must then wake the
/// task itself.
pub fn leave(woken: Arc<dyn Help>) -> bool {
    let left = open(|open| {
        if !open.owed.iter().chain(&open.here).any(|other| Arc::ptr_eq(other, &woken)) {
            open.owed.push(woken);
        }
    });
    left.is_some()
}

/// A guard under which the calling thread polls the tasks that it wakes. Scopes cannot nest or move between threads.
pub struct Scope(PhantomData<*const ()>);

impl Scope {
    /// Opens a scope on the calling thread.
    ///
    /// # Panics
    /// If the thread is already in a scope.
    pub fn enter() -> Scope {
        let before = OPEN.replace(Some(Open { owed: Vec::new(), here: None }));
        assert!(before.is_none(), "a scope within another");
        Scope(PhantomData)
    }

    /// Polls one task with a deferred wake-up and wakes the others, so that two disks can write in parallel. Returns
    /// `false` if no wake-up was deferred.
    pub fn help(&self) -> bool {
        let mut owed = open(|open| std::mem::take(&mut open.owed)).unwrap_or_default();
        owed.retain(|woken| woken.is_ready());
        let Some(here) = owed.pop() else { return false };
        wake(&owed);
        open(|open| open.here = Some(Arc::clone(&here)));
        let _done = Done;
        here.help();
        true
    }
}

/// Clears the scope's current task when dropped, even during a panic.
struct Done;

impl Drop for Done {
    fn drop(&mut self) {
        // Drop the task after the scope's borrow has ended: its destructor may wake other tasks.
        let here = open(|open| open.here.take());
        drop(here);
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        let owed = OPEN.take().map(|open| open.owed).unwrap_or_default();
        wake(&owed);
    }
}

#[cfg(test)]
mod tests;
