//! Moves a waiting operation to the runtime only once it can continue.
//!
//! Spawning it at once would wake a worker thread, only to find that the disk has not answered yet. For a small read, that
//! wake-up costs as much as all other work.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use parking_lot::Mutex;
use tokio::runtime::Handle as Runtime;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

enum State {
    /// The first poll has not returned.
    Polling,
    Parked(Task),
    Woken,
}

struct Parked {
    runtime: Runtime,
    state: Mutex<State>,
}

/// Polls `task` once on this thread. If it has to wait, its first wake-up spawns it on `runtime`.
pub(crate) fn spawn_when_woken(runtime: &Runtime, task: impl Future<Output = ()> + Send + 'static) {
    let mut task: Task = Box::pin(task);
    let parked = Arc::new(Parked { runtime: runtime.clone(), state: Mutex::new(State::Polling) });
    if task.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&parked)))).is_ready() {
        return;
    }
    let mut state = parked.state.lock();
    if matches!(*state, State::Woken) {
        drop(state);
        runtime.spawn(task);
    } else {
        *state = State::Parked(task);
    }
}

impl Wake for Parked {
    fn wake(self: Arc<Self>) {
        let before = std::mem::replace(&mut *self.state.lock(), State::Woken);
        if let State::Parked(task) = before {
            self.runtime.spawn(task);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use tokio::runtime::Handle as Runtime;
    use tokio::sync::oneshot;

    use super::spawn_when_woken;

    #[tokio::test]
    async fn a_task_reaches_the_runtime_only_when_it_is_woken() {
        let runtime = Runtime::current();
        let ((wake, woken), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        spawn_when_woken(&runtime, async move { _ = finish.send(woken.await) });
        assert_eq!(runtime.metrics().num_alive_tasks(), 0);
        std::thread::spawn(move || wake.send(7));
        assert_eq!(finished.await, Ok(Ok(7)));
    }

    #[tokio::test]
    async fn a_wake_up_during_the_first_poll_is_not_lost() {
        let ((finish, finished), mut is_first) = (oneshot::channel(), true);
        let yields = poll_fn(move |context| {
            context.waker().wake_by_ref();
            if std::mem::take(&mut is_first) { Poll::Pending } else { Poll::Ready(()) }
        });
        spawn_when_woken(&Runtime::current(), async move {
            yields.await;
            _ = finish.send(());
        });
        assert_eq!(finished.await, Ok(()));
    }
}
