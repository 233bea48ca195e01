//! How long a call waits for its answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::lanes::Lanes;
use crate::message::RetryPolicy;

/// The timers of a link's calls. They run as tasks, because a timer needs its runtime and a caller's thread may have none.
pub(crate) struct Timers {
    lanes: Arc<Lanes>,
    /// Calls to a live peer share one timer, because a task for each call would cost more than a small read.
    shared: Mutex<Option<SharedTimer>>,
}

struct SharedTimer {
    silence: Duration,
    has_ended: watch::Receiver<bool>,
    _task: Task,
}

/// Aborts a task when it is dropped.
pub(crate) struct Task(pub AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Timers {
    pub(crate) fn new(lanes: Arc<Lanes>) -> Timers {
        Timers { lanes, shared: Mutex::default() }
    }

    /// Returns when a call that began at `began` has timed out.
    pub(crate) async fn expire(&self, repeat: RetryPolicy, began: Instant) {
        match repeat {
            RetryPolicy::Within(span) => match began.checked_add(span) {
                Some(deadline) => {
                    self.run(async move { tokio::time::sleep_until(deadline.into()).await }).await
                }
                None => std::future::pending().await,
            },
            RetryPolicy::WhileHeard(silence) => match self.shared(silence) {
                Some(mut has_ended) => {
                    if has_ended.wait_for(|has_ended| *has_ended).await.is_err() {
                        // The runtime has stopped, which ends the call too.
                        std::future::pending().await
                    }
                }
                None => self.run(is_silent(self.lanes.clone(), silence, began)).await,
            },
            RetryPolicy::UntilAnswered | RetryPolicy::Once => std::future::pending().await,
        }
    }

    async fn run(&self, timer: impl Future<Output = ()> + Send + 'static) {
        let (ends, has_ended) = oneshot::channel::<()>();
        let task = self.lanes.runtime.spawn(async move {
            timer.await;
            drop(ends);
        });
        let _task = Task(task.abort_handle());
        let _ = has_ended.await;
    }

    /// Returns the shared timer, or `None` if the peer is silent or the timer has a different timeout.
    fn shared(&self, silence: Duration) -> Option<watch::Receiver<bool>> {
        self.lanes.heard().filter(|since| *since < silence)?;
        let mut shared = self.shared.lock();
        shared.take_if(|timer| *timer.has_ended.borrow());
        let timer = shared.get_or_insert_with(|| {
            let (ends, has_ended) = watch::channel(false);
            let silent = is_silent(self.lanes.clone(), silence, Instant::now());
            let task = self.lanes.runtime.spawn(async move {
                silent.await;
                ends.send_replace(true);
            });
            SharedTimer { silence, has_ended, _task: Task(task.abort_handle()) }
        });
        (timer.silence == silence).then(|| timer.has_ended.clone())
    }
}

/// Returns once the peer has been silent for `silence`. If it was never heard, that counts from `began`.
async fn is_silent(lanes: Arc<Lanes>, silence: Duration, began: Instant) {
    loop {
        let silent = lanes.heard().unwrap_or_else(|| began.elapsed());
        match silence.checked_sub(silent) {
            Some(left) if !left.is_zero() => tokio::time::sleep(left).await,
            _ => return,
        }
    }
}
