//! Atomic writes and deletion.
//!
//! An object is written as a file without a name, and gets its name in one command when it is complete and durable.
//! A request that fails or is cut off therefore leaves nothing behind.

use gateway::{ACCESS_ACL, Access, Attr, Caller, Errno, Expect, File, FileKind, Ino, SetAttr};
use s3s::{S3Result, s3_error};

use super::{ATTEMPTS, Bucket};
use crate::conditions::Conditions;
use crate::errors::{changed, found, of_errno};
use crate::key::Key;
use crate::record::{Content, Headers, Object, Record};

/// The group may write, because pods share a volume through their `fsGroup`.
const FILE_MODE: u32 = 0o664;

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
        match current {
            Some(Attr { kind: FileKind::File | FileKind::Directory, .. }) | None => {
                conditions.require(self.object(key, current).await?.as_ref())?;
            }
            Some(_) => conditions.require_of_other()?,
        }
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
            self.prune(key, false).await;
        }
        linked.map(|()| object)
    }

    async fn link(&self, key: Key<'_>, draft: &File, conditions: &Conditions) -> S3Result {
        let name = key.file_name().unwrap_or_default();
        for _ in 0..ATTEMPTS {
            let dir = self.make_directories(&key.directories()).await?.end();
            let current = if conditions.has_etag() { self.lookup(dir, name).await? } else { None };
            let expect = self.expectation(key, current, conditions).await?;
            let change = self.sorted.begin_change(&self.volume, dir, name, FileKind::File).await;
            match draft.replace(dir, name.as_bytes(), expect).await {
                Ok((_, replaced)) => {
                    if let Some(change) = change {
                        change.added(replaced.is_some());
                    }
                    return Ok(());
                }
                Err(Errno::EEXIST | Errno::ENOENT | Errno::ESTALE) => {}
                Err(errno) => return Err(of_errno(errno)),
            }
        }
        Err(changed())
    }

    /// Replaces the record of `object`, the file at `key`. The file stays, so pods that have it open lose nothing.
    pub(crate) async fn replace_record(
        &self,
        key: Key<'_>,
        object: &Object,
        content: Content,
        headers: Headers,
    ) -> S3Result<Object> {
        let (attr, trail) = (object.attr, self.trail(key).await?.ok_or_else(changed)?);
        self.check_replacement(trail.end(), &attr).await.map_err(of_errno)?;
        // If a pod has written to the file meanwhile, the record is out of date at once, as if it had been stored first.
        let record = Record::File { size: attr.size, mtime: attr.mtime.0, content, headers };
        self.set_record(attr.ino, &record).await.map_err(of_errno)?;
        Ok(Object::new(attr, Some(record)))
    }

    /// Deletes an object, and returns whether there may have been one. The caller [prunes](Bucket::prune) its directories.
    pub(crate) async fn delete(&self, key: Key<'_>) -> S3Result<bool> {
        let Some(trail) = self.trail(key).await? else { return Ok(false) };
        let Some(name) = key.file_name() else {
            let name = key.directories().pop().unwrap_or_default();
            return self.delete_marker(name, trail).await.map(|()| true);
        };
        let is_file = self.lookup(trail.end(), name).await?.is_some_and(|attr| attr.kind == FileKind::File);
        if is_file {
            found(self.remove(trail.end(), name, FileKind::File).await)?;
        }
        Ok(is_file)
    }
}
