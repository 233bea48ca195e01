//! The shutdown of a partition. The first reason is recorded, and every waiting caller receives it.

use std::sync::Arc;

use tokio::sync::watch;

/// Why a partition stopped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Stopped {
    /// A one-sentence description of the cause.
    pub reason: Arc<str>,
    /// Whether this was a requested, clean shutdown, with every acknowledged command in the log.
    pub closed: bool,
}

/// A callback for when the log cannot be written. It runs before any waiting caller gets an error. It may exit the
/// process, so that callers never see the error and a new process reopens the log. It is not called for unreadable
/// rows, which a new process could not read either.
pub type OnFailure = Arc<dyn Fn(&Stopped) + Send + Sync>;

/// A shared handle that stops a partition. Only the first stop takes effect.
#[derive(Clone)]
pub(crate) struct Stop {
    state: Arc<watch::Sender<Option<Stopped>>>,
    on_failure: OnFailure,
}

impl Stop {
    pub(crate) fn new(on_failure: OnFailure) -> Stop {
        Stop { state: Arc::new(watch::Sender::new(None)), on_failure }
    }

    /// Calls the failure callback and stops the partition, because the log cannot be written.
    pub(crate) fn cannot_write(&self, reason: impl Into<Arc<str>>) {
        let reason = reason.into();
        if self.stopped().is_none() {
            (self.on_failure)(&Stopped { reason: Arc::clone(&reason), closed: false });
        }
        self.fail(reason);
    }

    /// Stops the partition because of a failure. An earlier reason is not overwritten.
    pub(crate) fn fail(&self, reason: impl Into<Arc<str>>) {
        let stopped = Stopped { reason: reason.into(), closed: false };
        if self.set(stopped.clone()) {
            tracing::debug!(%stopped, "the partition is stopping");
        }
    }

    /// Marks the partition as cleanly shut down.
    pub(crate) fn close(&self) {
        self.set(Stopped { reason: "it was shut down".into(), closed: true });
    }

    fn set(&self, stopped: Stopped) -> bool {
        self.state.send_if_modified(|state| {
            let first = state.is_none();
            state.get_or_insert(stopped);
            first
        })
    }

    /// The reason why the partition stopped, or `None` if it is running.
    pub(crate) fn stopped(&self) -> Option<Stopped> {
        self.state.borrow().clone()
    }

    /// The reason why the partition stopped, for callers that found its channels closed. If none was recorded, it
    /// says that the thread exited.
    pub(crate) fn reason(&self) -> Stopped {
        self.stopped().unwrap_or_else(|| Stopped { reason: "its thread exited".into(), closed: false })
    }

    /// Waits until the partition stops.
    pub(crate) async fn wait(&self) -> Stopped {
        let mut receiver = self.state.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(stopped) => (*stopped).clone().unwrap_or_else(|| self.reason()),
            // This handle holds a sender, so the channel cannot close.
            Err(_) => self.reason(),
        }
    }
}
