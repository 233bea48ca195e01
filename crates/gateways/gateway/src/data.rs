//! Reads and writes. The public functions need no open file, and check permissions at each call.
//!
//! A removed file is `ESTALE` unless it is open here. Only a pNFS data server, which does not know what is open, ignores that.

use namespace::{Attr, FileKind};
use shared_mount::SharedMount;
use types::{Errno, FILE_SIZE_MAX, Ino};
use vfs::{Ctx, Handle, Op, OpenFlags, Outcome, ReadFlags, WriteFlags};

use crate::attrs::check_ino;
use crate::caller::{Access, Caller};
use crate::volume::{Volume, bytes_of, unexpected};

/// The most bytes that one read returns.
const READ_MAX: u32 = 16 << 20;

/// When a write becomes durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stability {
    /// With the next commit or sync at the latest. Every mount and gateway sees it at once.
    Unstable,
    /// Before it returns.
    Durable,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Data {
    /// The bytes.
    pub bytes: Vec<u8>,
    /// Whether the file ends with them.
    pub eof: bool,
    /// The file's attributes after the read.
    pub attr: Attr,
}

/// The handle of all reads and writes. A mount keeps no state for it.
pub(crate) fn handle() -> Handle {
    Handle::new(OpenFlags { read: true, write: true, ..OpenFlags::default() }, 0, 0)
}

pub(crate) fn check_regular(attr: &Attr) -> Result<(), Errno> {
    match attr.kind {
        FileKind::File => Ok(()),
        FileKind::Directory => Err(Errno::EISDIR),
        _ => Err(Errno::EINVAL),
    }
}

impl Volume {
    /// pread(2), by the permission rules of NFS.
    pub async fn read(&self, who: &Caller, ino: Ino, offset: u64, len: u32) -> Result<Data, Errno> {
        self.check_io(who, &self.getattr(ino).await?, Access::READ).await?;
        self.read_unchecked(ino, offset, len).await
    }

    /// pwrite(2), by the permission rules of NFS. After an error, a part of the data may have been written.
    pub async fn write(
        &self,
        who: &Caller,
        ino: Ino,
        offset: u64,
        data: Vec<u8>,
        stability: Stability,
    ) -> Result<Attr, Errno> {
        self.check_io(who, &self.getattr(ino).await?, Access::WRITE).await?;
        self.write_unchecked(who, ino, offset, data, stability).await
    }

    /// Makes this process's earlier writes to a file durable.
    pub async fn commit(&self, ino: Ino) -> Result<Attr, Errno> {
        let attr = self.commit_even_if_removed(ino).await?;
        if attr.nlink > 0 { Ok(attr) } else { self.getattr(ino).await }
    }

    /// [`Volume::read`] as root, also from a removed file.
    pub async fn read_even_if_removed(&self, ino: Ino, offset: u64, len: u32) -> Result<Data, Errno> {
        self.check_io(&Caller::ROOT, &self.attr_even_if_removed(ino).await?, Access::READ).await?;
        self.read_unchecked(ino, offset, len).await
    }

    /// [`Volume::write`] as root, also to a removed file.
    pub async fn write_even_if_removed(
        &self,
        ino: Ino,
        offset: u64,
        data: Vec<u8>,
        stability: Stability,
    ) -> Result<Attr, Errno> {
        self.check_io(&Caller::ROOT, &self.attr_even_if_removed(ino).await?, Access::WRITE).await?;
        self.write_unchecked(&Caller::ROOT, ino, offset, data, stability).await
    }

    /// [`Volume::commit`], also of a removed file.
    pub async fn commit_even_if_removed(&self, ino: Ino) -> Result<Attr, Errno> {
        self.run(Op::Fsync { ino: check_ino(ino)?, handle: handle(), data_only: false }).await?;
        self.attr_even_if_removed(ino).await
    }

    async fn check_io(&self, who: &Caller, attr: &Attr, wanted: Access) -> Result<(), Errno> {
        check_regular(attr)?;
        self.require_unless_owner(who, attr, wanted).await
    }

    pub(crate) async fn read_unchecked(&self, ino: Ino, offset: u64, len: u32) -> Result<Data, Errno> {
        let (offset, len) = (offset.min(FILE_SIZE_MAX), len.min(READ_MAX));
        let op = Op::Read { ino, handle: handle(), offset, len, flags: ReadFlags::default() };
        let bytes = if len == 0 { Vec::new() } else { bytes_of(self.run(op).await?)? };
        self.0.traffic.read.inc_by(bytes.len() as u64);
        let attr = self.attr_even_if_removed(ino).await?;
        Ok(Data { eof: bytes.len() < len as usize || offset + u64::from(len) >= attr.size, bytes, attr })
    }

    pub(crate) async fn write_unchecked(
        &self,
        who: &Caller,
        ino: Ino,
        offset: u64,
        data: Vec<u8>,
        stability: Stability,
    ) -> Result<Attr, Errno> {
        let (ctx, len) = (who.ctx(), data.len() as u64);
        let flags = WriteFlags {
            kill_priv: !who.is_root(),
            sync: stability == Stability::Durable,
            ..WriteFlags::default()
        };
        let op = Op::Write { ino, handle: handle(), offset, data, flags };
        self.pay_for(&op).await;
        self.finish(move |mount| async move { write_all(&mount, op, ctx).await }).await?;
        self.0.traffic.written.inc_by(len);
        self.attr_even_if_removed(ino).await
    }
}

async fn write_all(mount: &SharedMount, mut op: Op, ctx: Ctx) -> Result<(), Errno> {
    loop {
        let outcome = mount.write_direct(&op, ctx).await?;
        match (outcome, &mut op) {
            (Outcome::Written(len), Op::Write { data, .. }) if len as usize == data.len() => return Ok(()),
            (Outcome::Written(len @ 1..), Op::Write { offset, data, .. }) => {
                *offset += u64::from(len);
                data.drain(..len as usize);
            }
            _ => return Err(unexpected()),
        }
    }
}
