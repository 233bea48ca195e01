//! The nodes of a mount, and the numbers by which the kernel knows them.
//!
//! The upper half of a number selects a *segment*: a volume and the upper half of its inode numbers. The lower half is that of the
//! inode. So a file needs no memory here, its number never changes, and all its hard links have the same. The first segment has the
//! nodes above the volumes, unless the mount shows only one volume.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use backup_format::{Error, Manifest, Repository};
use fuser::{FileAttr, FileType, INodeNo};
use parking_lot::Mutex;
use types::{Ino, Nanos};

use crate::catalog::Catalog;
use crate::error::{RequestError, Warn, Warnings};
use crate::folders::Folder;
use crate::volume::{READ_BYTES, Shared, Volume, system_time};

/// The number of the mount's root.
pub(crate) const ROOT: u64 = 1;

/// What a mount shows.
pub enum Scope {
    /// All plans of the target.
    Target,
    /// The volumes of one backup.
    Backup(Box<Manifest>),
    /// The files of the volume with this name in one backup.
    Volume(Box<Manifest>, String),
}

#[derive(Clone)]
pub(crate) enum Node {
    Folder(Arc<Folder>),
    /// A symbolic link in a folder, with its target.
    Link(Arc<str>),
    Inode(Arc<Volume>, Ino),
}

#[derive(Default)]
struct Table {
    /// The folders and their links, from the number 1 on.
    upper_nodes: Vec<Node>,
    /// The volume and the upper half of each segment; `None` for that of `upper_nodes`.
    segments: Vec<Option<(Arc<Volume>, u64)>>,
    /// The segment for each volume's number and upper half.
    segment_of: BTreeMap<(u64, u64), u64>,
}

pub(crate) struct Tree {
    pub(crate) catalog: Catalog,
    pub(crate) shared: Arc<Shared>,
    pub(crate) warnings: Arc<Warnings>,
    /// The number of each plan that was found.
    pub(crate) plans: Mutex<BTreeMap<String, u64>>,
    table: Mutex<Table>,
    mounted: SystemTime,
}

impl Tree {
    /// Fails if the root cannot be read.
    pub(crate) async fn new(repository: Repository, scope: Scope, warn: Warn) -> Result<Tree, Error> {
        let warnings = Arc::new(Warnings::new(warn));
        let tree = Tree {
            shared: Arc::new(Shared::new(&repository)),
            catalog: Catalog::new(repository, warnings.clone()),
            warnings,
            plans: Mutex::default(),
            table: Mutex::default(),
            mounted: SystemTime::now(),
        };
        let root = match scope {
            Scope::Target => {
                tree.catalog.labels().await?;
                Folder::target()
            }
            Scope::Backup(manifest) => Folder::volumes(manifest),
            Scope::Volume(manifest, name) => {
                let volume = Arc::new(Volume::new(&tree.shared, &manifest, manifest.volume(Some(&name))?));
                volume.index.stat(Ino::ROOT).await?;
                tree.number(&volume, Ino::ROOT);
                return Ok(tree);
            }
        };
        tree.table.lock().segments.push(None);
        tree.add(root);
        Ok(tree)
    }

    /// Gives a folder or a link its number.
    pub(crate) fn add(&self, node: Node) -> u64 {
        let mut table = self.table.lock();
        table.upper_nodes.push(node);
        table.upper_nodes.len() as u64
    }

    /// The number of an inode.
    pub(crate) fn number(&self, volume: &Arc<Volume>, ino: Ino) -> u64 {
        let mut table = self.table.lock();
        let Table { segments, segment_of, .. } = &mut *table;
        let segment = *segment_of.entry((volume.number, ino.0 >> 32)).or_insert_with(|| {
            segments.push(Some((volume.clone(), ino.0 >> 32)));
            segments.len() as u64 - 1
        });
        (segment << 32) | lower_half(ino.0)
    }

    pub(crate) fn node(&self, number: u64) -> Result<Node, RequestError> {
        let (table, lower) = (self.table.lock(), lower_half(number));
        let found = table.segments.get((number >> 32) as usize).and_then(|segment| match segment {
            Some((volume, upper)) => Some(Node::Inode(volume.clone(), Ino((upper << 32) | lower))),
            None => table.upper_nodes.get(lower.checked_sub(ROOT)? as usize).cloned(),
        });
        found.ok_or(RequestError::NotFound)
    }

    /// Tells the user why a request about this node has failed.
    pub(crate) fn warn(&self, number: u64, error: &RequestError) {
        self.warnings.add(match self.node(number) {
            Ok(Node::Inode(volume, _)) => format!("cannot read a part of {}: {error}", volume.title),
            _ => format!("cannot read the backups: {error}"),
        });
    }

    pub(crate) async fn lookup(&self, parent: u64, name: &[u8]) -> Result<FileAttr, RequestError> {
        let number = match self.node(parent)? {
            Node::Folder(folder) => self.child(&folder, name).await?,
            Node::Link(_) => return Err(RequestError::WrongType),
            Node::Inode(volume, dir) => self.number(&volume, volume.lookup(dir, name).await?),
        };
        self.attributes(number).await
    }

    pub(crate) async fn attributes(&self, number: u64) -> Result<FileAttr, RequestError> {
        Ok(match self.node(number)? {
            Node::Folder(folder) => {
                let seconds = folder.time.map(|time| i64::try_from(time).unwrap_or(i64::MAX));
                let time = seconds.map_or(self.mounted, |seconds| system_time(Nanos::from_parts(seconds, 0)));
                FileAttr { mtime: time, ..self.invented(number, FileType::Directory, 0o555) }
            }
            Node::Link(target) => {
                FileAttr { size: target.len() as u64, ..self.invented(number, FileType::Symlink, 0o777) }
            }
            Node::Inode(volume, ino) => {
                let found = volume.attributes(&[ino]).await?.pop().ok_or(RequestError::NotFound)??;
                FileAttr { ino: INodeNo(number), ..found }
            }
        })
    }

    /// The attributes of something that no backup describes. It belongs to the user who has mounted.
    pub(crate) fn invented(&self, number: u64, kind: FileType, perm: u16) -> FileAttr {
        FileAttr {
            ino: INodeNo(number),
            size: 0,
            blocks: 0,
            atime: self.mounted,
            mtime: self.mounted,
            ctime: self.mounted,
            crtime: self.mounted,
            kind,
            perm,
            nlink: 1,
            uid: rustix::process::getuid().as_raw(),
            gid: rustix::process::getgid().as_raw(),
            rdev: 0,
            blksize: READ_BYTES,
            flags: 0,
        }
    }

    pub(crate) async fn link_target(&self, number: u64) -> Result<Vec<u8>, RequestError> {
        match self.node(number)? {
            Node::Folder(_) => Err(RequestError::WrongType),
            Node::Link(target) => Ok(target.as_bytes().to_vec()),
            Node::Inode(volume, ino) => volume.link_target(ino).await,
        }
    }

    pub(crate) async fn xattr(&self, number: u64, name: &[u8]) -> Result<Option<Vec<u8>>, RequestError> {
        let Node::Inode(volume, ino) = self.node(number)? else { return Ok(None) };
        Ok(volume.xattr(ino, name).await?)
    }

    /// As listxattr(2) returns them. Only root sees the trusted ones.
    pub(crate) async fn xattr_names(&self, number: u64, is_root: bool) -> Result<Vec<u8>, RequestError> {
        let Node::Inode(volume, ino) = self.node(number)? else { return Ok(Vec::new()) };
        let mut names = volume.xattr_names(ino).await?;
        names.retain(|name| is_root || !name.starts_with(b"trusted."));
        Ok(names.into_iter().flat_map(|name| name.into_iter().chain([0])).collect())
    }
}

fn lower_half(number: u64) -> u64 {
    number & u64::from(u32::MAX)
}
