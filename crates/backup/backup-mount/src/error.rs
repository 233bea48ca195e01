//! Why a request failed, and the warnings that tell the user more than its error number can.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// A warning is not repeated while it is among this many recent ones.
const RECENT_MAX: usize = 64;

/// Receives a warning, which may contain text from the bucket.
pub type Warn = Box<dyn Fn(String) + Send + Sync>;

/// Why a request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Backup(#[from] backup_format::Error),
    #[error("the cluster could not read all of a file when it took the backup")]
    Unreadable,
    #[error("the bucket has not answered in time")]
    TimedOut,
    #[error("there is no such name")]
    NotFound,
    #[error("the request does not fit the file")]
    WrongType,
}

/// Passes warnings on, without the repeats that the retries of the kernel and of programs cause.
pub(crate) struct Warnings {
    warn: Warn,
    recent: Mutex<VecDeque<String>>,
}

impl Warnings {
    pub(crate) fn new(warn: Warn) -> Warnings {
        Warnings { warn, recent: Mutex::default() }
    }

    pub(crate) fn add(&self, warning: String) {
        let mut recent = self.recent.lock();
        if recent.contains(&warning) {
            return;
        }
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(warning.clone());
        drop(recent);
        (self.warn)(warning);
    }
}
