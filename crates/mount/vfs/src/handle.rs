//! The bit layout of a file handle: `mode 4 | error sample 28 | serial 32`.

use crate::op::{Handle, OpenFlags};

const READ: u64 = 1;
const WRITE: u64 = 2;
const APPEND: u64 = 4;
const SYNC: u64 = 8;

/// A handle stores its inode's count of late (write-back) errors in 28 bits, so the count wraps around.
pub(crate) const SAMPLE_MASK: u32 = (1 << 28) - 1;

impl Handle {
    /// A handle for a file opened with `flags`. `sample` is the inode's count of late (write-back) errors at
    /// that time.
    pub fn new(flags: OpenFlags, sample: u32, serial: u32) -> Handle {
        let bit = |set: bool, bit: u64| if set { bit } else { 0 };
        let mode = bit(flags.read, READ)
            | bit(flags.write, WRITE)
            | bit(flags.append, APPEND)
            | bit(flags.sync, SYNC);
        Handle(mode << 60 | u64::from(sample & SAMPLE_MASK) << 32 | u64::from(serial))
    }

    /// Whether the file was opened for reading.
    pub fn reads(self) -> bool {
        self.0 >> 60 & READ != 0
    }

    /// Whether the file was opened for writing.
    pub fn writes(self) -> bool {
        self.0 >> 60 & WRITE != 0
    }

    /// Whether a process can store to the file through a shared mapping.
    pub fn is_mappable(self) -> bool {
        self.reads() && self.writes()
    }

    /// Whether each write is durable before it returns.
    pub fn is_sync(self) -> bool {
        self.0 >> 60 & SYNC != 0
    }

    /// The inode's count of late errors when the file was opened. The handle reports only later errors.
    pub(crate) fn sample(self) -> u32 {
        (self.0 >> 32) as u32 & SAMPLE_MASK
    }

    /// Distinguishes this handle from the mount's other handles.
    pub(crate) fn serial(self) -> u32 {
        self.0 as u32
    }
}

#[cfg(test)]
mod tests {
    use super::{Handle, OpenFlags, SAMPLE_MASK};

    #[test]
    fn the_bits_are_where_the_design_has_them() {
        let flags = OpenFlags { read: true, write: false, append: false, sync: true, ..OpenFlags::default() };
        let handle = Handle::new(flags, 0x1234_5678, 0x9abc_def0);
        assert_eq!(handle.0, 0x9234_5678_9abc_def0, "the sample loses what is above its 28 bits");
        assert!(handle.reads() && !handle.writes() && handle.is_sync());
        assert_eq!((handle.sample(), handle.serial()), (0x1234_5678 & SAMPLE_MASK, 0x9abc_def0));
    }
}
