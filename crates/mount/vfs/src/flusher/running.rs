//! The background flushes of a mount. A waiting file starts as soon as any flush ends, so a slow file delays
//! no other. If all running flushes are stuck, more are started beside them.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use arena::Summary;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use types::{Errno, Ino};

use super::{ROUND, files_at_once};
use crate::vfs::Vfs;

/// If no flush ends for this long while all turns are taken, the running ones give their turns up.
const TURN_MAX: Duration = Duration::from_millis(500);

type Flushes<'a> = FuturesUnordered<BoxFuture<'a, (Ino, Result<(), Errno>)>>;

/// The files that are being flushed, or wait for their turn. The flushes make progress only while a method of
/// this type is awaited.
pub(super) struct Running<'a> {
    vfs: &'a Vfs,
    flushes: Flushes<'a>,
    /// The flushes that have given their turns up. The budget for seals limits their memory too.
    stuck: Flushes<'a>,
    waiting: VecDeque<Ino>,
    /// All running and waiting files, each with whether it needs another flush afterwards.
    files: BTreeMap<Ino, bool>,
    /// Whether any flush has succeeded, and the last error, since the set of files was last empty.
    has_succeeded: bool,
    error: Option<Errno>,
    /// At most one pass that stores atimes. It may wait for the flush of any file, so no round must wait for it.
    touches: FuturesUnordered<BoxFuture<'a, ()>>,
}

impl<'a> Running<'a> {
    pub(super) fn new(vfs: &'a Vfs) -> Running<'a> {
        let (flushes, stuck, waiting, files, touches) = Default::default();
        Running { vfs, flushes, stuck, waiting, files, has_succeeded: false, error: None, touches }
    }

    /// Starts storing the atimes that are due, unless that is under way.
    pub(super) fn store_touches(&mut self) {
        if self.touches.is_empty() && !self.vfs.flusher.touched().is_empty() {
            self.touches.push(Box::pin(self.vfs.store_touches()));
        }
    }

    pub(super) fn contains(&self, ino: Ino) -> bool {
        self.files.contains_key(&ino)
    }

    /// Queues a flush of a file. If the file `is_closed` and already queued, another flush follows, because a
    /// running flush may miss its last writes.
    pub(super) fn add(&mut self, ino: Ino, is_closed: bool) {
        match self.files.get_mut(&ino) {
            Some(again) => *again |= is_closed,
            None => {
                self.files.insert(ino, false);
                self.waiting.push_back(ino);
                self.start();
            }
        }
    }

    /// Whether a file that is added now would have to wait. The turns double with the stuck flushes, so that a file behind many of
    /// those is soon reached.
    pub(super) fn is_full(&self) -> bool {
        self.flushes.len() >= files_at_once().max(self.stuck.len())
    }

    /// The oldest dirty files: enough for a round, besides those that are stuck.
    pub(super) fn oldest(&self) -> Vec<Summary> {
        self.vfs.arena.dirty(ROUND + self.stuck.len())
    }

    /// Resolves when a flush or a pass over the atimes has ended, or turns were given up; never while nothing runs. Cancel safe.
    pub(super) async fn next(&mut self) {
        let is_full = self.is_full();
        let (ino, result) = tokio::select! {
            biased;
            Some(()) = self.touches.next() => return,
            Some(ended) = self.flushes.next() => ended,
            Some(ended) = self.stuck.next() => ended,
            () = async { tokio::time::sleep(TURN_MAX).await }, if is_full => {
                self.stuck.extend(std::mem::take(&mut self.flushes));
                return self.start();
            }
            else => std::future::pending().await,
        };
        if self.files.remove(&ino) == Some(true) && result.is_ok() {
            self.add(ino, false);
        }
        self.start();
        self.has_succeeded |= result.is_ok();
        self.error = result.err().or(self.error);
        if result.is_ok() {
            *self.vfs.flusher.stuck.lock() = None;
        }
        if self.files.is_empty() {
            let (error, has_succeeded) = (self.error.take(), std::mem::take(&mut self.has_succeeded));
            *self.vfs.flusher.stuck.lock() = error.filter(|_| !has_succeeded);
        }
        self.vfs.volume.freed.notify_waiters();
    }

    /// Awaits other work while continuing to poll the running flushes, because that work may need their
    /// locks.
    pub(super) async fn beside(&mut self, work: impl Future<Output = ()>) {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                () = &mut work => return,
                () = self.next() => {}
            }
        }
    }

    /// Waits until all files are flushed, and the atimes are stored.
    pub(super) async fn finish(mut self) {
        while !self.files.is_empty() || !self.touches.is_empty() {
            self.next().await;
        }
    }

    fn start(&mut self) {
        while !self.is_full()
            && let Some(ino) = self.waiting.pop_front()
        {
            let vfs = self.vfs;
            self.flushes.push(Box::pin(async move { (ino, vfs.flush_one(ino).await) }));
        }
        debug_assert_eq!(
            self.files.len(),
            self.flushes.len() + self.stuck.len() + self.waiting.len(),
            "each file is either running or waiting"
        );
    }
}
