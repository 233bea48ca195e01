//! Drops what the kernel caches of the open files of an exclusive mount, whose lease has ended.
//!
//! Other files need nothing. The kernel checks a directory's attributes before it follows a name in it, those expire within a
//! second, and the request for them is held back.
//!
//! An invalidation waits for each page that a request has locked, and would never reach the pages behind it. So it leaves out the
//! ranges of waiting requests, and is sent again whenever those change.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use parking_lot::Mutex;
use process::page_size;
use request_id::warn_limited;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use types::{Errno, FILE_SIZE_MAX, Ino};
use vfs::ranges::subtract;
use vfs::{Filesystem, Handle, Notice, Op, OpFuture, Outcome};

use crate::channel::send_notices;
use crate::open_table::OpenTable;
use crate::resume::HeldMount;
use crate::users::find_open_inodes;

/// How often the waiting requests are checked for changes.
const STEP: Duration = Duration::from_millis(20);

/// The most invalidations that run at once, of whole files and of the pages of waiting writes each. Every one has a thread.
const THREADS_MAX: usize = 64;

/// The pages that a waiting request may have locked.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Busy {
    pages: Range<u64>,
    /// Unlike the pages of a fill, those of a write may be readable.
    is_written: bool,
}

/// The files that the kernel can read without a request.
pub(crate) struct OpenCaches {
    table: Mutex<OpenTable>,
    /// The mount's device number, if an earlier engine has served it. That may have been release 0.4, which keeps no table.
    inherited: Option<(u32, u32)>,
    /// By request ID.
    busy: Mutex<BTreeMap<u64, (Ino, Busy)>>,
}

impl OpenCaches {
    pub(crate) fn new(memory: OwnedFd, mount: &HeldMount) -> io::Result<Arc<OpenCaches>> {
        let (table, inherited) =
            (Mutex::new(OpenTable::open(memory)?), mount.was_served.then_some(mount.place.dev));
        Ok(Arc::new(OpenCaches { table, inherited, busy: Mutex::default() }))
    }

    /// See [`OpenTable::lease`].
    pub(crate) fn lease(&self) -> Option<Duration> {
        self.table.lock().lease()
    }

    pub(crate) fn set_lease(&self, until: Duration) {
        self.table.lock().set_lease(until);
    }

    /// Runs an operation on `inner`, and notes what it opens, closes or locks.
    pub(crate) fn handle(self: &Arc<Self>, inner: Arc<dyn Filesystem>, op: Op, ctx: vfs::Ctx) -> OpFuture {
        let (ino, offset, len, is_written) = match op {
            Op::Open { ino, .. } | Op::OpenDir { ino } => return self.open(Some(ino), inner.handle(op, ctx)),
            Op::Create { open: Some(_), .. } | Op::CreateNameless { .. } => {
                return self.open(None, inner.handle(op, ctx));
            }
            Op::Release { ino, handle } | Op::ReleaseDir { ino, handle } => {
                self.table.lock().remove(ino, handle);
                return inner.handle(op, ctx);
            }
            Op::Read { ino, offset, len, flags, .. } if flags.fills_pages => (ino, offset, len.into(), false),
            Op::Write { ino, offset, ref data, flags, .. } if flags.write_back || !flags.direct => {
                (ino, offset, data.len() as u64, true)
            }
            _ => return inner.handle(op, ctx),
        };
        let end = offset.saturating_add(len).min(FILE_SIZE_MAX).next_multiple_of(page_size());
        let busy = Busy { pages: offset / page_size() * page_size()..end, is_written };
        let (this, mut work, mut is_noted) = (Arc::clone(self), inner.handle(op, ctx), false);
        Box::pin(poll_fn(move |context| {
            let polled = work.as_mut().poll(context);
            match (polled.is_pending(), std::mem::replace(&mut is_noted, true)) {
                (true, false) => _ = this.busy.lock().insert(ctx.unique, (ino, busy.clone())),
                (false, true) => _ = this.busy.lock().remove(&ctx.unique),
                _ => {}
            }
            polled
        }))
    }

    fn open(self: &Arc<Self>, ino: Option<Ino>, work: OpFuture) -> OpFuture {
        let this = Arc::clone(self);
        Box::pin(async move {
            let outcome = work.await?;
            match (ino, &outcome) {
                (_, &Outcome::Created { nodeid: ino, handle, .. })
                | (Some(ino), &Outcome::Opened { handle, .. }) => this.add(ino, handle),
                _ => {}
            }
            Ok::<_, Errno>(outcome)
        })
    }

    fn add(&self, ino: Ino, handle: Handle) {
        if let Err(error) = self.table.lock().add(ino, handle) {
            warn_limited!(%error, "cannot record an open file; its cache will stay readable if the mount loses its lease");
        }
    }

    /// The open files, each with the pages that are in use.
    fn files(&self) -> HashMap<Ino, Vec<Busy>> {
        let mut files: HashMap<_, Vec<_>> = self.table.lock().inodes().map(|ino| (ino, Vec::new())).collect();
        for (ino, busy) in self.busy.lock().values() {
            files.entry(*ino).or_default().push(busy.clone());
        }
        files
    }
}

/// Drops the attributes, pages and listings of a mount's open files. The mount must hold back the requests that would fill them again.
pub struct CacheDropper {
    mount: Option<(Arc<OpenCaches>, Arc<OwnedFd>)>,
    /// The files that /proc has shown to be open, and the search for more until it has ended.
    found: BTreeSet<Ino>,
    search: Option<Receiver<Ino>>,
    /// What the last invalidation of each file has left out, and whether it has ended.
    sent: HashMap<Ino, (Vec<Busy>, bool)>,
    /// An invalidation returns its file and what it has left out, and whether it could be sent.
    running: JoinSet<(Ino, Vec<Busy>, bool)>,
    /// The invalidations of pages that are being written. They may last as long as the writes.
    behind_writes: JoinSet<()>,
}

impl CacheDropper {
    pub(crate) fn new(mount: Option<(Arc<OpenCaches>, Arc<OwnedFd>)>) -> CacheDropper {
        let search = mount.as_ref().and_then(|(caches, _)| caches.inherited).map(|dev| {
            let (found, search) = channel();
            tokio::task::spawn_blocking(move || find_open_inodes(dev, |ino| _ = found.send(ino)));
            search
        });
        let (found, sent, running, behind_writes) = Default::default();
        CacheDropper { mount, found, search, sent, running, behind_writes }
    }

    /// Works for a few milliseconds. Returns whether everything is dropped that the kernel had cached at the start of this call.
    pub async fn step(&mut self) -> bool {
        let Some((caches, device)) = self.mount.clone() else { return true };
        let (mut files, deadline) = (caches.files(), Instant::now() + STEP);
        while let Some(search) = &self.search {
            match search.try_recv() {
                Ok(ino) => _ = self.found.insert(ino),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => self.search = None,
            }
        }
        self.found.iter().for_each(|ino| _ = files.entry(*ino).or_default());
        let is_sent = |ino: &Ino, busy: &Vec<Busy>| self.sent.get(ino).is_some_and(|sent| sent.0 == *busy);
        let mut due: Vec<_> = files.into_iter().filter(|(ino, busy)| !is_sent(ino, busy)).collect();
        loop {
            while self.running.len() < THREADS_MAX
                && let Some((ino, busy)) = due.pop()
            {
                self.start(&device, ino, busy);
            }
            if due.is_empty() && self.search.is_none() && self.sent.values().all(|(_, has_ended)| *has_ended)
            {
                return true;
            }
            match timeout_at(deadline, self.running.join_next()).await {
                Ok(Some(Ok((ino, busy, true)))) => {
                    self.sent.entry(ino).and_modify(|sent| sent.1 |= sent.0 == busy);
                }
                Ok(Some(Ok((ino, _, false)))) => {
                    self.sent.remove(&ino);
                    tokio::time::sleep_until(deadline).await;
                    return false;
                }
                Ok(_) => {
                    tokio::time::sleep_until(deadline).await;
                    return false;
                }
                Err(_) => return false,
            }
        }
    }

    fn start(&mut self, device: &Arc<OwnedFd>, ino: Ino, busy: Vec<Busy>) {
        let before = self.sent.insert(ino, (busy.clone(), false)).unwrap_or_default().0;
        while self.behind_writes.try_join_next().is_some() {}
        for write in busy.iter().filter(|busy| busy.is_written && !before.contains(busy)) {
            if self.behind_writes.len() < THREADS_MAX {
                let (device, notices) = (Arc::clone(device), [Notice::Pages(ino, write.pages.clone())]);
                self.behind_writes.spawn_blocking(move || _ = send_notices(device.as_fd(), &notices));
            }
        }
        let device = Arc::clone(device);
        self.running.spawn_blocking(move || {
            let unlocked =
                subtract(&[Range { start: 0, end: FILE_SIZE_MAX }], busy.iter().map(|busy| &busy.pages));
            let notices: Vec<_> = unlocked.into_iter().map(|pages| Notice::Pages(ino, pages)).collect();
            let is_sent = send_notices(device.as_fd(), &notices).is_ok();
            (ino, busy, is_sent)
        });
    }
}
