//! How clients that do not coordinate share the free space of the disks. Pure.
//!
//! A client accepts writes before it stores them, and must not accept what it cannot store. So it may have only its share of the
//! free space reserved at a time. That limits its unstored writes, not what it can write in total: after each flush it gets a share
//! of what is left. An idle client therefore takes no space from the others.

use store::Space;
use types::{BLOCK, EXTENT_MAX};

/// Each writing client leaves a margin free: this fraction (1/n) of the disks, up to a maximum.
const MARGIN_PART: u64 = 64;
const MARGIN_MAX: u64 = 16 << 20;

/// The reservation for the largest write. It is not divided, so that the last free bytes can be written however many clients there
/// are. The margins cover what that overcommits.
const ONE_WRITE: u64 = 2 * (EXTENT_MAX + BLOCK);

/// The bytes that a writing client leaves free on disks of `total` bytes, because its view of them lags.
pub fn margin_of(total: u64) -> u64 {
    (total / MARGIN_PART).min(MARGIN_MAX)
}

/// The other clients of the disks. The default is that there are none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sharing {
    /// The number of other clients. Each may start writing at any time.
    pub others: u32,
    /// The number of other clients that have written recently.
    pub other_writers: u32,
}

impl Sharing {
    /// This client's share of `bytes`. To compare two amounts, compare their shares.
    pub fn share_of(self, bytes: u64) -> u64 {
        let undivided = bytes.min(ONE_WRITE);
        undivided + (bytes - undivided) / (u64::from(self.others) + 1)
    }

    /// What this client can fill over time, including its own margin.
    pub(crate) fn usable(self, disks: Space) -> Space {
        let margins = u64::from(self.other_writers) * margin_of(disks.total);
        Space { free: disks.free.saturating_sub(margins), ..disks }
    }

    /// What this client may have reserved at a time, plus its own margin.
    pub(crate) fn reservable(self, disks: Space) -> Space {
        let usable = self.usable(disks).free;
        let margin = margin_of(disks.total).min(usable);
        Space { free: margin + self.share_of(usable - margin), ..disks }
    }
}

#[cfg(test)]
mod tests {
    use store::Space;

    use super::{MARGIN_MAX, ONE_WRITE, Sharing};

    fn disks(free: u64) -> Space {
        Space { total: 1 << 40, free }
    }

    #[test]
    fn idle_clients_take_no_space() {
        let sharing = Sharing { others: 99, other_writers: 0 };
        let mut free = 1 << 30;
        assert_eq!(sharing.usable(disks(free)).free, free);
        while sharing.reservable(disks(free)).free >= MARGIN_MAX + ONE_WRITE {
            free -= ONE_WRITE / 2;
        }
        assert!(free < MARGIN_MAX + ONE_WRITE, "{free} bytes cannot be written");
    }

    #[test]
    fn writers_together_never_reserve_more_than_is_free() {
        for others in [0, 1, 3, 99] {
            let sharing = Sharing { others, other_writers: others };
            for free in (0..36).map(|bits| 1 << bits) {
                let each = sharing.reservable(disks(free)).free.saturating_sub(MARGIN_MAX);
                assert!(each * u64::from(others + 1) <= free, "{others} others, {free} bytes");
            }
        }
    }
}
