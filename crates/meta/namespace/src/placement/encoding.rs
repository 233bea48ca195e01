//! The placement driver's commands and queries as bytes; specified in docs/FORMATS/rows.md.

use alloc::vec::Vec;

use super::{FilePart, PlacementAnswer, PlacementChange, PlacementQuery, PlacementState, Successor};
use crate::Relabel;
use crate::wire::{DecodeError, Last, Reader, Wire, wire_enum, wire_struct};

wire_struct!(Successor { index, disk });
wire_struct!(Relabel { extent, label, references });
wire_struct!(FilePart { ino, len, extent });

/// The list of pinned groups is left out if it is empty, which keeps the encoding of release 0.2.
impl Wire for PlacementState {
    fn write(&self, out: &mut Vec<u8>) {
        (self.level, self.restored).write(out);
        self.groups.write(out);
        self.closed.write(out);
        self.disks.write(out);
        if !self.pinned.is_empty() {
            self.pinned.write(out);
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<PlacementState, DecodeError> {
        Ok(PlacementState {
            level: Wire::read(from)?,
            restored: Wire::read(from)?,
            groups: Wire::read(from)?,
            closed: Wire::read(from)?,
            disks: Wire::read(from)?,
            pinned: Last::read(from)?.0.unwrap_or_default(),
        })
    }
}

wire_enum!(PlacementChange {
    1 => RaiseLevel { level },
    2 => PutRecord { key, value },
    3 => CloseGroup { group, successor },
    4 => OpenGroup { group },
    5 => RemoveGroup { group, epoch },
    6 => CompleteMove { group, epoch },
    7 => Salvage { group, epoch, disk },
    8 => ForgetDisk { disk },
    9 => OpenLayout { layout },
    10 => Relocate { layout, group, epoch, extents },
    11 => SetCopies { volume, copies },
    12 => AddCodedGroup { disks, needed },
    13 => SetCode { volume, code },
    14 => SetReduction { volume, compression, dedupe },
    15 => SetPathPolicies { volume, policies },
    16 => Relabel { extents },
    17 => Bucket(change),
    18 => Partitions(change),
    32 => Backups(change),
    33 => SetOptions { volume, changes },
    34 => Keys { volume, change },
    35 => Packing { volume, change },
    36 => Target(target),
    40 => AddPinnedGroup { disk },
});

wire_enum!(PlacementQuery {
    1 => State,
    2 => Layout,
    3 => Records,
    4 => Extents { volume, after, look },
    5 => Parts { volume, from, look },
    6 => ChangedVolumes { since },
    7 => Uses { volume, from, look },
    8 => Path { volume, ino, snapshot },
    9 => Backups { volume, extents },
    10 => LacksBlockFile { volume },
    11 => Waste { volume, cursor, look },
    12 => DamagedUses { volume, from, look, lost },
    13 => Candidate { extent },
});

wire_enum!(PlacementAnswer {
    1 => State(state),
    2 => Layout(layout),
    3 => Records(records),
    4 => Extents { rows, next },
    5 => Parts { parts, next },
    6 => ChangedVolumes(partitions),
    7 => Uses { uses, next },
    8 => Path(path),
    9 => Backups(numbers),
    10 => LacksBlockFile(lacks),
    11 => Waste(waste),
});
