//! The scrub's cursors and counters.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use store::DiskId;
use types::FragmentId;

use super::disk::Cursor;

/// The most disks with a saved cursor, so that the state fits into a record. The others resume at [`ScrubState::group`].
const CURSORS_MAX: usize = 500;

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
    /// Disks that the last pass could not read to the end; 0 during a pass.
    pub skipped_disks: u64,
    /// Fragments that the current pass has read.
    pub fragments: u64,
    /// The stored bytes that the current pass has read.
    pub bytes: u64,
    /// The current pass has read all groups before this one.
    pub group: u32,
    /// For each disk, the group that is being read and the last fragment read, in hexadecimal. `None` once the disk is done.
    pub cursors: BTreeMap<String, Option<(u32, Option<String>)>>,
    /// Only from release 0.3 and earlier: disks that were left behind, each with the group at which it resumes.
    #[serde(skip_serializing)]
    pub deferred: BTreeMap<String, u32>,
}

impl ScrubState {
    /// Whether no pass is running.
    pub fn is_between_passes(&self) -> bool {
        (self.fragments, self.group) == (0, 0) && self.cursors.is_empty() && self.deferred.is_empty()
    }

    /// Turns the deferred disks of an earlier release into cursors.
    pub(super) fn upgraded(mut self) -> ScrubState {
        for (disk, group) in std::mem::take(&mut self.deferred) {
            self.group = self.group.min(group);
            if self.cursors.len() < CURSORS_MAX {
                self.cursors.insert(disk, Some((group, None)));
            }
        }
        self
    }

    /// Clears the findings of the last pass if a new one begins.
    pub(super) fn begin(&mut self) {
        if self.is_between_passes() {
            (self.bad_in_pass, self.skipped_disks) = (0, 0);
        }
    }

    /// Where a disk resumes; `None` if it is done.
    pub(super) fn cursor(&self, disk: DiskId) -> Option<Cursor> {
        let (group, after) =
            self.cursors.get(&disk.to_string()).cloned().unwrap_or(Some((self.group, None)))?;
        let fragment = |text: String| {
            let mut bytes = [0; 32];
            hex::decode_to_slice(text, &mut bytes).ok()?;
            FragmentId::from_bytes(&bytes)
        };
        Some(Cursor { group, after: after.and_then(fragment) })
    }

    pub(super) fn set_cursor(&mut self, disk: DiskId, cursor: Option<Cursor>) {
        let disk = disk.to_string();
        if self.cursors.len() < CURSORS_MAX || self.cursors.contains_key(&disk) {
            let saved = |Cursor { group, after }| (group, after.map(|id| hex::encode(id.to_bytes())));
            self.cursors.insert(disk, cursor.map(saved));
        }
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

#[cfg(test)]
mod tests {
    use super::{Cursor, DiskId, FragmentId, ScrubState};

    #[test]
    fn a_pass_of_release_0_3_resumes_no_later_than_it_stopped() {
        let (deferred, other) = (DiskId([1; 16]), DiskId([2; 16]));
        let text =
            format!(r#"{{"passes":2,"group":9,"slot":1,"deferred":{{"{deferred}":4}},"retrying":false}}"#);
        let state = serde_json::from_str::<ScrubState>(&text).expect("a state").upgraded();
        assert_eq!(
            [deferred, other].map(|disk| state.cursor(disk)),
            [Some(Cursor { group: 4, after: None }); 2]
        );
    }

    #[test]
    fn the_state_of_any_number_of_disks_fits_into_a_record() {
        let mut state = ScrubState { group: 7, ..ScrubState::default() };
        let cursor = Some(Cursor { group: u32::MAX, after: FragmentId::from_bytes(&[0; 32]) });
        let disk = |n: u128| DiskId(n.to_be_bytes());
        (0..2_000).for_each(|n| state.set_cursor(disk(n), cursor));
        assert!(serde_json::to_vec(&state).expect("JSON").len() <= namespace::RECORD_VALUE_MAX);
        assert_eq!(
            [0, 1_999].map(|n| state.cursor(disk(n))),
            [cursor, Some(Cursor { group: 7, after: None })]
        );
    }
}
