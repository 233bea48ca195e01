//! A volume as a bucket, for one user. This file finds and opens objects.
//!
//! | module | has |
//! |---|---|
//! | `write` | atomic writes and deletion |
//! | `directories` | creating, keeping and removing the directories of keys |
//! | `listing` | the walk that lists keys in order |
//! | `sorted` | the cache of sorted directories |
//! | `uploads` | multipart uploads and their expiry |

mod directories;
pub(crate) mod listing;
pub(crate) mod sorted;
#[cfg(test)]
mod tests;
pub(crate) mod uploads;
mod write;

use std::sync::Arc;

use gateway::{Access, Attr, Caller, Errno, File, FileKind, Ino, Volume};
use s3s::{S3Result, s3_error};

use self::sorted::SortedDirectories;
use crate::errors::{changed, found, of_errno};
use crate::key::Key;
use crate::record::{Object, Record, XATTR};

/// How often a request starts over because other clients changed its path, before it asks the client to retry.
const ATTEMPTS: usize = 32;

/// The directory cookie that skips `.` and `..`.
const AFTER_DOTS: u64 = 2;

const STICKY: u32 = 0o1000;

/// A volume, and the user whose permissions apply.
#[derive(Clone)]
pub(crate) struct Bucket {
    pub(crate) volume: Volume,
    pub(crate) caller: Caller,
    /// The gateway's cache, which every change of a name must pass.
    pub(crate) sorted: Arc<SortedDirectories>,
}

/// An object that stays readable when its key is overwritten or deleted.
pub(crate) struct Opened {
    pub(crate) object: Object,
    /// `None` for a directory marker.
    pub(crate) file: Option<File>,
}

/// The directories on a path that exist, from the top and without the root.
struct Trail(Vec<Attr>);

impl Trail {
    fn end(&self) -> Ino {
        self.0.last().map_or(Ino::ROOT, |attr| attr.ino)
    }
}

impl Bucket {
    fn as_root(&self) -> Bucket {
        Bucket { caller: Caller::ROOT, ..self.clone() }
    }

    /// Follows `names` as far as they exist. Anything but a directory gives `ENOTDIR`, so no symbolic link is followed.
    async fn descend(&self, names: &[&str]) -> Result<Trail, Errno> {
        let mut trail = Trail(Vec::new());
        for name in names {
            match self.volume.lookup(&self.caller, trail.end(), name.as_bytes()).await {
                Ok(attr) if attr.kind == FileKind::Directory => trail.0.push(attr),
                Ok(_) => return Err(Errno::ENOTDIR),
                Err(Errno::ENOENT | Errno::ESTALE) => break,
                Err(errno) => return Err(errno),
            }
        }
        Ok(trail)
    }

    /// The directories of a key, if all of them exist.
    async fn trail(&self, key: Key<'_>) -> S3Result<Option<Trail>> {
        let names = key.directories();
        Ok(found(self.descend(&names).await)?.filter(|trail| trail.0.len() == names.len()))
    }

    /// The inode at a key, of any kind.
    async fn resolve(&self, key: Key<'_>) -> S3Result<Option<Attr>> {
        let Some(mut trail) = self.trail(key).await? else { return Ok(None) };
        match key.file_name() {
            Some(name) => self.lookup(trail.end(), name).await,
            None => Ok(trail.0.pop()),
        }
    }

    async fn lookup(&self, dir: Ino, name: &str) -> S3Result<Option<Attr>> {
        found(self.volume.lookup(&self.caller, dir, name.as_bytes()).await)
    }

    async fn record(&self, ino: Ino) -> S3Result<Option<Record>> {
        let bytes = found(self.volume.get_xattr(&Caller::ROOT, ino, XATTR).await)?;
        Ok(self.decode(bytes))
    }

    fn decode(&self, bytes: Option<Vec<u8>>) -> Option<Record> {
        Some(Record::decode(&bytes?)?.unsealed(&self.volume))
    }

    async fn set_record(&self, ino: Ino, record: &Record) -> Result<(), Errno> {
        self.volume.set_xattr(&Caller::ROOT, ino, XATTR, record.clone().sealed(&self.volume).encode()).await
    }

    /// Looks up many names in one round trip.
    async fn describe(
        &self,
        dir: &Attr,
        names: Vec<Vec<u8>>,
    ) -> S3Result<Vec<Option<(Attr, Option<Record>)>>> {
        let count = names.len();
        let entries = found(self.volume.lookup_many(&self.caller, dir, names, XATTR).await)?;
        let decode = |(attr, bytes): (Attr, Option<Vec<u8>>)| (attr, self.decode(bytes));
        Ok(entries.unwrap_or_else(|| vec![None; count]).into_iter().map(|entry| entry.map(decode)).collect())
    }

    async fn check_access(&self, ino: Ino, needed: Access) -> Result<Attr, Errno> {
        let (granted, attr) = self.volume.access(&self.caller, ino).await?;
        if granted.contains(needed) { Ok(attr) } else { Err(Errno::EACCES) }
    }

    /// Checks that the user could remove or replace `entry` in the directory `parent`.
    async fn check_replacement(&self, parent: Ino, entry: &Attr) -> Result<(), Errno> {
        if self.volume.is_read_only() {
            return Err(Errno::EROFS);
        }
        let parent = self.check_access(parent, Access::WRITE | Access::EXECUTE).await?;
        let is_owner = [Caller::ROOT.uid, parent.uid, entry.uid].contains(&self.caller.uid);
        if parent.mode & STICKY == 0 || is_owner { Ok(()) } else { Err(Errno::EPERM) }
    }

    async fn is_empty(&self, dir: &Attr) -> S3Result<bool> {
        let listing = found(self.volume.scan(&Caller::ROOT, dir, AFTER_DOTS, 1).await)?;
        Ok(listing.is_some_and(|listing| listing.entries.is_empty()))
    }

    /// A directory is an object if a client has stored it. So is an empty one, unless S3 has deleted its keys.
    async fn marker(&self, attr: Attr) -> S3Result<Option<Object>> {
        let record = self.record(attr.ino).await?;
        let is_object = match record {
            Some(Record::Marker { .. }) => true,
            Some(Record::Kept) => false,
            _ => self.is_empty(&attr).await?,
        };
        Ok(is_object.then(|| Object::new(attr, record)))
    }

    /// The object that the inode at `key` stands for, if any.
    async fn object(&self, key: Key<'_>, attr: Option<Attr>) -> S3Result<Option<Object>> {
        match attr {
            Some(attr) if key.file_name().is_none() => self.marker(attr).await,
            Some(attr) if attr.kind == FileKind::File => {
                Ok(Some(Object::new(attr, self.record(attr.ino).await?)))
            }
            _ => Ok(None),
        }
    }

    /// The object at a key. This needs no permission to read it.
    pub(crate) async fn find(&self, key: Key<'_>) -> S3Result<Option<Object>> {
        self.object(key, self.resolve(key).await?).await
    }

    pub(crate) async fn open(&self, key: Key<'_>) -> S3Result<Opened> {
        let missing = || s3_error!(NoSuchKey, "the key does not exist");
        if key.file_name().is_none() {
            return Ok(Opened { object: self.find(key).await?.ok_or_else(missing)?, file: None });
        }
        for _ in 0..ATTEMPTS {
            let attr =
                self.resolve(key).await?.filter(|attr| attr.kind == FileKind::File).ok_or_else(missing)?;
            if let Some(file) = self.open_inode(attr.ino).await? {
                let (attr, record) = tokio::join!(file.attr(), self.record(attr.ino));
                return Ok(Opened {
                    object: Object::new(attr.map_err(of_errno)?, record?),
                    file: Some(file),
                });
            }
        }
        Err(changed())
    }

    /// `None` if the file has been removed since it was looked up.
    async fn open_inode(&self, ino: Ino) -> S3Result<Option<File>> {
        found(self.volume.open(&self.caller, ino, Access::READ).await)
    }
}
