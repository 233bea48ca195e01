//! The requests to list and change the policies of directories and files.

use std::time::Duration;

use namespace::{PATH_POLICIES_MAX, PlacementChange, VolumeInfo};
use status::admin::{AdminAnswer, JobState, PathRule};
use types::{Compression, Ino, PathPolicy, Redundancy};

use super::{Answered, Refusal};
use crate::driver::Driver;
use crate::paths::Paths;
use crate::providing::options_blocker;
use crate::records::Goal;

/// Mounts buffer new names, so a missing path is looked up so many times, at this interval.
const LOOKUPS: (u32, Duration) = (12, Duration::from_millis(250));

fn parse(rule: &PathRule) -> Result<PathPolicy, Refusal> {
    let redundancy = rule.redundancy.as_deref().map(str::parse).transpose();
    let compression =
        rule.compression.as_deref().map(|method| Compression::parse(method).ok_or(Compression::CHOICES));
    Ok(PathPolicy {
        redundancy: redundancy.map_err(|error| Refusal::Invalid(format!("invalid redundancy; {error}")))?,
        compression: compression
            .transpose()
            .map_err(|choices| Refusal::Invalid(format!("invalid compression; use {choices}")))?,
        dedupe: rule.dedupe,
    })
}

impl Driver {
    pub(super) async fn path_policies(&self, name: &str) -> Answered {
        let (paths, mut rules) = (Paths::of(self, self.volume_named(name).await?.id).await?, Vec::new());
        for (ino, policy) in &paths.own {
            rules.extend(paths.path(*ino).await?.map(|path| PathRule {
                path,
                redundancy: policy.redundancy.map(|redundancy| redundancy.to_string()),
                compression: policy.compression.map(|method| method.to_string()),
                dedupe: policy.dedupe,
            }));
        }
        rules.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(AdminAnswer::PathPolicies { rules })
    }

    /// Sets the options that `rule` names, or removes the path's policy if it names none.
    pub(super) async fn set_path_policy(&self, name: &str, rule: &PathRule, by: &str) -> Answered {
        let (asked, volume) = (parse(rule)?, self.volume_named(name).await?);
        let mut paths = Paths::of(self, volume.id).await?;
        let ino = self.await_path(&paths, name, &rule.path).await?;
        let changed = |old: PathPolicy| if asked == PathPolicy::INHERIT { asked } else { asked.or(old) };
        let old = paths.own.get(&ino).copied().unwrap_or_default();
        if changed(old) == old && asked.redundancy.is_none() {
            return Ok(AdminAnswer::Done);
        }
        let own = self.redundancy_or_default(&volume);
        let outer = paths.policy(paths.parent(ino).await?).await?.redundancy.unwrap_or(own);
        let (from, to) = (old.redundancy.unwrap_or(outer), changed(old).redundancy.unwrap_or(outer));
        let moves_data = asked.redundancy.is_some() || old.redundancy != changed(old).redundancy;
        if moves_data {
            self.check_relatives(&volume, from, to).await?;
            self.check_redundancy(0, from, to).await?;
        }
        if let Some(why) = options_blocker(self).await {
            return Err(Refusal::Later(format!("cannot change the policy yet: {why}")));
        }
        self.provide(to).await?;

        let changing = self.lock_changes().await;
        let (paths, mut policies) = (Paths::of(self, volume.id).await?, Vec::new());
        for (other, policy) in paths.own.iter().filter(|(other, _)| **other != ino) {
            policies.extend(paths.path(*other).await?.map(|_| (*other, *policy)));
        }
        let old = paths.own.get(&ino).copied().unwrap_or_default();
        policies.extend(Some((ino, changed(old))).filter(|(_, new)| *new != PathPolicy::INHERIT));
        if policies.len() > PATH_POLICIES_MAX {
            return Err(Refusal::Invalid(format!(
                "volume {name} already has {PATH_POLICIES_MAX} path policies; set one on a common directory instead"
            )));
        }
        // The job comes first: a leader that fails in between leaves no change without one.
        let action = format!("/{}: {old} to {}", rule.path.trim_start_matches('/'), changed(old));
        let goal = match moves_data {
            true => self.replace_conversion(&volume, own, by).await?,
            false => Goal::Reduction { volume: volume.id.0 },
        };
        let job = self.start_job(goal, name.to_owned(), 0, (by, action)).await?;
        self.change(PlacementChange::SetPathPolicies { volume: volume.id, policies }).await?;
        self.learn_schemes().await?;
        drop(changing);
        if moves_data {
            self.provide(to).await?;
            return Ok(AdminAnswer::Job(job));
        }
        self.end_job(job.id, JobState::Done, None).await?;
        Ok(AdminAnswer::Done)
    }

    async fn await_path(&self, paths: &Paths<'_>, volume: &str, path: &str) -> Result<Ino, Refusal> {
        for _ in 0..LOOKUPS.0 {
            match paths.find(path).await? {
                Some(Ino::ROOT) => {
                    return Err(Refusal::Invalid(
                        "the root has the volume's policy; leave out --path".into(),
                    ));
                }
                Some(ino) => return Ok(ino),
                None => self.sleep(LOOKUPS.1).await,
            }
        }
        Err(Refusal::Invalid(format!(
            "{path:?} does not exist in volume {volume}; give the path from the volume's root, without symbolic links"
        )))
    }

    /// Cancels the volume's conversion, if it has one, and returns the goal of the job that takes over. The caller holds `changing`.
    async fn replace_conversion(
        &self,
        volume: &VolumeInfo,
        own: Redundancy,
        by: &str,
    ) -> Result<Goal, Refusal> {
        let active = self.records().active_jobs().find(|job| job.goal.volume() == Some(volume.id)).cloned();
        let Some(job) = active else {
            return Ok(Goal::Redundancy { volume: volume.id.0, from: own, to: own });
        };
        let goal = job.goal;
        self.set_job_state(job, JobState::Canceled, by, Some("replaced by another job".into())).await?;
        Ok(goal)
    }
}
