//! Request IDs that connect the logs of several processes, and rate-limited warnings.
//!
//! The ID of the request that a thread is working on is in a thread-local variable, so it needs no allocation, tracing
//! span or function parameter. `rpc` sends it with each call and restores it in the server. A spawned task does not
//! inherit it: use [`RequestId::scope`].

mod throttle;

pub use throttle::Throttle;

use std::cell::Cell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::pin::pin;
use std::time::Duration;

/// A request that takes longer than this is logged as slow.
pub const SLOW: Duration = Duration::from_secs(1);

/// An odd step visits all 2^64 numbers before it repeats. This one also makes consecutive IDs look different.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

thread_local! {
    static CURRENT: Cell<Option<RequestId>> = const { Cell::new(None) };
    /// The last ID that this thread generated. Each thread starts at a random number.
    static LAST: Cell<u64> = Cell::new(RandomState::new().hash_one(std::process::id()));
}

/// Identifies a request in logs, as 16 hexadecimal digits. Nothing else may depend on it: peers choose it freely.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RequestId(pub NonZeroU64);

impl RequestId {
    /// A new ID.
    pub fn generate() -> RequestId {
        let next = LAST.get().wrapping_add(STEP);
        LAST.set(next);
        RequestId(NonZeroU64::new(next).unwrap_or(NonZeroU64::MIN))
    }

    /// The ID of the request that this thread is working on.
    pub fn current() -> Option<RequestId> {
        CURRENT.get()
    }

    /// The current ID, or a new one for work that no request has asked for.
    pub fn current_or_new() -> RequestId {
        RequestId::current().unwrap_or_else(RequestId::generate)
    }

    /// Makes this the current ID while `work` runs.
    pub fn during<T>(self, work: impl FnOnce() -> T) -> T {
        struct Restore(Option<RequestId>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }
        let _restore = Restore(CURRENT.replace(Some(self)));
        work()
    }

    /// Makes this the current ID whenever `future` is polled. The result is twice its size, so box a large future first.
    pub async fn scope<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| self.during(|| future.as_mut().poll(cx))).await
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Future, poll_fn};
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::RequestId;

    #[test]
    fn a_waiting_future_does_not_leave_its_id_on_the_thread() {
        let (outer, inner) = (RequestId::generate(), RequestId::generate());
        assert_ne!(outer, inner);
        let mut waiting = pin!(inner.scope(poll_fn(|_| {
            assert_eq!(RequestId::current(), Some(inner));
            Poll::<()>::Pending
        })));
        outer.during(|| {
            assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert_eq!(RequestId::current(), Some(outer));
        });
        assert_eq!(RequestId::current(), None);
    }
}
