//! Checks the files of a volume or of a snapshot.
//!
//! Most rows are keyed by their inode, so they are checked in *windows* of consecutive inodes, and only one window is in
//! memory. Directory entries and map rows refer to any inode or extent. For those, `links` and `extents` keep a small
//! entry for each.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{Ino, VolumeId};

use super::extents::References;
use super::scan::Keys;
use super::{Check, footprint};
use crate::keys::{self, kind};
use crate::owners;
use crate::row::inode::Inode;
use crate::row::reclaim::Tail;
use crate::row::volume::Volume;
use crate::rows::RowsError;

/// The number of inodes in a window.
pub(super) const WINDOW: usize = 4_096;

/// A range of inode numbers. Together, the windows of a volume cover all keys, also malformed ones.
pub(super) struct Window {
    pub(super) from: Option<u64>,
    pub(super) to: Option<u64>,
    /// The number of directory entries that name each of its inodes, in their order.
    pub(super) names: Vec<u32>,
}

impl Window {
    /// The keys of a kind that begin with an inode number in this window.
    pub(super) fn keys(&self, volume: VolumeId, kind: u8) -> Keys {
        self.keys_under(keys::prefix(volume, kind))
    }

    /// The keys in which an inode number in this window follows `prefix`.
    pub(super) fn keys_under(&self, prefix: Vec<u8>) -> Keys {
        let at = |ino: Option<u64>| Some([&prefix[..], &ino?.to_be_bytes()].concat());
        let (from, to, all) = (at(self.from), at(self.to), Keys::under(prefix.clone()));
        Keys { from: from.unwrap_or(all.from), to: to.unwrap_or(all.to) }
    }
}

/// An inode, with the counts and flags that the check has collected for it from other rows.
pub(super) struct Seen {
    pub(super) inode: Inode,
    pub(super) names: u32,
    pub(super) subdirs: u32,
    pub(super) pointers: u32,
    pub(super) allocated: u64,
    pub(super) xattrs: u64,
    pub(super) xattr_bytes: u64,
    pub(super) inline: bool,
    pub(super) target: bool,
    pub(super) pinned: bool,
    pub(super) condemned: bool,
    pub(super) tail: Tail,
    pub(super) has_tail: bool,
}

impl Seen {
    fn new(inode: Inode, names: u32, subdirs: u32) -> Seen {
        Seen {
            inode,
            names,
            subdirs,
            pointers: 0,
            allocated: 0,
            xattrs: 0,
            xattr_bytes: 0,
            inline: false,
            target: false,
            pinned: false,
            condemned: false,
            tail: Tail::default(),
            has_tail: false,
        }
    }
}

/// The inodes of one window.
pub(super) type Inodes = BTreeMap<u64, Seen>;

impl Check<'_> {
    /// Checks the files of the volume's current state or of one snapshot. With `counts_references`, returns their
    /// references to extents.
    pub(super) fn files(
        &mut self,
        volume: &Volume,
        counts_references: bool,
    ) -> Result<Option<References>, RowsError> {
        let id = self.id;
        let (windows, subdirs) = self.links(volume)?;
        let sessions = self.sessions(volume)?;
        let mut quotas = self.quotas(volume)?;
        let mut references = counts_references.then(|| self.no_references()).transpose()?;
        let (accounting, mut sums) = (volume.accounting(), BTreeMap::new());
        let (mut count, mut used, mut attribute_bytes) = (0, 0_u64, 0_u64);
        for window in &windows {
            let (mut inodes, mut names) = (Inodes::new(), window.names.iter().copied());
            self.reread(&window.keys(id, kind::INODE), |_, key, inode: Inode| {
                let ino = keys::last_u64(key);
                let subdirs = subdirs.get(ino).copied().unwrap_or(0);
                inodes.insert(ino, Seen::new(inode, names.next().unwrap_or(0), subdirs));
            })?;
            self.holds(window, &sessions, &mut inodes)?;
            self.attributes(volume, window, &mut inodes)?;
            self.data(window, &mut inodes, references.as_mut())?;
            self.intents(window, &inodes)?;
            for (ino, seen) in &inodes {
                let key = keys::inode(id, Ino(*ino));
                self.compare(&key, "allocated", seen.inode.allocated, seen.allocated);
                self.compare(&key, "xattr bytes", u64::from(seen.inode.xattr_bytes), seen.xattr_bytes);
                self.charge_projects(&mut quotas, &key, seen);
                if accounting.covers(Ino(*ino)) {
                    owners::tally(&mut sums, &seen.inode);
                }
                used = used.saturating_add(seen.allocated);
                attribute_bytes = attribute_bytes.saturating_add(footprint::charge(seen));
            }
            count += inodes.len() as u64;
        }
        self.project_totals(volume, &quotas)?;
        self.accounts(volume, sums)?;
        self.attribute_bytes(attribute_bytes)?;
        let key = keys::volume(id);
        self.compare(&key, "used", volume.used, used);
        self.compare(&key, "inodes", volume.inodes, count);
        Ok(references)
    }
}
