//! The request to change the number of copies of a volume.

use std::collections::BTreeMap;

use namespace::{PlacementChange, VolumeInfo};
use status::admin::{AdminAnswer, JobState};
use types::{ByteSize, COPIES_MAX};

use super::{Answered, Refusal};
use crate::driver::Driver;
use crate::records::Goal;

impl Driver {
    pub(super) async fn set_redundancy(&self, name: &str, copies: u8, by: &str) -> Answered {
        if !(1..=COPIES_MAX).contains(&copies) {
            return Err(Refusal::Invalid(format!(
                "invalid redundancy; use replica:1 to replica:{COPIES_MAX}"
            )));
        }
        let volume = self.volumes().await?.into_iter().find(|volume| volume.name == name.as_bytes());
        let volume = volume.ok_or_else(|| Refusal::Invalid(format!("volume {name:?} does not exist")))?;
        let active =
            || self.records().active_jobs().find(|job| job.goal.volume() == Some(volume.id)).cloned();
        match active() {
            Some(job) if matches!(job.goal, Goal::Redundancy { to, .. } if to == copies) => {
                return Ok(AdminAnswer::Job(job.report));
            }
            None if volume.options.copies == Some(copies) => return Ok(AdminAnswer::Done),
            _ => {}
        }
        let from = volume.options.copies.unwrap_or_else(|| self.default_copies());
        self.check_relatives(&volume, from, copies).await?;
        self.check_redundancy(&volume, from, copies).await?;
        self.require_level().await?;
        let changing = self.lock_changes().await;
        self.learn_widths().await?;
        if let Some(job) = active() {
            self.set_job_state(job, JobState::Canceled, by, Some("replaced by another job".into())).await?;
        }
        let goal = Goal::Redundancy { volume: volume.id.0, from, to: copies };
        let started = (by, format!("started: replica:{from} to replica:{copies}"));
        let job = self.start_job(goal, name.to_owned(), volume.used, started).await?;
        drop(changing);
        // Mounts need groups of the new width as soon as they see the change.
        self.provide(usize::from(copies)).await?;
        let _changing = self.lock_changes().await;
        if self.records().active_jobs().any(|active| active.id() == job.id) {
            self.change(PlacementChange::SetCopies { volume: volume.id, copies }).await?;
        }
        Ok(AdminAnswer::Job(job))
    }

    /// Shared data has the copies of the volume that wrote it, so no clone may ask for more than those.
    async fn check_relatives(&self, volume: &VolumeInfo, from: u8, to: u8) -> Result<(), Refusal> {
        let name = |volume: &VolumeInfo| String::from_utf8_lossy(&volume.name).into_owned();
        let ancestors = self.ancestors(volume.id).await?;
        for other in self.volumes().await? {
            let (copies, ours, theirs) =
                (other.options.copies.unwrap_or_else(|| self.default_copies()), name(volume), name(&other));
            if to > from && to > copies && ancestors.contains(&other.id) {
                return Err(Refusal::Invalid(format!(
                    "volume {ours} shares data with {theirs}, which has replica:{copies}; raise the redundancy of {theirs} first"
                )));
            }
            if to < from
                && to < copies
                && other.holds_data()
                && self.ancestors(other.id).await?.contains(&volume.id)
            {
                return Err(Refusal::Invalid(format!(
                    "the clone {theirs} shares data with {ours} and has replica:{copies}; lower the redundancy of {theirs} first"
                )));
            }
        }
        Ok(())
    }

    async fn check_redundancy(&self, volume: &VolumeInfo, from: u8, to: u8) -> Result<(), Refusal> {
        let old_clients = self.old_clients().await.join(", ");
        if !old_clients.is_empty() {
            return Err(Refusal::Later(format!(
                "the clients on {old_clients} would not follow the change; upgrade them first"
            )));
        }
        let view = self.view();
        let mut free: BTreeMap<Option<usize>, u64> = BTreeMap::new();
        for disk in view.disks.iter().filter(|disk| disk.works && view.is_in_use(disk)) {
            *free.entry(disk.node).or_default() += disk.room();
        }
        // Until there are groups of the new width, the volume could not be written.
        if free.len() < usize::from(to) {
            let (count, unit) = (free.len(), if view.is_cluster { "nodes with disks" } else { "disks" });
            return Err(Refusal::Later(format!(
                "{to} copies need {to} {unit}, but {count} are available; add some or request fewer copies"
            )));
        }
        let (needed, free) = (volume.used * u64::from(to.saturating_sub(from)), free.values().sum::<u64>());
        if needed > free {
            let (needed, free) = (ByteSize(needed), ByteSize(free));
            return Err(Refusal::Later(format!(
                "the additional copies need {needed}, but the disks have {free} free; add disks"
            )));
        }
        Ok(())
    }
}
