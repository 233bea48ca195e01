//! Multipart uploads. Each is a hidden directory with a file for each part, so any gateway can continue it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use gateway::{Attr, Caller, Errno, Expect, File, FileKind, Ino, Nanos, SetAttr, UPLOADS_DIR, Volume};
use s3s::{S3Error, S3Result, s3_error};

use super::sorted::SortedDirectories;
use super::{AFTER_DOTS, ATTEMPTS, Bucket};
use crate::checksum::Digest;
use crate::errors::{changed, found, of_errno};
use crate::key::Key;
use crate::record::{Headers, Object, Record, UploadRecord};

const DIRECTORY_MODE: u32 = 0o700;
const PART_MODE: u32 = 0o600;
const PERMISSIONS: u32 = 0o777;

/// The hexadecimal digits of an upload ID: 16 of the time, so that IDs sort by age, and 16 random ones.
const ID_LEN: usize = 32;

/// Names that are read or looked up in one call.
const BATCH: usize = 1000;

/// Parts that are removed at the same time.
const REMOVALS: usize = 16;

/// A multipart upload in progress.
pub(crate) struct Upload {
    pub(crate) id: String,
    pub(crate) dir: Attr,
    pub(crate) record: UploadRecord,
}

impl Upload {
    /// The user who may continue it.
    pub(crate) fn owner(&self) -> u32 {
        self.record.owner.unwrap_or(self.dir.uid)
    }
}

fn no_such_upload() -> S3Error {
    s3_error!(NoSuchUpload, "the upload does not exist; it may be completed, aborted or expired")
}

fn is_id(name: &str) -> bool {
    name.len() == ID_LEN && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl Bucket {
    /// The directory of uploads. Only root may enter it, and users reach their own uploads by inode number.
    async fn uploads_dir(&self) -> S3Result<Option<Attr>> {
        match self.as_root().lookup(Ino::ROOT, UPLOADS_DIR).await? {
            Some(attr) if attr.kind != FileKind::Directory => Err(s3_error!(
                InvalidRequest,
                "/{UPLOADS_DIR} in the volume is not a directory; remove it to use multipart uploads"
            )),
            Some(attr) => {
                if attr.uid != Caller::ROOT.uid && !self.has_only_uploads(attr.ino).await? {
                    return Err(s3_error!(
                        InvalidRequest,
                        "/{UPLOADS_DIR} in the volume has a user's files; rename it to use multipart uploads"
                    ));
                }
                self.keep_private(attr, Caller::ROOT.uid).await
            }
            None => Ok(None),
        }
    }

    async fn has_only_uploads(&self, dir: Ino) -> S3Result<bool> {
        let mut names = Names::new(&self.volume, dir);
        while let Some(batch) = names.next_batch().await? {
            if !batch.iter().all(|name| is_id(name)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Restores the owner and the mode of a directory. Mounts of release 0.2 list it, so `chown -R` and `fsGroup` reach it.
    async fn keep_private(&self, dir: Attr, owner: u32) -> S3Result<Option<Attr>> {
        if (dir.uid, dir.mode & PERMISSIONS) == (owner, DIRECTORY_MODE) || self.volume.is_read_only() {
            return Ok(Some(dir));
        }
        let set = SetAttr { uid: Some(owner), mode: Some(DIRECTORY_MODE), ..SetAttr::default() };
        found(self.volume.setattr(&Caller::ROOT, dir.ino, set).await)
    }

    async fn make_private(&self, parent: Ino, name: &str, owner: &Caller) -> Result<Attr, Errno> {
        let (uid, gid) = (Some(owner.uid), Some(owner.gid));
        let set = SetAttr { mode: Some(DIRECTORY_MODE), uid, gid, ..SetAttr::default() };
        self.as_root().mkdir(parent, name, set).await
    }

    /// Begins an upload and returns its ID.
    pub(crate) async fn create_upload(&self, record: UploadRecord, now: Nanos) -> S3Result<String> {
        let random =
            getrandom::u64().map_err(|error| s3_error!(InternalError, "no random numbers: {error}"))?;
        let id = format!("{:016x}{random:016x}", now.0);
        for _ in 0..ATTEMPTS {
            let Some(uploads) = self.uploads_dir().await? else {
                match self.make_private(Ino::ROOT, UPLOADS_DIR, &Caller::ROOT).await {
                    Ok(_) | Err(Errno::EEXIST) => continue,
                    Err(errno) => return Err(of_errno(errno)),
                }
            };
            match self.make_private(uploads.ino, &id, &self.caller).await {
                Ok(dir) => {
                    self.set_record(dir.ino, &Record::Upload(record)).await.map_err(of_errno)?;
                    return Ok(id);
                }
                Err(Errno::ENOENT | Errno::ESTALE) => {}
                Err(errno) => return Err(of_errno(errno)),
            }
        }
        Err(changed())
    }

    /// Those of the named uploads that the user owns. Root owns all.
    async fn own_uploads(&self, uploads: &Attr, ids: Vec<String>) -> S3Result<Vec<Upload>> {
        let names = ids.iter().map(|id| id.as_str().into()).collect();
        let inodes = self.as_root().describe(uploads, names).await?;
        let all = ids.into_iter().zip(inodes).filter_map(|(id, inode)| match inode? {
            (dir, Some(Record::Upload(record))) => Some(Upload { id, dir, record }),
            _ => None,
        });
        Ok(all.filter(|upload| [upload.owner(), Caller::ROOT.uid].contains(&self.caller.uid)).collect())
    }

    pub(crate) async fn upload(&self, key: Key<'_>, id: &str) -> S3Result<Upload> {
        let uploads = self.uploads_dir().await?.filter(|_| is_id(id)).ok_or_else(no_such_upload)?;
        let upload = self.own_uploads(&uploads, vec![id.to_owned()]).await?.pop();
        let upload = upload.filter(|upload| upload.record.key == key.as_str()).ok_or_else(no_such_upload)?;
        let dir = self.keep_private(upload.dir, upload.owner()).await?.ok_or_else(no_such_upload)?;
        Ok(Upload { dir, ..upload })
    }

    /// Visits the user's uploads, in no particular order.
    pub(crate) async fn for_each_upload(&self, mut visit: impl FnMut(Upload)) -> S3Result {
        let Some(uploads) = self.uploads_dir().await? else { return Ok(()) };
        let mut names = Names::new(&self.volume, uploads.ino);
        while let Some(ids) = names.next_batch().await? {
            self.own_uploads(&uploads, ids).await?.into_iter().for_each(&mut visit);
        }
        Ok(())
    }

    /// Creates the nameless file for a part.
    pub(crate) async fn draft_part(&self, upload: &Upload) -> S3Result<File> {
        found(self.volume.create_nameless(&self.caller, upload.dir.ino, PART_MODE).await)?
            .ok_or_else(no_such_upload)
    }

    /// Adds or replaces a part. It is durable on return.
    pub(crate) async fn publish_part(
        &self,
        upload: &Upload,
        number: u16,
        draft: &File,
        digest: Digest,
    ) -> S3Result<Object> {
        let part = self.seal(draft, digest.into(), Headers::new()).await?;
        let published = draft.publish(upload.dir.ino, number.to_string().as_bytes(), Expect::Anything).await;
        found(published)?.map(|_| part).ok_or_else(no_such_upload)
    }

    /// The numbers of the parts in an upload's directory, in ascending order.
    pub(crate) async fn part_numbers(&self, dir: Ino) -> S3Result<Vec<u16>> {
        let (mut names, mut numbers) = (Names::new(&self.volume, dir), Vec::new());
        while let Some(batch) = names.next_batch().await? {
            numbers.extend(batch.iter().filter_map(|name| name.parse::<u16>().ok()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The parts with these numbers; `None` for a part that is missing, or that a pod has changed.
    pub(crate) async fn parts(&self, upload: &Upload, numbers: &[u16]) -> S3Result<Vec<Option<Object>>> {
        let mut parts = Vec::with_capacity(numbers.len());
        for batch in numbers.chunks(BATCH) {
            let names = batch.iter().map(|number| number.to_string().into()).collect();
            for inode in self.as_root().describe(&upload.dir, names).await? {
                let part = inode.map(|(attr, record)| Object::new(attr, record));
                parts.push(part.filter(|part| part.content.is_some()));
            }
        }
        Ok(parts)
    }

    /// Opens a part of one of the user's uploads, whoever owns its file by now. `None` if it is gone.
    pub(crate) async fn open_part(&self, part: &Object) -> S3Result<Option<File>> {
        self.as_root().open_inode(part.attr.ino).await
    }

    /// Removes an upload with its parts, including those that arrive meanwhile.
    pub(crate) async fn remove_upload(&self, id: &str, dir: Ino) -> S3Result {
        let Some(uploads) = self.uploads_dir().await? else { return Ok(()) };
        for _ in 0..ATTEMPTS {
            let unlink = |number: u16| async move {
                found(self.volume.unlink(&Caller::ROOT, dir, number.to_string().as_bytes()).await).map(drop)
            };
            stream::iter(self.part_numbers(dir).await?)
                .map(Ok)
                .try_for_each_concurrent(REMOVALS, unlink)
                .await?;
            let removed = self.volume.rmdir(&Caller::ROOT, uploads.ino, id.as_bytes()).await;
            if removed != Err(Errno::ENOTEMPTY) {
                // Mounts of release 0.2 show the directory, so it exists only while needed. This fails if it has other uploads.
                let _ = self.as_root().remove(Ino::ROOT, UPLOADS_DIR, FileKind::Directory).await;
                return found(removed).map(drop);
            }
        }
        Err(changed())
    }
}

/// Removes the uploads that have received no part for `expiry`.
pub(crate) async fn expire(volume: &Volume, expiry: Duration, now: Nanos) -> S3Result {
    // Expiry is rare, so listings may take its changes for those of another client.
    let sorted = Arc::new(SortedDirectories::new(0));
    let bucket = Bucket { volume: volume.clone(), caller: Caller::ROOT, sorted };
    let Some(uploads) = bucket.uploads_dir().await? else { return Ok(()) };
    let (mut names, mut result) = (Names::new(volume, uploads.ino), Ok(()));
    while let Some(batch) = names.next_batch().await? {
        for id in batch {
            let Some(dir) = bucket.lookup(uploads.ino, &id).await?.filter(|_| is_id(&id)) else { continue };
            let idle = u64::try_from(now.0.saturating_sub(dir.mtime.0)).unwrap_or(0);
            // A gateway that was killed may have left a directory without a record, but never with parts in it.
            if Duration::from_nanos(idle) >= expiry
                && (matches!(bucket.record(dir.ino).await?, Some(Record::Upload(_)))
                    || bucket.is_empty(&dir).await?)
            {
                tracing::info!(bucket = volume.name(), upload = id, "removing an expired multipart upload");
                result = bucket.remove_upload(&id, dir.ino).await.and(result);
            }
        }
    }
    result
}

/// Reads the names in a directory in batches.
struct Names<'a> {
    volume: &'a Volume,
    dir: Ino,
    /// The cookie to continue after; `None` at the end.
    after: Option<u64>,
}

impl<'a> Names<'a> {
    fn new(volume: &'a Volume, dir: Ino) -> Names<'a> {
        Names { volume, dir, after: Some(AFTER_DOTS) }
    }

    async fn next_batch(&mut self) -> S3Result<Option<Vec<String>>> {
        let Some(after) = self.after else { return Ok(None) };
        let batch = self.volume.readdir(&Caller::ROOT, self.dir, after, BATCH as u32, false).await;
        let Some(batch) = found(batch)? else { return Ok(None) };
        self.after = batch.entries.last().filter(|_| !batch.eof).map(|entry| entry.cookie);
        Ok(Some(batch.entries.into_iter().filter_map(|entry| String::from_utf8(entry.name).ok()).collect()))
    }
}
