//! Requests to drain, remove and fail disks.

use std::collections::BTreeSet;

use namespace::SlotState;
use status::admin::{AdminAnswer, JobState};
use store::DiskId;
use types::{Feature, GroupId};

use super::{Answered, later, refused};
use crate::driver::{Driver, DriverError};
use crate::records::{Goal, Job, uuid};
use crate::view::{DiskView, GroupView, View};

fn find(view: &View, disk: DiskId) -> Result<&DiskView, DriverError> {
    view.find_disk(disk).map(|at| &view.disks[at]).ok_or(DriverError::NoDisk(disk))
}

/// Whether a disk may have copies of a group. An outdated slot has all but the latest data, and so has a disk whose slot
/// another one has only begun to fill.
fn may_hold(view: &View, at: usize, group: &GroupView) -> bool {
    let disk = &view.disks[at];
    group.slots.iter().any(|slot| slot.disk == at || (!disk.works && slot.state == SlotState::Filling))
        || disk.bytes_of(group.id).is_some_and(|bytes| bytes > 0)
}

/// Finds an unavailable disk that a group would depend on if the disk `at` were retired. The metadata would allow the
/// retirement, although that other disk may never return.
fn unavailable_partner<'a>(view: &'a View, at: usize, group: &GroupView) -> Option<&'a DiskView> {
    let complete = group.slots.iter().filter(|slot| slot.state == SlotState::In && slot.disk != at);
    let others: Vec<_> = complete.map(|slot| &view.disks[slot.disk]).collect();
    let (needed, working) = (usize::from(group.needed), others.iter().filter(|disk| disk.works).count());
    others.iter().find(|disk| !disk.works && working < needed && others.len() >= needed).copied()
}

impl Driver {
    /// Why `disk fail` needs `--accept-data-loss` for this disk. Whatever it had of the `salvaged` groups is elsewhere now.
    pub(crate) fn fail_objection(&self, id: DiskId, salvaged: &BTreeSet<GroupId>) -> Option<String> {
        let view = self.view();
        let at = view.find_disk(id).filter(|at| !view.disks[*at].is_retired)?;
        let mut held =
            view.groups.iter().filter(|group| !salvaged.contains(&group.id) && may_hold(&view, at, group));
        if let Some(other) = held.find_map(|group| unavailable_partner(&view, at, group)) {
            let advice = if view.disks[at].works {
                "bring that disk back or give it up first"
            } else {
                "bring one of them back"
            };
            return Some(format!(
                "disk {id} may hold the only copy of some files, because disk {} has their other copy and is unavailable; \
                 {advice}, or use `--accept-data-loss`",
                other.id
            ));
        }
        if self.is_data_sought() {
            return Some(format!(
                "disk {id} may hold the only copy of some files, because the job `restore` has not finished ({}); \
                 let that job end, bring the disk back if it is unavailable, or use `--accept-data-loss`",
                self.search_advice()
            ));
        }
        self.may_hold_missing_data(&view, id).then(|| {
            format!(
                "disk {id} may hold the only good copy of some files, because their other copies are corrupt or absent; \
                 bring the disk back, or use `--accept-data-loss`"
            )
        })
    }

    /// Whether an unavailable disk may have extents that the complete slots of their groups were found not to serve.
    pub(crate) fn may_hold_missing_data(&self, view: &View, id: DiskId) -> bool {
        let Some(at) = view.find_disk(id).filter(|at| !view.disks[*at].works) else { return false };
        // Nothing says which groups it had before other disks took its slots over.
        let is_unknown = view.disks[at].slots == 0 && view.disks[at].usage.is_none();
        let hints = self.hints();
        let mut groups = hints.missing_in.values().flatten().filter_map(|group| view.find_group(*group));
        groups.any(|group| is_unknown || may_hold(view, at, group))
    }

    fn job_of(&self, disk: DiskId) -> Option<Job> {
        self.records().active_jobs().find(|job| job.goal.disk() == Some(disk)).cloned()
    }

    /// Starts a job for a disk, replacing its current job unless that has the same goal. The caller holds the lock.
    async fn replace_job(
        &self,
        disk: &DiskView,
        goal: Goal,
        bytes: u64,
        (by, action): (&str, &str),
    ) -> Answered {
        match self.job_of(disk.id) {
            Some(job) if job.goal == goal => return Ok(AdminAnswer::Job(job.report)),
            Some(job) => {
                _ = self
                    .set_job_state(job, JobState::Canceled, by, Some("replaced by another job".into()))
                    .await?
            }
            None => {}
        }
        Ok(AdminAnswer::Job(self.start_job(goal, disk.id.to_string(), bytes, (by, action.into())).await?))
    }

    pub(super) async fn drain_disk(&self, id: DiskId, retire: bool, by: &str) -> Answered {
        find(&self.view(), id)?;
        self.require(Feature::Jobs).await?;
        self.measure_disk(id).await;
        let _changing = self.lock_changes().await;
        let view = self.view();
        let disk = find(&view, id)?;
        match self.job_of(id) {
            // A removal includes the drain.
            Some(job) if !retire && matches!(job.goal, Goal::Drain { .. }) => {
                return Ok(AdminAnswer::Job(job.report));
            }
            None if disk.is_retired || (!retire && disk.is_draining && disk.slots == 0) => {
                return Ok(AdminAnswer::Done);
            }
            _ => {}
        }
        let groups = view.groups.iter().filter(|group| group.disks().any(|other| view.disks[other].id == id));
        let goal = Goal::Drain { disk: uuid(id), retire };
        let answer =
            self.replace_job(disk, goal, groups.map(|group| group.bytes).sum(), (by, "started")).await?;
        self.set_draining(&view, disk, true).await?;
        Ok(answer)
    }

    pub(super) async fn undrain_disk(&self, id: DiskId, by: &str) -> Answered {
        let _changing = self.lock_changes().await;
        let view = self.view();
        let disk = find(&view, id)?;
        if disk.is_retired {
            return Err(DriverError::Retired(id).into());
        }
        if disk.is_draining {
            self.set_draining(&view, disk, false).await?;
        }
        if let Some(job) = self.job_of(id).filter(|job| matches!(job.goal, Goal::Drain { .. })) {
            self.set_job_state(job, JobState::Canceled, by, None).await?;
        }
        Ok(AdminAnswer::Done)
    }

    pub(super) async fn fail_disk(&self, id: DiskId, accept_data_loss: bool, by: &str) -> Answered {
        if let Some(why) = self.fail_objection(id, &BTreeSet::new()).filter(|_| !accept_data_loss) {
            return Err(refused(why));
        }
        match self.retire(id).await {
            Err(DriverError::LastCopy(_)) => {}
            retired => return Ok(retired.map(|()| AdminAnswer::Done)?),
        }
        self.measure_disk(id).await;
        let view = self.view();
        let is_last = |group: &&GroupView| {
            view.find_disk(id).is_some_and(|disk| group.complete_besides(disk) < group.needed.into())
        };
        let has_data = view.groups.iter().filter(is_last).any(|group| group.bytes > 0);
        if !view.disks.iter().any(|disk| disk.id != id && disk.works) {
            return Err(refused(format!(
                "disk {id} holds the only complete copy of some files, and no other disk works; bring the unavailable disks \
                 back or add a disk, and try again"
            )));
        }
        // A working disk should be drained instead.
        if find(&view, id)?.works && has_data && !accept_data_loss {
            return Err(DriverError::LastCopy(id).into());
        }
        self.require(Feature::Jobs)
            .await
            .map_err(|error| later(format!("{}; {error}", DriverError::LastCopy(id))))?;
        let _changing = self.lock_changes().await;
        let action = if accept_data_loss { "started, accepting the loss of data" } else { "started" };
        self.replace_job(find(&view, id)?, Goal::Fail { disk: uuid(id), accept_data_loss }, 0, (by, action))
            .await
    }
}
