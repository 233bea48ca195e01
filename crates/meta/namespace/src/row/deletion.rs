//! `G` class 5: how far the deletion of the volume has come.

use alloc::vec::Vec;

use crate::wire::{wire_enum, wire_struct};

/// Which rows of a deleted volume are being looked at.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeletionPhase {
    /// Extents, which become dead: first, so that disks get room while the rest is under way.
    Extents,
    /// All others but the volume's own, which go.
    Rest,
    /// None: fragments of dead extents are still to be freed.
    Fragments,
    /// Before the others, if the volume has a lineage: its files, whose extents lose their references one by one. It lasts
    /// until the last snapshot has gone.
    Files,
}
wire_enum!(DeletionPhase {
    0 => Extents,
    1 => Rest,
        2 => Fragments,
    3 => Files,
});

/// One for each deleted volume, without a number of its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Deletion {
    pub(crate) phase: DeletionPhase,
    /// The next key to look at.
    pub(crate) cursor: Vec<u8>,
    /// Extent rows before the cursor that are not dropped yet. All are dead, except those that clones share.
    pub(crate) extents: u64,
}
wire_struct!(Deletion { phase, cursor, extents });

impl Deletion {
    /// Whether an extent's row is among those that are counted.
    pub(crate) fn has_counted(&self, key: &[u8]) -> bool {
        match self.phase {
            DeletionPhase::Files => false,
            DeletionPhase::Extents => key < self.cursor.as_slice(),
            DeletionPhase::Rest | DeletionPhase::Fragments => true,
        }
    }
}
