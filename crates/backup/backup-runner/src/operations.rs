//! What callers wait for, over one target or all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup_format::{Manifest, ManifestName, Progress, Repository, SeriesId};
use backup_plans::protocol::{Finding, Finished, PlanRef};
use codec::RecoveryKey;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use object::BackupStore;
use status::problem::{Code, Problem};
use status::volume_backup::{
    BackupList, BackupState, LastBackup, Operation, Outcome, Probed, TargetSpec, Verified,
};

use crate::listing::{self, Filter};
use crate::meter::Meter;
use crate::problems::{in_target, of_backup, of_format};
use crate::runner::Context;
use crate::targets::{Target, patient};
use crate::verification::{self, Request};

/// Lists backups or files, or verifies backups, in one bucket and without a cluster. It writes nothing but the report of
/// any damage. `name` stands for the target in the result.
///
/// # Errors
/// The bucket cannot be read, the key or an argument is wrong, or the operation needs a cluster.
#[border::boxed]
pub async fn inspect(
    name: &str,
    store: Arc<dyn BackupStore>,
    key: RecoveryKey,
    operation: &Operation,
    progress: &Progress,
) -> Result<Outcome, Problem> {
    let repository = Repository::open(store, key).await.map_err(of_format)?;
    match operation {
        Operation::List { cursor, .. } => {
            let filter = Filter::of(operation);
            listing::backups(name, &repository, filter, cursor.as_deref()).await.map(Outcome::Backups)
        }
        Operation::Files { backup, volume, path, cursor, .. } => {
            let (_, manifest) = repository.find(backup).await.map_err(of_format)?;
            listing::files(&repository, &manifest, volume.as_deref(), path, cursor.as_deref())
                .await
                .map(Outcome::Files)
        }
        Operation::Verify { backup, full, .. } => {
            let mut verified = Verified::default();
            let request =
                Request { target: name, backup: backup.as_deref(), is_full: *full, is_read_only: false };
            verification::verify(&patient(repository, progress), request, progress, &mut verified).await?;
            Ok(Outcome::Verified(verified))
        }
        _ => Err(Problem::new(Code::Refused, "this operation needs a cluster")),
    }
}

impl Context {
    pub(crate) async fn operate(
        &self,
        targets: &[TargetSpec],
        operation: &Operation,
        plan: Option<&PlanRef>,
        meter: &Meter,
    ) -> Result<Finished, Problem> {
        let (mut findings, mut remaining, mut stored) = (Vec::new(), None, None);
        let outcome = match operation {
            // The task's target has the same settings, but is read-only in a drill.
            Operation::Probe { spec } => {
                let probed = self.probe(targets.first().unwrap_or(spec)).await?;
                if let Some(danger) = probed.danger {
                    return Err(Problem::new(Code::Refused, danger));
                }
                Outcome::Probed(Probed { existed: probed.existed, warnings: probed.warnings })
            }
            Operation::List { cursor, .. } => {
                let filter = Filter::of(operation);
                Outcome::Backups(self.list(targets, filter, cursor.as_deref(), &mut findings).await?)
            }
            Operation::Files { backup, volume, path, cursor, .. } => {
                let (target, _, manifest) = self.find(targets, backup).await?;
                Outcome::Files(
                    listing::files(&target.repository, &manifest, volume.as_deref(), path, cursor.as_deref())
                        .await?,
                )
            }
            Operation::Verify { backup: Some(backup), full, .. } => {
                let (mut verified, (target, _)) =
                    (Verified::default(), self.find_one(targets, backup).await?);
                let repository = target.repository.with_patience(Arc::clone(&meter.patience));
                let request = Request {
                    target: &target.name,
                    backup: Some(backup),
                    is_full: *full,
                    is_read_only: target.is_read_only,
                };
                findings = verification::verify(&repository, request, &meter.bytes, &mut verified).await?;
                Outcome::Verified(verified)
            }
            Operation::Verify { backup: None, full, .. } => {
                let mut verified = Verified::default();
                for spec in targets {
                    let verify = async {
                        let repository = self.open_patiently(spec, meter).await?.repository;
                        let request = Request {
                            target: &spec.name,
                            backup: None,
                            is_full: *full,
                            is_read_only: spec.read_only,
                        };
                        verification::verify(&repository, request, &meter.bytes, &mut verified).await
                    };
                    match verify.await {
                        Ok(found) => findings.extend(found),
                        Err(problem) if targets.len() == 1 => return Err(problem),
                        Err(problem) => verified.problems.push(in_target(&spec.name, problem)),
                    }
                }
                Outcome::Verified(verified)
            }
            Operation::Keep { backup, keep, .. } => {
                let (target, name) = self.find_changeable(targets, backup).await?;
                target.upkeep.keep(&name, *keep).await.map_err(of_backup)?;
                Outcome::Done
            }
            Operation::Delete { backup, .. } => {
                let (target, name) = self.find_changeable(targets, backup).await?;
                let _lock = self.lock_of(plan).await;
                if self.in_use.lock().contains(&name.id) {
                    let why = format!("backup {backup} is being restored; see `holdfast backup restores`");
                    return Err(Problem::new(Code::InUse, why));
                }
                let newest = self.newest_in(name.id.series, plan).await?;
                let deleted = target.upkeep.delete(&name, newest.as_ref()).await.map_err(of_backup)?;
                if newest.is_some() {
                    remaining = last_complete(&target.repository, name.id.series).await;
                }
                stored = measure(&target, name.id.series).await;
                Outcome::Deleted { locked_until: deleted.locked_until.map(types::Nanos::unix_secs) }
            }
            Operation::DeleteSeries { series, through, .. } => {
                let spec =
                    targets.first().ok_or_else(|| Problem::new(Code::NotFound, "the target was removed"))?;
                let target = changeable(self.stores.open(spec, &self.site).await?)?;
                let series = series.parse().map_err(of_format)?;
                if self.in_use.lock().iter().any(|backup| backup.series == series) {
                    let why = format!(
                        "a backup of series {series} is being restored; see `holdfast backup restores`"
                    );
                    return Err(Problem::new(Code::InUse, why));
                }
                let deleted = target.upkeep.delete_through(series, *through).await.map_err(of_backup)?;
                stored = measure(&target, series).await;
                Outcome::Deleted { locked_until: deleted.locked_until.map(types::Nanos::unix_secs) }
            }
        };
        // The daily verification finds what does not fit one message.
        crate::truncate(&mut findings, 1 << 20);
        Ok(Finished::Answered { outcome, findings, remaining, stored })
    }

    async fn lock_of(&self, plan: Option<&PlanRef>) -> Option<tokio::sync::OwnedMutexGuard<()>> {
        Some(self.plan_lock(&plan?.name).lock_owned().await)
    }

    /// One page of one target. The cursor is `TARGET/CURSOR`, and the targets are sorted by name.
    async fn list(
        &self,
        targets: &[TargetSpec],
        filter: Filter<'_>,
        cursor: Option<&str>,
        findings: &mut Vec<Finding>,
    ) -> Result<BackupList, Problem> {
        let (first, within) = cursor.and_then(|cursor| cursor.split_once('/')).unwrap_or_default();
        let rest = &targets[targets.partition_point(|spec| spec.name.as_str() < first)..];
        let Some(spec) = rest.first() else { return Ok(BackupList::default()) };
        let page = async {
            let repository = self.stores.open(spec, &self.site).await?.repository;
            let within = Some(within).filter(|within| spec.name == first && !within.is_empty());
            let page = listing::backups(&spec.name, &repository, filter, within).await?;
            findings.extend(hidden_backups(&spec.name, &repository, &page));
            Ok::<_, Problem>(page)
        };
        let page = match page.await {
            Err(problem) if targets.len() > 1 && problem.code != Code::Invalid => {
                BackupList { problems: vec![in_target(&spec.name, problem)], ..BackupList::default() }
            }
            page => page?,
        };
        let next = page.next.as_ref().map(|next| format!("{}/{next}", spec.name));
        Ok(BackupList { next: next.or_else(|| Some(format!("{}/", rest.get(1)?.name))), ..page })
    }

    /// Reads a backup's manifest from the first target that has it, so that an unreachable one causes no delay.
    pub(crate) async fn find(
        &self,
        targets: &[TargetSpec],
        backup: &str,
    ) -> Result<(Target, ManifestName, Manifest), Problem> {
        let (mut searches, mut problems) = (FuturesUnordered::new(), Vec::new());
        for spec in targets {
            searches.push(async move {
                let target = self.stores.open(spec, &self.site).await?;
                let (name, manifest) = target.repository.find(backup).await.map_err(of_format)?;
                Ok((target, name, manifest))
            });
        }
        while let Some(found) = searches.next().await {
            match found {
                Ok(found) => return Ok(found),
                Err(problem) => problems.push(problem),
            }
        }
        Err(most_telling(problems, backup))
    }

    /// Finds the only target that lists a backup, whose manifest may be damaged.
    async fn find_one(
        &self,
        targets: &[TargetSpec],
        backup: &str,
    ) -> Result<(Target, ManifestName), Problem> {
        let mut searches = Vec::new();
        for spec in targets {
            searches.push(async move {
                let target = self.stores.open(spec, &self.site).await?;
                target.upkeep.find(backup).await.map(|name| (target, name)).map_err(of_backup)
            });
        }
        let (mut found, mut problems) = (Vec::new(), Vec::new());
        for result in join_all(searches).await {
            match result {
                Ok(one) => found.push(one),
                Err(problem) => problems.push(problem),
            }
        }
        if found.len() > 1 {
            return Err(Problem::new(
                Code::Invalid,
                format!("several targets have backup {backup}; choose one with --target"),
            ));
        }
        found.pop().ok_or_else(|| most_telling(problems, backup))
    }

    async fn find_changeable(
        &self,
        targets: &[TargetSpec],
        backup: &str,
    ) -> Result<(Target, ManifestName), Problem> {
        let (target, name) = self.find_one(targets, backup).await?;
        Ok((changeable(target)?, name))
    }
}

/// The series in which the listing of a page has shown that somebody has deleted backups which are still wanted.
fn hidden_backups(target: &str, repository: &Repository, page: &BackupList) -> Vec<Finding> {
    let wanted = page.backups.iter().filter(|backup| backup.state != BackupState::Deleted);
    let (wanted, mut counts) =
        (BTreeSet::from_iter(wanted.map(|backup| backup.id.as_str())), BTreeMap::new());
    for name in repository.take_hidden().iter().filter(|name| wanted.contains(name.id.to_string().as_str())) {
        *counts.entry(name.id.series).or_insert(0) += 1;
    }
    let finding = |(series, hidden_objects)| Finding {
        target: target.to_owned(),
        series,
        backups: Vec::new(),
        packs: Vec::new(),
        hidden_objects,
        is_whole: false,
    };
    counts.into_iter().map(finding).collect()
}

/// The bytes of a series in a target; `None` if the bucket does not tell.
async fn measure(target: &Target, series: SeriesId) -> Option<(String, SeriesId, u64)> {
    let packs = target.repository.packs(series).await.ok()?;
    Some((target.name.clone(), series, packs.values().flatten().map(|version| version.size).sum()))
}

fn changeable(target: Target) -> Result<Target, Problem> {
    if target.is_read_only {
        return Err(Problem::new(Code::Refused, format!("target {} is read-only", target.name)));
    }
    Ok(target)
}

/// The newest complete backup of a series that is neither expired nor deleted; `None` also if the bucket does not tell.
async fn last_complete(repository: &Repository, series: SeriesId) -> Option<LastBackup> {
    let mut kept = verification::kept(repository, Some(series)).await.ok()?;
    while let Some(name) = kept.pop() {
        match repository.manifest(&name).await {
            Ok(manifest) if !manifest.is_partial() => {
                return Some(LastBackup {
                    id: name.id.to_string(),
                    taken: name.time,
                    unflushed: manifest.is_unflushed,
                    ..LastBackup::default()
                });
            }
            Err(backup_format::Error::Store(_)) => return None,
            _ => {}
        }
    }
    None
}

/// Why a backup was not found. A target that could not be searched may have it.
fn most_telling(mut problems: Vec<Problem>, backup: &str) -> Problem {
    if problems.len() > 1 {
        problems.retain(|problem| problem.code != Code::NotFound);
    }
    let absent =
        || Problem::new(Code::NotFound, format!("no target has backup {backup}; see `holdfast backup list`"));
    problems.pop().unwrap_or_else(absent)
}
