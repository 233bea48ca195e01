//! Checks inline data and map rows.

use types::{EXTENT_MAX, FILE_SIZE_MAX, Ino};

use super::extents::References;
use super::files::{Inodes, Window};
use super::tree::numbers;
use super::{Check, Fault};
use crate::keys::{self, kind};
use crate::limits::INLINE_MAX;
use crate::query::FileKind;
use crate::row::data::{Inline, Map, MapData, units};
use crate::row::inode;
use crate::rows::RowsError;

impl Check<'_> {
    /// Checks the inline rows and the map rows, and counts their references to extents.
    pub(super) fn data(
        &mut self,
        window: &Window,
        inodes: &mut Inodes,
        references: Option<&mut References>,
    ) -> Result<(), RowsError> {
        self.each_in(&window.keys(self.id, kind::INLINE), |check, key, row: Inline| {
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
        self.maps(window, inodes, references)
    }

    fn maps(
        &mut self,
        window: &Window,
        inodes: &mut Inodes,
        mut references: Option<&mut References>,
    ) -> Result<(), RowsError> {
        let mut before = (0, 0);
        self.each_in(&window.keys(self.id, kind::MAP), |check, key, row: Map| {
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
                if let Some(references) = &mut references {
                    references.add(id, offset, row.len);
                }
            }
            if row.generation > seen.inode.map_gen || seen.inode.kind != FileKind::File {
                check.problem(key, Fault::WrongFlag);
            }
        })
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
