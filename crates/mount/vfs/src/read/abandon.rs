//! Cancels reads whose callers have been killed.
//!
//! A read can wait for a dead disk or bucket without limit, so the reads of killed programs would pile up during an outage. A read
//! cannot be dropped at an arbitrary point, because it may be flushing. It therefore gives up only while it waits for file data.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::task::AtomicWaker;

tokio::task_local! {
    static CURRENT: Option<Arc<Abandonment>>;
}

/// Tells a waiting read that nobody needs its result.
#[derive(Default)]
pub struct Abandonment {
    is_abandoned: AtomicBool,
    waker: AtomicWaker,
}

impl Abandonment {
    /// Makes the read fail with `EINTR` as soon as it waits for file data.
    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Runs an operation whose reads `abandonment` can cancel. With `None`, they cannot be canceled.
    pub fn scope<F: Future>(
        abandonment: Option<Arc<Abandonment>>,
        operation: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(abandonment, operation)
    }
}

/// Waits for `fetch`, which must be safe to drop. Returns `None` if the read is abandoned first.
pub(crate) async fn unless_abandoned<F: Future>(mut fetch: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|context| {
        if let Poll::Ready(fetched) = fetch.as_mut().poll(context) {
            return Poll::Ready(Some(fetched));
        }
        let is_abandoned = CURRENT.try_with(|current| {
            current.as_ref().is_some_and(|current| {
                current.waker.register(context.waker());
                current.is_abandoned.load(Ordering::SeqCst)
            })
        });
        if is_abandoned.unwrap_or(false) { Poll::Ready(None) } else { Poll::Pending }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::sync::Arc;

    use super::{Abandonment, unless_abandoned};

    #[tokio::test]
    async fn an_abandoned_read_stops_waiting_unless_it_flushes() {
        let abandonment = Arc::new(Abandonment::default());
        let wait = || async { unless_abandoned(pin!(pending::<()>())).await };
        let flush =
            tokio::spawn(Abandonment::scope(Some(abandonment.clone()), Abandonment::scope(None, wait())));
        let read = tokio::spawn(Abandonment::scope(Some(abandonment.clone()), wait()));
        tokio::task::yield_now().await;
        assert!(!read.is_finished());
        abandonment.abandon();
        assert_eq!(read.await.ok(), Some(None));
        assert!(!flush.is_finished());
    }
}
