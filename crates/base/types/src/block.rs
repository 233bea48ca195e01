//! Block volumes: volumes that hold one sparse file, which a node turns into a loop device.
//!
//! The volume's stored size is the one that the user asked for. The size of the file and the space limit follow from it.

use crate::BLOCK;
use crate::consistency::Consistency;
use crate::option_table::VolumeOption;
use crate::volume_options::{OptionError, VolumeOptions};

/// The name of the file, in the volume's root directory.
pub const FILE_NAME: &str = "disk.img";

/// The extended attribute by which a program that sees only a mount recognizes a block volume. The root directory reports it
/// without listing it. Nobody can set an attribute of this namespace.
pub const MARKER_XATTR: &str = "system.holdfast.block";

/// The logical sector size of the device, in bytes.
pub const SECTOR: u64 = 512;

/// What the space limit leaves free above a full device. Near its limit a volume flushes before each overwrite.
pub const HEADROOM: u64 = 1 << 30;

/// The smallest size of a block volume. A smaller number usually lacks its unit.
pub const SIZE_MIN: u64 = 1 << 20;

/// The largest size of a block volume.
pub const SIZE_MAX: u64 = 1 << 50;

/// The consistency mode of every shared mount of a block volume. It matches a disk with a volatile write cache.
pub const CONSISTENCY: Consistency = Consistency::Cached;

/// The size of the file and of the device: the volume's size, rounded up to whole 4 KiB blocks.
pub fn device_size(volume_size: u64) -> u64 {
    volume_size.checked_next_multiple_of(BLOCK).unwrap_or(volume_size)
}

/// The most bytes that a block volume of this size may allocate. No writes of whole sectors within the device can reach it.
///
/// Allocated bytes count a 4 KiB block once for each map row that touches it, and every sector can have its own row.
pub fn space_limit(volume_size: u64) -> u64 {
    device_size(volume_size).saturating_mul(BLOCK / SECTOR).saturating_add(HEADROOM)
}

/// Checks that a block volume can have this size.
///
/// # Errors
/// [`OptionError::Conflict`] if it is below [`SIZE_MIN`] or above [`SIZE_MAX`].
pub fn check_size(volume_size: u64) -> Result<(), OptionError> {
    match volume_size {
        SIZE_MIN..=SIZE_MAX => Ok(()),
        _ => Err(OptionError::Conflict(
            "a block volume needs a size from 1MiB to 1PiB; give one with its unit, such as 20GiB",
        )),
    }
}

impl VolumeOptions {
    /// The name of the option that sets [`VolumeOptions::is_block`].
    pub const BLOCK: &str = "block";

    /// Whether this is a block volume.
    pub fn is_block(&self) -> bool {
        self.others.stored(Self::BLOCK).is_some()
    }

    /// Makes these the options of a block volume, which replaces their consistency mode with [`CONSISTENCY`].
    pub fn set_block(&mut self) {
        self.others.set_if_unset(Self::BLOCK, "true");
        self.consistency = Some(CONSISTENCY);
    }

    /// The most bytes that a volume with these options and this size may allocate.
    pub fn space_limit(&self, volume_size: u64) -> u64 {
        if self.is_block() { space_limit(volume_size) } else { volume_size }
    }

    /// The kind of the volume in reports and messages: `block` or `filesystem`.
    pub fn mode(&self) -> &'static str {
        mode(self.is_block())
    }
}

/// The name of a volume's kind: `block` or `filesystem`.
pub fn mode(is_block: bool) -> &'static str {
    if is_block { "block" } else { "filesystem" }
}

impl VolumeOption {
    /// Whether a StorageClass or a VolumeAttributesClass may name it. A claim chooses `block` with its `volumeMode` instead.
    pub fn is_class_parameter(&self) -> bool {
        self.name != VolumeOptions::BLOCK
    }
}

#[cfg(test)]
mod tests {
    use super::{CONSISTENCY, HEADROOM, SIZE_MAX, SIZE_MIN, VolumeOptions, check_size, device_size};

    #[test]
    fn the_device_is_never_smaller_than_the_volume() {
        assert_eq!([1, 4096, 4097, u64::MAX].map(device_size), [4096, 4096, 8192, u64::MAX]);
        let sizes = [0, SIZE_MIN - 1, SIZE_MIN, SIZE_MAX, SIZE_MAX + 1];
        assert_eq!(sizes.map(|size| check_size(size).is_ok()), [false, false, true, true, false]);
    }

    #[test]
    fn only_a_block_volume_has_headroom_and_needs_level_2() {
        let mut options = VolumeOptions::default();
        options.set("block", "no").expect("a boolean");
        assert_eq!((options.is_block(), options.space_limit(8192), options.level()), (false, 8192, 0));
        options.set("block", "Yes").expect("a boolean");
        assert_eq!(
            (options.is_block(), options.space_limit(8192), options.level()),
            (true, 16 * 4096 + HEADROOM, 2)
        );
        options.set("consistency", "uncached").expect("a mode");
        options.set_block();
        assert_eq!(options.consistency, Some(CONSISTENCY));
    }
}
