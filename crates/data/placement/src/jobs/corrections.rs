//! Starts placement jobs that nobody has asked for: for volumes that have followed their mounts, for clones in a faster class, and
//! for misplaced data.
//!
//! The sweep and the monitor report samples of misplaced extents. A job starts only if such an extent could be moved now with some
//! room to spare, so a class or a node that stays full starts none.

use namespace::ExtentRow;
use status::admin::{JobReport, JobState};
use status::text::span;
use types::{VolumeId, VolumeLocality};

use super::Jobs;
use super::placement::{better_group, explain};
use crate::destinations::Destinations;
use crate::driver::{BY_CLUSTER, Driver, DriverError};
use crate::extent_policy::{ExtentPolicies, Misplaced};
use crate::records::{Goal, Job};
use crate::view::View;

/// The cluster starts no placement job while this many are running.
const RUNNING_MAX: usize = 8;

/// The samples that one step examines.
const SAMPLES_PER_STEP: usize = 64;

/// The percentage of a disk that must be free beyond what a job leaves free. Otherwise each deleted file would start a job.
const MARGIN_PERCENT: u64 = 5;

/// Seconds without a correction after the volume's last job was canceled.
const AFTER_CANCEL: u64 = 86_400;

/// Seconds without a correction after so many in a row have failed to move anything. A node that reboots is enough to fail one.
const AFTER_FAILURES: [u64; 4] = [60, 300, 900, 3_600];

impl Driver {
    /// Whether the cluster may start one more placement job by itself.
    pub(crate) fn may_start_placement(&self) -> bool {
        let is_placing = |job: &&Job| job.is_running() && matches!(job.goal, Goal::Placement { .. });
        self.records().active_jobs().filter(is_placing).count() < RUNNING_MAX
    }
}

impl Jobs {
    pub(super) async fn start_placements(&mut self, view: &View) -> Result<(), DriverError> {
        while self.driver.may_start_placement()
            && let Some(volume) = self.placement.followers.first().copied()
        {
            self.start_for(volume, "the volume has followed its mount to another node").await?;
            self.placement.followers.remove(&volume);
        }
        while self.driver.may_start_placement() {
            let Some(clone) = self.driver.hints().unlabeled_clones.pop_first() else { break };
            match self.pause_after_last_job(clone) {
                Some(obstacle) => _ = self.driver.hints().obstacles.insert(clone, obstacle),
                None => self.start_for(clone, "the data that it shares is in a slower class").await?,
            }
        }
        if self.placement.samples.is_empty() {
            self.placement.samples = std::mem::take(&mut self.driver.hints().misplaced);
            let with_obstacles = Vec::from_iter(self.driver.hints().obstacles.keys().copied());
            for volume in with_obstacles {
                if !self.driver.schemes().volumes.contains_key(&volume) {
                    self.driver.hints().obstacles.remove(&volume);
                }
            }
        }
        for _ in 0..SAMPLES_PER_STEP {
            if self.placement.samples.is_empty() || !self.driver.may_start_placement() {
                break;
            }
            if let Some((_, row)) = self.placement.samples.pop_first()
                && self.needs_job(view, &row).await?
            {
                self.start_for(row.id.volume, "some data is not where its policy wants it").await?;
            }
        }
        Ok(())
    }

    /// Whether a job should start because of this extent. If there is no room for it, that is noted for the volume's status.
    async fn needs_job(&self, view: &View, sample: &ExtentRow) -> Result<bool, DriverError> {
        let (driver, volume) = (&self.driver, sample.id.volume);
        let is_busy = driver.records().active_jobs().any(|job| job.goal.moved_volume() == Some(volume));
        if is_busy || !driver.service().is_reachable(volume) {
            return Ok(false);
        }
        // A job may have moved it since it was reported.
        let rows = crate::copies::live_rows(driver.service(), [sample.id].into_iter()).await?;
        let Some(row) = rows.get(&sample.id) else { return Ok(false) };
        let Some(from) = view.find_group(row.group).filter(|from| !view.is_stranded(from)) else {
            return Ok(false);
        };
        let policy = ExtentPolicies::new(driver).of(row);
        let Some(why) = policy.misplaced(from.redundancy(), &from.place) else { return Ok(false) };
        // Mounts on several nodes write to their own, and so does a single one that the volume has yet to follow.
        let is_mounted_at_home = self.follow.mounted.get(&volume).map(String::as_str) == policy.home();
        if why == Misplaced::Home && policy.locality == VolumeLocality::Preferred && !is_mounted_at_home {
            driver.hints().obstacles.remove(&volume);
            return Ok(false);
        }
        let to = better_group(
            view,
            &mut Destinations::new(view),
            (row, from),
            (&policy, Some(why)),
            MARGIN_PERCENT,
        );
        let obstacle =
            if to.is_some() { self.pause_after_last_job(volume) } else { Some(explain(&policy, Some(why))) };
        let Some(obstacle) = obstacle else { return Ok(true) };
        driver.hints().obstacles.insert(volume, obstacle);
        Ok(false)
    }

    /// Why the volume's last placement job holds back another one, if it does.
    fn pause_after_last_job(&self, volume: VolumeId) -> Option<String> {
        let (wall, records) = (self.driver.wall(), self.driver.records());
        let is_own = |job: &&Job| matches!(job.goal, Goal::Placement { volume: id, .. } if id == volume.0);
        let own = records.jobs.values().rev().filter(is_own).map(|job| &job.report);
        let last = own.clone().next()?;
        let (pause, what) = match last.state {
            JobState::Canceled => (AFTER_CANCEL, "was canceled"),
            _ => (pause_after_failures(own)?, "could not move it"),
        };
        let is_paused = wall.abs_diff(last.history.last()?.at) < pause;
        is_paused.then(|| format!("job {} {what}; another one starts {} later", last.id, span(pause)))
    }

    /// Starts a job, unless the volume is gone. One that is active already notices a change of the options by itself.
    async fn start_for(&self, volume: VolumeId, reason: &str) -> Result<(), DriverError> {
        let Some(info) = self.driver.volume_with_data(volume).await? else { return Ok(()) };
        let _changing = self.driver.lock_changes().await;
        let is_own = |job: &Job| matches!(job.goal, Goal::Placement { volume: id, .. } if id == volume.0);
        if !self.driver.records().active_jobs().any(is_own) {
            let (name, started) =
                (String::from_utf8_lossy(&info.name), (BY_CLUSTER, format!("started: {reason}")));
            self.driver.start_placement((volume, &name), false, info.used, started).await?;
        }
        Ok(())
    }
}

/// The seconds to wait if the last of a volume's jobs, which come newest first, are corrections that failed to move anything.
fn pause_after_failures<'a>(jobs: impl Iterator<Item = &'a JobReport>) -> Option<u64> {
    let is_fruitless = |job: &&JobReport| {
        let is_correction = job.history.first().is_some_and(|first| first.by == BY_CLUSTER);
        is_correction && job.done_bytes == 0 && job.state == JobState::Failed
    };
    AFTER_FAILURES.into_iter().zip(jobs.take_while(is_fruitless)).last().map(|(pause, _)| pause)
}

#[cfg(test)]
mod tests {
    use status::admin::{JobEvent, JobKind};

    use super::{BY_CLUSTER, JobReport, JobState, pause_after_failures};

    fn failed(by: &str, done_bytes: u64) -> JobReport {
        JobReport {
            id: 1,
            kind: JobKind::Placement,
            target: "home".into(),
            state: JobState::Failed,
            done_bytes,
            total_bytes: 9,
            remaining_seconds: None,
            message: None,
            history: vec![JobEvent { at: 0, by: by.into(), action: "started".into() }],
        }
    }

    #[test]
    fn the_pause_grows_with_the_corrections_in_a_row_that_moved_nothing() {
        let (fruitless, partial, manual) = (failed(BY_CLUSTER, 0), failed(BY_CLUSTER, 5), failed("root", 0));
        let pause = |jobs: &[&JobReport]| pause_after_failures(jobs.iter().copied());
        assert_eq!(pause(&[&fruitless, &partial, &fruitless]), Some(60));
        assert_eq!(pause(&[&fruitless; 2]), Some(300));
        assert_eq!(pause(&[&fruitless; 9]), Some(3_600));
        assert_eq!([pause(&[&partial, &fruitless]), pause(&[&manual])], [None; 2]);
    }
}
