//! Checks inline data, map rows and extents.

use alloc::collections::{BTreeMap, BTreeSet};
use types::{EXTENT_MAX, ExtentId, FILE_SIZE_MAX, Ino};

use super::tree::numbers;
use super::{Check, Fault, Inodes};
use crate::keys::{self, class, kind};
use crate::limits::INLINE_MAX;
use crate::query::FileKind;
use crate::row::data::{Extent, Inline, Map, MapData, units};
use crate::row::inode;

use crate::rows::RowsError;

/// The counted references to one extent: their number, their total length, and the highest offset that they reach.
#[derive(Default)]
pub(super) struct Named {
    refs: u64,
    live: u64,
    end: u64,
}

impl Named {
    pub(super) fn add(&mut self, offset: u32, len: u64) {
        (self.refs, self.live) = (self.refs + 1, self.live.saturating_add(len));
        self.end = self.end.max(len.saturating_add(offset.into()));
    }
}

impl Check<'_> {
    /// Checks the inline rows and the map rows. Returns the references to extents.
    pub(super) fn data(&mut self, inodes: &mut Inodes) -> Result<BTreeMap<ExtentId, Named>, RowsError> {
        self.each(kind::INLINE, |check, key, row: Inline| {
            let Some(seen) = inodes.get_mut(&keys::last_u64(key)) else {
                return check.problem(key, Fault::NoInode);
            };
            let len = row.bytes.len() as u64;
            seen.inline = true;
            seen.allocated += types::BLOCK;
            if len == 0 || len > INLINE_MAX || len > seen.inode.size || seen.inode.kind != FileKind::File {
                check.problem(key, Fault::WrongLength);
            }
        })?;
        for (ino, seen) in inodes.iter() {
            if seen.inode.has(inode::INLINE) != seen.inline || seen.inode.has(inode::TAIL) != seen.has_tail {
                self.problem(&keys::inode(self.id, Ino(*ino)), Fault::WrongFlag);
            }
        }
        self.maps(inodes)
    }

    fn maps(&mut self, inodes: &mut Inodes) -> Result<BTreeMap<ExtentId, Named>, RowsError> {
        let mut named: BTreeMap<ExtentId, Named> = BTreeMap::new();
        let mut before = (0, 0);
        self.each(kind::MAP, |check, key, row: Map| {
            let (ino, start) = numbers(key);
            let Some(seen) = inodes.get_mut(&ino) else { return check.problem(key, Fault::NoInode) };
            let Some(end) = start.checked_add(row.len).filter(|end| row.len > 0 && *end <= FILE_SIZE_MAX)
            else {
                return check.problem(key, Fault::WrongLength);
            };
            seen.allocated = seen.allocated.saturating_add(units(start, row.len));
            if before.0 == ino && start < before.1 {
                check.problem(key, Fault::Overlap);
            }
            before = (ino, end);
            if seen.inode.has(inode::INLINE) && start < INLINE_MAX {
                check.problem(key, Fault::Overlap);
            }
            let cut = seen.tail.has(start, &row);
            if cut && start < seen.tail.cursor {
                check.problem(key, Fault::WrongFlag);
            }
            if let MapData::Extent { id, offset } = row.data {
                if row.len > EXTENT_MAX {
                    check.problem(key, Fault::WrongLength);
                }
                if end > seen.inode.size && !cut && !seen.condemned {
                    check.problem(key, Fault::BehindEnd);
                }
                named.entry(id).or_default().add(offset, row.len);
            }
            if row.generation > seen.inode.map_gen || seen.inode.kind != FileKind::File {
                check.problem(key, Fault::WrongFlag);
            }
        })?;
        Ok(named)
    }

    /// Checks the extent rows against the counted references and the list of dead extents.
    pub(super) fn extents(&mut self, mut named: BTreeMap<ExtentId, Named>) -> Result<(), RowsError> {
        let mut dead = BTreeSet::new();
        self.each(kind::EXTENT, |check, key, row: Extent| {
            let Some(id) = keys::extent_of(key) else { return };
            let counted = named.remove(&id).unwrap_or_default();
            check.compare(key, "references", u64::from(row.refs), counted.refs);
            check.compare(key, "live bytes", row.live, counted.live);
            if counted.end > u64::from(row.plain_len) {
                check.problem(key, Fault::NoExtent(id));
            }
            if row.refs == 0 {
                dead.insert(id);
            }
        })?;
        for id in named.into_keys() {
            self.problem(&keys::extent(id), Fault::NoExtent(id));
        }
        self.each_under(keys::reclaim_class(self.id, class::DEAD_EXTENT), |check, key, _: AnyBody| {
            if !keys::extent_of(key).is_some_and(|id| dead.remove(&id)) {
                check.problem(key, Fault::ListedAlive);
            }
        })?;
        for id in dead {
            self.problem(&keys::extent(id), Fault::DeadUnlisted);
        }
        Ok(())
    }
}

/// Accepts any row body, for rows that another check decodes.
pub(super) struct AnyBody;

impl crate::wire::Wire for AnyBody {
    fn write(&self, _: &mut alloc::vec::Vec<u8>) {}

    fn read(from: &mut crate::wire::Reader<'_>) -> Result<AnyBody, crate::wire::DecodeError> {
        from.rest();
        Ok(AnyBody)
    }
}
