//! New files, directories, symbolic links and special files.

use namespace::{Attr, Expect, FileKind, NewKind, Reply, SetAttr, SetTime};
use types::{Errno, FILE_SIZE_MAX, Ino, Nanos};
use vfs::Op;

use crate::attrs::exported;
use crate::caller::{Access, Caller};
use crate::permissions::{NO_ID, mode_of_new};
use crate::volume::{Volume, attr_of};

/// The modes of inodes whose creator gives none.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// How often others may add and remove a name during one create.
const RACES_MAX: u32 = 100;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// What creating a regular file does if the name exists. Each variant has the attributes of a new file.
#[derive(Clone, Copy, Debug)]
pub enum CreateMode {
    /// Uses an existing regular file, and applies only the size.
    Unchecked(SetAttr),
    /// Fails with `EEXIST`.
    Guarded(SetAttr),
    /// Fails unless the file was created with this verifier, which is stored in its atime and mtime.
    Exclusive([u8; 8], SetAttr),
}

/// The result of [`Volume::create`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Created {
    /// The file's attributes.
    pub attr: Attr,
    /// Whether this request, or an earlier copy of it, has created the file.
    pub is_new: bool,
}

impl Volume {
    /// Creates a regular file. No umask applies.
    pub async fn create(
        &self,
        who: &Caller,
        dir: Ino,
        name: &[u8],
        how: CreateMode,
    ) -> Result<Created, Errno> {
        for _ in 0..RACES_MAX {
            let made = match how {
                CreateMode::Exclusive(verifier, set) => {
                    self.make_exclusive(who, dir, name, verifier, set).await
                }
                CreateMode::Unchecked(set) | CreateMode::Guarded(set) => {
                    self.make(who, dir, name, NewKind::File, set).await
                }
            };
            if made != Err(Errno::EEXIST) {
                return made.map(|attr| Created { attr, is_new: true });
            }
            if let Some(existing) = self.find(dir, name).await? {
                return self.use_existing(who, existing, how).await;
            }
        }
        Err(Errno::EAGAIN)
    }

    async fn use_existing(&self, who: &Caller, attr: Attr, how: CreateMode) -> Result<Created, Errno> {
        match how {
            _ if attr.kind != FileKind::File => Err(Errno::EEXIST),
            CreateMode::Unchecked(SetAttr { size: None, .. }) => Ok(Created { attr, is_new: false }),
            CreateMode::Unchecked(SetAttr { size, .. }) => {
                self.require(who, &attr, Access::WRITE).await?;
                let attr = self.setattr(who, attr.ino, SetAttr { size, ..SetAttr::default() }).await?;
                Ok(Created { attr, is_new: false })
            }
            CreateMode::Exclusive(verifier, _)
                if who.owns(&attr) && times_of(verifier) == [attr.atime, attr.mtime] =>
            {
                Ok(Created { attr, is_new: true })
            }
            _ => Err(Errno::EEXIST),
        }
    }

    /// The file gets its name last, so that it never exists without its verifier.
    async fn make_exclusive(
        &self,
        who: &Caller,
        dir: Ino,
        name: &[u8],
        verifier: [u8; 8],
        set: SetAttr,
    ) -> Result<Attr, Errno> {
        if self.lookup(who, dir, name).await.is_ok() {
            return Err(Errno::EEXIST);
        }
        let file = self.create_nameless(who, dir, set.mode.unwrap_or(FILE_MODE)).await?;
        let [atime, mtime] = times_of(verifier).map(|time| Some(SetTime::To(time)));
        self.complete(file.attr().await?, SetAttr { atime, mtime, ..initial(who, set)? }).await?;
        file.publish(dir, name, Expect::Absent).await
    }

    /// mkdir(2), symlink(2) and mknod(2). Only root can choose the owner and the group; they are ignored otherwise.
    pub async fn make(
        &self,
        who: &Caller,
        dir: Ino,
        name: &[u8],
        kind: NewKind,
        set: SetAttr,
    ) -> Result<Attr, Errno> {
        let set = initial(who, set)?;
        if let Some(Reply::Attr(attr)) = self.0.replies.of_predecessor(who) {
            let attr = self.getattr(attr.ino).await.unwrap_or(exported(*attr));
            return self.complete(attr, set).await;
        }
        let parent = self.check_new_name(who, dir, name).await?;
        if matches!(kind, NewKind::CharDevice(_) | NewKind::BlockDevice(_)) && !who.is_root() {
            return Err(Errno::EPERM);
        }
        let mode = set.mode.unwrap_or(if kind == NewKind::Directory { DIRECTORY_MODE } else { FILE_MODE });
        let mode = mode_of_new(who, &parent, &kind, mode);
        let owner = Caller::new(set.uid.unwrap_or(who.uid), set.gid.unwrap_or(who.gid), Vec::new());
        let op = Op::Create { parent: dir, name: name.to_vec(), kind, mode, umask: 0, open: None };
        self.complete(attr_of(self.change_names(&owner.for_request(who.request), op).await?)?, set).await
    }

    /// Sets those initial attributes that a new inode does not have yet.
    async fn complete(&self, attr: Attr, set: SetAttr) -> Result<Attr, Errno> {
        let rest = SetAttr {
            mode: None,
            uid: set.uid.filter(|uid| *uid != attr.uid),
            gid: set.gid.filter(|gid| *gid != attr.gid),
            size: set.size.filter(|size| *size > attr.size && attr.kind == FileKind::File),
            atime: set.atime.filter(|time| *time != SetTime::Now),
            mtime: set.mtime.filter(|time| *time != SetTime::Now),
        };
        if rest == SetAttr::default() { Ok(attr) } else { self.apply(attr.ino, rest, false).await }
    }
}

/// The attributes that the caller may give a new inode.
fn initial(who: &Caller, set: SetAttr) -> Result<SetAttr, Errno> {
    if set.size.is_some_and(|size| size > FILE_SIZE_MAX) {
        return Err(Errno::EFBIG);
    }
    let [uid, gid] = [set.uid, set.gid].map(|id| id.filter(|id| who.is_root() && *id != NO_ID));
    Ok(SetAttr { uid, gid, ..set })
}

/// The atime and the mtime that store a verifier.
fn times_of(verifier: [u8; 8]) -> [Nanos; 2] {
    let number = u64::from_be_bytes(verifier);
    [(number >> u32::BITS) as u32, number as u32].map(|seconds| Nanos(i64::from(seconds) * NANOS_PER_SECOND))
}
