//! `V`: a volume. `B`: its attribute bytes.

use alloc::vec::Vec;
use types::{Accounting, Epoch, Grant, Ino, SessionId, VolumeId, VolumeOptions};

use crate::query::VolumeInfo;
use crate::wire::{Last, wire_struct};

/// Bits of a name's hash that make its cookie, with the `u8` that tells equal hashes apart, in a new volume. A cookie has 31 bits
/// then: programs of 32 bits that know no larger offset can read directories. Of 10 million names in a directory two in five are not at
/// the first cookie of their hash, and a dozen share the fullest one; there is room for a billion.
pub(crate) const HASH_BITS: u8 = 23;

/// The body of the row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Volume {
    pub(crate) name: Vec<u8>,
    /// Most bytes of file data that the disks are meant for.
    pub(crate) limit: u64,
    /// The sum of all inodes' `allocated`.
    pub(crate) used: u64,
    /// Inode rows.
    pub(crate) inodes: u64,
    pub(crate) next_ino: Ino,
    pub(crate) next_grant: Grant,
    pub(crate) next_session: SessionId,
    pub(crate) next_epoch: Epoch,
    /// Key of the name hashes.
    pub(crate) hash_key: [u8; 16],
    /// [`HASH_BITS`]; 55 in volumes that earlier releases made.
    pub(crate) hash_bits: u8,
    /// Most bytes of file data, and most inodes, as they were set.
    pub(crate) quota_bytes: u64,
    pub(crate) quota_inodes: u64,
    /// The directory whose quota is being set or removed, or 0.
    pub(crate) counting: Ino,
    /// Its options, unless none is set.
    pub(crate) options: Last<VolumeOptions>,
}
wire_struct!(Volume {
    name,
    limit,
    used,
    inodes,
    next_ino,
    next_grant,
    next_session,
    next_epoch,
    hash_key,
    hash_bits,
    quota_bytes,
    quota_inodes,
    counting,
    options
});

impl VolumeInfo {
    /// Whether [`Command::CountQuota`](crate::Command::CountQuota) has work to do.
    pub fn is_counting(&self) -> bool {
        self.counting != super::project::NONE || self.options.accounting.is_changing()
    }
}

impl Volume {
    pub(crate) fn info(self, id: VolumeId) -> VolumeInfo {
        VolumeInfo {
            id,
            limit: self.most_bytes(),
            limit_inodes: self.quota_inodes,
            used: self.used,
            leaving: 0,
            dead: 0,
            inodes: self.inodes,
            counting: self.counting,
            options: self.options.0.unwrap_or_default(),
            name: self.name,
        }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.options.0.as_ref().is_some_and(|options| options.is_read_only)
    }

    pub(crate) fn accounting(&self) -> Accounting {
        self.options.0.as_ref().map_or(Accounting::Off, |options| options.accounting)
    }

    pub(crate) fn set_accounting(&mut self, accounting: Accounting) {
        let options = VolumeOptions { accounting, ..self.options.0.take().unwrap_or_default() };
        self.options = Last(Some(options).filter(|options| !options.is_default()));
    }

    /// The most bytes of file data.
    pub(crate) fn most_bytes(&self) -> u64 {
        self.limit.min(self.quota_bytes)
    }
}

/// The bytes of a volume's extended attributes, symlink targets and hard links, as `footprint` counts them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AttributeBytes {
    pub(crate) bytes: u64,
}
wire_struct!(AttributeBytes { bytes });
