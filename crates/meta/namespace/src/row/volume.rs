//! The volume row (`V`), and the row that counts a volume's attribute bytes (`B`).

use alloc::vec::Vec;
use types::{Accounting, Epoch, Grant, Ino, SessionId, VolumeId, VolumeOptions};

use crate::query::VolumeInfo;
use crate::wire::{Last, wire_struct};

/// How many bits of a name's hash a new volume uses in readdir cookies. Another 8 bits distinguish names with equal
/// hashes.
///
/// A cookie then has 31 bits, so 32-bit programs without large file offsets can read directories. In a directory of 10
/// million names, two in five are not at the first cookie of their hash, and the fullest hash has about a dozen names.
/// There is room for a billion names.
pub(crate) const HASH_BITS: u8 = 23;

/// A volume's name, limits, usage and ID counters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Volume {
    pub(crate) name: Vec<u8>,
    /// The volume's size: the most bytes of file data that it was provisioned for.
    pub(crate) limit: u64,
    /// The sum of all inodes' `allocated`.
    pub(crate) used: u64,
    /// The number of inode rows.
    pub(crate) inodes: u64,
    pub(crate) next_ino: Ino,
    pub(crate) next_grant: Grant,
    pub(crate) next_session: SessionId,
    pub(crate) next_epoch: Epoch,
    /// The secret key of the hash that turns file names into readdir cookies.
    pub(crate) hash_key: [u8; 16],
    /// The number of hash bits in a cookie: [`HASH_BITS`], or 55 in volumes that earlier releases created.
    pub(crate) hash_bits: u8,
    /// With `quota_inodes`, the volume's quota on bytes of file data and on inodes, as an administrator set it.
    pub(crate) quota_bytes: u64,
    pub(crate) quota_inodes: u64,
    /// The directory whose quota is being set or removed, or 0.
    pub(crate) counting: Ino,
    /// The volume's options; `None` if all have their default values.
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

    /// The effective limit on file data: the smaller of the volume's size and its quota.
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
