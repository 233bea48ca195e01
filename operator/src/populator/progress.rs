//! When the populator tries again, and when it creates an event.

use std::time::{Duration, Instant};

use k8s_api::{BackupSourceSpec, BackupTarget};
use kube::ResourceExt;
use types::Backoff;

use super::{PROGRESS, SELECTED_NODE, Seen};

/// The pauses between the attempts to begin a restore.
const ATTEMPTS: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The pauses before a restore that has failed is repeated. It may have downloaded a lot.
const REPETITIONS: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));

/// The least time between two events about progress, and the time after which an event is repeated, because events expire.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
const REMINDER_INTERVAL: Duration = Duration::from_secs(1800);

/// What users can edit so that an attempt succeeds.
#[derive(PartialEq)]
struct Inputs {
    source: Option<BackupSourceSpec>,
    class: Option<String>,
    node: Option<String>,
    targets: Vec<BackupTarget>,
}

/// What the task of one claim remembers.
pub(super) struct Progress {
    inputs: Option<Inputs>,
    pub attempts: Backoff,
    pub next_attempt: Option<Instant>,
    pub repetitions: Backoff,
    /// When the restore that has failed is erased.
    pub next_repetition: Option<Instant>,
    /// The message and the time of the last event.
    pub told: Option<(String, Instant)>,
}

impl Progress {
    pub fn new() -> Progress {
        Progress {
            inputs: None,
            attempts: ATTEMPTS,
            next_attempt: None,
            repetitions: REPETITIONS,
            next_repetition: None,
            told: None,
        }
    }

    /// Returns whether the inputs have changed since the last call. The next attempt is then due at once.
    pub fn notice_edits(&mut self, seen: &Seen) -> bool {
        let inputs = Inputs {
            source: seen.source.as_ref().map(|source| source.spec.clone()),
            class: seen.claim.spec.as_ref().and_then(|spec| spec.storage_class_name.clone()),
            node: seen.claim.annotations().get(SELECTED_NODE).cloned(),
            targets: seen.cluster.spec.backup_targets.clone(),
        };
        let is_edited = self.inputs.as_ref().is_some_and(|before| *before != inputs);
        self.inputs = Some(inputs);
        if is_edited {
            self.attempts.reset();
            self.next_attempt = None;
        }
        is_edited
    }

    /// Whether an event is worth creating.
    pub fn is_news(&self, reason: &str, message: &str) -> bool {
        self.told.as_ref().is_none_or(|(last, at)| match last == message {
            true => at.elapsed() >= REMINDER_INTERVAL,
            false => reason != PROGRESS || at.elapsed() >= PROGRESS_INTERVAL,
        })
    }
}
