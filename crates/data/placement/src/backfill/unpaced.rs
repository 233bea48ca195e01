//! Fills without pauses: each disk takes its next step as soon as its last one has ended, whatever the other disks do.
//!
//! The disks protect applications, by serving copies as background I/O. Agents do that from feature level 2 on.

use std::time::Duration;

use types::Feature;

use super::flow::Flow;
use super::{Backfill, BackfillError, BackfillStep, Ended, Task};
use crate::background::Pace;
use crate::view::View;

/// Clients count as active for this long after their last I/O in this process.
const RECENT: Duration = Duration::from_secs(1);

impl Backfill {
    /// Whether to call [`Backfill::advance`] instead of [`Backfill::step`]. Feature levels only rise.
    pub(crate) fn is_unpaced(&self) -> bool {
        self.driver.has(Feature::IoClasses)
    }

    /// Starts a step on each idle disk that lacks copies, and returns when some step has ended, or it is time to look for new
    /// work. The other steps continue meanwhile. Fails only if the caller should back off.
    pub(crate) async fn advance(&mut self, pace: &Pace) -> Result<BackfillStep, BackfillError> {
        self.start_steps(pace.after_failure);
        if self.running.is_empty() {
            return Ok(BackfillStep::Nothing);
        }
        let mut ended = Vec::new();
        self.collect(&mut ended, 1, pace.watch_every).await;
        // Planning reads all groups, so disks that end at nearly the same time share it.
        self.collect(&mut ended, usize::MAX, pace.between_steps).await;
        match self.settle(ended).await {
            Err(error) if self.running.is_empty() || matches!(error, BackfillError::Driver(_)) => Err(error),
            // A failed slot has its own backoff, so the caller need not pause.
            Ok(BackfillStep::Nothing) | Err(_) => Ok(BackfillStep::More),
            step => step,
        }
    }

    /// Waits until no copy is in flight.
    pub(crate) async fn stop(mut self) {
        while self.running.join_next().await.is_some() {}
    }

    fn start_steps(&mut self, retry_after: Duration) {
        let (view, now) = (self.driver.view(), self.driver.elapsed());
        let served = self.driver.served();
        if std::mem::replace(&mut self.served, served) != served {
            self.clients_until = now + RECENT;
        }
        let has_clients = now < self.clients_until || self.driver.has_served_elsewhere();
        let mut tasks = self.runnable(&view);
        tasks.retain(|task| self.failed.get(&task.key).is_none_or(|failed| now >= failed.at + retry_after));
        for task in self.choose(&view, tasks) {
            let flow =
                if has_clients && !is_urgent(&view, &task) { Flow::BESIDE_CLIENTS } else { Flow::FULL };
            self.sources.insert(task.key.1, view.sources(task.group).map(|disk| disk.id).collect());
            let step = self.step_of(&view, &task, flow);
            self.running.spawn(step);
        }
    }

    /// Waits until `count` steps have ended, none is running, or `patience` has passed.
    async fn collect(&mut self, ended: &mut Vec<Ended>, count: usize, patience: Duration) {
        let driver = &self.driver;
        let mut timeout = std::pin::pin!(async {
            // A simulated clock's sleep never yields, so yield here to let the steps run.
            tokio::task::yield_now().await;
            driver.sleep(patience).await;
        });
        while ended.len() < count {
            let joined = tokio::select! {
                biased;
                // Both are cancel safe: a step stays in the set until it is returned.
                joined = self.running.join_next() => joined,
                () = &mut timeout => None,
            };
            let step = match joined {
                Some(Ok(step)) => step,
                Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // Only a runtime that is shutting down cancels a step.
                Some(Err(_)) | None => return,
            };
            self.sources.remove(&step.key.1);
            ended.push(step);
        }
    }
}

/// Whether the next loss would lose data.
fn is_urgent(view: &View, task: &Task<'_>) -> bool {
    task.moves.is_none() && view.copies_held(task.group) <= 1
}
