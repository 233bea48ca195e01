//! The request to change the options in a volume's row, or the policy of one of its paths.
//!
//! Every check comes before the first change, so a refused request changes nothing. A new redundancy or placement starts a job that moves
//! the data. All other options are only stored: mounts and the background tasks follow them, and a finished job records the change.

use namespace::{BucketChange, PlacementChange, VolumeInfo};
use status::admin::{AdminAnswer, JobReport, JobState};
use status::modify::ModifyVolume;
use status::problem::{Code, Problem};
use types::{Errno, Feature, Redundancy, Tier, VolumeChanges, VolumeId, VolumeOption, VolumeOptions};

use super::redundancy::Conversion;
use super::{Answered, later, refused};
use crate::driver::{Driver, DriverError};
use crate::provisioner::{Levels, changed_options, options_blocker};
use crate::records::Goal;

/// The job that records a change of this option.
fn goal_of(option: &VolumeOption, VolumeId(volume): VolumeId) -> Goal {
    match option.name {
        VolumeOptions::COMPRESSION | VolumeOptions::DEDUPE => Goal::Reduction { volume },
        VolumeOptions::TIER | VolumeOptions::COLD_REDUNDANCY => Goal::Tier { volume },
        _ => Goal::Options { volume },
    }
}

impl Driver {
    /// Leaves the size and the settings of snapshots and the trash to the caller.
    pub(super) async fn modify_volume(&self, request: &ModifyVolume, by: &str) -> Answered {
        let changes = request.validate().map_err(|error| Problem::new(Code::Invalid, error.to_string()))?;
        let name = request.volume.as_str();
        if let Some(path) = &request.path {
            return self.set_path_policy(name, path, changes.path_policy(), by).await;
        }
        let chooses = changes.get(VolumeOptions::REDUNDANCY).is_some();
        let _turn = if chooses { Some(self.growth.turn.read().await) } else { None };
        let volume = self.volume_named(name).await?;
        self.prepare_first_tier(&changes, &volume.options).await?;
        let new = self.options_after(&changes, &volume.options);
        self.check_new_placement(name, &volume, &new).await?;
        let conversion = match new.redundancy.filter(|_| chooses) {
            Some(wanted) => self.check_conversion(&volume, wanted).await?,
            None => Conversion::Needless,
        };
        let levels = Levels::of_change(&volume.options, &new);
        if let Some(levels) = levels {
            self.check_options(name, &volume, &new).await?;
            if let Some(why) = options_blocker(self, levels).await {
                return Err(later(format!("cannot change the policy yet: {why}")));
            }
        }

        if chooses {
            self.note_chosen(volume.id).await?;
        }
        if new.classes().ne(volume.options.classes()) {
            // Mounts need groups of the new class as soon as they see the change.
            self.provide_for(&new).await?;
        }
        let answer = self.convert(name, &volume, conversion, by).await?;
        let placement = if levels.is_some() { self.set_options(name, &changes, by).await? } else { None };
        if changes.get(VolumeOptions::NODE).is_some() {
            let _changing = self.lock_changes().await;
            self.forget_homes(volume.id).await?;
        }
        // A placement job waits for the conversion, so it ends last.
        Ok(placement.map_or(answer, AdminAnswer::Job))
    }

    /// Keeps a local volume's data out of the bucket until that can encrypt it. One machine raises its feature level for any tier.
    async fn prepare_first_tier(&self, changes: &VolumeChanges, old: &VolumeOptions) -> Result<(), Problem> {
        if changes.get(VolumeOptions::TIER).is_none()
            || old.tier != Tier::Local
            || !self.offload().is_configured
        {
            return Ok(());
        }
        match self.require(Feature::EncryptedBlobs).await {
            Err(error) if changes.applied_to(old).tier != Tier::Local => Err(later(format!(
                "cannot change the tier yet, because the bucket would get plaintext: {error}"
            ))),
            _ => Ok(()),
        }
    }

    /// The options of a row after these changes. Before the feature level can store it, `local` is the same as no tier.
    fn options_after(&self, changes: &VolumeChanges, old: &VolumeOptions) -> VolumeOptions {
        let mut new = changes.applied_to(old);
        new.is_local_chosen &= old.is_local_chosen || self.has(Feature::ChosenLocalTier);
        new
    }

    /// Refuses options that this cluster cannot honor.
    async fn check_options(
        &self,
        name: &str,
        volume: &VolumeInfo,
        new: &VolumeOptions,
    ) -> Result<(), Problem> {
        let old = &volume.options;
        new.check_kms_key()
            .map_err(|error| Problem::new(Code::Invalid, format!("cannot change volume {name}: {error}")))?;
        if new.tier != old.tier && new.tier != Tier::Local && !self.offload().is_configured {
            return Err(refused(format!("cannot change volume {name}: {}", Tier::NO_BUCKET)));
        }
        let is_elsewhere = self.service().partition_of(volume.id) != 0;
        if new.tier != Tier::Local && is_elsewhere && !self.has(Feature::BucketEverywhere) {
            return Err(later(format!(
                "cannot change volume {name} yet: outside metadata partition 0, the bucket needs feature level 2; complete the \
                 upgrade first"
            )));
        }
        if let Some(cold) = new.cold_redundancy.filter(|cold| old.cold_redundancy != Some(*cold)) {
            let usual = new.redundancy.unwrap_or_else(|| self.redundancy_or_default(volume));
            self.check_relatives(volume, usual, cold).await?;
            self.check_redundancy(cold).await?;
        }
        Ok(())
    }

    /// Stores the changes other than the redundancy, and records them in the history of jobs. Returns the job of a new placement.
    async fn set_options(
        &self,
        name: &str,
        changes: &VolumeChanges,
        by: &str,
    ) -> Result<Option<JobReport>, Problem> {
        let changing = self.lock_changes().await;
        let VolumeInfo { id, options: old, used, .. } = self.volume_named(name).await?;
        let new = self.options_after(changes, &old);
        let changed = changed_options(&old, &new);
        let is_placement = |option: &VolumeOption| VolumeOptions::PLACEMENT.contains(&option.name);
        let describe = |is_meant: &dyn Fn(&VolumeOption) -> bool| {
            let meant =
                changed.iter().filter(|option| is_meant(option) && old.value(option) != new.value(option));
            let actions = meant
                .map(|option| format!("{} {} to {}", option.label(), old.value(option), new.value(option)));
            actions.reduce(|all, next| format!("{all}, {next}"))
        };
        // Record this job first, so that a leader failure cannot leave a new placement without it.
        let (mut placement, action) = (None, describe(&is_placement));
        if let Some(action) = action {
            let narrows = old.spread() != new.spread();
            placement = Some(self.start_placement((id, name), narrows, used, (by, action)).await?);
        }
        self.store_options(id, &changed, &new).await?;
        self.learn_schemes().await?;
        if old.cold_redundancy.is_some() && old.cold_redundancy != new.cold_redundancy {
            self.hints().wrong_redundancy.insert(id);
        }
        let mut jobs = Vec::new();
        for goal in
            [Goal::Reduction { volume: id.0 }, Goal::Tier { volume: id.0 }, Goal::Options { volume: id.0 }]
        {
            let action = describe(&|option| goal_of(option, id) == goal && !is_placement(option));
            if let Some(action) = action {
                jobs.push(self.start_job(goal, name.to_owned(), 0, (by, action)).await?.id);
            }
        }
        drop(changing);
        for job in jobs {
            self.end_job(job, JobState::Done, None).await?;
        }
        Ok(placement)
    }

    async fn store_options(
        &self,
        volume: VolumeId,
        changed: &[&'static VolumeOption],
        new: &VolumeOptions,
    ) -> Result<(), DriverError> {
        let has = |goal: Goal| changed.iter().any(|option| goal_of(option, volume) == goal);
        if self.has(Feature::SetOptions) {
            let changes =
                changed.iter().map(|option| (option.name.into(), new.value(option).into())).collect();
            match self.change(PlacementChange::SetOptions { volume, changes }).await {
                // The volume's partition may not have reached the cluster's level yet.
                Err(DriverError::Refused(Errno::EOPNOTSUPP)) if !has(Goal::Options { volume: volume.0 }) => {}
                Err(DriverError::Refused(Errno::EOPNOTSUPP)) => return Err(DriverError::LevelTooLow),
                done => return done,
            }
        }
        if has(Goal::Reduction { volume: volume.0 }) {
            let (compression, dedupe) = (new.compression, new.dedupe);
            self.change(PlacementChange::SetReduction { volume, compression, dedupe }).await?;
        }
        if has(Goal::Tier { volume: volume.0 }) {
            let (tier, cold_redundancy) = (new.tier, Redundancy::to_bits(new.cold_redundancy));
            self.change(PlacementChange::Bucket(BucketChange::SetTier { volume, tier, cold_redundancy }))
                .await?;
        }
        Ok(())
    }
}
