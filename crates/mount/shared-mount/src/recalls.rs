//! The mount's side of the lease protocol: the poll that renews its leases, and their return.
//!
//! Returning a lease never waits for another mount. Its steps are a flush through the journal, which the service does not hold
//! back, and invalidations of the kernel's caches, whose waits are bounded. A flush may wait for the disks, so each file with buffered
//! writes is returned by itself, and `stalls` bounds that wait too.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use meta_client::{Polled, SessionError};
use namespace::{ATIMES_MOVED, Downgrade, Lease, REPLAY_WANTED, WHOLE_VOLUME, is_lock_lease, leased_inode};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::{Consistency, Ino};

use crate::mount::SharedMount;

/// The pause between checks whether the service has begun to grant leases, and between tries of a replay that has failed.
const RETRY: Duration = Duration::from_millis(500);

/// The shortest time between two polls that bring nothing. The service answers at once if many polls of this node are waiting.
const POLL_MIN: Duration = Duration::from_millis(50);

/// How often the leases are checked for having run out.
const EXPIRY_CHECK: Duration = Duration::from_millis(250);

/// How often idle leases are returned, and how often a mount that is returning all of them shows that it is alive.
const BEAT: Duration = Duration::from_secs(1);

/// A return that takes longer is logged.
const SLOW: Duration = Duration::from_secs(2);

/// A write lease that was not used for this long becomes a read lease, whose holder need not be fenced if it dies.
const WRITE_IDLE: Duration = Duration::from_secs(5);

/// This many recalls by readers within the window suggest that another mount is going through the files that this one has written.
/// Write leases that were not used within the window are then returned all at once.
const SCAN_RECALLS: usize = 4;
const SCAN_WINDOW: Duration = Duration::from_millis(50);

/// A lease on names only is returned after this time, when the names have expired.
const NAME_IDLE: Duration = Duration::from_secs(2);

/// Above this many leases the oldest are returned, until a quarter of the room is free.
const LEASES_MAX: usize = 1 << 16;

impl SharedMount {
    /// Keeps the mount's leases, and returns them when they are recalled, until the session is over.
    #[border::boxed]
    pub async fn run_leases(self: Arc<Self>) {
        let (replay_wanted, flushing) = (Notify::new(), self.stalls.begin());
        let (atimes_moved, leader) = (Notify::new(), AtomicU64::new(0));
        let error = tokio::select! {
            biased;
            error = self.poll_leases(&replay_wanted, &atimes_moved, &leader) => error,
            error = self.fetch_atimes_when(&atimes_moved, &leader) => error,
            error = self.send_atimes() => error,
            error = self.end_marks() => error,
            error = self.return_idle_leases() => error,
            error = self.replay_when(&replay_wanted) => error,
        };
        if error != SessionError::Closed {
            self.vfs.session_failed(&error);
        }
        // From now on the kernel caches nothing, so each call learns that the session has ended.
        let _ = self.return_all(false).await;
        flushing.finish().await;
    }

    /// Replays the intents of lost mounts whenever the service asks for it. Never returns.
    async fn replay_when(&self, wanted: &Notify) -> SessionError {
        loop {
            wanted.notified().await;
            if let Err(errno) = self.vfs.replay_abandoned().await {
                tracing::warn!(%errno, "cannot replay the synced writes of a lost mount; their files stay blocked");
                sleep(RETRY).await;
            }
        }
    }

    /// Reports this mount's reads. Never returns.
    async fn send_atimes(&self) -> SessionError {
        loop {
            sleep(BEAT).await;
            self.vfs.send_reads().await;
        }
    }

    /// Follows the reads of other mounts whenever the service has some. Each leader numbers them anew. Never returns.
    async fn fetch_atimes_when(&self, moved: &Notify, leader: &AtomicU64) -> SessionError {
        let (mut position, mut numbered_by) = (0, 0);
        loop {
            moved.notified().await;
            let current = leader.load(Ordering::Relaxed);
            if current != numbered_by {
                (position, numbered_by) = (0, current);
            }
            // The poll notices if the session is over.
            let _ = self.vfs.fetch_reads(&mut position).await;
        }
    }

    async fn poll_leases(
        self: &Arc<Self>,
        replay_wanted: &Notify,
        atimes_moved: &Notify,
        last_leader: &AtomicU64,
    ) -> SessionError {
        let (leases, mut returns) = (self.leases(), JoinSet::new());
        let mut after = 0;
        let mut read_by_others = (Instant::now(), 0);
        loop {
            while returns.try_join_next().is_some() {}
            if !leases.is_supported() && !self.vfs.may_take_leases() {
                sleep(RETRY).await;
                continue;
            }
            let sent = Instant::now();
            let mut polled = tokio::select! {
                biased;
                polled = leases.poll(after) => polled,
                () = self.expiry() => Ok(Polled::Reset { leader: last_leader.load(Ordering::Relaxed), had_leases: false }),
            };
            if let Ok(Polled::Recalls(_, recalls)) = &mut polled {
                for (key, wanted) in [(REPLAY_WANTED, replay_wanted), (ATIMES_MOVED, atimes_moved)] {
                    if recalls.extract_if(.., |recall| recall.ino == key).count() > 0 {
                        wanted.notify_one();
                    }
                }
            }
            match polled {
                Ok(Polled::Recalls(_, recalls)) if recalls.is_empty() => sleep_until(sent + POLL_MIN).await,
                Ok(Polled::Recalls(generation, mut recalls)) => {
                    after = recalls.iter().map(|recall| recall.serial).fold(after, u64::max);
                    let of_locks = take_lock_leases(&mut recalls);
                    if !of_locks.is_empty() {
                        let mount = Arc::clone(self);
                        returns.spawn(
                            async move { mount.return_lock_leases(generation, of_locks).await.is_ok() },
                        );
                    }
                    let of_names = recalls.iter().filter(|recall| recall.keeps == Lease::None);
                    of_names.for_each(|recall| self.lifetimes.note_recall(recall.ino));
                    if sent > read_by_others.0 + SCAN_WINDOW {
                        read_by_others = (sent, 0);
                    }
                    read_by_others.1 += usize::from(recalls.iter().any(|recall| recall.keeps == Lease::Read));
                    if read_by_others.1 == SCAN_RECALLS {
                        read_by_others.1 += 1;
                        self.is_scanned.notify_one();
                    }
                    // Recalls of names take longest, so they run separately from the others.
                    let has_names = |recall: &Downgrade| {
                        recall.keeps == Lease::None && self.lifetimes.has_names(recall.ino)
                    };
                    let (slow, quick): (Vec<_>, Vec<_>) = recalls.into_iter().partition(has_names);
                    for recalls in [quick, slow].into_iter().filter(|recalls| !recalls.is_empty()) {
                        let mount = Arc::clone(self);
                        // An error ends the next poll too.
                        returns.spawn(async move { mount.answer_recalls(generation, recalls).await.is_ok() });
                    }
                }
                Ok(Polled::Reset { leader, had_leases }) => {
                    after = 0;
                    last_leader.store(leader, Ordering::Relaxed);
                    match self.rejoin(leader, had_leases).await {
                        Ok(true) => {}
                        Ok(false) => sleep_until(sent + POLL_MIN).await,
                        Err(error) => return error,
                    }
                }
                Ok(Polled::Unsupported) => {
                    leases.set_supported(false);
                    sleep(RETRY).await;
                }
                Err(error) => return error,
            }
        }
    }

    /// Resolves when the leases have run out, because the service did not answer or this process was stopped.
    async fn expiry(&self) {
        while !self.leases().has_expired() {
            sleep(EXPIRY_CHECK).await;
        }
        tracing::warn!("the leases of a shared mount have run out; dropping its caches");
    }

    /// Drops all leases and begins a new generation. Returns whether the service has accepted that.
    async fn rejoin(self: &Arc<Self>, leader: u64, had_leases: bool) -> Result<bool, SessionError> {
        self.leases().set_supported(true);
        let stay_alive = async {
            loop {
                sleep(BEAT).await;
                // A fence must be noticed while the flush is stuck.
                if let Err(error) = self.leases().poll(0).await {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            returned = self.return_all(had_leases) => returned?,
            error = stay_alive => return Err(error),
        }
        self.leases().join(leader, |ino| self.vfs.mark_of(ino)).await
    }

    /// `had_leases`: an earlier engine may have let the kernel cache names and attributes.
    async fn return_all(self: &Arc<Self>, had_leases: bool) -> Result<(), SessionError> {
        self.leases().invalidate();
        let _returning = self.leases().begin_return(vec![WHOLE_VOLUME]);
        self.lower(&[(WHOLE_VOLUME, Lease::None)]).await?;
        if had_leases {
            self.outlast_inherited().await;
        }
        Ok(())
    }

    async fn answer_recalls(
        self: &Arc<Self>,
        generation: u64,
        recalls: Vec<Downgrade>,
    ) -> Result<(), SessionError> {
        let _handovers = join_all(recalls.iter().map(|recall| self.let_turn_end(*recall))).await;
        // Begin returning the leases before sorting the files, so that a clean file stays clean.
        let mut clean = Vec::new();
        let mut dirty = Vec::new();
        for recall in recalls {
            let returning = self.leases().begin_return(vec![recall.ino]);
            let needs_flush = recall.ino == WHOLE_VOLUME || self.vfs.is_dirty(recall.ino);
            if needs_flush { dirty.push(vec![(recall, returning)]) } else { clean.push((recall, returning)) }
        }
        let groups = [clean].into_iter().chain(dirty).filter(|group| !group.is_empty());
        let returns = groups.map(|group| async move {
            let (recalls, _returning): (Vec<_>, Vec<_>) = group.into_iter().unzip();
            self.return_leases(generation, recalls).await
        });
        join_all(returns).await.into_iter().collect()
    }

    async fn return_leases(
        self: &Arc<Self>,
        generation: u64,
        mut returned: Vec<Downgrade>,
    ) -> Result<(), SessionError> {
        let leases = self.leases();
        let _returning = leases.begin_return(returned.iter().map(|one| one.ino).collect());
        for one in &mut returned {
            let is_useless = match one.keeps {
                Lease::Name => !self.lifetimes.has_names(one.ino),
                _ => matches!(leases.consistency(), Consistency::CloseToOpen | Consistency::Uncached),
            };
            if is_useless {
                one.keeps = Lease::None;
            }
        }
        let lowered: Vec<_> = returned.iter().map(|one| (one.ino, one.keeps)).collect();
        self.lower(&lowered).await?;
        leases.release(generation, &returned).await
    }

    /// Frees the locks of closed files, and sends the locks that the mount has granted itself. The kernel caches nothing under these leases.
    async fn return_lock_leases(
        &self,
        generation: u64,
        returned: Vec<Downgrade>,
    ) -> Result<(), SessionError> {
        if returned.is_empty() {
            return Ok(());
        }
        let _returning = self.leases().begin_return(returned.iter().map(|one| one.ino).collect());
        self.settle_closes(returned.iter().map(|one| leased_inode(one.ino))).await;
        let lowered: Vec<_> = returned.iter().map(|one| (one.ino, one.keeps)).collect();
        self.vfs.client().lower_leases(&lowered).await?;
        self.leases().release(generation, &returned).await
    }

    /// Gives up everything that the lowered leases do not cover. Their return must have begun.
    async fn lower(self: &Arc<Self>, lowered: &[(Ino, Lease)]) -> Result<(), SessionError> {
        let inos: Vec<Ino> = lowered.iter().map(|(ino, _)| *ino).collect();
        let lower = async {
            tokio::join!(
                self.store_or_mark(&inos),
                self.recall_clean_pages(lowered),
                self.end_lifetimes(lowered)
            )
            .0?;
            if self.is_over() {
                return Err(SessionError::Fenced);
            }
            self.vfs.client().lower_leases(lowered).await
        };
        self.log_if_slow(lowered, lower).await
    }

    async fn log_if_slow<T>(&self, lowered: &[(Ino, Lease)], work: impl Future<Output = T>) -> T {
        let (mut work, began) = (pin!(work), Instant::now());
        if let Ok(done) = timeout(SLOW, &mut work).await {
            return done;
        }
        let (info, ino) = (self.session().info(), lowered.first().map(|(ino, _)| ino.0));
        let (volume, session, ino) = (info.volume, info.session, ino.filter(|ino| *ino != WHOLE_VOLUME.0));
        tracing::warn!(%volume, %session, ino, "this mount is slow to return a lease");
        let done = work.await;
        tracing::info!(%volume, %session, ino, took = ?began.elapsed(), "the slow return of a lease has ended");
        done
    }

    async fn return_idle_leases(self: &Arc<Self>) -> SessionError {
        loop {
            let write_idle = match timeout(BEAT, self.is_scanned.notified()).await {
                Ok(()) => SCAN_WINDOW,
                Err(_) => WRITE_IDLE,
            };
            self.trim_lifetimes();
            self.turns.trim();
            let (generation, serial) = self.leases().position();
            let idle =
                self.idle_leases(write_idle).into_iter().map(|(ino, keeps)| Downgrade { ino, keeps, serial });
            let mut idle: Vec<_> = idle.collect();
            if let Err(error) = self.return_lock_leases(generation, take_lock_leases(&mut idle)).await {
                return error;
            }
            if !idle.is_empty()
                && let Err(error) = self.return_leases(generation, idle).await
            {
                return error;
            }
        }
    }

    /// The leases to return without a recall, each with the level to keep.
    fn idle_leases(&self, write_idle: Duration) -> Vec<(Ino, Lease)> {
        let mut held = self.leases().list();
        let mut excess = if held.len() > LEASES_MAX { held.len() - LEASES_MAX / 4 * 3 } else { 0 };
        if excess > 0 {
            held.sort_unstable_by_key(|(_, _, idle)| std::cmp::Reverse(*idle));
        }
        let has_pages =
            |ino| self.pages.as_ref().is_some_and(|pages| !pages.leased(ino, Lease::None).is_empty());
        let may_be_stored_to = |ino| self.pages.as_ref().is_some_and(|pages| pages.may_be_stored_to(ino));
        let keeps = |(ino, lease, idle): (Ino, Lease, Duration)| match lease {
            _ if is_lock_lease(ino) => {
                (lease < Lease::Read || idle >= WRITE_IDLE).then_some((ino, Lease::None))
            }
            _ if excess > 0 && ino != WHOLE_VOLUME && !has_pages(ino) => {
                excess -= 1;
                Some((ino, Lease::None))
            }
            Lease::Write if idle >= write_idle && !may_be_stored_to(ino) => Some((ino, Lease::Read)),
            // This lease was taken to check the path of a change. A mount that only reads must not delay other mounts.
            Lease::Read if idle >= WRITE_IDLE && self.leases().consistency() == Consistency::CloseToOpen => {
                Some((ino, Lease::None))
            }
            Lease::Name if idle >= NAME_IDLE => Some((ino, Lease::None)),
            _ => None,
        };
        held.into_iter().filter_map(keeps).collect()
    }
}

/// Takes the lock leases out of a list. They are returned entirely.
fn take_lock_leases(returned: &mut Vec<Downgrade>) -> Vec<Downgrade> {
    let of_locks = returned.extract_if(.., |one| is_lock_lease(one.ino));
    of_locks.map(|one| Downgrade { keeps: Lease::None, ..one }).collect()
}
