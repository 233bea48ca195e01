//! Waiting for free space: a call that gets ENOSPC or EDQUOT waits while the space of removed files is being reclaimed, as a rule for a
//! second or two.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use types::Errno;
use vfs::{Ctx, Flight, Op, Outcome};

use crate::mount::SharedMount;

/// How often a call checks for free space, and the interval.
const WAITS: u32 = 25;
const WAIT: Duration = Duration::from_millis(100);

/// How often it checks while the volume is full and has removed files that are not reclaimed yet: for a minute.
const WAITS_FOR_RECLAIM: u32 = 600;

/// How many more checks for free space are worthwhile because this mount has removed something. Inodes without data
/// count too, although no counter of the volume shows them until they are reclaimed.
#[derive(Default)]
pub(crate) struct Removed(AtomicU32);

impl Removed {
    pub(crate) fn note(&self) {
        self.0.store(WAITS, Ordering::Relaxed);
    }

    fn may_come(&self) -> bool {
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}

impl SharedMount {
    /// Whether the space of removed files is still being reclaimed, or not yet reported. If so, it waits briefly before returning.
    async fn wait_for_reclaim(&self, tries: u32) -> Result<bool, Errno> {
        let given_up = self.give_up_forgotten().await?;
        let volume = self.vfs.volume_info().await?;
        // Dead data may have counted toward a limit a moment ago. From then on it only takes space on the disks.
        let comes = given_up > 0
            || volume.leaving > 0
            || volume.dead > 0 && (tries == 0 || self.vfs.are_disks_short())
            || self.removed.may_come()
            || self.bytes_being_released().await? > 0
            || self.vfs.are_disks_short() && self.vfs.awaits_report(tries);
        if comes {
            self.clock.sleep(WAIT).await;
        }
        Ok(comes)
    }

    /// Whether to retry an operation that has failed `tries` times. If so, it waits briefly before returning.
    pub(crate) async fn should_retry(&self, ctx: Ctx, error: Errno, tries: u32) -> Result<bool, Errno> {
        if !matches!(error, Errno::ENOSPC | Errno::EDQUOT) || self.is_over() {
            return Ok(false);
        }
        // Other users may delete files all the time, which frees nothing of a quota.
        let may_be_slow = error == Errno::ENOSPC && tries < WAITS_FOR_RECLAIM;
        if tries >= WAITS && !(may_be_slow && self.vfs.volume_info().await?.leaving > 0) {
            return Ok(false);
        }
        // Drops the record of the refusal.
        self.vfs.answered(ctx.unique);
        Box::pin(self.wait_for_reclaim(tries)).await
    }

    /// As [`SharedMount::run`], for an operation that may need space or quota, and gives the kernel no
    /// reference. It may wait for a stalled file, so it must not hold up the release of orphans.
    pub(crate) async fn run_with_room(&self, op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        self.retry_for_room(op, ctx, || ()).await.map(|(outcome, ())| outcome)
    }

    /// Like [`SharedMount::run_with_room`], for an operation whose reply gives the kernel a reference. Returns the
    /// in-flight guard of the successful attempt. No guard is held while waiting, because reclaim waits for all such
    /// guards.
    pub(crate) async fn enter_with_room(&self, op: Op, ctx: Ctx) -> Result<(Outcome, Flight), Errno> {
        self.retry_for_room(op, ctx, || self.entering.begin()).await
    }

    async fn retry_for_room<G>(
        &self,
        op: Op,
        ctx: Ctx,
        guard: impl Fn() -> G,
    ) -> Result<(Outcome, G), Errno> {
        let mut tries = 0;
        loop {
            let entry = guard();
            let error = match self.run(op.clone(), ctx).await {
                Ok(outcome) => return Ok((outcome, entry)),
                Err(error) => error,
            };
            drop(entry);
            if !self.should_retry(ctx, error, tries).await? {
                return Err(error);
            }
            tries += 1;
        }
    }
}
