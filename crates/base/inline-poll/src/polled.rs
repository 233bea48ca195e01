//! A future that its own task polls, and any thread that helps it.

#![expect(clippy::disallowed_types, reason = "poisoning reports a panic of the future to its owner")]

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::task::{Context, Poll, Wake, Waker};

use crate::Help;

/// After this many consecutive polls the future is left to its owner, so that later work cannot delay a helping thread
/// indefinitely.
const POLLS_MAX: usize = 32;

/// A future that is polled both by the task that awaits it and by any thread that wakes it inside a scope.
///
/// Dropping this wrapper drops the future at once, after waiting for any thread that is polling it.
pub struct InlinePolled<F: Future>(Arc<Shared<F>>);

struct Shared<F: Future> {
    turn: Mutex<Turn<F>>,
    /// Whether the future was woken since its last poll.
    woken: AtomicBool,
    /// The waker of the task that awaits the future.
    owner: Mutex<Option<Waker>>,
}

enum Turn<F: Future> {
    Pending(Pin<Box<F>>),
    Done(F::Output),
    /// The output was taken, or the future was dropped.
    Over,
}

impl<F> InlinePolled<F>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    /// Wraps `future`, which does not start until the wrapper is first polled.
    pub fn new(future: F) -> InlinePolled<F> {
        InlinePolled(Arc::new(Shared {
            turn: Mutex::new(Turn::Pending(Box::pin(future))),
            woken: AtomicBool::new(true),
            owner: Mutex::new(None),
        }))
    }
}

impl<F: Future> Shared<F> {
    /// # Panics
    /// If the future panicked: it must not be polled again, and its owner is to hear of it.
    fn turn(&self) -> Option<MutexGuard<'_, Turn<F>>> {
        match self.turn.try_lock() {
            Ok(turn) => Some(turn),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => panic!("the future panicked in a helping thread"),
        }
    }

    fn owner(&self) -> MutexGuard<'_, Option<Waker>> {
        self.owner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_owner(&self) {
        let owner = self.owner().clone();
        if let Some(owner) = owner {
            owner.wake();
        }
    }
}

impl<F> Shared<F>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    /// Polls the future until no wake-up is pending, then runs `look` on its state. Returns `None` if another thread is
    /// polling; that thread checks for new wake-ups after it releases the lock.
    fn run<T>(self: &Arc<Self>, look: impl Fn(&mut Turn<F>) -> T) -> Option<T> {
        let waker = Waker::from(Arc::clone(self));
        let mut polls = 0;
        loop {
            let mut turn = self.turn()?;
            while polls < POLLS_MAX && self.woken.swap(false, Ordering::SeqCst) {
                polls += 1;
                let Turn::Pending(future) = &mut *turn else { break };
                if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                    *turn = Turn::Done(done);
                }
            }
            let seen = look(&mut turn);
            let is_over = matches!(*turn, Turn::Over);
            drop(turn);
            if is_over || !self.woken.load(Ordering::SeqCst) {
                return Some(seen);
            }
            if polls == POLLS_MAX {
                self.wake_owner();
                return Some(seen);
            }
        }
    }
}

/// Wakes the owner of a future that panics in a helping thread: the owner has to see the panic.
struct WakeOwnerOnPanic<'a, F: Future>(&'a Shared<F>);

impl<F: Future> Drop for WakeOwnerOnPanic<'_, F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.wake_owner();
        }
    }
}

impl<F> Help for Shared<F>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    fn help(self: Arc<Self>) {
        let _tell = WakeOwnerOnPanic(&self);
        if self.run(|turn| matches!(turn, Turn::Done(_))) == Some(true) {
            self.wake_owner();
        }
    }

    fn is_ready(&self) -> bool {
        self.woken.load(Ordering::SeqCst)
    }

    fn wake_own(&self) {
        self.wake_owner();
    }
}

impl<F> Wake for Shared<F>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::SeqCst);
        let here = Arc::clone(self);
        if !crate::leave(here) {
            self.wake_owner();
        }
    }
}

impl<F> Future for InlinePolled<F>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let shared = &self.0;
        // Register the waker before checking for wake-ups, so that none is missed.
        *shared.owner() = Some(cx.waker().clone());
        let done = shared.run(|turn| match std::mem::replace(turn, Turn::Over) {
            Turn::Done(done) => Some(done),
            other => {
                *turn = other;
                None
            }
        });
        // The thread that is polling it wakes this task when the future is done.
        done.flatten().map_or(Poll::Pending, Poll::Ready)
    }
}

impl<F: Future> Drop for InlinePolled<F> {
    fn drop(&mut self) {
        let mut turn = self.0.turn.lock().unwrap_or_else(PoisonError::into_inner);
        let future = std::mem::replace(&mut *turn, Turn::Over);
        drop(turn);
        // Drop the future without the lock held: its destructor may wake it.
        drop(future);
    }
}
