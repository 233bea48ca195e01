//! The faults that tests can inject into a simulated disk.

use super::cache::Cache;
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, ByteOffset, Errno};

/// A fault of a simulated disk. Operations are numbered from 1 over the life of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Power is cut after this many operations. The next operation is in flight at the cut. It and all later
    /// ones return `Gone`.
    CutAfter(u64),
    /// The operation with this number fails (`EIO`, `ENOSPC`, …). A failed write may be partly stored. A
    /// failed write or flush poisons the disk.
    Fail(u64, Errno),
    /// The write with this number is acknowledged but never stored.
    LoseWrite(u64),
    /// The write with this number is acknowledged but stored at the given offset, rounded down to a block. It
    /// is lost if it does not fit there.
    MisdirectWrite(u64, ByteOffset),
    /// Starting with this operation, flushes and synchronous writes are acknowledged but make nothing
    /// durable.
    LieFrom(u64),
    /// Immediately and durably flips the masked bits of the byte at this offset.
    Rot(ByteOffset, u8),
    /// Reads of the block at this offset fail with `EIO` until it is rewritten, even after a power cut.
    Unreadable(ByteOffset),
}

#[derive(Default)]
pub(super) struct Faults {
    cut_after: Option<u64>,
    fail: BTreeMap<u64, Errno>,
    lose: BTreeSet<u64>,
    misdirect: BTreeMap<u64, u64>,
    lie_from: Option<u64>,
}

impl Faults {
    pub(super) fn add(&mut self, fault: Fault, cache: &mut Cache) {
        match fault {
            Fault::CutAfter(op) => self.cut_after = Some(op),
            Fault::Fail(op, errno) => {
                self.fail.insert(op, errno);
            }
            Fault::LoseWrite(op) => {
                self.lose.insert(op);
            }
            Fault::MisdirectWrite(op, at) => {
                self.misdirect.insert(op, at.0 - at.0 % BLOCK);
            }
            Fault::LieFrom(op) => self.lie_from = Some(op),
            Fault::Rot(at, mask) => {
                cache.overwrite(at.0 / BLOCK, |page| page[(at.0 % BLOCK) as usize] ^= mask)
            }
            Fault::Unreadable(at) => cache.spoil(at.0 / BLOCK),
        }
    }

    pub(super) fn power_is_off(&self, op: u64) -> bool {
        self.cut_after.is_some_and(|last| op > last)
    }

    pub(super) fn errno(&self, op: u64) -> Option<Errno> {
        self.fail.get(&op).copied()
    }

    pub(super) fn cache_lies(&self, op: u64) -> bool {
        self.lie_from.is_some_and(|from| op >= from)
    }

    /// Returns the offset at which a write to `at` actually lands, or `None` if the write is lost.
    pub(super) fn place(&self, op: u64, at: u64) -> Option<u64> {
        if self.lose.contains(&op) { None } else { Some(self.misdirect.get(&op).copied().unwrap_or(at)) }
    }
}
