//! The scrub's cursor and counters.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use store::DiskId;

/// The most deferred disks, so that the state fits into a record.
const DEFERRED_MAX: usize = 1_000;

/// The progress of a scrub, which survives a restart and a change of leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubState {
    /// Completed passes.
    pub passes: u64,
    /// When the last pass ended, in seconds since 1970.
    pub last_pass: Option<u64>,
    /// Bad fragments of the current pass, or of the last one.
    pub bad_in_pass: u64,
    /// Disks that the current pass, or the last one, could not read to the end.
    pub skipped_disks: u64,
    /// Fragments that the current pass has read.
    pub fragments: u64,
    /// The stored bytes that the current pass has read.
    pub bytes: u64,
    /// The position of the current pass: the group.
    pub group: u32,
    /// The position: the slot in the group.
    pub slot: u32,
    /// The position: the fragment that was read last, in hexadecimal.
    pub after: Option<String>,
    /// Disks that could not be read, each with the group from which the second round reads it.
    pub deferred: BTreeMap<String, u32>,
    /// Whether the pass is in its second round, which reads only the deferred disks.
    pub retrying: bool,
}

impl ScrubState {
    /// Whether no pass is running.
    pub fn is_between_passes(&self) -> bool {
        (self.fragments, self.group, self.slot) == (0, 0, 0) && self.after.is_none() && !self.retrying
    }

    /// Clears the findings of the last pass if a new one begins.
    pub(super) fn begin(&mut self) {
        if self.is_between_passes() {
            (self.bad_in_pass, self.skipped_disks) = (0, 0);
        }
    }

    /// Moves the cursor to the start of a group, unless it is in that group.
    pub(super) fn enter(&mut self, group: u32) {
        if group != self.group {
            (self.group, self.slot, self.after) = (group, 0, None);
        }
    }

    pub(super) fn next_slot(&mut self) {
        (self.slot, self.after) = (self.slot + 1, None);
    }

    pub(super) fn is_deferred(&self, disk: DiskId) -> bool {
        self.deferred.contains_key(&disk.to_string())
    }

    /// Whether this round reads the disk's slot in the group at the cursor.
    pub(super) fn is_due(&self, disk: DiskId) -> bool {
        match self.deferred.get(&disk.to_string()) {
            Some(from) => self.retrying && *from <= self.group,
            None => !self.retrying,
        }
    }

    /// Leaves the slot at the cursor, whose disk cannot be read. The first round defers the disk, and the second skips it.
    pub(super) fn put_off(&mut self, disk: DiskId) {
        if self.retrying {
            self.deferred.remove(&disk.to_string());
            self.skipped_disks += 1;
        } else if self.deferred.len() < DEFERRED_MAX {
            self.deferred.entry(disk.to_string()).or_insert(self.group);
        } else {
            self.skipped_disks = self.skipped_disks.max(1);
        }
        self.next_slot();
    }

    /// Begins the second round at the end of the first; `false` if the pass is over instead.
    pub(super) fn retry(&mut self) -> bool {
        let Some(first) = self.deferred.values().copied().min().filter(|_| !self.retrying) else {
            return false;
        };
        (self.retrying, self.group, self.slot, self.after) = (true, first, 0, None);
        true
    }

    pub(super) fn finish(&mut self, now: u64) {
        let ScrubState { passes, bad_in_pass, skipped_disks, .. } = *self;
        let (passes, last_pass) = (passes + 1, Some(now));
        *self = ScrubState { passes, last_pass, bad_in_pass, skipped_disks, ..ScrubState::default() };
    }

    /// Loads the progress. Without a file that can be read the scrub starts from the beginning, which costs only time.
    pub fn load(path: &Path) -> ScrubState {
        let text = match std::fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return ScrubState::default(),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot read the saved scrub progress; starting from the beginning");
                return ScrubState::default();
            }
        };
        serde_json::from_slice(&text).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "cannot read the saved scrub progress; starting from the beginning");
            ScrubState::default()
        })
    }

    /// Replaces the file atomically. Not synced: after a power cut, an older state makes the scrub read some bytes again.
    pub fn save(&self, path: &Path) -> std::io::Result<()> {
        let beside = path.with_extension("new");
        std::fs::write(&beside, serde_json::to_vec(self).map_err(std::io::Error::other)?)?;
        std::fs::rename(&beside, path)
    }
}
