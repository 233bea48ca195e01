//! Serves the sync file of a mount, through which sync(2) and syncfs(2) reach it before Linux 6.18; see docs/design/fuse.md.
//!
//! One page of the mount's loop device is always dirty or being written. A sync writes the dirty pages, and waits for all that are
//! being written. For each write, the engine first dirties the next page, then makes all changes durable, and then replies.
//!
//! So every sync covers the changes before it. Either it finds the next page dirty and writes it, or that page is not dirty yet,
//! and the write that it waits for has not begun to store anything. The kernel also writes the page by itself every half minute.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use fuse_mount::{ConnectionState, SYNC_WRITE_MAX, SyncFileRequest};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;
use vfs::{Filesystem, Op};

use super::slots::{RequestSlot, RequestSlots};
use crate::resume::HeldMount;
use crate::server::internal;

/// How long dirtying a page may take before the work goes on without it. This breaks a deadlock after a failover: a sync may have
/// locked the page to write it again, and wait for the very reply that is held back.
const PATIENCE: Duration = Duration::from_secs(10);

/// The thread that serves a sync file. It runs until the loop device is detached.
pub(crate) struct SyncFileServer {
    thread: JoinHandle<()>,
    stop: UnixStream,
}

struct Server {
    device: Arc<OwnedFd>,
    /// The FUSE device of the mount, and its loop device. `None` once the mount has ended, so that the loop device is detached.
    mount: Option<(OwnedFd, Arc<File>)>,
    has_ended: watch::Sender<bool>,
    filesystem: Weak<dyn Filesystem>,
    runtime: Runtime,
}

impl SyncFileServer {
    /// Serves the sync file on `device`, and saves its requests in `requests`. On return, syncs wait for `filesystem`.
    pub(crate) fn start(
        kept: &HeldMount,
        (device, requests): (&OwnedFd, &OwnedFd),
        filesystem: Weak<dyn Filesystem>,
        runtime: Runtime,
    ) -> io::Result<SyncFileServer> {
        let disk = fuse_mount::open_block_device(&kept.place, kept.device.as_fd())?.map(Arc::new);
        let mount = disk.clone().map(|disk| io::Result::Ok((kept.device.try_clone()?, disk))).transpose()?;
        let (slots, left) = RequestSlots::open(requests.try_clone()?, SYNC_WRITE_MAX)?;
        let (reading, (stop, stopped)) = (slots.reading()?, UnixStream::pair()?);
        let has_ended = watch::Sender::new(mount.is_none());
        let device = Arc::new(device.try_clone()?);
        let server = Server { device, mount, has_ended, filesystem, runtime };
        // The thread has both ends, so that only a shutdown stops it.
        let also_stop = stop.try_clone()?;
        let thread = std::thread::Builder::new().name("fuse-sync".to_string()).spawn(move || {
            left.into_iter().for_each(|slot| server.run(SyncFileRequest::parse(slot.request()), Some(slot)));
            if let Err(error) = server.read_on(&reading, &stopped) {
                tracing::error!(%error, "cannot read the requests of a sync file; sync will block until the engine is restarted");
            }
            drop(also_stop);
        })?;
        let server = SyncFileServer { thread, stop };
        // The previous engine may have died before it came this far.
        let (tell, told) = std::sync::mpsc::channel();
        let dirtied = std::thread::Builder::new().name("fuse-sync".to_string()).spawn(move || {
            let _ = tell.send(disk.map_or(Ok(()), |disk| dirty(&disk, 0)));
        });
        match dirtied.and_then(|_| told.recv_timeout(PATIENCE).unwrap_or(Ok(()))) {
            Ok(()) => Ok(server),
            Err(error) => {
                server.stop();
                Err(error)
            }
        }
    }

    /// Stops reading requests, so that another server can be started.
    pub(crate) fn stop(self) {
        if self.stop.shutdown(std::net::Shutdown::Both).is_ok() {
            let _ = self.thread.join();
        }
    }
}

impl Server {
    fn read_on(mut self, reading: &RequestSlot, stopped: &UnixStream) -> io::Result<()> {
        loop {
            let mut watched =
                vec![PollFd::new(stopped, PollFlags::IN), PollFd::new(&*self.device, PollFlags::IN)];
            // The mount's device is checked now and then. To poll it would wake this thread for each of its requests.
            let timeout = self.mount.as_ref().map(|_| rustix::event::Timespec { tv_sec: 1, tv_nsec: 0 });
            rustix::io::retry_on_intr(|| poll(&mut watched, timeout.as_ref()))?;
            if !watched[0].revents().is_empty() {
                return Ok(());
            }
            if let Some((device, _)) = &self.mount
                && ConnectionState::of(device.as_fd())? == ConnectionState::Ended
            {
                // The last close of the loop device may wait for a reply of this thread.
                let mount = self.mount.take();
                self.runtime.spawn_blocking(move || drop(mount));
                self.has_ended.send_replace(true);
            }
            match reading.read(self.device.as_fd()).map(SyncFileRequest::parse) {
                Ok(request) if request.next_page.is_none() => {
                    request.answer(self.device.as_fd(), true);
                    reading.end();
                }
                Ok(request) => match reading.move_out() {
                    Ok(slot) => self.run(request, Some(slot)),
                    Err(error) => {
                        tracing::error!(%error, "cannot save a request for failover; if this process dies, sync will hang");
                        self.run(request, None);
                    }
                },
                Err(Errno::AGAIN | Errno::INTR | Errno::NOENT) => {}
                Err(Errno::NODEV) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn run(&self, request: SyncFileRequest, slot: Option<RequestSlot>) {
        let (device, next_page) = (Arc::clone(&self.device), request.next_page);
        let answer = move |succeeds| {
            request.answer(device.as_fd(), succeeds);
            slot.inspect(RequestSlot::end);
        };
        // An unmount also writes the page. It need not wait, because the engine then stores everything anyway.
        let (Some(offset), Some((_, disk))) = (next_page, &self.mount) else { return answer(true) };
        let (disk, filesystem, mut has_ended) =
            (Arc::clone(disk), self.filesystem.clone(), self.has_ended.subscribe());
        let sync = self.runtime.spawn(async move {
            let dirtied = tokio::task::spawn_blocking(move || dirty(&disk, offset));
            let dirtied = tokio::time::timeout(PATIENCE, dirtied).await;
            if let Ok(Ok(Err(error))) = dirtied {
                tracing::error!(%error, "cannot write to the loop device of a mount; sync will not wait until the engine is restarted");
            }
            match filesystem.upgrade() {
                Some(filesystem) => filesystem.handle(Op::SyncAccepted, internal()).await.is_ok(),
                None => false,
            }
        });
        self.runtime.spawn(async move {
            tokio::select! {
                // If the runtime shuts down instead, the request stays for the next engine.
                Ok(succeeds) = sync => answer(succeeds),
                Ok(()) = async { has_ended.wait_for(|has_ended| *has_ended).await.map(drop) } => answer(false),
                else => {}
            }
        });
    }
}

/// Dirties the page at `offset`. That may wait for a reply of this process.
fn dirty(disk: &File, offset: u64) -> io::Result<()> {
    let page = vec![0; process::page_size() as usize];
    fuse_mount::apart(Some(disk.as_fd()), || disk.write_all_at(&page, offset))?
}
