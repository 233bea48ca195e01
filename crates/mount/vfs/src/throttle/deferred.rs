//! The cost of write-back that has passed for the release of a locked file.
//!
//! That can be all dirty pages of a mount, again and again, so a bounded debt would lift the limit. An unbounded one would stop every
//! program. The cost is therefore paid afterward, from one place in the queues, and only a sync of the same file waits for it. That
//! sync would have waited as long for the write-back itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::Ino;
use types::limits::LimitKind;

use super::waivers::Holds;
use super::{State, Throttle};

/// The most that is deferred, in seconds of the limit. A program that never syncs would otherwise add to it without end.
const DEFERRED_MAX: u64 = 600;

/// The most that is paid in one turn, in the order of [`LimitKind::ALL`].
const STEP: [u64; 3] = [64 << 10, 1, 1];

/// Costs that are not paid yet, in the order of [`LimitKind::ALL`].
#[derive(Default)]
pub(super) struct Deferred {
    files: BTreeMap<Ino, [u64; 3]>,
    total: [u64; 3],
    /// A task is paying them.
    has_payer: bool,
}

impl Deferred {
    pub(super) fn has(&self, file: Ino) -> bool {
        self.files.contains_key(&file)
    }
}

impl State {
    /// Charges a request that must not wait.
    pub(super) fn force(&mut self, holds: Holds, cost: [u64; 3]) {
        for kind in LimitKind::ALL {
            let at = kind as usize;
            match (holds, self.buckets[at].limit()) {
                (Holds::WriteBack(file), Some(limit)) if self.waivers.is_for_release() => {
                    let room = limit.saturating_mul(DEFERRED_MAX).saturating_sub(self.deferred.total[at]);
                    let cost = cost[at].min(room);
                    if cost > 0 {
                        self.deferred.files.entry(file).or_default()[at] += cost;
                        self.deferred.total[at] += cost;
                    }
                }
                _ => self.buckets[at].force(cost[at]),
            }
        }
    }

    /// Removes the next part of the cost of this file, or of any.
    fn next_deferred(&mut self, file: Option<Ino>) -> Option<[u64; 3]> {
        let Deferred { files, total, .. } = &mut self.deferred;
        let file = file.or_else(|| files.keys().next().copied())?;
        let owed = files.get_mut(&file)?;
        let step = LimitKind::ALL.map(|kind| {
            let at = kind as usize;
            let step = if self.buckets[at].limit().is_some() { owed[at].min(STEP[at]) } else { owed[at] };
            owed[at] -= step;
            total[at] -= step;
            step
        });
        if *owed == [0; 3] {
            files.remove(&file);
        }
        Some(step)
    }
}

impl Throttle {
    /// Pays the next part of the deferred cost of this file, or of any. Returns whether there was one.
    pub(super) async fn pay_deferred(&self, file: Option<Ino>) -> bool {
        let Some(step) = self.state().next_deferred(file) else { return false };
        for (kind, cost) in LimitKind::ALL.into_iter().zip(step) {
            if cost > 0 {
                self.take(kind, cost).await;
            }
        }
        true
    }

    /// Starts a task that pays all deferred costs, unless there is one. It ends with the mount.
    pub(super) fn start_payer(self: &Arc<Self>) {
        {
            let deferred = &mut self.state().deferred;
            if deferred.files.is_empty() || std::mem::replace(&mut deferred.has_payer, true) {
                return;
            }
        }
        let throttle = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(throttle) = throttle.upgrade() {
                if !throttle.pay_deferred(None).await {
                    throttle.state().deferred.has_payer = false;
                    return;
                }
            }
        });
    }
}
