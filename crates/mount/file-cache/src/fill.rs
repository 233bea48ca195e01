//! Copies a file to the node's disk, one file at a time.
//!
//! The data comes through the mount's ordinary reads, which verify its checksums. Each piece is then read back from the disk and
//! compared.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Weak};

use namespace::Cred;
use request_id::warn_limited;
use rustix::fs::{Advice, fadvise};
use types::Ino;
use vfs::{Ctx, Handle, Op, OpenFlags, Outcome, ReadFlags};

use crate::files::SIZE_MIN;
use crate::mount::CachedMount;
use crate::space::FileCache;

/// The size of one read, which is that of an extent.
const READ: u64 = types::EXTENT_MAX;

/// So much is synced and compared at once.
const PIECE: u64 = 4 * READ;

const INTERNAL: Ctx = Ctx { cred: Cred { uid: 0, gid: 0 }, pid: 0, unique: 0, resent: false };

/// Copies a file of which applications have read `served` bytes, if that is at least half of it and there is room.
pub(crate) async fn run(mount: Weak<CachedMount>, cache: Arc<FileCache>, id: Ino, served: u64) {
    let _turn = cache.turn.lock().await;
    let Some(mount) = mount.upgrade() else { return };
    // A failure after the end of the mount is no news: only this task is left of it.
    if let Err(error) = copy(&mount, id, served).await
        && Arc::strong_count(&mount) > 1
    {
        warn_limited!(%error, "cannot copy a file to the file cache; it is read from the volume instead");
    }
    mount.files().end_wait(id);
}

async fn copy(mount: &Arc<CachedMount>, id: Ino, served: u64) -> io::Result<()> {
    // A copy at full speed would break the volume's limits, and a throttled one would hold up those of all other volumes.
    let limits = mount.inner.throttle().map(|throttle| throttle.stats().limits).unwrap_or_default();
    if limits.bytes_per_second.is_some() || limits.iops.is_some() {
        return Ok(());
    }
    let Outcome::Attr { attr, .. } = ask(mount, Op::GetAttr { ino: id }).await? else { return Ok(()) };
    let size = attr.size;
    if size < SIZE_MIN || served < size / 2 {
        return Ok(());
    }
    let Some(file) = blocking(mount, move |mount| mount.cache.new_copy(size)).await? else { return Ok(()) };
    // While the file is empty, because nobody could free it if the engine died between these two steps.
    let registered = mount.kernel.register(&file).map_err(explain)?;
    let backing = mount.files().begin_copy(id, registered);
    let backing = backing.inspect_err(|_| mount.kernel.unregister(registered))?;
    let filled = fill(mount, id, size, Arc::new(file)).await;
    let finished = filled.and_then(|()| mount.files().finish_copy(id, backing, size));
    if finished.is_err() {
        blocking(mount, move |mount| {
            mount.discard(backing);
            Ok(())
        })
        .await?;
    }
    finished
}

async fn fill(mount: &Arc<CachedMount>, id: Ino, size: u64, file: Arc<File>) -> io::Result<()> {
    let handle = Handle::new(OpenFlags { read: true, ..OpenFlags::default() }, 0, 0);
    let flags = ReadFlags { keeps_atime: true, bypasses_cache: true, ..ReadFlags::default() };
    for start in (0..size).step_by(PIECE as usize) {
        let (end, mut piece) = (size.min(start + PIECE), Vec::new());
        for offset in (start..end).step_by(READ as usize) {
            let len = READ.min(end - offset) as u32;
            match ask(mount, Op::Read { ino: id, handle, offset, len, flags }).await? {
                Outcome::Bytes(bytes) if bytes.len() == len as usize => piece.extend(bytes),
                _ => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        let file = Arc::clone(&file);
        blocking(mount, move |_| write_verified(&file, start, &piece)).await?;
    }
    Ok(())
}

/// Leaves no pages behind, which would count against the engine's memory limit.
fn write_verified(file: &File, offset: u64, piece: &[u8]) -> io::Result<()> {
    let drop_pages = || fadvise(file, offset, None, Advice::DontNeed);
    file.write_all_at(piece, offset)?;
    file.sync_data()?;
    drop_pages()?;
    let mut found = vec![0; piece.len()];
    file.read_exact_at(&mut found, offset)?;
    drop_pages()?;
    if found == piece {
        Ok(())
    } else {
        Err(io::Error::other("the node's disk returned other data than was written"))
    }
}

fn explain(error: io::Error) -> io::Error {
    match rustix::io::Errno::from_io_error(&error) {
        Some(rustix::io::Errno::PERM) => {
            io::Error::other("FUSE passthrough needs the capability CAP_SYS_ADMIN")
        }
        Some(rustix::io::Errno::LOOP) => io::Error::other(
            "FUSE passthrough needs a data directory that is not on a stacked filesystem such as overlayfs",
        ),
        _ => error,
    }
}

async fn ask(mount: &Arc<CachedMount>, op: Op) -> io::Result<Outcome> {
    if Arc::strong_count(mount) == 1 {
        return Err(io::Error::other("the mount has ended"));
    }
    Arc::clone(&mount.inner).handle(op, INTERNAL).await.map_err(|errno| io::Error::from_raw_os_error(errno.0))
}

async fn blocking<T: Send + 'static>(
    mount: &Arc<CachedMount>,
    work: impl FnOnce(&CachedMount) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let mount = Arc::clone(mount);
    tokio::task::spawn_blocking(move || work(&mount)).await?
}
