//! Checks the stored count of a volume's attribute bytes.

use super::files::Seen;
use super::{Check, Fault};
use crate::footprint::{LINK, of_row};
use crate::keys::kind;
use crate::row::volume::AttributeBytes;
use crate::rows::RowsError;

impl Check<'_> {
    /// The count may be too low, because it lacks what was created before feature level 1. It may not be too high.
    pub(super) fn attribute_bytes(&mut self, counted: u64) -> Result<(), RowsError> {
        self.each(kind::ATTRIBUTE_BYTES, |check, key, AttributeBytes { bytes: stored }| {
            if stored > counted {
                check.problem(key, Fault::Miscounted { field: "attribute bytes", stored, counted });
            }
        })
    }
}

/// The attribute bytes of one inode.
pub(super) fn charge(seen: &Seen) -> u64 {
    let links = u64::from(seen.pointers.saturating_sub(1));
    let target = if seen.target { of_row(0).saturating_add(seen.inode.size) } else { 0 };
    target.saturating_add(links * LINK + seen.xattrs * of_row(0) + seen.xattr_bytes)
}
