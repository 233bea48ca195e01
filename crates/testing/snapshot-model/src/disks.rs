//! The fragments on the disks. The content of a page is the place at which it was first written.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, ensure};
use namespace::ExtentRow;
use types::{BLOCK, ExtentId};

/// An extent, and the number of a page in it.
pub(crate) type Page = (ExtentId, u64);

#[derive(Clone, Default)]
pub(crate) struct Disks(BTreeMap<ExtentId, Rc<[Page]>>);

impl Disks {
    pub(crate) fn put(&mut self, id: ExtentId, pages: Vec<Page>) {
        self.0.insert(id, pages.into());
    }

    pub(crate) fn delete(&mut self, id: ExtentId) {
        self.0.remove(&id);
    }

    pub(crate) fn has(&self, id: ExtentId) -> bool {
        self.0.contains_key(&id)
    }

    pub(crate) fn ids(&self) -> Vec<ExtentId> {
        self.0.keys().copied().collect()
    }

    pub(crate) fn read(&self, id: ExtentId, at: u64) -> anyhow::Result<Page> {
        let pages = self.0.get(&id).with_context(|| format!("the fragments of extent {id} were deleted"))?;
        pages.get(at as usize).copied().with_context(|| format!("extent {id} has no page {at}"))
    }

    /// Reads a page of an extent as a mount does, from its carrier if it has one.
    pub(crate) fn read_through(&self, row: &ExtentRow, page: u64) -> anyhow::Result<Page> {
        let Some(packed) = row.packed else { return self.read(row.id, page) };
        ensure!(packed.kept.contains(page as u32), "page {page} of extent {} was dropped", row.id);
        let at = packed.offset + row.codec.packed_before(row.plain_len, &packed.kept, page as u32);
        self.read(packed.carrier, u64::from(at) / BLOCK)
    }
}
