//! The job that finds the data that has moved since a restored backup was taken.
//!
//! It repeats its search until nothing that it found lacks a place, and no disk that could hold unreadable data is left out. It
//! cannot know of a disk that was added after the backup and is offline. The cleanup finds that disk's data when it arrives.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use namespace::ExtentRow;
use status::admin::JobState;
use status::text::count;
use store::DiskId;
use types::{ByteSize, Feature};

use super::rehome::fragments_at_home;
use super::salvage::Salvage;
use super::search::{Restoring, Search, Searched};
use super::{Recovery, each_extent_in};
use crate::check::is_search_unfinished;
use crate::cleanup::SweepError;
use crate::driver::{BY_CLUSTER, Driver, DriverError, Progress};
use crate::records::{Goal, Job, RESTORE, RESTORE_COMPLETE};
use crate::view::{DiskView, GroupView, View};

/// A search that has gained nothing is repeated after this time, plus this many times as long as it took.
const REST: Duration = Duration::from_secs(5);
const REST_FACTOR: u32 = 3;

/// After a job has finished, no new one starts for this long, unless the set of working disks changes.
const AFTER_DONE: Duration = Duration::from_secs(3_600);

/// No job follows a canceled one for this many seconds.
const AFTER_CANCEL: u64 = 86_400;

/// The pause before the next search. It applies only while the same disks work.
pub(super) struct Rest {
    until: Duration,
    working: Vec<DiskId>,
}

fn working(view: &View) -> Vec<DiskId> {
    view.disks.iter().filter(|disk| disk.works).map(|disk| disk.id).collect()
}

impl Driver {
    /// Whether the job `restore` is running or paused.
    pub(crate) fn is_restoring(&self) -> bool {
        self.records().active_jobs().any(|job| job.goal == Goal::Restore)
    }

    /// Whether any disk may have the last copy of some data, whatever the slots say. A restore brings back extents that were
    /// deleted or moved since the backup, and only the search can tell where they are.
    pub(crate) fn is_data_sought(&self) -> bool {
        self.has(Feature::Jobs) && is_search_unfinished(self)
    }

    /// The ID of the last job `restore`, if it was canceled while data is still sought. Unlike other jobs, it can be resumed.
    pub(crate) fn canceled_search(&self) -> Option<u64> {
        let last = self.records().jobs.values().rfind(|job| job.goal == Goal::Restore).cloned()?;
        (last.report.state == JobState::Canceled && self.is_data_sought()).then(|| last.id())
    }

    /// What the administrator can do about an unfinished search.
    pub(crate) fn search_advice(&self) -> String {
        match self.canceled_search() {
            Some(id) => format!("it was canceled, and `holdfast job resume {id}` continues it"),
            None => "see `holdfast job list`".to_owned(),
        }
    }
}

impl Recovery {
    /// Starts the job after a restore, and again if its work is unfinished.
    pub(super) async fn start_restore(&mut self) -> Result<(), DriverError> {
        let restored = self.driver.state().restored;
        if self.driver.record(RESTORE).unwrap_or(0) == restored {
            return if restored == 0 { Ok(()) } else { self.restart_restore(restored).await };
        }
        let _changing = self.driver.lock_changes().await;
        let is_search = |job: &Job| matches!(job.goal, Goal::Restore | Goal::Fail { .. });
        for job in self.driver.active_jobs().into_iter().filter(is_search) {
            let why = Some("the metadata was restored from a backup".into());
            self.driver.set_job_state(job, JobState::Canceled, BY_CLUSTER, why).await?;
        }
        self.driver.start_job(Goal::Restore, String::new(), 0, (BY_CLUSTER, "started".into())).await?;
        self.driver.put_record(RESTORE, &restored).await
    }

    async fn restart_restore(&mut self, restored: u32) -> Result<(), DriverError> {
        let last = self
            .driver
            .records()
            .jobs
            .values()
            .rfind(|job| job.goal == Goal::Restore)
            .map(|job| (job.report.state, job.report.history.last().map_or(0, |event| event.at)));
        let has_homeless = self.driver.hints().has_homeless;
        let reason = match last {
            Some((state, _)) if state.is_active() => return Ok(()),
            Some((JobState::Canceled, at)) if self.driver.wall().abs_diff(at) < AFTER_CANCEL => return Ok(()),
            Some((JobState::Canceled, _)) if self.driver.record(RESTORE_COMPLETE) != Some(restored) => {
                "the last search was canceled"
            }
            _ if has_homeless && !self.is_resting(&self.driver.view()) => "more data was found",
            _ => return Ok(()),
        };
        self.rest = None;
        let _changing = self.driver.lock_changes().await;
        self.driver
            .start_job(Goal::Restore, String::new(), 0, (BY_CLUSTER, format!("started: {reason}")))
            .await?;
        self.driver.delete_record(RESTORE_COMPLETE).await
    }

    fn is_resting(&self, view: &View) -> bool {
        self.rest
            .as_ref()
            .is_some_and(|rest| self.driver.elapsed() < rest.until && rest.working == working(view))
    }

    /// Searches what is left of all disks, and makes the data that has moved readable again.
    pub(super) async fn restore(&mut self, job: &Job) -> Result<(), SweepError> {
        let (view, began) = (self.driver.view(), self.driver.elapsed());
        if !view.disks.iter().any(|disk| disk.works) && !view.groups.is_empty() {
            return Ok(self.driver.note_obstacle(job.id(), "no disk has reported yet".into()).await?);
        }
        if self.is_resting(&view) {
            return Ok(());
        }
        let stranded =
            view.groups.iter().filter(|group| view.is_stranded(group)).map(|group| group.id).collect();
        let before = self.stats.counts().recovered_bytes;
        if self.searched.0 != job.id() {
            self.searched = (job.id(), Searched::default());
        }
        let restoring = Restoring { relocator: &self.relocator, searched: &mut self.searched.1 };
        let salvage = Salvage { driver: &self.driver, stats: &self.stats };
        let search = salvage.run(&stranded, Some(restoring), &|| false).await?.search;
        let found = self.stats.counts().recovered_bytes - before;
        let now = self.driver.view();
        // An erasure code gets one slot back in each round, and is readable only with enough of them.
        let is_regaining = now.groups.iter().any(|group: &GroupView| {
            let before = view.find_group(group.id).map(|before| view.sources(before).count());
            now.is_stranded(group) && before.is_some_and(|before| before < now.sources(group).count())
        });
        let waits_for = self.obstacle(&now, &search).await?;
        let is_done = waits_for.is_none() && !is_regaining;
        let (done, remaining) = (job.report.done_bytes + found, search.unplaced.cramped);
        self.driver.note_progress(job.id(), Progress { done, remaining, cursor: None, waits_for }).await?;
        let ended = self.driver.elapsed();
        let rest = match is_done {
            true if self.driver.running_job(job.id()).is_none() => return Ok(()),
            true => {
                self.driver.put_record(RESTORE_COMPLETE, &self.driver.state().restored).await?;
                self.driver.hints().has_homeless = false;
                self.driver.end_job(job.id(), JobState::Done, Some(result(&now, &search))).await?;
                AFTER_DONE
            }
            false if found > 0 || is_regaining => Duration::ZERO,
            false => REST + ended.saturating_sub(began) * REST_FACTOR,
        };
        self.rest = Some(Rest { until: ended + rest, working: working(&view) });
        Ok(())
    }

    /// Why another search may bring back more data.
    async fn obstacle(&self, view: &View, search: &Search) -> Result<Option<String>, SweepError> {
        if search.unplaced.cramped > 0 {
            return Ok(Some(format!(
                "no space for about {} of data that was found on the disks; add disks, or delete files that you do not \
                 need, but none that `holdfast fsck` lists",
                ByteSize(search.unplaced.cramped)
            )));
        }
        if search.unplaced.deferred > 0 {
            return Ok(Some("some of the data that was found could not be stored yet; retrying".into()));
        }
        // A disk counts even if others have taken over its slots: they were rebuilt without the data that has moved.
        let awaited: Vec<&DiskView> = left_out(view, search).collect();
        if let Some(disk) = awaited.iter().find(|disk| disk.works) {
            return Ok(Some(format!("disk {} has not been searched yet", disk.id)));
        }
        let Some(disk) = awaited.first() else { return Ok(None) };
        let unreadable = count_unreadable(&self.driver, view).await?;
        Ok((unreadable > 0).then(|| {
            format!(
                "disk {0} is unavailable and may hold {1} that no other disk has; bring it back, or give it up with \
                 `holdfast disk fail {0} --accept-data-loss`",
                disk.id,
                count(unreadable, "extent")
            )
        }))
    }
}

/// The known disks that were not searched, or could not take the copies that they lack.
fn left_out<'a>(view: &'a View, search: &'a Search) -> impl Iterator<Item = &'a DiskView> {
    view.disks.iter().filter(|disk| !(disk.is_retired || disk.works && search.disks.contains(&disk.id)))
}

/// What a job that is done has searched.
fn result(view: &View, search: &Search) -> String {
    let skipped = match left_out(view, search).filter(|disk| !search.disks.contains(&disk.id)).count() {
        0 => String::new(),
        disks => format!(" and skipped {}", count(disks as u64, "unavailable disk")),
    };
    format!(
        "searched {}{skipped}; `holdfast fsck` lists the files and snapshots that lack data; delete none of them until \
         every disk that was added after the backup is online",
        count(search.disks.len() as u64, "disk")
    )
}

/// The live extents that neither the working disks nor the bucket can serve.
async fn count_unreadable(driver: &Driver, view: &View) -> Result<u64, SweepError> {
    let groups: BTreeSet<_> = view.groups.iter().map(|group| group.id).collect();
    let unreadable = &AtomicU64::new(0);
    each_extent_in(driver, &groups, |mut rows| async move {
        rows.retain(|row| row.blob.is_none());
        rows.sort_by_key(|row| row.group);
        let pages: Vec<&[ExtentRow]> = rows.chunk_by(|a, b| a.group == b.group).collect();
        for rows in pages {
            let Some(group) = view.find_group(rows[0].group) else { continue };
            let fragments = fragments_at_home(view, group, rows).await;
            let lacking = fragments.into_iter().filter(|fragments| *fragments < group.needed.into());
            unreadable.fetch_add(lacking.count() as u64, Ordering::Relaxed);
        }
        Ok(())
    })
    .await?;
    Ok(unreadable.load(Ordering::Relaxed))
}
