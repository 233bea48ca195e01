//! The requests to list and change the policies of directories and files.

use std::time::Duration;

use namespace::{DeletedPath, PATH_POLICIES_MAX, PathPolicies, PlacementChange, VolumeInfo};
use status::admin::{AdminAnswer, JobState, PathRule};
use status::problem::Problem;
use types::{Feature, Ino, PathPolicy, Redundancy};

use super::{Answered, later, refused};
use crate::driver::Driver;
use crate::paths::Paths;
use crate::provisioner::{Levels, options_blocker};
use crate::records::Goal;

/// How many times, and at what interval, a missing path is looked up. Mounts buffer new names before committing them.
const LOOKUPS: (u32, Duration) = (12, Duration::from_millis(250));

/// A deleted path as `@SNAPSHOT/PATH`, if a snapshot contains it.
fn in_snapshot(deleted: &DeletedPath) -> Option<String> {
    let (snapshot, path) = deleted.snapshot.as_ref()?;
    Some(format!("@{}{}", String::from_utf8_lossy(snapshot), String::from_utf8_lossy(path)))
}

fn with_policy(mut policies: PathPolicies, ino: Ino, policy: PathPolicy) -> PathPolicies {
    match policy == PathPolicy::INHERIT {
        true => policies.remove(&ino),
        false => policies.insert(ino, policy),
    };
    policies
}

impl Driver {
    pub(super) async fn path_policies(&self, name: &str) -> Answered {
        let volume = self.volume_named(name).await?.id;
        let (paths, mut rules) = (Paths::of(self, volume).await?, Vec::new());
        let deleted = self.deleted_paths(volume).await?;
        for (ino, policy) in &paths.own {
            let path = match deleted.iter().find(|deleted| deleted.ino == *ino) {
                Some(deleted) => in_snapshot(deleted),
                None => paths.path(*ino).await?,
            };
            rules.extend(path.map(|path| PathRule {
                path,
                redundancy: policy.redundancy.map(|redundancy| redundancy.to_string()),
                compression: policy.compression.map(|method| method.to_string()),
                dedupe: policy.dedupe,
                device_class: policy.device_class.map(|class| class.to_string()),
            }));
        }
        rules.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(AdminAnswer::PathPolicies { rules })
    }

    /// Sets the options that `asked` names, or removes the path's policy if it names none.
    pub(super) async fn set_path_policy(
        &self,
        name: &str,
        path: &str,
        asked: PathPolicy,
        by: &str,
    ) -> Answered {
        let volume = self.volume_named(name).await?;
        let mut paths = Paths::of(self, volume.id).await?;
        let deleted = match asked == PathPolicy::INHERIT {
            true => self.find_deleted(&paths, &volume, path).await?,
            false => None,
        };
        let ino = match deleted {
            Some(ino) => ino,
            None => self.await_path(&paths, name, path).await?,
        };
        let changed = |old: PathPolicy| if asked == PathPolicy::INHERIT { asked } else { asked.or(old) };
        let old = paths.own.get(&ino).copied().unwrap_or_default();
        if changed(old) == old && asked.redundancy.is_none() {
            return Ok(AdminAnswer::Done);
        }
        let own = self.redundancy_or_default(&volume);
        let inherited = paths.policy(paths.parent(ino).await?).await?;
        let outer = inherited.redundancy.unwrap_or(own);
        let options = self.check_policy(&self.view(), name, &volume.options, changed(old).or(inherited))?;
        if old.device_class != changed(old).device_class {
            self.check_shared_class(name, &volume, changed(old).device_class).await?;
        }
        let (from, to) = (old.redundancy.unwrap_or(outer), changed(old).redundancy.unwrap_or(outer));
        let moves_data = asked.redundancy.is_some() || old.redundancy != changed(old).redundancy;
        let mut bytes = 0;
        if moves_data {
            self.check_sharing(&volume, from, to).await?;
            self.check_redundancy(to).await?;
            bytes = self.check_space(volume.id, (own, with_policy(paths.own, ino, changed(old))), to).await?;
        }
        let feature = if asked.device_class.is_some() { Feature::DeviceClasses } else { Feature::Policies };
        if let Some(why) = options_blocker(self, Levels::all(feature.level())).await {
            return Err(later(format!("cannot change the policy yet: {why}")));
        }
        self.provide_for(&options).await?;

        let changing = self.lock_changes().await;
        let policies = Paths::of(self, volume.id).await?.in_use().await?;
        let old = policies.get(&ino).copied().unwrap_or_default();
        let policies = Vec::from_iter(with_policy(policies, ino, changed(old)));
        if policies.len() > PATH_POLICIES_MAX {
            return Err(refused(format!(
                "volume {name} already has {PATH_POLICIES_MAX} path policies; set one on a common directory instead"
            )));
        }
        // Record the job first, so that a leader failure cannot leave a policy change without its conversion job.
        let root = if deleted.is_some() && path.starts_with('@') { "" } else { "/" };
        let action = format!("{root}{}: {old} to {}", path.trim_start_matches('/'), changed(old));
        let mut job = None;
        if moves_data {
            let goal = self.replace_conversion(&volume, own, by).await?;
            job = Some(self.start_job(goal, name.to_owned(), bytes, (by, action.clone())).await?);
        }
        if old.device_class != changed(old).device_class {
            job = Some(self.start_placement((volume.id, name), false, 0, (by, action.clone())).await?);
        }
        self.change(PlacementChange::SetPathPolicies { volume: volume.id, policies }).await?;
        self.learn_schemes().await?;
        if let Some(job) = job {
            drop(changing);
            self.provide_for(&options).await?;
            return Ok(AdminAnswer::Job(job));
        }
        let job =
            self.start_job(Goal::Reduction { volume: volume.id.0 }, name.to_owned(), 0, (by, action)).await?;
        drop(changing);
        self.end_job(job.id, JobState::Done, None).await?;
        Ok(AdminAnswer::Done)
    }

    /// The deleted inode that a snapshot has at this path, unless the path exists now. It may also be given as [`in_snapshot`] shows it.
    async fn find_deleted(
        &self,
        paths: &Paths<'_>,
        volume: &VolumeInfo,
        path: &str,
    ) -> Result<Option<Ino>, Problem> {
        let (exists, wanted) = (paths.find(path).await?.is_some(), path.trim_matches('/'));
        let is_meant = |deleted: &DeletedPath| {
            in_snapshot(deleted).is_some_and(|shown| {
                shown == wanted || shown.split_once('/').is_some_and(|(_, former)| former == wanted)
            })
        };
        let deleted = if exists { Vec::new() } else { self.deleted_paths(volume.id).await? };
        Ok(deleted.into_iter().find(is_meant).map(|deleted| deleted.ino))
    }

    async fn await_path(&self, paths: &Paths<'_>, volume: &str, path: &str) -> Result<Ino, Problem> {
        for _ in 0..LOOKUPS.0 {
            match paths.find(path).await? {
                Some(Ino::ROOT) => {
                    return Err(refused("the root has the volume's policy; leave out --path".into()));
                }
                Some(ino) => return Ok(ino),
                None => self.sleep(LOOKUPS.1).await,
            }
        }
        Err(refused(format!(
            "{path:?} does not exist in volume {volume}; give the path from the volume's root, without symbolic links"
        )))
    }

    /// Cancels the volume's conversion, if it has one, and returns the goal of the job that takes over. The caller holds `changing`.
    async fn replace_conversion(
        &self,
        volume: &VolumeInfo,
        own: Redundancy,
        by: &str,
    ) -> Result<Goal, Problem> {
        let active = self.records().active_jobs().find(|job| job.goal.volume() == Some(volume.id)).cloned();
        let Some(job) = active else {
            return Ok(Goal::Redundancy { volume: volume.id.0, from: own, to: own });
        };
        let goal = job.goal;
        self.set_job_state(job, JobState::Canceled, by, Some("replaced by another job".into())).await?;
        Ok(goal)
    }
}
