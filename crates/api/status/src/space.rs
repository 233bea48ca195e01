//! What the used space of the disks holds.

use std::fmt;
use std::iter::Sum;

use serde::{Deserialize, Serialize};
use types::ByteSize;

/// The disk space of a volume, or of all volumes, in parts. Each counts all copies and shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceParts {
    /// The data of files.
    pub files_bytes: u64,
    /// Data that only snapshots have, or clones of a volume that is gone.
    pub snapshots_bytes: u64,
    /// The files of volumes in the trash.
    pub trash_bytes: u64,
    /// Old copies that are kept for protected metadata backups.
    pub holds_bytes: u64,
    /// Overwritten or deleted data that repacking has not freed yet. Below feature level 3, it counts as files.
    pub dead_bytes: u64,
    /// The headers and the padding of fragments.
    pub overhead_bytes: u64,
    /// What belongs to no volume: data that is being written or deleted, or is kept after a restore of the metadata.
    pub pending_bytes: u64,
}

impl SpaceParts {
    /// The name and the bytes of each part.
    pub fn named(&self) -> [(&'static str, u64); 7] {
        [
            ("files", self.files_bytes),
            ("snapshots", self.snapshots_bytes),
            ("trash", self.trash_bytes),
            ("holds", self.holds_bytes),
            ("dead", self.dead_bytes),
            ("overhead", self.overhead_bytes),
            ("pending", self.pending_bytes),
        ]
    }

    /// The bytes of all parts.
    pub fn total(&self) -> u64 {
        self.named().iter().map(|(_, bytes)| bytes).sum()
    }
}

impl Sum for SpaceParts {
    fn sum<I: Iterator<Item = SpaceParts>>(all: I) -> SpaceParts {
        all.fold(SpaceParts::default(), |sum, one| SpaceParts {
            files_bytes: sum.files_bytes + one.files_bytes,
            snapshots_bytes: sum.snapshots_bytes + one.snapshots_bytes,
            trash_bytes: sum.trash_bytes + one.trash_bytes,
            holds_bytes: sum.holds_bytes + one.holds_bytes,
            dead_bytes: sum.dead_bytes + one.dead_bytes,
            overhead_bytes: sum.overhead_bytes + one.overhead_bytes,
            pending_bytes: sum.pending_bytes + one.pending_bytes,
        })
    }
}

/// Lists the parts that are not empty, as in `files 3.0 GiB, dead 120 MiB`.
impl fmt::Display for SpaceParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.named().into_iter().filter(|(_, bytes)| *bytes > 0);
        f.write_str(
            &Vec::from_iter(parts.map(|(name, bytes)| format!("{name} {}", ByteSize(bytes)))).join(", "),
        )
    }
}
