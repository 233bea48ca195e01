//! Open files, and nameless files that get their name when they are complete.

use std::sync::Arc;

use namespace::{Attr, Expect, NewKind, Publish, SetAttr};
use shared_mount::Hold;
use types::{Errno, Ino};
use vfs::{Op, OpenFlags, Outcome};

use crate::attrs::{check_ino, exported, stored_change};
use crate::caller::{Access, Caller};
use crate::data::{Data, Stability, check_regular, handle};
use crate::names::{CHANGE, check_name};
use crate::permissions::mode_of_new;
use crate::volume::{Volume, unexpected};

/// An open regular file. It outlives its last name until every clone is dropped.
#[derive(Clone)]
pub struct File(Arc<Open>);

struct Open {
    volume: Volume,
    ino: Ino,
    opener: Caller,
    access: Access,
    _hold: Hold,
}

impl Volume {
    /// open(2). Permissions are checked only here.
    pub async fn open(&self, who: &Caller, ino: Ino, access: Access) -> Result<File, Errno> {
        let (file, attr) = self.hold(who, Op::GetAttr { ino: check_ino(ino)? }, access).await?;
        self.require(who, &attr, access).await.map(|()| file)
    }

    /// The same by the rules of NFS: the owner may always read and write, and whoever may run a file may read it.
    pub async fn open_as_owner(&self, who: &Caller, ino: Ino, access: Access) -> Result<File, Errno> {
        let (file, attr) = self.hold(who, Op::GetAttr { ino: check_ino(ino)? }, access).await?;
        self.require_unless_owner(who, &attr, access).await.map(|()| file)
    }

    /// open(2) with `O_TMPFILE`. The file inherits its group, ACL, quota and policy from `dir`.
    pub async fn create_nameless(&self, who: &Caller, dir: Ino, mode: u32) -> Result<File, Errno> {
        let mode = mode_of_new(who, &self.directory(who, dir, CHANGE).await?, &NewKind::File, mode);
        let op = Op::CreateNameless { parent: dir, mode, umask: 0, open: OpenFlags::default() };
        Ok(self.hold(who, op, Access::READ | Access::WRITE).await?.0)
    }

    async fn hold(&self, who: &Caller, op: Op, access: Access) -> Result<(File, Attr), Errno> {
        let ctx = who.ctx();
        self.pay_for_metadata().await;
        let (hold, attr) = self.finish(move |mount| mount.hold(op, ctx)).await?;
        check_regular(&attr)?;
        let open = Open { volume: self.clone(), ino: attr.ino, opener: who.clone(), access, _hold: hold };
        Ok((File(Arc::new(open)), attr))
    }
}

impl File {
    /// Its inode number.
    pub fn ino(&self) -> Ino {
        self.0.ino
    }

    /// The volume that it is in.
    pub fn volume(&self) -> &Volume {
        &self.0.volume
    }

    /// The volume, or `EBADF` if the file was not opened for `access`.
    fn volume_for(&self, access: Access) -> Result<&Volume, Errno> {
        if self.0.access.contains(access) { Ok(&self.0.volume) } else { Err(Errno::EBADF) }
    }

    /// fstat(2).
    pub async fn attr(&self) -> Result<Attr, Errno> {
        self.0.volume.attr_even_if_removed(self.ino()).await
    }

    /// pread(2).
    pub async fn read(&self, offset: u64, len: u32) -> Result<Data, Errno> {
        self.volume_for(Access::READ)?.read_unchecked(self.ino(), offset, len).await
    }

    /// pwrite(2). After an error, a part of the data may have been written.
    pub async fn write(&self, offset: u64, data: Vec<u8>, stability: Stability) -> Result<Attr, Errno> {
        self.volume_for(Access::WRITE)?
            .write_unchecked(&self.0.opener, self.ino(), offset, data, stability)
            .await
    }

    /// ftruncate(2).
    pub async fn truncate(&self, size: u64) -> Result<Attr, Errno> {
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        self.volume_for(Access::WRITE)?.apply(self.ino(), set, !self.0.opener.is_root()).await
    }

    /// fsync(2), without the intent log: the returned attributes are final, whereas a later commit could still adjust the mtime.
    pub async fn sync(&self) -> Result<Attr, Errno> {
        let ino = self.ino();
        self.0.volume.finish(move |mount| async move { mount.vfs().flush_files(&[ino]).await }).await?;
        self.0.volume.commit_even_if_removed(self.ino()).await
    }

    /// copy_file_range(2), which shares extents where it can. The copy is unstable, and short only at the end of the source.
    /// `EXDEV` if the source is in another volume.
    pub async fn copy_from(
        &self,
        source: &File,
        offset: u64,
        to_offset: u64,
        len: u64,
    ) -> Result<u64, Errno> {
        let volume = self.volume_for(Access::WRITE)?;
        if source.volume_for(Access::READ)?.id() != volume.id() {
            return Err(Errno::EXDEV);
        }
        let mut copied = 0;
        while copied < len {
            let op = Op::CopyRange {
                ino: source.ino(),
                handle: handle(),
                offset: offset + copied,
                to: self.ino(),
                to_handle: handle(),
                to_offset: to_offset + copied,
                len: len - copied,
            };
            match volume.run_as(self.0.opener.ctx(), op).await? {
                Outcome::Written(0) => break,
                Outcome::Written(bytes) => copied += u64::from(bytes),
                _ => return Err(unexpected()),
            }
        }
        Ok(copied)
    }

    /// Syncs a nameless file and gives it a name, which atomically replaces another file.
    ///
    /// # Errors
    /// If `expect` does not hold, `EEXIST`, or `ENOENT` if the name does not exist. `EISDIR` if the name is a directory's. `EXDEV`
    /// if `dir` has another quota or redundancy than the directory in which the file was created.
    pub async fn publish(&self, dir: Ino, name: &[u8], expect: Expect) -> Result<Attr, Errno> {
        Ok(self.replace(dir, name, expect).await?.0)
    }

    /// As [`File::publish`], and also returns the attributes of the inode that had the name.
    pub async fn replace(
        &self,
        dir: Ino,
        name: &[u8],
        mut expect: Expect,
    ) -> Result<(Attr, Option<Attr>), Errno> {
        let Open { volume, opener, .. } = &*self.0;
        volume.directory(opener, dir, CHANGE).await?;
        check_name(name)?;
        if let Expect::Version { ino, change } = &mut expect {
            let found = volume.find(dir, name).await?.ok_or(Errno::ENOENT)?;
            if (found.ino, found.change) != (*ino, *change) {
                return Err(Errno::EEXIST);
            }
            *change = stored_change(&found);
        }
        let publish =
            Publish { ino: self.ino(), parent: dir, name: name.to_vec(), expect, cred: opener.ctx().cred };
        volume.pay_for_metadata().await;
        let (attr, replaced) = volume.finish(|mount| async move { mount.publish(publish).await }).await?;
        Ok((exported(attr), replaced.map(exported)))
    }
}
