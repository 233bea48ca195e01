//! Names: lookups, listings, links, removals and renames.

use namespace::limits::NAME_MAX;
use namespace::{Attr, DirEntry, FileKind};
use types::{Errno, Ino};
use vfs::{Listed, Op, Outcome, RenameFlags};

use crate::attrs::{check_ino, exported};
use crate::caller::{Access, Caller};
use crate::permissions::is_sticky_for;
use crate::volume::{Volume, attr_of, bytes_of, unexpected};

/// The most entries of one listing.
const ENTRIES_MAX: u32 = 4_096;

/// What it takes to add or remove a name.
pub(crate) const CHANGE: Access = Access(Access::WRITE.0 | Access::EXECUTE.0);

/// A part of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    /// The entries, in the order of their cookies.
    pub entries: Vec<DirEntry>,
    /// Whether no entry follows them.
    pub eof: bool,
}

pub(crate) fn check_name(name: &[u8]) -> Result<(), Errno> {
    match name.len() {
        len if len > NAME_MAX => Err(Errno::ENAMETOOLONG),
        len if len == 0 || name.contains(&b'/') || name.contains(&0) => Err(Errno::EINVAL),
        _ => Ok(()),
    }
}

impl Volume {
    /// Looks up one name, which may be `.` or `..`. The root is its own parent, and symbolic links are not followed.
    pub async fn lookup(&self, who: &Caller, dir: Ino, name: &[u8]) -> Result<Attr, Errno> {
        self.searchable(who, dir).await?;
        self.find(dir, name).await?.ok_or(Errno::ENOENT)
    }

    /// The same without a permission check.
    pub(crate) async fn find(&self, dir: Ino, name: &[u8]) -> Result<Option<Attr>, Errno> {
        check_name(name)?;
        match self.run(Op::Lookup { parent: dir, name: name.to_vec() }).await? {
            Outcome::NoEntry { .. } => Ok(None),
            found => attr_of(found).map(Some),
        }
    }

    /// readlink(2).
    pub async fn readlink(&self, ino: Ino) -> Result<Vec<u8>, Errno> {
        bytes_of(self.run(Op::ReadLink { ino: check_ino(ino)? }).await?)
    }

    /// Lists up to `max` entries after a cookie. `.` and `..` have the cookies 1 and 2, and no attributes. Other entries have
    /// attributes if `attrs` is set and the caller may search the directory.
    pub async fn readdir(
        &self,
        who: &Caller,
        dir: Ino,
        after: u64,
        max: u32,
        attrs: bool,
    ) -> Result<Listing, Errno> {
        let attr = self.directory(who, dir, Access::READ).await?;
        let (max, plus) = (max.min(ENTRIES_MAX), attrs && self.allows(who, &attr, Access::EXECUTE).await?);
        let op = Op::ReadDir { ino: dir, handle: crate::data::handle(), after, max, plus };
        let Outcome::Entries(listed) = self.run(op).await? else { return Err(unexpected()) };
        let entry = |Listed { entry, .. }| DirEntry { attr: entry.attr.map(exported), ..entry };
        Ok(Listing { eof: listed.len() < max as usize, entries: listed.into_iter().map(entry).collect() })
    }

    /// link(2).
    pub async fn link(&self, who: &Caller, ino: Ino, dir: Ino, name: &[u8]) -> Result<Attr, Errno> {
        let attr = self.getattr(ino).await?;
        if self.0.replies.of_predecessor(who).is_some() {
            return Ok(attr);
        }
        self.check_new_name(who, dir, name).await?;
        if attr.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        attr_of(self.change_names(who, Op::Link { ino, parent: dir, name: name.to_vec() }).await?)
    }

    /// unlink(2).
    pub async fn unlink(&self, who: &Caller, dir: Ino, name: &[u8]) -> Result<(), Errno> {
        self.remove(who, dir, name, Op::Unlink { parent: dir, name: name.to_vec() }).await
    }

    /// rmdir(2).
    pub async fn rmdir(&self, who: &Caller, dir: Ino, name: &[u8]) -> Result<(), Errno> {
        self.remove(who, dir, name, Op::Rmdir { parent: dir, name: name.to_vec() }).await
    }

    async fn remove(&self, who: &Caller, dir: Ino, name: &[u8], op: Op) -> Result<(), Errno> {
        if self.0.replies.of_predecessor(who).is_some() {
            return Ok(());
        }
        let parent = self.searchable(who, dir).await?;
        check_name(name)?;
        // The lookup is needed only for the owner, or to prefer `ENOENT` to a refusal.
        if !self.allows(who, &parent, CHANGE).await? || is_sticky_for(who, &parent) {
            let victim = self.find(dir, name).await?.ok_or(Errno::ENOENT)?;
            self.check_change(who, &parent, Some(&victim)).await?;
        }
        self.change_names(who, op).await.map(drop)
    }

    /// rename(2).
    pub async fn rename(&self, who: &Caller, from: (Ino, &[u8]), to: (Ino, &[u8])) -> Result<(), Errno> {
        if self.0.replies.of_predecessor(who).is_some() {
            return Ok(());
        }
        let source = self.searchable(who, from.0).await?;
        let target = if to.0 == from.0 { source } else { self.searchable(who, to.0).await? };
        self.check_writable()?;
        if is_dot(from.1) || is_dot(to.1) {
            return Err(Errno::EBUSY);
        }
        let moved = self.find(from.0, from.1).await?.ok_or(Errno::ENOENT)?;
        let replaced = self.find(to.0, to.1).await?;
        if replaced.is_some_and(|replaced| replaced.ino == moved.ino) {
            return Ok(());
        }
        self.check_change(who, &source, Some(&moved)).await?;
        self.check_change(who, &target, replaced.as_ref()).await?;
        if moved.kind == FileKind::Directory && from.0 != to.0 {
            if replaced.is_some_and(|replaced| replaced.kind != FileKind::Directory) {
                return Err(Errno::ENOTDIR);
            }
            // Its `..` changes.
            self.require(who, &moved, Access::WRITE).await?;
        }
        let (name, new_name, flags) = (from.1.to_vec(), to.1.to_vec(), RenameFlags::default());
        self.change_names(who, Op::Rename { parent: from.0, name, new_parent: to.0, new_name, flags })
            .await
            .map(drop)
    }

    /// Checks that the caller may change a name in `dir` that refers to `victim`.
    async fn check_change(&self, who: &Caller, dir: &Attr, victim: Option<&Attr>) -> Result<(), Errno> {
        self.require(who, dir, CHANGE).await?;
        if is_sticky_for(who, dir) && victim.is_some_and(|victim| !who.owns(victim)) {
            Err(Errno::EPERM)
        } else {
            Ok(())
        }
    }

    /// Checks that the caller may add a name, and returns the directory's attributes. `EEXIST` takes precedence over a refusal.
    pub(crate) async fn check_new_name(&self, who: &Caller, dir: Ino, name: &[u8]) -> Result<Attr, Errno> {
        let parent = self.searchable(who, dir).await?;
        check_name(name)?;
        match self.require(who, &parent, CHANGE).await {
            _ if is_dot(name) => Err(Errno::EEXIST),
            Err(_) if self.find(dir, name).await?.is_some() => Err(Errno::EEXIST),
            checked => checked.map(|()| parent),
        }
    }
}

fn is_dot(name: &[u8]) -> bool {
    matches!(name, b"." | b"..")
}
