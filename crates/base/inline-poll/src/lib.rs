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
    /// Polls what is ready, unless another thread is polling it. What is ready all the time is left to its owner
    /// after a while.
    fn help(self: Arc<Self>);

    /// Whether something is ready.
    fn is_ready(&self) -> bool;

    /// Wakes the thread or task that it belongs to.
    fn wake_own(&self);
}

/// What the scope of a thread knows.
struct Open {
    /// What was woken in it.
    owed: Vec<Arc<dyn Help>>,
    /// What the thread is polling: what that wakes of itself it sees by itself.
    here: Option<Arc<dyn Help>>,
}

thread_local! {
    static WAITS_HERE: Cell<bool> = const { Cell::new(false) };
    static OPEN: RefCell<Option<Open>> = const { RefCell::new(None) };
}

/// What `look` finds in the scope of the calling thread; `None` without one.
fn open<T>(look: impl FnOnce(&mut Open) -> T) -> Option<T> {
    // A thread that is ending, which may wake something all the same, is in none.
    OPEN.try_with(|open| open.borrow_mut().as_mut().map(look)).ok().flatten()
}

/// From now on the calling thread does short operations of real disks itself. For dedicated threads: one that drives
/// a log, not one of a runtime.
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

/// Before the calling thread blocks for long: what waits for it in its scope is woken, because nothing else wakes it
/// any more.
pub fn before_waiting() {
    let owed = open(|open| std::mem::take(&mut open.owed)).unwrap_or_default();
    wake(&owed);
}

fn wake(owed: &[Arc<dyn Help>]) {
    owed.iter().filter(|woken| woken.is_ready()).for_each(|woken| woken.wake_own());
}

/// Leaves what was woken to the scope of the calling thread. Without one it is to be woken otherwise: `false`.
pub fn leave(woken: Arc<dyn Help>) -> bool {
    let left = open(|open| {
        if !open.owed.iter().chain(&open.here).any(|other| Arc::ptr_eq(other, &woken)) {
            open.owed.push(woken);
        }
    });
    left.is_some()
}

/// While it lives, the calling thread does what it wakes. Not across threads, and not one within another.
pub struct Scope(PhantomData<*const ()>);

impl Scope {
    /// Begins one.
    ///
    /// # Panics
    /// If the thread is in one.
    pub fn enter() -> Scope {
        let before = OPEN.replace(Some(Open { owed: Vec::new(), here: None }));
        assert!(before.is_none(), "a scope within another");
        Scope(PhantomData)
    }

    /// Does what was woken; `false` if there was nothing. Of several things one is done here and the others, which can
    /// go on beside it, are woken: two disks write at the same time.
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

/// Ends what the thread polls, by a panic too.
struct Done;

impl Drop for Done {
    fn drop(&mut self) {
        // Dropped outside of the look: it may wake something.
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
