//! The directories of keys: how they are created, and what becomes of them after their last key.
//!
//! In S3, a prefix exists only while it has keys. The gateway therefore removes an empty directory, but only if it has
//! created it and nobody has configured or mounted it since. Any other directory stays, and gets the record
//! [`Record::Kept`], which hides it from S3 whenever it has no keys.

use gateway::{Access, Attr, Caller, Errno, FileKind, Ino, NewKind, SetAttr};
use s3s::S3Result;

use super::sorted::key_name_of;
use super::{AFTER_DOTS, ATTEMPTS, Bucket, Trail};
use crate::checksum::md5;
use crate::conditions::Conditions;
use crate::errors::{changed, found, of_errno};
use crate::key::Key;
use crate::record::{Headers, ORIGIN_XATTR, Object, Record, Settings, XATTR};

/// The group may write, because pods share a volume through their `fsGroup`.
const DIRECTORY_MODE: u32 = 0o775;

/// The modes that mkdir(1) gives with the usual umasks.
const ORDINARY_MODES: [u32; 3] = [0o755, 0o775, 0o777];

/// A directory inherits this bit.
const SET_GROUP_ID: u32 = 0o2000;

/// The container runtime sets this attribute on every file of a volume.
const SELINUX_LABEL: &[u8] = b"security.selinux";

/// The first and the largest batch of a search for a key. Nearly always, the first entry ends the search.
const SEARCH_BATCHES: (u32, u32) = (8, 1024);

/// What is in a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    Nothing,
    /// Only what S3 does not show.
    NoKeys,
    Keys,
}

impl Bucket {
    pub(super) async fn mkdir(&self, parent: Ino, name: &str, set: SetAttr) -> Result<Attr, Errno> {
        let change = self.sorted.begin_change(&self.volume, parent, name, FileKind::Directory).await;
        let attr = self.volume.make(&self.caller, parent, name.as_bytes(), NewKind::Directory, set).await?;
        if let Some(change) = change {
            change.added(false);
        }
        Ok(attr)
    }

    /// unlink(2) or rmdir(2).
    pub(super) async fn remove(&self, parent: Ino, name: &str, kind: FileKind) -> Result<(), Errno> {
        let change = self.sorted.begin_change(&self.volume, parent, name, kind).await;
        match kind {
            FileKind::Directory => self.volume.rmdir(&self.caller, parent, name.as_bytes()).await?,
            _ => self.volume.unlink(&self.caller, parent, name.as_bytes()).await?,
        }
        if let Some(change) = change {
            change.removed();
        }
        Ok(())
    }

    /// Like `mkdir -p`, while other requests create and prune the same directories.
    pub(super) async fn make_directories(&self, names: &[&str]) -> S3Result<Trail> {
        'attempt: for _ in 0..ATTEMPTS + names.len() {
            let mut trail = self.descend(names).await.map_err(of_errno)?;
            for name in &names[trail.0.len()..] {
                match self.make_prefix(trail.end(), name).await {
                    Ok(attr) => trail.0.push(attr),
                    Err(Errno::EEXIST | Errno::ENOENT | Errno::ESTALE) => continue 'attempt,
                    Err(errno) => return Err(of_errno(errno)),
                }
            }
            return Ok(trail);
        }
        Err(changed())
    }

    async fn make_prefix(&self, parent: Ino, name: &str) -> Result<Attr, Errno> {
        let attr =
            self.mkdir(parent, name, SetAttr { mode: Some(DIRECTORY_MODE), ..SetAttr::default() }).await?;
        let (origin, root) = (self.settings(&attr).await?.encode(), Caller::ROOT);
        let (origin, record) = tokio::join!(
            self.volume.set_xattr(&root, attr.ino, ORIGIN_XATTR, origin),
            self.create_record(attr.ino, Record::Prefix)
        );
        origin.and(record).map(|()| attr)
    }

    /// Stores a record unless there is one, such as a marker that another request has stored meanwhile.
    async fn create_record(&self, ino: Ino, record: Record) -> Result<(), Errno> {
        match self.volume.create_xattr(&Caller::ROOT, ino, XATTR, record.encode()).await {
            Err(Errno::EEXIST) => Ok(()),
            other => other,
        }
    }

    async fn settings(&self, dir: &Attr) -> Result<Settings, Errno> {
        let mut names = self.volume.xattr_names(dir.ino).await?;
        names.retain(|name| ![XATTR, ORIGIN_XATTR, SELINUX_LABEL].contains(&name.as_slice()));
        names.sort_unstable();
        let mut all = Vec::new();
        for name in names {
            let value = self.volume.get_xattr(&Caller::ROOT, dir.ino, &name).await?;
            all.extend([&name[..], &[0], &(value.len() as u32).to_le_bytes(), &value].concat());
        }
        let xattrs = (!all.is_empty()).then(|| md5(&all));
        Ok(Settings { mode: dir.mode, uid: dir.uid, gid: dir.gid, xattrs })
    }

    /// Whether a directory can be removed without losing anything that somebody has set. If the gateway has not recorded how
    /// the directory was created, it must have one of `modes`.
    async fn is_disposable(&self, ino: Ino, modes: &[u32]) -> Result<bool, Errno> {
        let dir = self.volume.getattr(ino).await?;
        let settings = self.settings(&dir).await?;
        let is_unchanged = match self.volume.get_xattr(&Caller::ROOT, ino, ORIGIN_XATTR).await {
            Ok(origin) => Settings::decode(&origin) == Some(settings),
            Err(Errno::ENODATA) => settings.xattrs.is_none() && modes.contains(&(dir.mode & !SET_GROUP_ID)),
            Err(errno) => return Err(errno),
        };
        let has_quota = dir.project == ino;
        Ok(is_unchanged && !has_quota && !self.volume.has_own_policy(ino).await?)
    }

    /// Searches a directory for a key. Only kept subdirectories are entered: any other has keys, or is itself a key.
    pub(super) async fn contents(&self, top: &Attr) -> S3Result<Contents> {
        let (root, mut contents) = (self.as_root(), Contents::Nothing);
        let mut pending = vec![(*top, AFTER_DOTS, SEARCH_BATCHES.0)];
        while let Some((dir, after, max)) = pending.pop() {
            let Some(batch) = found(self.volume.scan(&root.caller, &dir, after, max).await)? else {
                continue;
            };
            if let Some(last) = batch.entries.last().filter(|_| !batch.eof) {
                pending.push((dir, last.cookie, SEARCH_BATCHES.1.min(max * 2)));
            }
            let mut subdirectories = Vec::new();
            for entry in batch.entries {
                match key_name_of(dir.ino, &entry) {
                    None => contents = Contents::NoKeys,
                    Some(_) if entry.kind == FileKind::File => return Ok(Contents::Keys),
                    Some(_) => subdirectories.push(entry.name),
                }
            }
            for (subdirectory, record) in root.describe(&dir, subdirectories).await?.into_iter().flatten() {
                if record != Some(Record::Kept) {
                    return Ok(Contents::Keys);
                }
                contents = Contents::NoKeys;
                pending.push((subdirectory, AFTER_DOTS, SEARCH_BATCHES.0));
            }
        }
        Ok(contents)
    }

    /// Stores the directory marker `key`, which ends in a slash.
    pub(crate) async fn put_marker(
        &self,
        key: Key<'_>,
        headers: Headers,
        conditions: &Conditions,
    ) -> S3Result<Object> {
        conditions.require(self.find(key).await?.as_ref())?;
        let dir = self.make_directories(&key.directories()).await?.end();
        let attr = self.check_access(dir, Access::WRITE).await.map_err(of_errno)?;
        let record = Record::Marker { headers };
        self.set_record(dir, &record).await.map_err(of_errno)?;
        Ok(Object::new(attr, Some(record)))
    }

    /// Deletes the key of the last directory of `trail`. An empty and ordinary directory is removed, whoever created it.
    pub(super) async fn delete_marker(&self, name: &str, mut trail: Trail) -> S3Result {
        let Some(dir) = trail.0.pop() else { return Ok(()) };
        found(self.check_replacement(trail.end(), &dir).await)?;
        let is_disposable = found(self.is_disposable(dir.ino, &ORDINARY_MODES).await)? == Some(true);
        if is_disposable {
            let removed = self.remove(trail.end(), name, FileKind::Directory).await;
            if removed != Err(Errno::ENOTEMPTY) {
                return found(removed).map(drop);
            }
        }
        if let Some(Record::Marker { .. }) = self.record(dir.ino).await? {
            let record = if is_disposable { Record::Prefix } else { Record::Kept };
            found(self.set_record(dir.ino, &record).await)?;
        }
        Ok(())
    }

    /// Removes the directories of a key that have no keys left and are disposable. If `is_deleted`, a client has deleted the
    /// key, and the directories that must stay are hidden.
    pub(crate) async fn prune(&self, key: Key<'_>, is_deleted: bool) {
        let names = key.directories();
        let Ok(mut trail) = self.descend(&names).await else { return };
        while let Some(dir) = trail.0.pop() {
            // After an error, the directory remains as a marker that the client can delete.
            if !matches!(self.prune_one(trail.end(), names[trail.0.len()], &dir, is_deleted).await, Ok(true))
            {
                return;
            }
        }
    }

    /// Returns whether the directory's parent may have lost its last key.
    async fn prune_one(&self, parent: Ino, name: &str, dir: &Attr, may_hide: bool) -> S3Result<bool> {
        // A kept directory with entries stays as it is. A search would visit every directory that was ever kept below it.
        if self.record(dir.ino).await? == Some(Record::Kept) {
            let first = found(self.volume.scan(&Caller::ROOT, dir, AFTER_DOTS, SEARCH_BATCHES.0).await)?;
            let entries = first.map(|batch| batch.entries).unwrap_or_default();
            if !entries.is_empty() {
                let mut files = entries.iter().filter(|entry| entry.kind == FileKind::File);
                return Ok(!files.any(|file| key_name_of(dir.ino, file).is_some()));
            }
        }
        let contents = self.contents(dir).await?;
        if contents == Contents::Keys {
            return Ok(false);
        }
        let record = self.record(dir.ino).await?;
        let modes: &[u32] = match record {
            Some(Record::Marker { .. }) => return Ok(false),
            // Release 0.2 recorded no origin.
            Some(Record::Prefix) => &[DIRECTORY_MODE],
            _ => &[],
        };
        if contents == Contents::Nothing && self.is_disposable(dir.ino, modes).await.map_err(of_errno)? {
            match self.remove(parent, name, FileKind::Directory).await {
                Err(Errno::EACCES | Errno::EPERM) => {}
                removed => return Ok(removed.is_ok()),
            }
        }
        match record {
            _ if !may_hide => return Ok(false),
            Some(Record::Kept) => Ok(()),
            Some(_) => self.set_record(dir.ino, &Record::Kept).await,
            None => self.create_record(dir.ino, Record::Kept).await,
        }
        .map(|()| true)
        .map_err(of_errno)
    }
}
