//! Requests to drain, remove and fail disks.

use std::collections::BTreeSet;

use status::admin::{AdminAnswer, JobState};
use store::DiskId;
use types::{Feature, GroupId};

use super::{Answered, later, refused};
use crate::driver::{Driver, DriverError};
use crate::need::Parting;
use crate::records::{Goal, Job, uuid};
use crate::view::{DiskView, GroupView, View};

fn find(view: &View, disk: DiskId) -> Result<&DiskView, DriverError> {
    view.find_disk(disk).map(|at| &view.disks[at]).ok_or(DriverError::NoDisk(disk))
}

impl Driver {
    /// Why `disk fail` needs `--accept-data-loss` for this disk. Whatever it had of the `salvaged` groups is elsewhere now.
    pub(crate) fn fail_objection(&self, id: DiskId, salvaged: &BTreeSet<GroupId>) -> Option<String> {
        let view = self.view();
        let at = view.find_disk(id)?;
        let need = self.need_of(&view, at, Parting::Failure(salvaged))?;
        Some(format!("{}, or use `--accept-data-loss`", self.explain(need, &view.disks[at])))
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
