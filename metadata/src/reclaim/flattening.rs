//! Decides which clone may copy the rows that it inherits: one at a time, and only into spare space.

use std::collections::BTreeMap;

use namespace::PendingCopy;
use types::{ByteSize, VolumeId};

use super::STEPS;

/// The rows of a step in a clone that must wait. A step copies as many rows as it may clean up, so a small deletion must not
/// get a large one.
const CLEANUP_STEPS: u32 = 32;

/// The clones of a partition that have rows to copy.
#[derive(Default)]
pub(super) struct Flattenings {
    pending: BTreeMap<VolumeId, PendingCopy>,
    /// The clone whose turn it is.
    current: Option<VolumeId>,
    /// Whether the present wait for space has been logged.
    is_logged: bool,
}

impl Flattenings {
    pub(super) fn all(&self) -> Vec<VolumeId> {
        self.pending.keys().copied().collect()
    }

    pub(super) fn current(&self) -> Option<VolumeId> {
        self.current
    }

    /// Records what a volume has to copy now.
    pub(super) fn note(&mut self, volume: VolumeId, copy: Option<PendingCopy>) {
        if let Some(copy) = copy {
            self.pending.insert(volume, copy);
        } else {
            self.pending.remove(&volume);
            self.current = self.current.filter(|current| *current != volume);
        }
    }

    /// The clone that may copy in this round. A clone gets its turn only if all its rows fit into the `spare` bytes, and pauses
    /// while there are none.
    pub(super) fn choose(&mut self, spare: impl FnOnce() -> u64) -> Option<VolumeId> {
        let (&first, &PendingCopy { bytes, .. }) = self.pending.first_key_value()?;
        let spare = spare();
        if self.current.is_none() {
            self.current = self.pending.iter().find(|(_, copy)| copy.bytes < spare).map(|(id, _)| *id);
        }
        let chosen = self.current.filter(|_| spare > 0);
        if chosen.is_none() && !self.is_logged {
            let (needed, spare) = (ByteSize(bytes), ByteSize(spare));
            tracing::warn!(
                volume = first.0,
                %needed,
                %spare,
                "flattening waits, because the metadata has too little spare space; free up space on its filesystems"
            );
        }
        self.is_logged = chosen.is_none();
        chosen
    }

    /// The rows that the next step in a volume may process, if `chosen` may copy. `None` if there is to be no step.
    pub(super) fn steps(&self, volume: VolumeId, chosen: Option<VolumeId>) -> Option<u32> {
        match self.pending.get(&volume) {
            Some(copy) if chosen != Some(volume) => copy.has_cleanup.then_some(CLEANUP_STEPS),
            _ => Some(STEPS),
        }
    }
}

#[cfg(test)]
mod tests {
    use namespace::PendingCopy;
    use types::VolumeId;

    use super::{CLEANUP_STEPS, Flattenings, STEPS};

    #[test]
    fn one_clone_copies_at_a_time_and_only_if_its_rows_fit() {
        let mut all = Flattenings::default();
        for (id, bytes, has_cleanup) in [(1, 500, false), (2, 100, false), (3, 100, true)] {
            all.note(VolumeId(id), Some(PendingCopy { bytes, has_cleanup }));
        }
        let steps = |all: &mut Flattenings, spare: u64| {
            let chosen = all.choose(|| spare);
            [1, 2, 3, 4].map(|id| all.steps(VolumeId(id), chosen).unwrap_or(0))
        };
        for (spare, second) in [(50, 0), (200, STEPS), (50, STEPS), (0, 0), (1_000, STEPS)] {
            assert_eq!(steps(&mut all, spare), [0, second, CLEANUP_STEPS, STEPS], "with {spare} bytes");
        }
        all.note(VolumeId(2), None);
        assert_eq!(steps(&mut all, 1_000), [STEPS, STEPS, CLEANUP_STEPS, STEPS]);
    }
}
