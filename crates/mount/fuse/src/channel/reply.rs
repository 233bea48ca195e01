//! Encodes the outcomes of operations as FUSE replies. This module does no I/O.

use std::time::Duration;

use vfs::{Chunks, Handle, Listed, Outcome};

use namespace::LockRange;
use namespace::limits::NAME_MAX;
use types::{BLOCK, Errno};

use super::attr::{attr_out, entry, no_entry, statx_out, type_bits};
use super::wire::{LOCK_EXCLUSIVE, LOCK_NONE, LOCK_SHARED, Message, fopen};
use crate::answer::{mismatch, placeholder};

/// The maximum number of data buffers in one reply. writev(2) accepts 1,024, including the header.
const CHUNKS_MAX: usize = 1023;

/// The format of the reply that a request expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Shape {
    /// Success, without a body.
    Empty,
    /// Success of an ioctl(2), with return value 0 and the data that it returns.
    Ioctl,
    /// A directory entry with the attributes of its inode.
    Entry,
    /// The attributes of an inode.
    Attr,
    /// The attributes of an inode, including its creation time.
    Statx,
    /// The directory entry and the handle of a newly created file.
    Created,
    /// The handle of an opened file or directory.
    Open,
    /// Raw bytes: file data or the target of a symbolic link.
    Bytes,
    /// The number of bytes written, as a 32-bit integer.
    Written,
    /// The number of bytes copied, as a 64-bit integer.
    Copied,
    /// The file offset that lseek(2) found.
    Offset,
    /// The filesystem's size and free space.
    StatFs,
    /// A conflicting file lock, or none.
    Lock,
    /// An extended attribute's value or the list of attribute names, of up to `size` bytes. If `size` is 0, only the
    /// length is returned.
    Value { size: u32 },
    /// As many directory entries as fit in `size` bytes. `asked` entries were requested from the filesystem.
    Listing { size: u32, asked: u32 },
    /// Like `Listing`, but each entry includes its attributes.
    ListingPlus { size: u32, asked: u32 },
}

/// What decides the flags in the reply to an open, beside its outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OpenMode {
    /// The filesystem, not the kernel, manages file locks.
    pub(super) has_locks: bool,
    /// The file bypasses the page cache, and the kernel may send its writes in parallel.
    pub(super) is_parallel: bool,
}

/// The body of a reply, without its header.
#[derive(Default, Debug)]
pub(super) struct Body {
    pub(super) bytes: Vec<u8>,
    /// The data of a read, which is sent instead of `bytes`.
    pub(super) chunks: Option<Chunks>,
    /// The number of file bytes that were read, written or copied, for the metrics.
    pub(super) moved: u64,
    /// For a directory listing: the entries that were fetched, and how many were sent.
    pub(super) listed: Option<Told>,
}

/// The directory entries that were fetched for a listing.
#[derive(Debug)]
pub(super) struct Told {
    pub(super) entries: Vec<Listed>,
    /// How many of the entries, from the first, fitted in the reply.
    pub(super) told: usize,
}

/// Encodes an outcome as a reply body. Fails with `ERANGE` if an extended attribute does not fit, and with `EIO` for
/// an outcome of the wrong kind, which is a filesystem bug.
pub(super) fn encode(shape: Shape, outcome: Outcome, mode: OpenMode) -> Result<Body, Errno> {
    let outcome = match (shape, outcome) {
        (Shape::Bytes, Outcome::Chunks(chunks)) if chunks.slices().len() <= CHUNKS_MAX => {
            return Ok(Body { moved: chunks.len() as u64, chunks: Some(chunks), ..Body::default() });
        }
        (Shape::Bytes, Outcome::Chunks(chunks)) => Outcome::Bytes(chunks.into_vec()),
        (_, outcome) => outcome,
    };
    let mut message = Message::with_room(160);
    let mut moved = 0;
    match (shape, outcome) {
        (Shape::Empty, Outcome::Done) => {}
        (Shape::Ioctl, Outcome::Done) => _ = message.zeros(16), // the call returns 0
        (Shape::Ioctl, Outcome::Warmed(warmed)) => {
            moved = warmed.fetched;
            message.zeros(16);
            message.u64(moved);
        }
        (Shape::Entry, Outcome::Entry { nodeid, attr, ttl }) => entry(&mut message, nodeid, &attr, ttl),
        (Shape::Entry, Outcome::NoEntry { ttl }) => no_entry(&mut message, ttl),
        (Shape::Attr, Outcome::Attr { attr, ttl }) => attr_out(&mut message, &attr, ttl),
        (Shape::Statx, Outcome::Attr { attr, ttl }) => statx_out(&mut message, &attr, ttl),
        (Shape::Created, Outcome::Created { nodeid, attr, ttl, handle, keep_cache, direct }) => {
            entry(&mut message, nodeid, &attr, ttl);
            open_out(&mut message, handle, keep_cache, direct, mode);
        }
        (Shape::Open, Outcome::Opened { handle, keep_cache, direct }) => {
            open_out(&mut message, handle, keep_cache, direct, mode);
        }
        (Shape::Open, Outcome::Passthrough { handle, backing, direct }) => {
            let noflush = if mode.has_locks { 0 } else { fopen::NOFLUSH };
            let direct = if direct { fopen::DIRECT_IO } else { 0 };
            message.u64(handle.0).u32(fopen::PASSTHROUGH | noflush | direct).u32(backing);
        }
        (Shape::Bytes, Outcome::Bytes(bytes)) => {
            moved = bytes.len() as u64;
            message = Message(bytes);
        }
        (Shape::Written, Outcome::Written(bytes)) => {
            moved = u64::from(bytes);
            message = Message(written(bytes));
        }
        (Shape::Copied, Outcome::Written(bytes)) => {
            moved = u64::from(bytes);
            message.u64(moved);
        }
        (Shape::Offset, Outcome::Offset(offset)) => _ = message.u64(offset),
        (Shape::Lock, Outcome::Lock(found)) => {
            let (range, pid) = found.unwrap_or((LockRange { start: 0, last: 0, exclusive: false }, 0));
            let kind = match found {
                None => LOCK_NONE,
                Some(_) if range.exclusive => LOCK_EXCLUSIVE,
                Some(_) => LOCK_SHARED,
            };
            message.u64(range.start).u64(range.last).u32(kind).u32(pid);
        }
        (Shape::StatFs, Outcome::StatFs(space)) => {
            message.u64(space.blocks).u64(space.free).u64(space.free).u64(space.files).u64(space.files_free);
            message.u32(BLOCK as u32).u32(NAME_MAX as u32).u32(BLOCK as u32).zeros(4 + 6 * 4);
        }
        (Shape::Value { size }, Outcome::Bytes(value)) => message = self::value(value, size)?,
        (Shape::Value { size }, Outcome::Names(names)) => {
            let list = names.into_iter().flat_map(|name| name.into_iter().chain([0])).collect();
            message = self::value(list, size)?;
        }
        (Shape::Listing { size, .. }, Outcome::Entries(entries)) => return listing(entries, size, false),
        (Shape::ListingPlus { size, .. }, Outcome::Entries(entries)) => return listing(entries, size, true),
        (_, other) => return Err(mismatch(&other)),
    }
    Ok(Body { bytes: message.0, chunks: None, moved, listed: None })
}

/// Appends a `fuse_open_out`.
fn open_out(message: &mut Message, handle: Handle, keep_cache: bool, direct: bool, mode: OpenMode) {
    // A close needs a FLUSH only to report write errors or, on a shared mount, to release file locks.
    let noflush = if handle.writes() || direct || mode.has_locks { 0 } else { fopen::NOFLUSH };
    let keep_cache = if keep_cache { fopen::KEEP_CACHE } else { 0 };
    let cached = match (mode.is_parallel, direct) {
        (true, _) => fopen::DIRECT_IO | fopen::PARALLEL_DIRECT_WRITES,
        (false, true) => fopen::DIRECT_IO,
        (false, false) => fopen::CACHE_DIR,
    };
    message.u64(handle.0).u32(noflush | keep_cache | cached).u32(0);
}

fn value(value: Vec<u8>, size: u32) -> Result<Message, Errno> {
    match size {
        0 => {
            let mut message = Message::with_room(8);
            message.u32(value.len() as u32).u32(0);
            Ok(message)
        }
        size if value.len() <= size as usize => Ok(Message(value)),
        _ => Err(Errno::ERANGE),
    }
}

/// Encodes as many entries as fit in `size` bytes, as `fuse_dirent` or, with `plus`, as `fuse_direntplus`.
fn listing(entries: Vec<Listed>, size: u32, plus: bool) -> Result<Body, Errno> {
    let mut message = Message::with_room(size.min(1 << 20) as usize);
    let mut told = 0;
    for Listed { entry: listed, ttl } in &entries {
        let name = &listed.name;
        let len = if plus { 128 + 24 + name.len() } else { 24 + name.len() };
        let padded = len.next_multiple_of(8);
        if message.0.len() + padded > size as usize {
            break;
        }
        if plus {
            match listed.attr.or_else(|| placeholder(listed)) {
                Some(attr) => entry(&mut message, attr.ino, &attr, *ttl),
                // The kernel uses only the name of an entry whose node ID is 0.
                None => no_entry(&mut message, Duration::ZERO),
            }
        }
        message.u64(listed.ino.0).u64(listed.cookie).u32(name.len() as u32).u32(type_bits(listed.kind) >> 12);
        message.0.extend_from_slice(name);
        message.zeros(padded - len);
        told += 1;
    }
    debug_assert!(message.0.len() <= size as usize, "a listing fits in the kernel's buffer");
    Ok(Body { bytes: message.0, chunks: None, moved: 0, listed: Some(Told { entries, told }) })
}

/// Encodes a `fuse_write_out`.
pub(super) fn written(bytes: u32) -> Vec<u8> {
    [bytes.to_ne_bytes(), [0; 4]].concat()
}

#[cfg(test)]
mod tests;
