//! Checks and starts the conversion of a volume to another redundancy.

use std::collections::BTreeSet;

use namespace::{PlacementChange, VolumeInfo};
use status::admin::{AdminAnswer, JobReport, JobState};
use status::problem::Problem;
use types::{Feature, Redundancy, VolumeOptions};

use super::{Answered, later, not_found, refused};
use crate::copies::fragments;
use crate::driver::Driver;
use crate::paths::Paths;
use crate::records::{Goal, Job};

/// The work needed to give a volume a new redundancy.
pub(super) enum Conversion {
    /// The volume needs no conversion.
    Needless,
    /// This job is already converting it.
    Running(Box<JobReport>),
    /// A new job is needed, which moves about `bytes`.
    Needed { wanted: Redundancy, bytes: u64 },
}

impl Driver {
    pub(super) async fn volume_named(&self, name: &str) -> Result<VolumeInfo, Problem> {
        let volume = self.volume_by_name(name).await?;
        volume.ok_or_else(|| not_found(format!("volume {name:?} does not exist")))
    }

    pub(super) fn redundancy_or_default(&self, volume: &VolumeInfo) -> Redundancy {
        volume.options.redundancy.unwrap_or_else(|| Redundancy::copies(self.default_copies()))
    }

    pub(super) fn active_conversion(&self, volume: &VolumeInfo) -> Option<Job> {
        self.records().active_jobs().find(|job| job.goal.volume() == Some(volume.id)).cloned()
    }

    /// Refuses a redundancy that the volume cannot get. Changes nothing.
    pub(super) async fn check_conversion(
        &self,
        volume: &VolumeInfo,
        wanted: Redundancy,
    ) -> Result<Conversion, Problem> {
        match self.active_conversion(volume) {
            Some(job) if matches!(job.goal, Goal::Redundancy { to, .. } if to == wanted) => {
                return Ok(Conversion::Running(Box::new(job.report)));
            }
            None if volume.options.redundancy == Some(wanted) => return Ok(Conversion::Needless),
            _ => {}
        }
        self.check_sharing(volume, self.redundancy_or_default(volume), wanted).await?;
        self.check_redundancy(wanted).await?;
        let policies = Paths::of(self, volume.id).await?.own;
        let bytes = self.check_space(volume.id, (wanted, policies), wanted).await?;
        Ok(Conversion::Needed { wanted, bytes })
    }

    /// Starts the job of a conversion that was checked, if it needs one.
    pub(super) async fn convert(
        &self,
        name: &str,
        volume: &VolumeInfo,
        conversion: Conversion,
        by: &str,
    ) -> Answered {
        let (wanted, bytes) = match conversion {
            Conversion::Needless => return Ok(AdminAnswer::Done),
            Conversion::Running(job) => return Ok(AdminAnswer::Job(*job)),
            Conversion::Needed { wanted, bytes } => (wanted, bytes),
        };
        let from = self.redundancy_or_default(volume);
        self.require(Feature::Jobs).await?;
        let changing = self.lock_changes().await;
        self.learn_schemes().await?;
        if let Some(job) = self.active_conversion(volume) {
            self.set_job_state(job, JobState::Canceled, by, Some("replaced by another job".into())).await?;
        }
        let goal = Goal::Redundancy { volume: volume.id.0, from, to: wanted };
        let started = (by, format!("started: {from} to {wanted}"));
        let job = self.start_job(goal, name.to_owned(), bytes, started).await?;
        drop(changing);
        // Mounts need groups of the new redundancy as soon as they see the change.
        self.provide_for(&VolumeOptions { redundancy: Some(wanted), ..volume.options.clone() }).await?;
        let _changing = self.lock_changes().await;
        if self.records().active_jobs().any(|active| active.id() == job.id) {
            self.change(PlacementChange::set_redundancy(volume.id, wanted)).await?;
        }
        Ok(AdminAnswer::Job(job))
    }

    /// A job gives shared data the highest redundancy that is asked of it. Below feature level 2, a leader of release 0.2 could undo that.
    pub(super) async fn check_sharing(
        &self,
        volume: &VolumeInfo,
        from: Redundancy,
        to: Redundancy,
    ) -> Result<(), Problem> {
        match self.has(Feature::SharedRedundancy) {
            true => Ok(()),
            false => self.check_relatives(volume, from, to).await,
        }
    }

    /// Refuses a change after which a clone would ask to survive more losses than the volume that wrote its data.
    pub(super) async fn check_relatives(
        &self,
        volume: &VolumeInfo,
        from: Redundancy,
        to: Redundancy,
    ) -> Result<(), Problem> {
        let name = |volume: &VolumeInfo| String::from_utf8_lossy(&volume.name).into_owned();
        let (ancestors, from, to) = (self.ancestors(volume.id).await?, from.tolerated(), to.tolerated());
        for other in self.volumes().await? {
            let (has, ours, theirs) = (self.redundancy_or_default(&other), name(volume), name(&other));
            if to > from && to > has.tolerated() && ancestors.contains(&other.id) {
                return Err(refused(format!(
                    "volume {ours} shares data with {theirs}, which has {has}; raise the redundancy of {theirs} first"
                )));
            }
            let of_paths = other.options.paths.schemes.iter().copied();
            let has = of_paths.chain([has]).max_by_key(|scheme| scheme.tolerated()).unwrap_or(has);
            if to < from
                && to < has.tolerated()
                && other.holds_data()
                && self.ancestors(other.id).await?.contains(&volume.id)
            {
                return Err(refused(format!(
                    "the clone {theirs} shares data with {ours} and has {has}; lower the redundancy of {theirs} first"
                )));
            }
        }
        Ok(())
    }

    /// Whether the clients and the nodes allow a redundancy.
    pub(super) async fn check_redundancy(&self, to: Redundancy) -> Result<(), Problem> {
        self.check_stretch(to)?;
        if self.waits_for_zone(to) {
            return Err(later(format!(
                "{to} cannot be written until both data centers have working storage nodes; bring them back, or turn stretch mode \
                 off first"
            )));
        }
        let old_clients = self.old_clients().await.join(", ");
        if !old_clients.is_empty() {
            return Err(later(format!(
                "the clients on {old_clients} would not follow the change; upgrade them first"
            )));
        }
        let view = self.view();
        let disks = view.disks.iter().filter(|disk| disk.works && view.is_in_use(disk));
        let count = disks.map(|disk| disk.node).collect::<BTreeSet<_>>().len();
        // Until there are groups of the new redundancy, the volume could not be written.
        if count < to.width() {
            let unit = if view.is_cluster { "nodes with disks" } else { "disks" };
            return Err(later(format!(
                "{} need {} {unit}, but {count} are available; add some or request a lower redundancy",
                fragments(to),
                to.width()
            )));
        }
        Ok(())
    }
}
