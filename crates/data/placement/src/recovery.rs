//! The work that has to search all disks or all extents: salvaging groups that have no complete slot on a working disk, finding
//! moved data after a restore, and removing empty groups. A step can take long, and may be dropped at any time.

mod rehome;
mod removal;
mod restore;
mod salvage;
mod search;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use namespace::{ExtentRow, PlacementQuery, SlotState};
use status::admin::JobState;
use store::DiskId;
use types::{ByteSize, Feature, GroupId, VolumeId};

use crate::cleanup::SweepError;
use crate::driver::{Driver, DriverError};
use crate::presence::Successors;
use crate::records::{Goal, Job};
use crate::relocate::Relocator;
use crate::stats::PlacementStats;
use crate::view::{DiskView, GroupView, View};
use salvage::{Salvage, Salvaged};

/// Extent rows that are read per query.
const LOOK: u32 = 4_096;

/// A group is salvaged after this time if other disks hold some of it. Otherwise its disks get the time of any absent disk.
const SALVAGE_AFTER: Duration = Duration::from_secs(30);

/// A salvage that found too little is repeated after this time, or when other disks work.
const SALVAGE_AGAIN: Duration = Duration::from_secs(600);

pub(crate) struct Recovery {
    driver: Arc<Driver>,
    stats: Arc<PlacementStats>,
    /// The last attempt that left groups stranded: when, which, and with which working disks.
    failed: Option<(Duration, BTreeSet<GroupId>, Vec<DiskId>)>,
    removal: removal::State,
    relocator: Relocator,
    rest: Option<restore::Rest>,
    /// What the last job `restore`, which has this ID, need not search again.
    searched: (u64, search::Searched),
}

impl Recovery {
    pub(crate) fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> Recovery {
        let relocator = Relocator::new(Arc::clone(&driver), Arc::clone(&stats));
        let (removal, searched) = Default::default();
        Recovery { driver, stats, failed: None, removal, relocator, rest: None, searched }
    }

    /// Does what is due. One part that fails does not hold up the others.
    pub(crate) async fn step(&mut self) -> Result<(), SweepError> {
        // A backup of one machine may be from before its first job, which has raised the level and moved data.
        let has_homeless = self.driver.hints().has_homeless;
        if has_homeless && !self.driver.presence().is_cluster() {
            self.driver.require(Feature::Jobs).await?;
        }
        if !self.driver.has(Feature::Jobs) {
            return Ok(());
        }
        self.start_restore().await?;
        self.rehome_late_extents().await?;
        let (view, jobs) = (self.driver.view(), self.driver.active_jobs());
        let has_work = view.groups.iter().any(|group| group.is_closed || view.is_stranded(group));
        if !view.is_settled || (jobs.is_empty() && !has_work) {
            return Ok(());
        }
        drop(view);
        let mut outcome = Ok(());
        for job in jobs.iter().filter(|job| job.is_running()) {
            let done = match job.goal {
                Goal::Restore => self.restore(job).await,
                Goal::Fail { disk, accept_data_loss } => {
                    self.fail(job, DiskId(disk.into_bytes()), accept_data_loss).await
                }
                _ => continue,
            };
            if let Err(error) = &done {
                self.driver.note_obstacle(job.id(), error.as_obstacle()).await?;
            }
            outcome = outcome.and(done);
        }
        outcome.and(self.salvage_stranded().await).and(self.remove_empty_groups().await)
    }

    /// Gives a group to the extents that were committed after the removal of theirs. The cleanup reports again those that fail.
    async fn rehome_late_extents(&self) -> Result<(), DriverError> {
        let late = std::mem::take(&mut self.driver.hints().late_extents);
        for stray in late {
            rehome::rehome(&self.driver, &self.relocator, stray, &mut rehome::Unplaced::default()).await?;
        }
        Ok(())
    }

    fn salvage(&self) -> Salvage<'_> {
        Salvage { driver: &self.driver, stats: &self.stats }
    }

    /// Retires a disk that holds the last complete slot of some groups.
    async fn fail(&self, job: &Job, disk: DiskId, accept_data_loss: bool) -> Result<(), SweepError> {
        let view = self.driver.view();
        let is_last = |group: &&GroupView| {
            view.find_disk(disk).is_some_and(|disk| group.complete_besides(disk) < group.needed.into())
        };
        let groups: BTreeSet<GroupId> = view.groups.iter().filter(is_last).map(|group| group.id).collect();
        let accepts = || accept_data_loss && self.driver.running_job(job.id()).is_some();
        let Salvaged { missing, missing_bytes, without_target, .. } =
            self.salvage().run(&groups, None, &accepts).await?;
        let loss = format!("{missing} extents ({})", ByteSize(missing_bytes));
        if missing > 0 && !accept_data_loss {
            let why = format!(
                "disk {disk} holds the only complete copy of some data: {loss} are on no other available disk. Bring the disk \
                 back, or list the files with `holdfast fsck` and give them up with `holdfast disk fail --accept-data-loss`"
            );
            return Ok(self.driver.end_job(job.id(), JobState::Failed, Some(why)).await?);
        }
        if without_target > 0 {
            let why = format!(
                "disk {disk} holds the only complete copy of some groups, and no other disk can take them; add a disk"
            );
            return Ok(self.driver.end_job(job.id(), JobState::Failed, Some(why)).await?);
        }
        if let Some(why) = self.driver.fail_objection(disk, &groups).filter(|_| !accept_data_loss) {
            return Ok(self.driver.end_job(job.id(), JobState::Failed, Some(why)).await?);
        }
        if self.driver.running_job(job.id()).is_none() {
            return Ok(());
        }
        match self.driver.retire(disk).await {
            // A group has changed during the search, which is repeated.
            Err(DriverError::LastCopy(_)) => return Ok(()),
            Err(DriverError::NoDisk(_)) => {}
            retired => retired?,
        }
        let result = match missing {
            0 if groups.iter().any(|id| self.driver.group(*id).is_some_and(|group| group.copies_held() == 0)) => {
                "the disk is retired, but some files still lack shards on other unavailable disks; `holdfast fsck` lists them".to_owned()
            }
            0 => "the disk is retired".to_owned(),
            _ if self.driver.is_data_sought() => format!(
                "the disk is retired, and {loss} were not found, but the job `restore` may still find them; \
                 `holdfast fsck` lists the files"
            ),
            _ => format!("the disk is retired, and {loss} are lost; `holdfast fsck` lists the files"),
        };
        Ok(self.driver.end_job(job.id(), JobState::Done, Some(result)).await?)
    }

    /// Salvages the stranded groups of which nothing would be lost.
    async fn salvage_stranded(&mut self) -> Result<(), SweepError> {
        let view = self.driver.view();
        let due = view.groups.iter().filter(|group| view.is_cluster && is_due(&view, group));
        let groups: BTreeSet<GroupId> = due.map(|group| group.id).collect();
        let working: Vec<DiskId> = view.disks.iter().filter(|disk| disk.works).map(|disk| disk.id).collect();
        let now = self.driver.elapsed();
        let was_tried = self.failed.as_ref().is_some_and(|(at, tried, disks)| {
            now < *at + SALVAGE_AGAIN
                && groups.is_subset(tried)
                && working.iter().all(|disk| disks.contains(disk))
        });
        if groups.is_empty() || was_tried {
            return Ok(());
        }
        let salvaged = self.salvage().run(&groups, None, &|| false).await?;
        self.failed = (salvaged.missing > 0 || salvaged.without_target > 0)
            .then(|| (self.driver.elapsed(), groups, working));
        Ok(())
    }
}

/// Whether a group has been stranded for long enough.
fn is_due(view: &View, group: &GroupView) -> bool {
    if !view.is_stranded(group) {
        return false;
    }
    let holds = |disk: &&DiskView| disk.works && disk.bytes_of(group.id).is_some_and(|bytes| bytes > 0);
    let is_held_elsewhere = view.disks.iter().filter(holds).count() >= group.needed.into();
    let is_lost = |disk: &DiskView| {
        !disk.is_failing()
            && (disk.successors == Successors::Any || (is_held_elsewhere && disk.absent_for >= SALVAGE_AFTER))
    };
    let complete = group.slots.iter().filter(|slot| slot.state == SlotState::In);
    complete.filter(|slot| !is_lost(&view.disks[slot.disk])).count() < group.needed.into()
}

/// The most volumes that are listed at once. Each listing asks every metadata partition.
const VOLUMES_PER_PAGE: u32 = 256;

/// Visits the live extents of all volumes that lie in one of `groups`, a page at a time.
async fn each_extent_in<F: Future<Output = Result<(), SweepError>>>(
    driver: &Driver,
    groups: &BTreeSet<GroupId>,
    mut visit: impl FnMut(Vec<ExtentRow>) -> F,
) -> Result<(), SweepError> {
    // Callers treat data that is not found as lost, so this must fail if a metadata partition cannot answer.
    let (mut last, mut page) = (VolumeId(0), Vec::new().into_iter());
    loop {
        if page.as_slice().is_empty() {
            page = driver.volumes_after(last, VOLUMES_PER_PAGE).await?.into_iter();
        }
        let Some(volume) = page.next() else { break };
        last = volume.id;
        let mut after = None;
        loop {
            let query = PlacementQuery::Extents { volume: volume.id, after, look: LOOK };
            let (mut rows, next) = driver.ask(query).await?.into_extents().map_err(DriverError::from)?;
            rows.retain(|row| groups.contains(&row.group));
            visit(rows).await?;
            // The rows are read on this thread.
            tokio::task::yield_now().await;
            after = next;
            if after.is_none() {
                break;
            }
        }
    }
    Ok(())
}
