//! Administrative requests: they are validated, and recorded as jobs or states that the background tasks act on.

mod classes;
mod disks;
pub(crate) mod growth;
mod modify;
mod nodes;
mod paths;
mod redundancy;
mod report;
pub(crate) mod space;
mod stretch;

use status::admin::{AdminAnswer, AdminCall, AdminRequest, ExpectedJob, JobKind, JobState};
use status::modify::ModifyVolume;
use status::problem::{Code, Problem};
use store::DiskId;
use types::{ByteSize, Feature};

use crate::check::{self, Cursor};
use crate::driver::{Driver, DriverError};
use crate::plan::balance;
use crate::records::{Goal, RATE_LIMIT};

/// The lowest rate limit, in bytes per second. Jobs move several MiB at a time.
const RATE_MIN: u64 = 1 << 20;

/// The request is wrong, or impossible in this cluster.
fn refused(why: String) -> Problem {
    Problem::new(Code::Refused, why)
}

/// The request may succeed later.
fn later(why: String) -> Problem {
    Problem::new(Code::Unavailable, why)
}

fn not_found(why: String) -> Problem {
    Problem::new(Code::NotFound, why)
}

impl From<DriverError> for Problem {
    fn from(error: DriverError) -> Problem {
        match error {
            DriverError::Ask(_) | DriverError::LevelTooLow => later(error.to_string()),
            error => refused(error.to_string()),
        }
    }
}

type Answered = Result<AdminAnswer, Problem>;

impl Driver {
    /// Handles an administrative request. What it changes is durable on return.
    #[border::boxed]
    pub async fn admin(&self, call: AdminCall) -> AdminAnswer {
        self.answer(&call.by, call.request)
            .await
            .unwrap_or_else(|problem| AdminAnswer::coded(problem.code, problem.message))
    }

    async fn answer(&self, by: &str, request: AdminRequest) -> Answered {
        let id = |disk: uuid::Uuid| DiskId(disk.into_bytes());
        match request {
            AdminRequest::Jobs => {
                let jobs = self.records().jobs.values().map(|job| job.report.clone()).collect();
                Ok(AdminAnswer::Jobs { jobs, bytes_per_second: self.record(RATE_LIMIT) })
            }
            AdminRequest::PauseJob { id } => self.control_job(id, JobState::Paused, by).await,
            AdminRequest::ResumeJob { id } => self.control_job(id, JobState::Running, by).await,
            AdminRequest::CancelJob { id, expected } => {
                expected.map_or(Ok(()), |expected| self.check_job(id, &expected))?;
                self.control_job(id, JobState::Canceled, by).await
            }
            AdminRequest::SetRateLimit { bytes_per_second } => self.set_rate_limit(bytes_per_second).await,
            AdminRequest::DrainDisk { disk } => self.drain_disk(id(disk), false, by).await,
            AdminRequest::RemoveDisk { disk } => self.drain_disk(id(disk), true, by).await,
            AdminRequest::UndrainDisk { disk } => self.undrain_disk(id(disk), by).await,
            AdminRequest::FailDisk { disk, accept_data_loss } => {
                self.fail_disk(id(disk), accept_data_loss, by).await
            }
            AdminRequest::SetDiskClass { disk, class } => self.set_disk_class(id(disk), &class).await,
            AdminRequest::Rebalance => self.start_rebalance(by).await,
            AdminRequest::ModifyVolume(_)
            | AdminRequest::SetRedundancy { .. }
            | AdminRequest::SetReduction { .. }
            | AdminRequest::SetTier { .. }
            | AdminRequest::SetPathPolicy { .. } => {
                let request = ModifyVolume::of(&request).expect("each of these requests modifies a volume");
                self.modify_volume(&request, by).await
            }
            AdminRequest::SetGrowth(request) => self.set_growth(&request).await,
            AdminRequest::PathPolicies { volume } => self.path_policies(&volume).await,
            AdminRequest::Bucket { order } => {
                let handler = self.offload().orders.clone();
                handler.map(|handler| handler(order)).ok_or_else(|| refused("this installation writes to no bucket".into()))
            }
            AdminRequest::Heat { volume, cursor } => {
                let (volume, after) =
                    (self.volume_named(&volume).await?.id, cursor.as_ref().map(types::ExtentId::from_bytes));
                Ok(AdminAnswer::Heat(crate::temperature::page(self, volume, after).await?))
            }
            AdminRequest::UpdateNodes { nodes } => self.update_nodes(&nodes).await,
            AdminRequest::MarkNodes { marks } => Ok(self.set_marks(&marks).await.map(|()| AdminAnswer::Done)?),
            AdminRequest::Stretch { change } => self.change_stretch(change, by).await,
            AdminRequest::Volume(_)
            | AdminRequest::Snapshot(_)
            | AdminRequest::Conflict(_) | AdminRequest::Keys(_)
            | AdminRequest::WrappedKeys(_)
            | AdminRequest::Backups(_)
            | AdminRequest::VolumeBackup(_)
            | AdminRequest::DamagedFiles
            | AdminRequest::DropCache(_)
            | AdminRequest::Policy { .. }
            | AdminRequest::Scrub(_) => {
                Err(refused("the placement driver does not handle this request".into()))
            }
            // A cluster's leader handles it before it gets here.
            AdminRequest::Access(_) => Err(refused("there are no nodes on one machine".into())),
            AdminRequest::Partitions { .. } | AdminRequest::Servers { .. } => {
                Err(refused("only a cluster has metadata partitions; one machine needs none".into()))
            }
            AdminRequest::Replication(_) => Err(refused(
                "replication needs a cluster; `holdfast metadata serve --init` starts one, even on one machine".into(),
            )),
            AdminRequest::Token(_) | AdminRequest::Ca(_) => Err(refused(
                "one machine has no CA; `holdfast metadata serve --init` starts a cluster".into(),
            )),
            AdminRequest::Check { cursor, extended, without_disk } => {
                let start = Cursor::start(extended && without_disk.is_none());
                let parsed = cursor.as_deref().map_or(Some(start), Cursor::parse);
                let cursor =
                    parsed.ok_or_else(|| refused("invalid cursor; start the check again".into()))?;
                let page = check::page(self, cursor, without_disk.map(id)).await?;
                match page.skipped.first() {
                    _ if extended => Ok(AdminAnswer::Checked(page)),
                    Some(what) => Err(later(format!("cannot check {what}"))),
                    None => Ok(AdminAnswer::Checked(check::for_old_command(page))),
                }
            }
        }
    }

    /// Refuses the request if the job's kind or target differs from what the caller expects.
    fn check_job(&self, id: u64, expected: &ExpectedJob) -> Result<(), Problem> {
        // An older client cannot name a kind that is newer than itself.
        let is_kind = |kind: JobKind| [kind, JobKind::Unknown].contains(&expected.kind);
        match self.records().jobs.get(&id).map(|job| &job.report) {
            Some(job) if !is_kind(job.kind) || job.target != expected.target => {
                let what = format!("{} {}", job.kind, job.target);
                Err(refused(format!(
                    "job {id} ({}) is not the job that the request names; `holdfast job list` shows the jobs",
                    what.trim_end()
                )))
            }
            _ => Ok(()),
        }
    }

    async fn control_job(&self, id: u64, state: JobState, by: &str) -> Answered {
        let _changing = self.lock_changes().await;
        let job = self.records().jobs.get(&id).cloned();
        let job =
            job.ok_or_else(|| not_found(format!("job {id} not found; `holdfast job list` shows the jobs")))?;
        if job.report.state == state {
            return Ok(AdminAnswer::Job(job.report));
        }
        let resumes_search = state == JobState::Running && self.canceled_search() == Some(id);
        if !job.report.state.is_active() && !resumes_search {
            return Err(refused(format!("job {id} has already ended: it is {}", job.report.state)));
        }
        match job.goal {
            Goal::Redundancy { volume, from, to } if state == JobState::Canceled => {
                // A volume that has gone to the trash has another name than the job's target.
                let now = self.volume_after(types::VolumeId(volume.saturating_sub(1))).await?;
                let name = match now.filter(|now| now.id.0 == volume) {
                    Some(now) => String::from_utf8_lossy(&now.name).into_owned(),
                    None => job.report.target,
                };
                let back = if from == to {
                    format!("change the policy of volume {name} back")
                } else {
                    format!("set volume {name} back to {from}")
                };
                return Err(refused(format!(
                    "a change of redundancy cannot stop halfway; pause the job, or {back}"
                )));
            }
            Goal::Drain { disk, .. } if state == JobState::Canceled => {
                let view = self.view();
                if let Some(disk) = view.find_disk(DiskId(disk.into_bytes())) {
                    self.set_draining(&view, &view.disks[disk], false).await?;
                }
            }
            _ => {}
        }
        Ok(AdminAnswer::Job(self.set_job_state(job, state, by, None).await?))
    }

    async fn set_rate_limit(&self, bytes_per_second: Option<u64>) -> Answered {
        if bytes_per_second.is_some_and(|rate| rate < RATE_MIN) {
            let least = ByteSize(RATE_MIN);
            return Err(refused(format!(
                "the rate limit must be at least {least} per second; to stop a job, pause it"
            )));
        }
        self.require(Feature::Jobs).await?;
        self.write_record(RATE_LIMIT, bytes_per_second.map(|rate| rate.to_string().into_bytes())).await?;
        self.reset_throttle();
        Ok(AdminAnswer::Done)
    }

    async fn start_rebalance(&self, by: &str) -> Answered {
        self.require(Feature::Jobs).await?;
        let _changing = self.lock_changes().await;
        Ok(AdminAnswer::Job(match self.active_jobs().into_iter().find(|job| job.goal == Goal::Rebalance) {
            Some(job) => job.report,
            None => {
                self.start_job(
                    Goal::Rebalance,
                    String::new(),
                    balance::excess(&self.view()),
                    (by, "started".into()),
                )
                .await?
            }
        }))
    }
}
