//! The end of a partition: one reason, which every waiting call gets.

use std::sync::Arc;

use tokio::sync::watch;

/// Why a partition stopped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Stopped {
    /// One sentence.
    pub reason: Arc<str>,
    /// It was asked to stop, and everything that it had answered is in its log.
    pub closed: bool,
}

/// Called when the log cannot be written, before any waiting call gets an error: it may end the process, so that no
/// caller sees that error, and another process opens the log anew. Not called for rows that cannot be read: another
/// process would read the same.
pub type OnFailure = Arc<dyn Fn(&Stopped) + Send + Sync>;

/// Ends a partition, once.
#[derive(Clone)]
pub(crate) struct Stop {
    state: Arc<watch::Sender<Option<Stopped>>>,
    on_failure: OnFailure,
}

impl Stop {
    pub(crate) fn new(on_failure: OnFailure) -> Stop {
        Stop { state: Arc::new(watch::Sender::new(None)), on_failure }
    }

    /// Stops because the log cannot be written.
    pub(crate) fn cannot_write(&self, reason: impl Into<Arc<str>>) {
        let reason = reason.into();
        if self.stopped().is_none() {
            (self.on_failure)(&Stopped { reason: Arc::clone(&reason), closed: false });
        }
        self.fail(reason);
    }

    /// Stops for a failure; the first reason stays.
    pub(crate) fn fail(&self, reason: impl Into<Arc<str>>) {
        let stopped = Stopped { reason: reason.into(), closed: false };
        if self.set(stopped.clone()) {
            tracing::debug!(%stopped, "the partition is stopping");
        }
    }

    /// Stops because it was asked to.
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

    /// Why it stopped, if it did.
    pub(crate) fn stopped(&self) -> Option<Stopped> {
        self.state.borrow().clone()
    }

    /// Why it stopped; for callers that saw it end without a reason.
    pub(crate) fn reason(&self) -> Stopped {
        self.stopped().unwrap_or_else(|| Stopped { reason: "its thread exited".into(), closed: false })
    }

    /// Resolves when it stops.
    pub(crate) async fn wait(&self) -> Stopped {
        let mut receiver = self.state.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(stopped) => (*stopped).clone().unwrap_or_else(|| self.reason()),
            // This handle holds a sender, so the channel cannot close.
            Err(_) => self.reason(),
        }
    }
}
