//! What the service remembers of a file's locks on behalf of fenced sessions: [courtesy locks](super::courtesy) and
//! [watches](super::watch).
//!
//! The service updates both at each grant. It may never hear of a lock that a mount grants itself, so a mount grants only those that
//! would change neither. Programs lock the same few ranges again and again, so soon that is all of them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::SessionId;

use crate::lock::{LockKind, LockRange};

/// The courtesy locks on one file, and the ranges that its watches have recorded.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Remembered {
    /// All courtesy locks.
    pub(super) courtesy: Vec<(LockKind, LockRange)>,
    /// All watches, each with some or all of its ranges.
    pub(super) watches: BTreeMap<SessionId, Vec<(LockKind, LockRange)>>,
}

impl Remembered {
    /// Whether the grant of this lock would cost no fenced session a lock that it could still get back.
    pub(super) fn is_unaffected_by(&self, kind: LockKind, range: LockRange) -> bool {
        let conflicts = |(of, kept): &(LockKind, LockRange)| *of == kind && kept.excludes(&range);
        let includes = |(of, seen): &(LockKind, LockRange)| {
            let is_as_strong = seen.exclusive || !range.exclusive;
            *of == kind && is_as_strong && seen.start <= range.start && range.last <= seen.last
        };
        !self.courtesy.iter().any(conflicts) && self.watches.values().all(|seen| seen.iter().any(includes))
    }
}
