//! Checks the directory tree: that entries and inodes refer to each other, and that the root leads to every directory.

use alloc::vec::Vec;
use types::Ino;

use super::files::Window;
use super::table::Table;
use super::tree::numbers;
use super::{Check, Fault};
use crate::keys::{self, kind};
use crate::names;
use crate::query::FileKind;
use crate::row::inode::Inode;
use crate::row::names::Dentry;
use crate::row::volume::Volume;
use crate::rows::RowsError;

/// The fields of an inode that its directory entries are compared with. All inodes have one in memory, so it is small.
struct Link {
    parent: Ino,
    cookie: u64,
    /// The directory entries that name the inode.
    names: u32,
    kind: FileKind,
    /// Saturates.
    nlink: u8,
    path: Path,
}

/// Whether the parents of a directory lead to the root.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    Unknown,
    /// The directory is on the path that is being followed.
    Visited,
    Rooted,
    Broken,
}

impl Link {
    fn is_linked_dir(&self) -> bool {
        self.kind == FileKind::Directory && self.nlink > 0
    }
}

type Links = Table<u64, Link>;

/// The number of subdirectories of each directory that has any.
pub(super) type Subdirs = Table<u64, u32>;

fn kind_name(kind: FileKind) -> &'static str {
    match kind {
        FileKind::File => "a file",
        FileKind::Directory => "a directory",
        FileKind::Symlink => "a symbolic link",
        FileKind::Fifo => "a FIFO",
        FileKind::Socket => "a socket",
        FileKind::CharDevice => "a character device",
        FileKind::BlockDevice => "a block device",
    }
}

/// Follows the parents of `dir`, and changes their state as long as it is `from`. Returns the inode at which it stopped.
fn mark_path(links: &mut Links, mut dir: u64, from: Path, to: Path) -> u64 {
    while dir != Ino::ROOT.0
        && let Some(link) = links.get_mut(dir).filter(|link| link.is_linked_dir() && link.path == from)
    {
        (link.path, dir) = (to, link.parent.0);
    }
    dir
}

impl Check<'_> {
    /// Checks the tree. Returns the windows of the inodes with the counts of their names, and those of subdirectories.
    pub(super) fn links(&mut self, volume: &Volume) -> Result<(Vec<Window>, Subdirs), RowsError> {
        let mut links = self.inodes(volume)?;
        let subdirs = self.dentries(volume, &mut links)?;
        self.reachable(&mut links);
        let (mut windows, mut window) = (Vec::new(), Window { from: None, to: None, names: Vec::new() });
        for (ino, link) in links.into_entries() {
            if window.names.len() == self.window {
                windows.push(Window { to: Some(ino), ..window });
                window = Window { from: Some(ino), to: None, names: Vec::new() };
            }
            window.names.push(link.names);
        }
        windows.push(window);
        Ok((windows, subdirs))
    }

    fn inodes(&mut self, volume: &Volume) -> Result<Links, RowsError> {
        let mut links = Links::new();
        self.each(kind::INODE, |check, key, inode: Inode| {
            let ino = keys::last_u64(key);
            if ino == 0 || ino >= volume.next_ino.0 || inode.grant >= volume.next_grant {
                check.problem(key, Fault::NumberAhead);
            }
            let Inode { parent, cookie, kind, nlink, .. } = inode;
            let nlink = u8::try_from(nlink).unwrap_or(u8::MAX);
            links.push(ino, Link { parent, cookie, names: 0, kind, nlink, path: Path::Unknown });
        })?;
        if links.get(Ino::ROOT.0).is_none_or(|root| root.kind != FileKind::Directory) {
            self.problem(&keys::inode(self.id, Ino::ROOT), Fault::NoInode);
        }
        Ok(links)
    }

    /// Checks the directory entries, and counts them in `links`.
    fn dentries(&mut self, volume: &Volume, links: &mut Links) -> Result<Subdirs, RowsError> {
        let rows = self.rows;
        let id = self.id;
        // The names seen so far with the same directory and hash. Only these can be duplicates of the next name.
        let mut same_hash: ((u64, u64), Vec<Vec<u8>>) = ((0, 0), Vec::new());
        let (mut subdirs, mut lost) = (Subdirs::new(), None);
        self.each(kind::DENTRY, |check, key, row: Dentry| {
            let (dir, cookie) = numbers(key);
            if names::check(&row.name).is_err() {
                check.problem(key, Fault::BadName);
            }
            if names::first_cookie(volume, &row.name) != cookie & !0xff {
                check.problem(key, Fault::WrongCookie);
            }
            if same_hash.0 != (dir, cookie >> 8) {
                same_hash = ((dir, cookie >> 8), Vec::new());
            }
            if same_hash.1.contains(&row.name) {
                check.problem(key, Fault::NameTwice);
            }
            if !links.get(dir).is_some_and(Link::is_linked_dir) {
                check.problem(key, Fault::NoDirectory);
            } else if row.kind == FileKind::Directory {
                match subdirs.get_mut(dir) {
                    Some(count) => *count += 1,
                    None => subdirs.push(dir, 1),
                }
            }
            let Some(link) = links.get_mut(row.ino.0) else {
                return check.problem(key, Fault::NoInode);
            };
            link.names += 1;
            if link.kind != row.kind {
                let (said, is) = (kind_name(row.kind), kind_name(link.kind));
                check.problem(key, Fault::WrongKind { said, is });
            }
            let leads_back = if link.kind == FileKind::Directory || link.nlink == 1 {
                Ok((link.parent, link.cookie) == (Ino(dir), cookie))
            } else {
                rows.get(&keys::parent(id, row.ino, Ino(dir), cookie)).map(|row| row.is_some())
            };
            match leads_back {
                Ok(true) => {}
                Ok(false) => check.problem(key, Fault::NoWayBack),
                Err(error) => lost = Some(error),
            }
            same_hash.1.push(row.name);
        })?;
        lost.map_or(Ok(subdirs), Err)
    }

    /// Checks that every linked directory is reachable from the root, by following its parents.
    fn reachable(&mut self, links: &mut Links) {
        for index in 0.. {
            let Some(&(dir, ref link)) = links.nth(index) else { break };
            if !link.is_linked_dir() {
                continue;
            }
            let end = mark_path(links, dir, Path::Unknown, Path::Visited);
            let is_rooted = end == Ino::ROOT.0 || links.get(end).is_some_and(|end| end.path == Path::Rooted);
            mark_path(links, dir, Path::Visited, if is_rooted { Path::Rooted } else { Path::Broken });
            if !is_rooted {
                self.problem(&keys::inode(self.id, Ino(dir)), Fault::Unreachable);
            }
        }
    }
}
