//! The deletion row (`G` class 5), which records the progress of a volume's deletion.

use alloc::vec::Vec;

use crate::wire::{wire_enum, wire_struct};

/// The phase of a volume's deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeletionPhase {
    /// Extents are being marked dead. This comes first, so that the disks regain space while the other rows are
    /// deleted.
    Extents,
    /// All other rows are being deleted, except the volume row.
    Rest,
    /// No rows are left to scan. The deletion waits until the fragments of the dead extents are freed.
    Fragments,
    /// The first phase for a clone, or a volume that has had snapshots. Its files are deleted, and drop their extent
    /// references one by one. The phase lasts until the last snapshot is gone.
    Files,
}
wire_enum!(DeletionPhase {
    0 => Extents,
    1 => Rest,
        2 => Fragments,
    3 => Files,
});

/// The progress of a deletion. Each deleted volume has one such row, whose key has no ID after the class.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Deletion {
    pub(crate) phase: DeletionPhase,
    /// The key at which the scan continues.
    pub(crate) cursor: Vec<u8>,
    /// The number of extent rows that the scan has passed and that still exist. All are dead, except those that clones
    /// share.
    pub(crate) extents: u64,
}
wire_struct!(Deletion { phase, cursor, extents });

impl Deletion {
    /// Whether the scan has passed the extent row with this key, so that `extents` includes it.
    pub(crate) fn has_counted(&self, key: &[u8]) -> bool {
        match self.phase {
            DeletionPhase::Files => false,
            DeletionPhase::Extents => key < self.cursor.as_slice(),
            DeletionPhase::Rest | DeletionPhase::Fragments => true,
        }
    }
}
