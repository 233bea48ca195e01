//! Imports changes of the directory tree. An inode that temporarily has no name is *parked* in a staging directory, so
//! the tree is valid after every record, in any order. Nothing here changes the timestamps of an inode that stays.

use alloc::format;
use types::{Errno, Ino};

use super::quotas;
use crate::query::FileKind;
use crate::row::inode::Inode;
use crate::tx::{Outcome, Tx};
use crate::{keys, names, remove, rename};

/// The staging directory. It is in the volume's root, and exists only during a transfer.
#[derive(Clone, Copy)]
pub(super) struct Staging(pub(super) Ino);

impl Staging {
    /// Creates the staging directory. Its name contains the random ID of the recovery point, so no replicated file can
    /// have that name.
    pub(super) fn create(self, tx: &mut Tx<'_, '_>, point: u64) -> Outcome<()> {
        add_inode(tx, self.0, FileKind::Directory)?;
        let name = format!(".holdfast-import-{point:016x}-{}", self.0);
        attach(tx, self.0, Ino::ROOT, name.as_bytes())
    }

    /// Deletes the staging directory. `ENOTEMPTY` if the stream has left an inode without a name.
    pub(super) fn delete(self, tx: &mut Tx<'_, '_>) -> Outcome<()> {
        remove::check_empty(tx, self.0)?;
        detach(tx, self.0)?;
        tx.volume.next_ino = self.0;
        tx.forget_inode(self.0)
    }

    /// Reads an inode that a record refers to. `EINVAL` unless it is linked and its number is below the staging
    /// directory's.
    pub(super) fn inode<'t>(self, tx: &'t mut Tx<'_, '_>, ino: Ino) -> Outcome<&'t Inode> {
        let inode = tx.inode(ino)?;
        if ino < self.0 && inode.nlink > 0 { Ok(inode) } else { Err(Errno::EINVAL.into()) }
    }

    /// Creates an inode, parked in the staging directory.
    pub(super) fn add(self, tx: &mut Tx<'_, '_>, ino: Ino, kind: FileKind) -> Outcome<()> {
        add_inode(tx, ino, kind)?;
        self.park(tx, ino)
    }

    fn park(self, tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
        attach(tx, ino, self.0, format!("{ino}").as_bytes())
    }

    pub(super) fn unlink(self, tx: &mut Tx<'_, '_>, dir: Ino, name: &[u8]) -> Outcome<()> {
        self.inode(tx, dir)?;
        let (cookie, dentry) = names::existing(tx, dir, name)?;
        let inode = self.inode(tx, dentry.ino)?;
        if inode.is_dir() || inode.nlink == 1 {
            detach(tx, dentry.ino)?;
            return self.park(tx, dentry.ino);
        }
        tx.over.delete(keys::dentry(tx.id, dir, cookie));
        names::lower_nlink(tx.edit(dentry.ino)?);
        names::drop_pointer(tx, dentry.ino, dir, cookie)
    }

    pub(super) fn link(self, tx: &mut Tx<'_, '_>, dir: Ino, name: &[u8], ino: Ino) -> Outcome<()> {
        names::check(name)?;
        self.inode(tx, dir)?;
        tx.dir(dir)?;
        let &Inode { kind, parent, nlink, .. } = self.inode(tx, ino)?;
        match (parent == self.0, kind) {
            // Only a directory with subdirectories can contain `dir`. Others skip the walk to the root, which is long
            // in a deep tree.
            (true, FileKind::Directory) if nlink > 2 || ino == dir => rename::refuse_inside(tx, ino, dir)?,
            (true, _) => {}
            (false, FileKind::Directory) => return Err(Errno::EINVAL.into()),
            (false, _) => {
                let cookie = names::place(tx, dir, name, ino, kind)?;
                names::raise_nlink(tx.edit(ino)?)?;
                return names::add_pointer(tx, ino, dir, cookie);
            }
        }
        detach(tx, ino)?;
        attach(tx, ino, dir, name)
    }

    /// Unlinks a parked inode and queues it for reclaim.
    pub(super) fn remove(self, tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
        let inode = self.inode(tx, ino)?;
        if inode.parent != self.0 {
            return Err(Errno::EINVAL.into());
        }
        if inode.is_dir() {
            remove::check_empty(tx, ino)?;
            quotas::set(tx, ino, None)?;
        }
        detach(tx, ino)?;
        tx.orphan(ino, None)
    }
}

fn add_inode(tx: &mut Tx<'_, '_>, ino: Ino, kind: FileKind) -> Outcome<()> {
    tx.reserved_ino = Some(ino);
    let nlink = if kind == FileKind::Directory { 2 } else { 1 };
    tx.add_inode(Inode { nlink, ..Inode::new(kind, tx.now) }).map(drop)
}

/// Gives an inode its only name.
fn attach(tx: &mut Tx<'_, '_>, ino: Ino, dir: Ino, name: &[u8]) -> Outcome<()> {
    let kind = tx.inode(ino)?.kind;
    let cookie = names::place(tx, dir, name, ino, kind)?;
    let inode = tx.edit(ino)?;
    (inode.parent, inode.cookie) = (dir, cookie);
    if kind == FileKind::Directory {
        names::raise_nlink(tx.edit(dir)?)?;
    }
    Ok(())
}

/// Removes an inode's only name.
fn detach(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
    let &Inode { kind, parent, cookie, .. } = tx.inode(ino)?;
    tx.over.delete(keys::dentry(tx.id, parent, cookie));
    if kind == FileKind::Directory {
        names::lower_nlink(tx.edit(parent)?);
    }
    Ok(())
}
