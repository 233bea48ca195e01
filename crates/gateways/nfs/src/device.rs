//! Device numbers. NFS sends two numbers, and an inode stores them in Linux's 32-bit encoding.

const MAJOR_BITS: u32 = 12;
const MINOR_BITS: u32 = 20;

/// The number of a block or character device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct Device {
    pub major: u32,
    pub minor: u32,
}

impl Device {
    /// Splits the `rdev` of an inode.
    pub fn from_rdev(rdev: u32) -> Device {
        Device { major: (rdev >> 8) & 0xfff, minor: (rdev & 0xff) | ((rdev >> 20) << 8) }
    }

    /// The `rdev` for an inode, unless a number is too large for Linux.
    pub fn to_rdev(self) -> Option<u32> {
        let fits = self.major >> MAJOR_BITS == 0 && self.minor >> MINOR_BITS == 0;
        fits.then_some((self.minor & 0xff) | (self.major << 8) | ((self.minor >> 8) << 20))
    }
}

#[cfg(test)]
mod tests {
    use super::Device;

    #[test]
    fn the_encoding_is_that_of_linux() {
        let device = Device { major: 0xabc, minor: 0x12345 };
        assert_eq!((device.to_rdev(), Device::from_rdev(0x123a_bc45)), (Some(0x123a_bc45), device));
        assert_eq!(Device { major: 0x1000, minor: 0 }.to_rdev(), None);
    }
}
