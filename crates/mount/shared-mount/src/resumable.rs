//! A shared mount that outlives its sessions.
//!
//! A [`SharedMount`] ends with its session. If that was fenced, the owner builds another one over a new session, and
//! [`Resumable`] puts it in the place of the first. To the kernel this is a failover: calls wait meanwhile, and those in flight are
//! dropped and then repeated as resent requests. The owner's steps are:
//!
//! 1. [`Resumable::until_over`], then [`meta_client::find_fence_record`]. Without a record, [`Resumable::stop_resuming`].
//! 2. [`Resumable::drain`], then end the tasks of the old mount, call [`SharedMount::retain_known_locks`], and take its [`Loss`].
//! 3. [`Resumable::drop_pages`].
//! 4. Open a session with [`Loss::replies`] and [`Loss::next_arena`], and build a mount that knows of an earlier engine.
//! 5. Give the holder that arena, then [`Resumable::restore_locks`] and [`Resumable::resume`].
//!
//! | module | has |
//! |---|---|
//! | `lost_locks` | restoring the locks of a fenced session; errors for programs whose locks stay lost |
//! | `stale_pages` | the invalidation of the kernel's pages between two sessions |

mod lost_locks;
mod stale_pages;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use meta_client::SessionError;
use namespace::Answer;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use types::{Errno, Ino};
use vfs::{Ctx, Filesystem, Kernel, Loss, Op, OpFuture, Outcome, Throttle};

use self::lost_locks::LostLocks;
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// How long an `EIO` is held back in order to learn whether a fence has caused it.
const CONFIRM_MAX: Duration = Duration::from_secs(5);

/// A filesystem that forwards calls to the current [`SharedMount`], and pauses them between sessions.
#[derive(Default)]
pub struct Resumable {
    current: RwLock<Current>,
    /// Read-locked by each call while it runs on a mount.
    calls: tokio::sync::RwLock<()>,
    /// Tells the running calls to stop.
    draining: Notify,
    /// `current` has changed.
    changed: Notify,
    paused: Mutex<Paused>,
    lost_locks: LostLocks,
    kernel: OnceLock<Weak<dyn Kernel>>,
}

#[derive(Clone, Default)]
struct Current {
    mount: Option<Arc<SharedMount>>,
    /// No other mount will follow, so calls fail when its session is over.
    is_last: bool,
}

/// The calls that wait for the next mount.
#[derive(Default)]
struct Paused {
    calls: BTreeMap<u64, Waiting>,
    next_key: u64,
    /// The requests that may come again, and whose writes a lost session had accepted, in ascending order.
    accepted: Vec<u64>,
    /// Running requests that a mount has answered early. They must not be repeated.
    interrupted: BTreeSet<u64>,
    /// The files whose dirty pages were refused.
    unwritten: BTreeSet<Ino>,
    /// The kernel is still resending the requests of an earlier engine.
    awaits_resends: bool,
}

struct Waiting {
    ctx: Ctx,
    /// The pages that the kernel has locked for this call.
    fill: Option<(NodeId, Range<u64>)>,
    /// The file that it truncates. The kernel writes none of that file's pages meanwhile.
    truncates: Option<NodeId>,
    /// Whether the call must fail now, because the next mount would otherwise wait for it.
    is_refused: bool,
    /// Whether the caller was killed, and was told that the call had no effect.
    is_cancelled: bool,
}

/// Keeps a call among the paused ones, until it is dropped.
struct Pause<'a>(&'a Resumable, u64);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.paused.lock().calls.remove(&self.1);
    }
}

impl Resumable {
    /// Serves calls with `mount`, for as long as its session lasts.
    pub fn new(mount: Arc<SharedMount>) -> Resumable {
        let resumable = Resumable::default();
        resumable.lost_locks.inherit(&mount);
        resumable.change(|current| current.mount = Some(mount));
        resumable
    }

    /// For an engine that finds the session of its predecessor fenced. Calls wait until [`Resumable::resume`].
    pub fn without_session() -> Resumable {
        let resumable = Resumable::default();
        resumable.paused.lock().awaits_resends = true;
        resumable
    }

    /// The present mount, whose session may be over.
    pub fn mount(&self) -> Option<Arc<SharedMount>> {
        self.current().mount
    }

    /// Whether calls fail for good.
    pub fn has_failed(&self) -> bool {
        let Current { mount, is_last } = self.current();
        is_last && mount.is_none_or(|mount| mount.is_over())
    }

    /// How many calls wait for the next mount.
    pub fn paused_calls(&self) -> usize {
        self.paused.lock().calls.len()
    }

    /// Resolves when the present session is over. Cancel safe.
    pub async fn until_over(&self) {
        if let Some(mount) = self.mount() {
            mount.vfs.until_over().await;
        }
    }

    /// Stops the calls that still run on a mount whose session is over.
    #[border::boxed]
    pub async fn drain(&self) {
        self.draining.notify_waiters();
        drop(self.calls.write().await);
    }

    /// Serves all calls with `mount` from now on. Its arena must be the [`Loss::next_arena`].
    pub fn resume(&self, mount: Arc<SharedMount>, mut loss: Loss) {
        mount.vfs.inherit_loss(&loss);
        self.lost_locks.add(&mount.vfs, std::mem::take(&mut loss.locks));
        self.lost_locks.inherit(&mount);
        {
            let mut paused = self.paused.lock();
            loss.accepted.append(&mut paused.accepted);
            loss.accepted.sort_unstable();
            paused.accepted = loss.accepted;
            paused.forget_answered();
            paused.unwritten.clear();
        }
        self.change(|current| {
            self.kernel.get().into_iter().for_each(|kernel| mount.vfs.set_kernel(Weak::clone(kernel)));
            current.mount = Some(mount);
        });
    }

    /// No further session will be opened. Calls fail once the present one is over.
    pub fn stop_resuming(&self) {
        self.change(|current| current.is_last = true);
    }

    /// Serves one operation, as [`SharedMount::serve`] does.
    pub async fn serve(&self, mut op: Op, mut ctx: Ctx) -> Result<Outcome, Errno> {
        let mut pause: Option<Pause<'_>> = None;
        loop {
            // Before the state is read, so that no change is missed.
            let (changed, draining) = (self.changed.notified(), self.draining.notified());
            match (self.current(), self.calls.try_read().ok()) {
                (Current { mount: Some(mount), is_last }, running) if is_last || !mount.is_over() => {
                    let was_accepted =
                        ctx.resent && self.paused.lock().accepted.binary_search(&ctx.unique).is_ok();
                    let has_waited = pause.is_some();
                    if pause.take().is_some_and(|pause: Pause<'_>| pause.is_cancelled()) {
                        return Err(Errno::EINTR);
                    }
                    if was_accepted || self.lost_locks.refuses(&mount, &op, ctx) {
                        return Err(refuse(&mount, &op, ctx));
                    }
                    let is_close =
                        matches!(op, Op::Flush { .. } | Op::Release { .. } | Op::ReleaseDir { .. });
                    let outcome = tokio::select! {
                        biased;
                        outcome = attempt(&mount, &mut op, ctx) => Some(outcome),
                        () = draining => None,
                    };
                    let is_interrupted =
                        op.is_non_idempotent() && self.paused.lock().interrupted.remove(&ctx.unique);
                    match outcome {
                        Some(Ok(filled))
                            if has_waited && stale_pages::may_end_in_lost_data(&mount, &op, &filled) =>
                        {
                            return Err(Errno::EIO);
                        }
                        Some(mut outcome) if is_last || outcome.is_ok() && !is_close || !mount.is_over() => {
                            if let Ok(outcome) = &mut outcome {
                                self.lost_locks.note_open(&mount, &op, ctx, outcome);
                            }
                            return outcome;
                        }
                        _ if is_interrupted => return Err(Errno::EINTR),
                        _ => ctx.resent = true,
                    }
                    // Pause while `running` still blocks the next mount, whose start must see this call.
                    pause = Some(self.pause(&op, ctx)?);
                    drop(running);
                }
                (Current { mount: None, is_last: true }, _) => return Err(Errno::EIO),
                _ if pause.as_ref().is_some_and(Pause::is_refused) => return Err(Errno::EIO),
                _ if pause.is_some() => {}
                _ => pause = Some(self.pause(&op, ctx)?),
            }
            changed.await;
        }
    }

    /// Lets a call wait for the next mount, or fails it.
    fn pause(&self, op: &Op, ctx: Ctx) -> Result<Pause<'_>, Errno> {
        let mut paused = self.paused.lock();
        let fill = stale_pages::admit(op, &mut paused)?;
        let key = paused.next_key;
        paused.next_key += 1;
        let truncates = match op {
            Op::SetAttr { ino, set, .. } if set.size.is_some() => Some(NodeId(*ino)),
            _ => None,
        };
        paused.calls.insert(key, Waiting { ctx, fill, truncates, is_refused: false, is_cancelled: false });
        Ok(Pause(self, key))
    }

    fn current(&self) -> Current {
        self.current.read().clone()
    }

    fn change(&self, change: impl FnOnce(&mut Current)) {
        change(&mut self.current.write());
        self.changed.notify_waiters();
    }
}

impl Pause<'_> {
    fn is_refused(&self) -> bool {
        self.0.paused.lock().calls.get(&self.1).is_some_and(|call| call.is_refused)
    }

    fn is_cancelled(&self) -> bool {
        self.0.paused.lock().calls.remove(&self.1).is_some_and(|call| call.is_cancelled)
    }
}

impl Paused {
    /// Keeps only the accepted requests that can still come again.
    fn forget_answered(&mut self) {
        if !self.awaits_resends {
            let waiting = self.calls.values().map(|call| call.ctx.unique);
            self.accepted = waiting.filter(|unique| self.accepted.binary_search(unique).is_ok()).collect();
            self.accepted.sort_unstable();
        }
    }
}

/// Runs an operation, and leaves it as it was for another attempt. The data of a write is not copied.
async fn attempt(mount: &SharedMount, op: &mut Op, ctx: Ctx) -> Result<Outcome, Errno> {
    /// Restores the node ID, which the mount replaces with the inode's number.
    struct Restore<'a>(&'a mut Op, Ino);
    impl Drop for Restore<'_> {
        fn drop(&mut self) {
            if let Op::Write { ino, .. } = self.0 {
                *ino = self.1;
            }
        }
    }
    let mut copy;
    let lent = match *op {
        Op::Write { ino, .. } => Restore(op, ino),
        _ => {
            copy = op.clone();
            Restore(&mut copy, Ino::ROOT)
        }
    };
    let outcome = mount.serve_in_place(lent.0, ctx).await;
    if matches!(outcome, Err(Errno::EIO)) && !mount.is_over() {
        // The agents may have refused a fenced node that does not know of its fence yet.
        let _ = Box::pin(tokio::time::timeout(CONFIRM_MAX, confirm_session(mount))).await;
    }
    outcome
}

/// Notices if the session is over.
async fn confirm_session(mount: &SharedMount) {
    match mount.session().read(namespace::row_of_session(&mount.session().info())).await {
        Ok(Answer::Rows(rows)) if rows.is_empty() => _ = mount.vfs.session_failed(&SessionError::Fenced),
        Ok(_) => {}
        Err(error) => _ = mount.vfs.session_failed(&error),
    }
}

/// Fails an operation that the mount has not seen.
fn refuse(mount: &SharedMount, op: &Op, ctx: Ctx) -> Errno {
    if let Op::Write { ino, flags, .. } = op
        && flags.direct
    {
        mount.rollbacks.expect(NodeId(*ino).ino(), ctx);
    }
    Errno::EIO
}

impl Filesystem for Resumable {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        Box::pin(async move { self.serve(op, ctx).await })
    }

    fn attach(&self, kernel: Weak<dyn Kernel>) {
        let _ = self.kernel.set(Weak::clone(&kernel));
        self.mount().into_iter().for_each(|mount| mount.vfs.set_kernel(Weak::clone(&kernel)));
    }

    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.current.read().mount.as_ref()?.vfs.throttle().if_limited()
    }

    fn answered(&self, unique: u64) {
        self.mount().inspect(|mount| mount.answered(unique));
    }

    fn replied(&self, ctx: Ctx) {
        self.mount().inspect(|mount| mount.replied(ctx));
    }

    fn resends_ended(&self, running: &[u64]) {
        {
            let mut paused = self.paused.lock();
            paused.awaits_resends = false;
            paused.accepted.retain(|unique| running.contains(unique));
        }
        self.mount().inspect(|mount| mount.resends_ended(running));
    }

    fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        let mut paused = self.paused.lock();
        if let Some(call) = paused.calls.values_mut().find(|call| call.ctx.unique == unique) {
            // A call that was already attempted may have taken effect.
            call.is_cancelled |= is_killed && !call.ctx.resent;
            return call.is_cancelled.then_some(Err(Errno::EINTR));
        }
        let reply = self.mount()?.interrupt(unique, is_killed)?;
        paused.interrupted.insert(unique);
        Some(reply)
    }
}
