//! Atomic writes, directory markers and deletion.
//!
//! An object is written as a file without a name, and gets its name in one command when it is complete and durable.
//! A request that fails or is cut off therefore leaves nothing behind.

use gateway::{ACCESS_ACL, Access, Attr, Caller, Errno, Expect, File, FileKind, Ino, NewKind, SetAttr};
use s3s::{S3Result, s3_error};

use super::{ATTEMPTS, Bucket, Trail};
use crate::conditions::Conditions;
use crate::errors::{changed, found, of_errno};
use crate::key::Key;
use crate::record::{Content, Headers, Object, Record, XATTR};

/// The group may write, because pods share a volume through their `fsGroup`.
const FILE_MODE: u32 = 0o664;
const DIRECTORY_MODE: u32 = 0o775;

/// The bits that an object takes over from the file that it replaces: all but set-ID and sticky.
const KEPT_MODE: u32 = 0o777;

const READABLE_BY_ALL: u32 = 0o444;
const PRIVATE_MODE: u32 = 0o600;

impl Bucket {
    /// Creates the nameless file for an object. It reports the errors that are known before any data is sent.
    pub(crate) async fn draft(&self, key: Key<'_>, conditions: &Conditions) -> S3Result<File> {
        if key.file_name().is_none() {
            return Err(s3_error!(
                InvalidArgument,
                "a key that ends in '/' is a directory and cannot have data"
            ));
        }
        for _ in 0..ATTEMPTS {
            let current = self.resolve(key).await?;
            self.expectation(key, current, conditions).await?;
            // The missing directories will inherit the same group, ACL and quota from the deepest one that exists.
            let dir = self.descend(&key.directories()).await.map_err(of_errno)?.end();
            let draft = match current {
                Some(old @ Attr { kind: FileKind::File, .. }) => self.draft_replacement(dir, &old).await,
                Some(Attr { kind: FileKind::Directory, .. }) => Err(Errno::EISDIR),
                _ => self.volume.create_nameless(&self.caller, dir, FILE_MODE).await,
            };
            if let Some(draft) = found(draft)? {
                return Ok(draft);
            }
        }
        Err(changed())
    }

    /// A user who could write `old` in place leaves its owner and permissions as they are. Any other user becomes the
    /// owner, and reveals the new content only if the old content was public.
    async fn draft_replacement(&self, dir: Ino, old: &Attr) -> Result<File, Errno> {
        let (volume, root, acl) = (&self.volume, &Caller::ROOT, self.acl(old.ino).await?);
        if !volume.access(&self.caller, old.ino).await?.0.contains(Access::WRITE) {
            let is_public = acl.is_none() && old.mode & READABLE_BY_ALL == READABLE_BY_ALL;
            return volume
                .create_nameless(&self.caller, dir, if is_public { FILE_MODE } else { PRIVATE_MODE })
                .await;
        }
        let (uid, gid, mode) = (old.uid, old.gid, old.mode & KEPT_MODE);
        let draft = volume.create_nameless(&self.caller, dir, mode).await?;
        let new = draft.attr().await?;
        match (acl, self.acl(new.ino).await?) {
            (Some(acl), _) => volume.set_xattr(root, new.ino, ACCESS_ACL, acl).await?,
            (None, Some(_inherited)) => volume.remove_xattr(root, new.ino, ACCESS_ACL).await?,
            (None, None) => {}
        }
        if (new.uid, new.gid, new.mode) != (uid, gid, mode) {
            let set = SetAttr { uid: Some(uid), gid: Some(gid), mode: Some(mode), ..SetAttr::default() };
            volume.setattr(root, new.ino, set).await?;
        }
        Ok(draft)
    }

    async fn acl(&self, ino: Ino) -> Result<Option<Vec<u8>>, Errno> {
        match self.volume.get_xattr(&Caller::ROOT, ino, ACCESS_ACL).await {
            Err(Errno::ENODATA) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Checks the conditions against the inode at `key`, and returns what must still be true when it is replaced.
    async fn expectation(
        &self,
        key: Key<'_>,
        current: Option<Attr>,
        conditions: &Conditions,
    ) -> S3Result<Expect> {
        if !conditions.has_etag() {
            return Ok(Expect::Anything);
        }
        conditions.require(self.object(key, current).await?.as_ref())?;
        Ok(current.map_or(Expect::Absent, |attr| Expect::Version { ino: attr.ino, change: attr.change }))
    }

    /// Makes a nameless file durable and stores its record.
    pub(super) async fn seal(&self, file: &File, content: Content, headers: Headers) -> S3Result<Object> {
        let attr = file.sync().await.map_err(of_errno)?;
        let record = Record::File { size: attr.size, mtime: attr.mtime.0, content, headers };
        self.set_record(attr.ino, &record).await.map_err(of_errno)?;
        Ok(Object::new(attr, Some(record)))
    }

    /// Gives a draft its key, if the conditions hold at that moment. The object is durable on return.
    pub(crate) async fn publish(
        &self,
        key: Key<'_>,
        draft: &File,
        content: Content,
        headers: Headers,
        conditions: &Conditions,
    ) -> S3Result<Object> {
        let object = self.seal(draft, content, headers).await?;
        let linked = self.link(key, draft, conditions).await;
        if linked.is_err() {
            self.prune(key).await;
        }
        linked.map(|()| object)
    }

    async fn link(&self, key: Key<'_>, draft: &File, conditions: &Conditions) -> S3Result {
        let name = key.file_name().unwrap_or_default();
        for _ in 0..ATTEMPTS {
            let dir = self.make_directories(&key.directories()).await?.end();
            let current = if conditions.has_etag() { self.lookup(dir, name).await? } else { None };
            let expect = self.expectation(key, current, conditions).await?;
            match draft.publish(dir, name.as_bytes(), expect).await {
                Err(Errno::EEXIST | Errno::ENOENT | Errno::ESTALE) => {}
                result => return result.map(drop).map_err(of_errno),
            }
        }
        Err(changed())
    }

    /// Like `mkdir -p`, while other requests create and prune the same directories.
    async fn make_directories(&self, names: &[&str]) -> S3Result<Trail> {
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
        let set = SetAttr { mode: Some(DIRECTORY_MODE), ..SetAttr::default() };
        let attr = self.volume.make(&self.caller, parent, name.as_bytes(), NewKind::Directory, set).await?;
        // A marker that another request has stored meanwhile must stay.
        match self.volume.create_xattr(&Caller::ROOT, attr.ino, XATTR, Record::Prefix.encode()).await {
            Ok(()) | Err(Errno::EEXIST) => Ok(attr),
            Err(errno) => Err(errno),
        }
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

    /// Deletes an object, if there is one. The caller [prunes](Bucket::prune) its directories.
    pub(crate) async fn delete(&self, key: Key<'_>) -> S3Result {
        let Some(trail) = self.trail(key).await? else { return Ok(()) };
        let Some(name) = key.file_name() else { return self.delete_marker(key, trail).await };
        if self.lookup(trail.end(), name).await?.is_some_and(|attr| attr.kind == FileKind::File) {
            found(self.volume.unlink(&self.caller, trail.end(), name.as_bytes()).await)?;
        }
        Ok(())
    }

    async fn delete_marker(&self, key: Key<'_>, mut trail: Trail) -> S3Result {
        let (Some(dir), Some(name)) = (trail.0.pop(), key.directories().pop()) else { return Ok(()) };
        let removed = self.volume.rmdir(&self.caller, trail.end(), name.as_bytes()).await;
        if removed != Err(Errno::ENOTEMPTY) {
            found(removed)?;
        } else if let Some(Record::Marker { .. }) = self.record(dir.ino).await? {
            found(self.set_record(dir.ino, &Record::Prefix).await)?;
        }
        Ok(())
    }

    /// Removes the empty directories of a key that exist only as prefixes. Those of pods stay, since pods may rely on them.
    pub(crate) async fn prune(&self, key: Key<'_>) {
        let names = key.directories();
        let Ok(mut trail) = self.descend(&names).await else { return };
        while let Some(dir) = trail.0.pop() {
            // After an error, the directory remains as a marker that the client can delete.
            let is_removed = matches!(self.is_empty(dir.ino).await, Ok(true))
                && matches!(self.record(dir.ino).await, Ok(Some(Record::Prefix)))
                && self
                    .volume
                    .rmdir(&self.caller, trail.end(), names[trail.0.len()].as_bytes())
                    .await
                    .is_ok();
            if !is_removed {
                return;
            }
        }
    }
}
