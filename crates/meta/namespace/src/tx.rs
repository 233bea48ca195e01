//! A transaction: one command on one volume.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{Errno, Feature, Ino, Nanos, SessionId, VolumeId};

use crate::footprint;
use crate::keys;
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::owners;
use crate::projects;
use crate::row;
use crate::row::inode::Inode;
use crate::row::project::Use;
use crate::row::session::Pinned;
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::sessions;
use crate::wire::Wire;

const ONE: Use = Use { bytes: 0, inodes: 1 };
pub(crate) const NOTHING: Use = Use { bytes: 0, inodes: 0 };

/// Why a command failed.
pub(crate) enum Fail {
    /// The command is refused with this error.
    Errno(Errno),
    /// The command's session is closed.
    Fenced,
    /// A row cannot be read or is inconsistent, so the replica must stop.
    Rows(RowsError),
}

impl From<Errno> for Fail {
    fn from(errno: Errno) -> Fail {
        Fail::Errno(errno)
    }
}

impl From<RowsError> for Fail {
    fn from(error: RowsError) -> Fail {
        Fail::Rows(error)
    }
}

/// The result of a command, or of a step within one.
pub(crate) type Outcome<T> = Result<T, Fail>;

/// Reads an inode that is linked or pinned. An inode that only waits for reclaim counts as gone, and gives `None`.
pub(crate) fn live_inode(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Result<Option<Inode>, RowsError> {
    let Some(inode) = row::get::<Inode>(rows, &keys::inode(volume, ino))? else { return Ok(None) };
    if inode.nlink == 0 && rows.get(&keys::of_inode(volume, keys::kind::PINNED, ino))?.is_none() {
        return Ok(None);
    }
    Ok(Some(inode))
}

/// The state of one command on one volume.
///
/// It caches the volume row and the inodes that the command uses, and writes each once at the end, because a rename can
/// use one inode in four roles. All other rows are read and written through the overlay.
pub(crate) struct Tx<'o, 'r> {
    pub(crate) over: &'o mut Overlay<'r>,
    pub(crate) now: Nanos,
    pub(crate) id: VolumeId,
    pub(crate) volume: Volume,
    volume_read: Volume,
    inodes: BTreeMap<Ino, (Inode, bool)>,
    /// The mount has already reported success to its caller, so no space limit may refuse the command.
    pub(crate) answered: bool,
    /// The volume may have other sessions too.
    pub(crate) may_be_shared: bool,
    /// The command is in the journal of a shared mount, which has write leases on its inodes.
    pub(crate) is_under_lease: bool,
    /// The number for a new inode, from a range that a shared mount has reserved.
    pub(crate) reserved_ino: Option<Ino>,
    /// The command is a prediction: a mount runs it locally over its cached rows.
    pub(crate) is_prediction: bool,
    /// The volume is a clone, so a scan must skip a tombstone for each inherited row that was deleted.
    pub(crate) is_clone: bool,
    /// The number of the volume's newest snapshot; 0 without one, and in a prediction.
    pub(crate) newest_snapshot: u64,
    /// What the command adds to the volume's attribute bytes; see `footprint`.
    pub(crate) attributes_added: u64,
    /// What the command removes from the volume's attribute bytes.
    pub(crate) attributes_removed: u64,
}

impl<'o, 'r> Tx<'o, 'r> {
    /// Starts a transaction on a volume. `ENOENT` if the volume does not exist.
    pub(crate) fn begin(over: &'o mut Overlay<'r>, now: Nanos, id: VolumeId) -> Outcome<Tx<'o, 'r>> {
        let volume: Volume = row::get(over, &keys::volume(id))?.ok_or(Errno::ENOENT)?;
        Ok(Tx {
            over,
            now,
            id,
            volume_read: volume.clone(),
            volume,
            inodes: BTreeMap::new(),
            answered: false,
            may_be_shared: false,
            is_under_lease: false,
            reserved_ino: None,
            is_prediction: false,
            is_clone: false,
            newest_snapshot: 0,
            attributes_added: 0,
            attributes_removed: 0,
        })
    }

    /// Whether the rules of a feature apply. A prediction always follows them, because a mount does not track the level.
    pub(crate) fn has(&self, feature: Feature) -> Result<bool, RowsError> {
        Ok(self.is_prediction || has_feature(self.over, feature)?)
    }

    /// Writes the cached inodes and the volume row to the overlay, if they have changed.
    pub(crate) fn finish(self) {
        let Tx { over, id, volume, volume_read, inodes, .. } = self;
        for (ino, (inode, changed)) in inodes {
            if changed {
                over.put(keys::inode(id, ino), row::value(&inode));
            }
        }
        if volume != volume_read {
            over.put(keys::volume(id), row::value(&volume));
        }
    }

    pub(crate) fn get<T: Wire>(&self, key: &[u8]) -> Result<Option<T>, RowsError> {
        row::get(self.over, key)
    }

    pub(crate) fn put<T: Wire>(&mut self, key: Vec<u8>, row: &T) {
        self.over.put(key, row::value(row));
    }

    /// The first row of a range.
    pub(crate) fn first<T: Wire>(&self, from: &[u8], to: &[u8]) -> Result<Option<(Vec<u8>, T)>, RowsError> {
        let mut first = None;
        row::scan(self.over, from, to, false, &mut |key, row| {
            first = Some((key.to_vec(), row));
            false
        })?;
        Ok(first)
    }

    /// Reads an inode. `ESTALE` if it does not exist or only waits for reclaim.
    pub(crate) fn inode(&mut self, ino: Ino) -> Outcome<&Inode> {
        if !self.inodes.contains_key(&ino) {
            let inode = live_inode(self.over, self.id, ino)?.ok_or(Errno::ESTALE)?;
            self.inodes.insert(ino, (inode, false));
        }
        Ok(&self.inodes[&ino].0)
    }

    /// Reads a directory in which entries can be created. `ENOTDIR` for another type, and `ENOENT` if it was removed
    /// while open.
    pub(crate) fn dir(&mut self, ino: Ino) -> Outcome<&Inode> {
        let inode = self.inode(ino)?;
        if !inode.is_dir() {
            return Err(Errno::ENOTDIR.into());
        }
        if inode.nlink == 0 {
            return Err(Errno::ENOENT.into());
        }
        Ok(inode)
    }

    /// Returns an inode for modification, and marks it dirty.
    pub(crate) fn edit(&mut self, ino: Ino) -> Outcome<&mut Inode> {
        self.inode(ino)?;
        let entry = self.inodes.get_mut(&ino).expect("the inode was read just now");
        entry.1 = true;
        Ok(&mut entry.0)
    }

    /// As [`Tx::edit`], but also returns an inode that waits for reclaim, which [`Tx::inode`] hides.
    pub(crate) fn stored_inode(&mut self, ino: Ino) -> Outcome<Option<&mut Inode>> {
        if !self.inodes.contains_key(&ino) {
            let Some(inode) = self.get::<Inode>(&keys::inode(self.id, ino))? else { return Ok(None) };
            self.inodes.insert(ino, (inode, true));
        }
        let entry = self.inodes.get_mut(&ino).expect("the inode was read just now");
        entry.1 = true;
        Ok(Some(&mut entry.0))
    }

    /// Adds an inode without allocated bytes, and returns its number. `EDQUOT` if that exceeds a quota, and `ENOSPC` if
    /// it exceeds the volume's inode limit.
    pub(crate) fn add_inode(&mut self, inode: Inode) -> Outcome<Ino> {
        let ino = match self.reserved_ino.take() {
            Some(ino) if self.is_prediction || self.is_unused(ino)? => ino,
            Some(_) => return Err(Errno::EINVAL.into()),
            None => {
                let ino = self.volume.next_ino;
                self.volume.next_ino = Ino(ino.0.checked_add(1).ok_or(Errno::ENOSPC)?);
                ino
            }
        };
        self.volume.inodes = self.volume.inodes.saturating_add(1);
        footprint::check_inodes(self)?;
        projects::count(self, inode.project, ONE, NOTHING, !self.answered)?;
        owners::count(self, ino, inode.owners(), ONE, NOTHING, !self.answered)?;
        self.inodes.insert(ino, (inode, true));
        Ok(ino)
    }

    /// Whether an inode number lies in the range that was handed out, but no inode has it.
    fn is_unused(&self, ino: Ino) -> Result<bool, RowsError> {
        Ok(Ino::ROOT < ino
            && ino < self.volume.next_ino
            && self.over.get(&keys::inode(self.id, ino))?.is_none())
    }

    /// Deletes an inode's row, and subtracts the inode from the counts of the volume and of its quotas.
    pub(crate) fn forget_inode(&mut self, ino: Ino) -> Outcome<()> {
        if let Some(inode) = self.stored_inode(ino)? {
            let (label, owners) = (inode.project, inode.owners());
            projects::count(self, label, NOTHING, ONE, false)?;
            owners::count(self, ino, owners, NOTHING, ONE, false)?;
        }
        self.inodes.remove(&ino);
        self.over.delete(keys::inode(self.id, ino));
        self.volume.inodes = self.volume.inodes.saturating_sub(1);
        Ok(())
    }

    /// Handles an inode that has lost its last link. It stays pinned if the session `pinned_by` has it open (on a
    /// shared volume, for all sessions), and is otherwise queued for reclaim.
    pub(crate) fn orphan(&mut self, ino: Ino, pinned_by: Option<SessionId>) -> Outcome<()> {
        let sessions = match pinned_by {
            Some(session) if self.may_be_shared => sessions::keepers(self, session)?,
            other => other.into_iter().collect(),
        };
        crate::two_way::record_deletion(self, ino)?;
        self.keep_for(ino, sessions)
    }

    /// Marks an inode as unlinked and pins it for these sessions. Without sessions, it is queued for reclaim.
    pub(crate) fn keep_for(&mut self, ino: Ino, sessions: Vec<SessionId>) -> Outcome<()> {
        let inode = self.edit(ino)?;
        inode.nlink = 0;
        inode.parent = Ino(0);
        inode.cookie = 0;
        if sessions.is_empty() {
            self.condemn(ino);
        } else {
            let key = keys::of_inode(self.id, keys::kind::PINNED, ino);
            self.put(key, &Pinned { sessions });
        }
        Ok(())
    }

    /// Queues an inode for reclaim, once it is neither linked nor pinned.
    pub(crate) fn condemn(&mut self, ino: Ino) {
        let key = keys::reclaim(self.id, keys::class::INODE, ino.0);
        self.put(key, &row::Empty);
    }

    /// Adds and subtracts allocated bytes for an inode, its quotas and the volume. Growth beyond a quota is `EDQUOT`,
    /// and beyond the volume's limit `ENOSPC`. With `promised`, the space belongs to a write that was already accepted,
    /// and is never refused.
    pub(crate) fn charge(&mut self, ino: Ino, added: u64, removed: u64, promised: bool) -> Outcome<()> {
        let inode = self.stored_inode(ino)?.ok_or(Errno::ESTALE)?;
        let (label, owners) = (inode.project, inode.owners());
        inode.allocated = inode.allocated.saturating_add(added).saturating_sub(removed);
        self.volume.used = self.volume.used.saturating_add(added).saturating_sub(removed);
        let bytes = |bytes: u64| Use { bytes, inodes: 0 };
        let promised = promised || self.answered;
        projects::count(self, label, bytes(added), bytes(removed), !promised)?;
        owners::count(self, ino, owners, bytes(added), bytes(removed), !promised)?;
        if !promised
            && added > removed
            && self.volume.used > self.volume.space_limit(self.volume.most_bytes())
        {
            return Err(Errno::ENOSPC.into());
        }
        Ok(())
    }
}
