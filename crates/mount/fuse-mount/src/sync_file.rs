//! The sync file: the backing file of a mount's loop device, on kernels that send no FUSE_SYNCFS.
//!
//! A sync ends by writing the dirty pages of the mount's block device, and waits for them. The file is the only one of a second
//! FUSE connection, which is mounted nowhere. So such a write is a request whose reply the engine can delay. The file reads as
//! zeros and stores nothing.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use process::page_size;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::apart::apart;
use crate::init::{NegotiatedInit, shake_hands_for_sync_file};
use crate::passing::{receive, send};
use crate::privileged::{self, Detached};

/// The maximum size of a WRITE request.
pub const SYNC_WRITE_MAX: u32 = 16 << 10;

/// The size of the file in pages. They are dirtied in turn.
const PAGES: u64 = 16;

/// The start of the file's name. The minor device number of its connection follows, so that sysfs shows it.
const PREFIX: &str = "holdfast-sync-";

/// How long the kernel may cache the name and the attributes, in seconds.
const FOREVER: u64 = u32::MAX as u64;

const ROOT: u64 = 1;
const FILE: u64 = 2;

/// The opcodes of linux/fuse.h.
const LOOKUP: u32 = 1;
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const RELEASE: u32 = 18;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;

/// A request for a sync file, with its reply.
#[derive(Debug)]
pub struct SyncFileRequest {
    unique: u64,
    /// `None` if the kernel expects no reply.
    reply: Option<Result<Vec<u8>, Errno>>,
    /// For a write: the offset of the page that follows it.
    pub next_page: Option<u64>,
}

impl SyncFileRequest {
    /// Decodes a request. Missing bytes count as zeros.
    pub fn parse(request: &[u8]) -> SyncFileRequest {
        let long = |at: usize| {
            request.get(at..at + 8).and_then(|all| all.try_into().ok()).map_or(0, u64::from_ne_bytes)
        };
        let word = |at: usize| {
            request.get(at..at + 4).and_then(|all| all.try_into().ok()).map_or(0, u32::from_ne_bytes)
        };
        let (opcode, node, offset, size) = (word(4), long(16), long(48), word(56));
        let longs = |all: &[u64]| all.iter().flat_map(|one| one.to_ne_bytes()).collect::<Vec<_>>();
        let reply = match opcode {
            FORGET | BATCH_FORGET | INTERRUPT => None,
            LOOKUP => Some(Ok([longs(&[FILE, 0, FOREVER, FOREVER, 0]), attributes(FILE)].concat())),
            GETATTR => Some(Ok([longs(&[FOREVER, 0]), attributes(node)].concat())),
            OPEN => Some(Ok(vec![0; 16])),
            READ => Some(Ok(vec![0; u64::from(size).min(PAGES * page_size()) as usize])),
            WRITE => Some(Ok([size.to_ne_bytes(), [0; 4]].concat())),
            RELEASE => Some(Ok(Vec::new())),
            _ => Some(Err(Errno::NOSYS)),
        };
        let next_page = offset.saturating_add(size.into()).div_ceil(page_size()) % PAGES * page_size();
        SyncFileRequest { unique: long(8), reply, next_page: (opcode == WRITE).then_some(next_page) }
    }

    /// Sends the reply, or `EIO` instead. The kernel refuses it only if it no longer waits.
    pub fn answer(self, device: BorrowedFd<'_>, succeeds: bool) {
        let (error, body) = match self.reply {
            None => return,
            Some(_) if !succeeds => (Errno::IO.raw_os_error(), Vec::new()),
            Some(Ok(body)) => (0, body),
            Some(Err(error)) => (error.raw_os_error(), Vec::new()),
        };
        let len = 16 + body.len() as u32;
        let reply =
            [&len.to_ne_bytes()[..], &(-error).to_ne_bytes(), &self.unique.to_ne_bytes(), &body].concat();
        let _ = rustix::io::retry_on_intr(|| rustix::io::write(device, &reply));
    }
}

/// Encodes a `fuse_attr`.
fn attributes(node: u64) -> Vec<u8> {
    let (size, mode) = if node == ROOT { (0, 0o040_700) } else { (PAGES * page_size(), 0o100_600) };
    let longs = [node, size, 0, 0, 0, 0].into_iter().flat_map(u64::to_ne_bytes);
    longs.chain([0, 0, 0, mode, 1, 0, 0, 0, 0, 0].into_iter().flat_map(u32::to_ne_bytes)).collect()
}

/// A new connection for a sync file.
pub(crate) struct SyncFile {
    mounted: Detached,
    pub(crate) agreed: NegotiatedInit,
}

impl SyncFile {
    pub(crate) fn mount() -> io::Result<SyncFile> {
        let mounted = privileged::create("fuse", "holdfast-sync", &[])?;
        let agreed = shake_hands_for_sync_file(mounted.device.as_fd()).map_err(io::Error::other)?;
        rustix::io::ioctl_fionbio(&mounted.device, true)?;
        Ok(SyncFile { mounted, agreed })
    }

    /// Opens the file and serves it while `work` runs. Returns the result, and the nonblocking device.
    ///
    /// Meanwhile only the serving thread has the device. If this process is killed, the connection therefore ends, and releases
    /// a `work` that waits for a reply.
    pub(crate) fn serve_during<T>(
        self,
        work: impl FnOnce(&File) -> io::Result<T>,
    ) -> io::Result<(T, OwnedFd)> {
        let Detached { mount, device } = self.mounted;
        let (ours, theirs) = UnixStream::pair()?;
        send(ours.as_fd(), device.as_fd())?;
        drop(device);
        let open = || {
            let name = format!("{PREFIX}{}", rustix::fs::minor(rustix::fs::fstat(&mount)?.st_dev));
            let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
            io::Result::Ok(File::from(rustix::fs::openat(&mount, name, flags, Mode::empty())?))
        };
        let done = std::thread::scope(|scope| {
            let server = std::thread::Builder::new().name("sync-file".to_string());
            // The socket is dropped with this thread, so that a failure ends the connection too.
            let serve = move || apart(Some(theirs.as_fd()), || serve(theirs.as_fd()));
            let server = server.spawn_scoped(scope, serve)?;
            let done = open().and_then(|file| work(&file));
            ours.shutdown(std::net::Shutdown::Write)?;
            server.join().map_err(|_| io::Error::other("the thread of a sync file panicked"))???;
            done
        })?;
        Ok((done, receive(ours.as_fd())?.ok_or(io::ErrorKind::UnexpectedEof)?))
    }
}

/// Takes a device from `socket`, answers its requests until the socket is shut down, and sends the device back.
fn serve(socket: BorrowedFd<'_>) -> io::Result<()> {
    let device = receive(socket)?.ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut buffer = vec![0; 2 * SYNC_WRITE_MAX as usize];
    loop {
        let mut watched = [PollFd::new(&socket, PollFlags::IN), PollFd::new(&device, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut watched, None))?;
        if !watched[0].revents().is_empty() {
            return send(socket, device.as_fd());
        }
        match rustix::io::read(&device, &mut buffer) {
            Ok(len) => SyncFileRequest::parse(&buffer[..len]).answer(device.as_fd(), true),
            Err(Errno::AGAIN | Errno::INTR | Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// The device number of the sync file's connection, for the mount with the number `dev`.
pub(crate) fn connection_of(dev: (u32, u32)) -> io::Result<(u32, u32)> {
    let path = loop_device::backing_path(dev)?;
    let minor = path.rsplit_once(PREFIX).and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    Ok((0, minor.ok_or(io::ErrorKind::NotFound)?))
}
