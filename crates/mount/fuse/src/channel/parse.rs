//! Decodes FUSE requests into operations. This module does no I/O, and no input makes it panic.

use namespace::{Lock, LockKind, LockOwner, LockRange, NewKind, SetAttr, SetTime};
use types::{Errno, Ino, Nanos};
use vfs::{Handle, Op};

use super::header::Header;
use super::reply::Shape;
use super::wire::{
    FSYNC_FDATASYNC, Fields, LK_FLOCK, LOCK_EXCLUSIVE, LOCK_NONE, LOCK_SHARED, Malformed, READ_LOCKOWNER,
    SETXATTR_ACL_KILL_SGID, WRITE_CACHE, WRITE_KILL_SUIDGID, WRITE_LOCKOWNER, fattr, opcode as code,
};
use crate::convert;

/// The action that a decoded request calls for.
#[derive(PartialEq, Debug)]
pub(super) enum Call {
    /// Run the operation, and encode its outcome in this format.
    Run(Op, Shape),
    /// Reply with this error.
    Refuse(Errno),
    /// Reply with success and an empty body.
    Done,
    /// Drop the given number of lookup references of each inode. There is no reply.
    Forget(Vec<(Ino, u64)>),
    /// FUSE_INTERRUPT: the caller of the request with this ID has received a signal. There is no reply.
    Interrupt(u64),
    /// Do nothing, and send no reply.
    Ignore,
}

/// The connection state that is needed to decode a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    /// How many directory entries to fetch for a READDIR (`names`) and for a READDIRPLUS (`plus`).
    pub(super) names: u32,
    pub(super) plus: u32,
    /// Whether SETXATTR requests report if the caller is in the file's group (FUSE_SETXATTR_EXT).
    pub(super) tells_groups: bool,
}

/// Decodes any request except WRITE.
pub(super) fn request(header: &Header, body: &[u8], asked: Asked) -> Result<Call, Malformed> {
    let mut fields = Fields(body);
    let (call, ino) = (&mut fields, header.node);
    match header.opcode {
        code::LOOKUP => run(Op::Lookup { parent: ino, name: call.name()? }, Shape::Entry),
        code::FORGET => Ok(Call::Forget(vec![(ino, call.u64()?)])),
        code::BATCH_FORGET => forgets(call),
        code::GETATTR => run(Op::GetAttr { ino }, Shape::Attr),
        code::STATX => run(Op::GetAttr { ino }, Shape::Statx),
        code::SETATTR => setattr(ino, call),
        code::READLINK => run(Op::ReadLink { ino }, Shape::Bytes),
        code::SYMLINK | code::MKNOD | code::MKDIR | code::CREATE => create(header, call),
        code::TMPFILE => create_nameless(ino, call),
        code::UNLINK => run(Op::Unlink { parent: ino, name: call.name()? }, Shape::Empty),
        code::RMDIR => run(Op::Rmdir { parent: ino, name: call.name()? }, Shape::Empty),
        code::RENAME | code::RENAME2 => rename(header, call),
        code::LINK => {
            let linked = Ino(call.u64()?);
            run(Op::Link { ino: linked, parent: ino, name: call.name()? }, Shape::Entry)
        }
        code::OPEN => run(Op::Open { ino, flags: convert::open_flags(call.u32()? as i32) }, Shape::Open),
        code::OPENDIR => run(Op::OpenDir { ino }, Shape::Open),
        code::READ | code::READDIR | code::READDIRPLUS => read(header, call, asked),
        code::STATFS => run(Op::StatFs { ino }, Shape::StatFs),
        code::FLUSH | code::RELEASE | code::RELEASEDIR => close(header, call),
        code::FSYNC | code::FSYNCDIR => sync(header, call),
        code::SETXATTR | code::GETXATTR | code::LISTXATTR | code::REMOVEXATTR => {
            xattr(header, call, asked.tells_groups)
        }
        code::FALLOCATE => fallocate(ino, call),
        code::LSEEK => seek(ino, call),
        code::COPY_FILE_RANGE | code::COPY_FILE_RANGE_64 => copy(header, call),
        code::INTERRUPT => Ok(Call::Interrupt(call.u64()? & !fuse_mount::RESENT)),
        code::DESTROY => Ok(Call::Done),
        code::NOTIFY_REPLY => Ok(Call::Ignore),
        code::SYNCFS => run(Op::SyncAccepted, Shape::Empty),
        code::IOCTL => ioctl(ino, call),
        code::GETLK | code::SETLK | code::SETLKW => lock(header, call),
        // After `ENOSYS` the kernel stops sending this opcode and uses its default. For example, poll(2) then always
        // reports ready.
        _ => Ok(Call::Refuse(Errno::ENOSYS)),
    }
}

/// Decodes a WRITE request. `data` supplies its payload, which may be in a separate buffer.
pub(super) fn write(
    header: &Header,
    body: &[u8],
    is_shared: bool,
    data: impl FnOnce() -> Vec<u8>,
) -> Result<Call, Malformed> {
    let mut fields = Fields(body);
    let handle = Handle(fields.u64()?);
    let offset = fields.u64()?;
    let size = fields.u32()?;
    let bits = fields.u32()?;
    let (kill_priv, write_back) = (bits & WRITE_KILL_SUIDGID != 0, bits & WRITE_CACHE != 0);
    fields.skip::<8>()?; // lock owner
    let mut flags = convert::write_flags(kill_priv, write_back, fields.u32()? as i32);
    // A file that was opened with FOPEN_DIRECT_IO stays direct if fcntl(2) clears O_DIRECT. On a shared mount, all
    // writable files are.
    flags.direct |= !is_shared && bits & WRITE_LOCKOWNER != 0;
    fields.skip::<4>()?;
    let data = data();
    if data.len() != size as usize {
        return Err(Malformed::Length { said: u64::from(size), came: data.len() as u64 });
    }
    run(Op::Write { ino: header.node, handle, offset, data, flags }, Shape::Written)
}

fn run(op: Op, shape: Shape) -> Result<Call, Malformed> {
    Ok(Call::Run(op, shape))
}

/// Runs the operation, or replies with the error if one of its arguments was invalid.
fn run_if(op: Result<Op, Errno>, shape: Shape) -> Result<Call, Malformed> {
    Ok(op.map_or_else(Call::Refuse, |op| Call::Run(op, shape)))
}

fn forgets(fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let count = fields.u32()?;
    fields.skip::<4>()?;
    let came = fields.0.len() as u64 / 16;
    if u64::from(count) > came {
        return Err(Malformed::Length { said: u64::from(count), came });
    }
    let forgets = (0..count).map(|_| Ok((Ino(fields.u64()?), fields.u64()?)));
    forgets.collect::<Result<_, _>>().map(Call::Forget)
}

fn setattr(ino: Ino, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let valid = fields.u32()?;
    fields.skip::<12>()?; // padding, handle
    let size = fields.u64()?;
    fields.skip::<8>()?; // lock owner
    let secs = (fields.u64()? as i64, fields.u64()? as i64);
    fields.skip::<8>()?; // ctime: comes only with the kernel's write-back cache
    let nanos = (fields.u32()?, fields.u32()?);
    fields.skip::<4>()?;
    let mode = fields.u32()?;
    fields.skip::<4>()?;
    let owner = (fields.u32()?, fields.u32()?);
    fields.skip::<4>()?;
    let given = |bit: u32| valid & bit != 0;
    let time = |to: u32, now: u32, secs, nanos| match () {
        () if given(now) => Some(SetTime::Now),
        () if given(to) => Some(SetTime::To(Nanos::from_parts(secs, nanos))),
        () => None,
    };
    let set = SetAttr {
        mode: given(fattr::MODE).then_some(mode & 0o7777),
        uid: given(fattr::UID).then_some(owner.0),
        gid: given(fattr::GID).then_some(owner.1),
        size: given(fattr::SIZE).then_some(size),
        atime: time(fattr::ATIME, fattr::ATIME_NOW, secs.0, nanos.0),
        mtime: time(fattr::MTIME, fattr::MTIME_NOW, secs.1, nanos.1),
    };
    // With HANDLE_KILLPRIV_V2 the filesystem must clear the set-ID bits: when the kernel flags it, and on every
    // chown, which older kernels do not flag. A request that sets nothing must not clear them, because the kernel has
    // not checked its caller's permission.
    let kill_priv = given(fattr::KILL_SUIDGID) || given(fattr::UID | fattr::GID);
    run(Op::SetAttr { ino, set, kill_priv }, Shape::Attr)
}

fn create(header: &Header, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let parent = header.node;
    let (kind, mode, umask, open, name);
    match header.opcode {
        code::SYMLINK => {
            name = fields.name()?;
            (mode, umask, open) = (0o777, 0, None);
            kind = Ok(NewKind::Symlink(fields.name()?));
        }
        code::MKNOD => {
            (mode, open) = (fields.u32()?, None);
            let rdev = fields.u32()?;
            umask = fields.u32()?;
            fields.skip::<4>()?;
            name = fields.name()?;
            kind = convert::new_kind(mode, rdev);
        }
        code::MKDIR => {
            (mode, umask, open) = (fields.u32()?, fields.u32()?, None);
            name = fields.name()?;
            kind = Ok(NewKind::Directory);
        }
        _ => {
            open = Some(convert::open_flags(fields.u32()? as i32));
            (mode, umask) = (fields.u32()?, fields.u32()?);
            fields.skip::<4>()?;
            name = fields.name()?;
            kind = Ok(NewKind::File);
        }
    }
    let shape = if open.is_some() { Shape::Created } else { Shape::Entry };
    run_if(kind.map(|kind| Op::Create { parent, name, kind, mode: mode & 0o7777, umask, open }), shape)
}

fn create_nameless(parent: Ino, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let open = convert::open_flags(fields.u32()? as i32);
    let (mode, umask) = (fields.u32()?, fields.u32()?);
    fields.skip::<4>()?; // A dummy name follows, which is ignored.
    run(Op::CreateNameless { parent, mode: mode & 0o7777, umask, open }, Shape::Created)
}

fn rename(header: &Header, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let (parent, new_parent) = (header.node, Ino(fields.u64()?));
    let mut flags = 0;
    if header.opcode == code::RENAME2 {
        flags = fields.u32()?;
        fields.skip::<4>()?;
    }
    let (name, new_name) = (fields.name()?, fields.name()?);
    let flags = convert::rename_flags(flags);
    run_if(flags.map(|flags| Op::Rename { parent, name, new_parent, new_name, flags }), Shape::Empty)
}

fn read(header: &Header, fields: &mut Fields<'_>, asked: Asked) -> Result<Call, Malformed> {
    let (ino, handle) = (header.node, Handle(fields.u64()?));
    let (offset, size) = (fields.u64()?, fields.u32()?);
    let fills_pages = fields.u32()? & READ_LOCKOWNER == 0;
    fields.skip::<8>()?; // lock owner
    let flags = convert::read_flags(fields.u32()? as i32, fills_pages);
    fields.skip::<4>()?;
    let list = |max, plus| Op::ReadDir { ino, handle, after: offset, max, plus };
    match header.opcode {
        code::READ => run(Op::Read { ino, handle, offset, len: size, flags }, Shape::Bytes),
        code::READDIR => run(list(asked.names, false), Shape::Listing { size, asked: asked.names }),
        _ => run(list(asked.plus, true), Shape::ListingPlus { size, asked: asked.plus }),
    }
}

fn close(header: &Header, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let (ino, handle) = (header.node, Handle(fields.u64()?));
    fields.skip::<8>()?; // flags
    let owner = fields.u64()?;
    let op = match header.opcode {
        code::FLUSH => Op::Flush { ino, handle, owner },
        code::RELEASE => Op::Release { ino, handle },
        _ => Op::ReleaseDir { ino, handle },
    };
    run(op, Shape::Empty)
}

fn sync(header: &Header, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let (ino, handle) = (header.node, Handle(fields.u64()?));
    let data_only = fields.u32()? & FSYNC_FDATASYNC != 0;
    fields.skip::<4>()?;
    let op = match header.opcode {
        code::FSYNC => Op::Fsync { ino, handle, data_only },
        _ => Op::FsyncDir { ino, handle, data_only },
    };
    run(op, Shape::Empty)
}

fn xattr(header: &Header, fields: &mut Fields<'_>, tells_groups: bool) -> Result<Call, Malformed> {
    let ino = header.node;
    match header.opcode {
        code::SETXATTR => {
            let (size, flags) = (fields.u32()?, fields.u32()? as i32);
            let in_group = match tells_groups {
                true => Some(fields.u32()? & SETXATTR_ACL_KILL_SGID == 0),
                false => None,
            };
            if tells_groups {
                fields.skip::<4>()?;
            }
            let (name, value) = (fields.name()?, fields.bytes(size)?.to_vec());
            let op = convert::xattr_mode(flags).map(|mode| Op::SetXattr { ino, name, value, mode, in_group });
            run_if(op, Shape::Empty)
        }
        code::REMOVEXATTR => run(Op::RemoveXattr { ino, name: fields.name()? }, Shape::Empty),
        of_size => {
            let size = fields.u32()?;
            fields.skip::<4>()?;
            let op = match of_size {
                code::GETXATTR => Op::GetXattr { ino, name: fields.name()? },
                _ => Op::ListXattr { ino },
            };
            run(op, Shape::Value { size })
        }
    }
}

fn fallocate(ino: Ino, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let handle = Handle(fields.u64()?);
    let (offset, len, mode) = (fields.u64()?, fields.u64()?, fields.u32()? as i32);
    fields.skip::<4>()?;
    let mode = convert::fallocate_mode(mode);
    run_if(mode.map(|mode| Op::Fallocate { ino, handle, mode, offset, len }), Shape::Empty)
}

fn ioctl(ino: Ino, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let handle = Handle(fields.u64()?);
    fields.skip::<4>()?; // flags
    match fields.u32()? {
        fuse_mount::SYNC => run(Op::SyncFs, Shape::Ioctl),
        fuse_mount::WARM => {
            fields.skip::<16>()?; // the argument's address and sizes
            let (offset, len, began) = (fields.u64()?, fields.u64()?, types::Nanos(fields.u64()? as i64));
            run(Op::Warm { ino, handle, offset, len, began }, Shape::Ioctl)
        }
        _ => Ok(Call::Refuse(Errno::ENOTTY)),
    }
}

/// Decodes a file lock request. Only shared mounts get these; on an exclusive mount the kernel's own locks suffice.
fn lock(header: &Header, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let (ino, handle, id) = (header.node, fields.u64()?, fields.u64()?);
    let (start, last, mode, pid) = (fields.u64()?, fields.u64()?, fields.u32()?, fields.u32()?);
    let kind = if fields.u32()? & LK_FLOCK != 0 { LockKind::Flock } else { LockKind::Record };
    fields.skip::<4>()?;
    let owner = LockOwner { kind, id };
    let exclusive = match mode {
        LOCK_SHARED => false,
        LOCK_EXCLUSIVE => true,
        LOCK_NONE if header.opcode != code::GETLK => {
            return run(Op::Unlock { ino, owner, start, last }, Shape::Empty);
        }
        _ => return Ok(Call::Refuse(Errno::EINVAL)),
    };
    let range = LockRange { start, last, exclusive };
    if header.opcode == code::GETLK {
        return run(Op::GetLock { ino, owner, range }, Shape::Lock);
    }
    let lock = Lock { owner, handle, pid, range };
    run(Op::SetLock { ino, lock, waits: header.opcode == code::SETLKW }, Shape::Empty)
}

fn seek(ino: Ino, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let handle = Handle(fields.u64()?);
    let (offset, whence) = (fields.u64()? as i64, fields.u32()? as i32);
    fields.skip::<4>()?;
    let found = convert::seek(offset, whence);
    run_if(found.map(|(offset, to)| Op::Seek { ino, handle, offset, to }), Shape::Offset)
}

fn copy(header: &Header, fields: &mut Fields<'_>) -> Result<Call, Malformed> {
    let op = Op::CopyRange {
        ino: header.node,
        handle: Handle(fields.u64()?),
        offset: fields.u64()?,
        to: Ino(fields.u64()?),
        to_handle: Handle(fields.u64()?),
        to_offset: fields.u64()?,
        len: fields.u64()?,
    };
    fields.skip::<8>()?; // flags, which the kernel requires to be zero
    let wide = header.opcode == code::COPY_FILE_RANGE_64;
    run(op, if wide { Shape::Copied } else { Shape::Written })
}

#[cfg(test)]
mod tests;
