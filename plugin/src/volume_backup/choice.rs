//! Which backup, and which of its volumes, a command means.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use backup_format::order::{self, Saved, series};
use backup_format::{BackupId, SeriesId};
use status::problem::Problem;
use status::text::listed;
use status::volume_backup::{BackedUpVolume, BackupEntry, BackupList, BackupState, Search};

use super::source::{Filter, Source};
use super::{warn, warn_unflushed};
use crate::args::BackupName;
use crate::text::time;

/// A backup that a command has named.
pub struct Chosen {
    /// The backup.
    pub backup: BackupEntry,
    /// The NAME of `NAME@latest` or `NAME@TIME`.
    pub latest_of: Option<String>,
}

/// By how much a time may lie ahead of this machine's clock.
const AHEAD_MAX: Duration = Duration::from_secs(300);

/// The backups of the plan with this name or, if there are none, of the volume or claim. Without a name, all backups.
pub(super) async fn backups_of(source: &Source, name: Option<&str>) -> anyhow::Result<BackupList> {
    match name {
        Some(name) => named(source, Search { name: Some(name.to_owned()), ..Search::default() }).await,
        None => source.backups(Filter::default()).await,
    }
}

/// The same for a search, and without the backups after its time.
async fn named(source: &Source, wanted: Search) -> anyhow::Result<BackupList> {
    let (name, until) = (wanted.name.clone(), wanted.until.unwrap_or(u64::MAX));
    let mut found = search(source, wanted).await?;
    let is_plan = found.backups.iter().any(|backup| Some(&backup.plan) == name.as_ref());
    let in_time = order::times(&found.backups).partition_point(|time| *time <= until);
    found.backups.truncate(in_time);
    if let Some(name) = &name {
        found
            .backups
            .retain(|backup| if is_plan { backup.plan == *name } else { find(backup, name).is_some() });
    }
    Ok(found)
}

/// Runs a search, and widens it while its result may lack the backup to choose. The result also has backups that do not match.
pub(super) async fn search(source: &Source, mut wanted: Search) -> anyhow::Result<BackupList> {
    let soon = (SystemTime::now() + AHEAD_MAX).duration_since(UNIX_EPOCH)?.as_secs();
    if let Some(until) = wanted.until.filter(|until| *until > soon) {
        bail!("{} is in the future; check the date and the zone", time(until));
    }
    loop {
        let found = source.backups(Filter { search: Some(&wanted), ..Filter::default() }).await?;
        match widened(&wanted, &found) {
            Some(wider) => wanted = wider,
            None => return Ok(found),
        }
    }
}

/// The search that must follow one with this result, if any.
pub(super) fn widened(wanted: &Search, found: &BackupList) -> Option<Search> {
    let is_known = |name: &str| found.backups.iter().any(|one| one.plan == name || find(one, name).is_some());
    if !wanted.thorough && !wanted.name.as_deref().is_none_or(is_known) {
        return Some(Search { thorough: true, ..wanted.clone() });
    }
    // The worker counts backups as complete whose damage only the leader knows.
    let mut damaged = BTreeMap::<_, u64>::new();
    for backup in found.backups.iter().filter(|backup| backup.state == BackupState::Damaged) {
        *damaged.entry(series(backup)).or_default() += 1;
    }
    let depth = wanted.depth.filter(|depth| damaged.values().any(|count| count >= depth))?;
    Some(Search { depth: Some(4 * depth), ..wanted.clone() })
}

/// Whether a problem of a listing concerns one backup or series, and not a whole target.
pub(super) fn is_within_a_series(problem: &Problem) -> bool {
    problem
        .subject
        .as_ref()
        .is_some_and(|id| id.parse::<BackupId>().is_ok() || id.parse::<SeriesId>().is_ok())
}

/// Finds a backup, and says which one `latest` is.
pub(super) async fn choose(source: &Source, name: &BackupName) -> anyhow::Result<Chosen> {
    choose_with(source, name, None).await
}

/// The same for a command with the flag `--volume`. `latest` is the newest backup that has this volume.
pub async fn choose_with(source: &Source, name: &BackupName, volume: Option<&str>) -> anyhow::Result<Chosen> {
    let (latest_of, until) = match name {
        BackupName::Id(_) => (None, None),
        BackupName::Latest(of) => (of.clone(), None),
        BackupName::At(of, moment) => (Some(of.clone()), Some(moment.0)),
    };
    let found = match name {
        BackupName::Id(id) => source.backups(Filter { backup: Some(id), ..Filter::default() }).await?,
        BackupName::Latest(_) | BackupName::At(..) => {
            let (name, volume) = (latest_of.clone(), volume.map(String::from));
            named(source, Search { name, volume, until, depth: Some(1), ..Search::default() }).await?
        }
    };
    let list = source.command("list");
    for problem in &found.problems {
        ensure!(!found.backups.is_empty(), problem.clone());
        // `latest` passes over a damaged backup, but not over a whole target that may have newer ones.
        if !is_within_a_series(problem) && !matches!(name, BackupName::Id(_)) {
            bail!("cannot tell which backup is the latest: {problem}; give an ID from {list}, or --target");
        }
        warn(problem);
    }
    let backup = match name {
        BackupName::Id(id) => {
            let all =
                listed(found.backups.iter().map(|backup| format!("{} in {}", backup.id, backup.target)));
            ensure!(
                found.backups.len() <= 1,
                "several backups have this ID ({all}); give the full ID, or --target"
            );
            found
                .backups
                .first()
                .with_context(|| format!("backup {id} does not exist; {list} shows the backups"))?
        }
        BackupName::Latest(_) | BackupName::At(..) => {
            let of = latest_of.as_deref();
            let latest = latest_with(&found.backups, of, volume)?.with_context(|| {
                let whose = of.map_or(String::new(), |name| format!(" of a plan or a volume called {name}"));
                let when = until.map_or(String::new(), |until| format!(" from {} or earlier", time(until)));
                format!("there is no complete backup{whose}{when}; {list} shows the backups")
            })?;
            check_not_emptied(&found.backups, latest, volume.or(of))?;
            warn(format_args!("using backup {}, taken {}", latest.id, time(latest.taken)));
            if let Some(newest) = found.backups.last().filter(|newest| newest.id != latest.id) {
                match volume.filter(|name| find(newest, name).is_none()) {
                    Some(name) => warn(format_args!("the newer backup {} has no volume {name}", newest.id)),
                    None => warn(format_args!("the newer backup {} is {}", newest.id, newest.state)),
                }
            }
            if let Some((claim, earlier)) = before_replacement(&found.backups, latest, of) {
                warn(format_args!(
                    "claim {claim} was deleted and created again; the last backup from before that is {}, taken {}",
                    earlier.id,
                    time(earlier.taken)
                ));
            }
            latest
        }
    };
    if backup.unflushed {
        warn_unflushed(&backup.id);
    }
    Ok(Chosen { backup: backup.clone(), latest_of })
}

/// The newest complete one of `backups`, which are sorted by time. Without a name, they must be of one plan.
pub(super) fn latest<'a>(
    backups: &'a [BackupEntry],
    of: Option<&str>,
) -> anyhow::Result<Option<&'a BackupEntry>> {
    let plans = BTreeSet::from_iter(backups.iter().map(|backup| &backup.plan));
    ensure!(
        of.is_some() || plans.len() <= 1,
        "several plans have backups ({}); name one, as in PLAN@latest",
        listed(plans)
    );
    let found = backups.iter().rfind(|backup| backup.state == BackupState::Complete);
    if let Some((found, rival)) = found.and_then(|found| Some((found, rival(backups, found)?))) {
        bail!(
            "several clusters take backups with a plan called {}, such as {} and {}; give the ID of a backup",
            found.plan,
            found.id,
            rival.id
        );
    }
    Ok(found)
}

/// As [`latest`], for a plan whose newest backup may lack a volume that earlier ones have.
pub(super) fn latest_with<'a>(
    backups: &'a [BackupEntry],
    of: Option<&str>,
    volume: Option<&str>,
) -> anyhow::Result<Option<&'a BackupEntry>> {
    let Some(newest) = latest(backups, of)? else { return Ok(None) };
    let Some(name) = volume.or(of) else { return Ok(Some(newest)) };
    let has_it =
        |backup: &&BackupEntry| backup.state == BackupState::Complete && find(backup, name).is_some();
    let found = backups.iter().rfind(has_it).unwrap_or(newest);
    ensure!(
        volume.is_some() || found == newest,
        "the latest backup of plan {name}, {}, lacks the volume {name}, whose latest is {}; give one of these IDs",
        newest.id,
        found.id
    );
    Ok(Some(found))
}

/// The volume with this name or `NAMESPACE/CLAIM`.
pub(super) fn find<'a>(backup: &'a BackupEntry, name: &str) -> Option<&'a BackedUpVolume> {
    backup.volumes.iter().find(|volume| volume.name == name || title(volume) == name)
}

/// Fails if `found` has an empty replacement of the claim `name`. With the name of its plan, or none, all its claims count.
pub(super) fn check_not_emptied(
    backups: &[BackupEntry],
    found: &BackupEntry,
    name: Option<&str>,
) -> anyhow::Result<()> {
    for claim in found.volumes.iter().map(title) {
        if name.is_some_and(|name| name != found.plan && name != claim) {
            continue;
        }
        let timed = order::times(backups).into_iter().zip(backups);
        let all = Vec::from_iter(
            timed.filter_map(|(time, backup)| Some(Saved { time, backup, volume: find(backup, &claim)? })),
        );
        let own = all.iter().rfind(|one| one.backup == found);
        if let Some(earlier) = own.and_then(|own| order::emptied(&all, *own)) {
            bail!(
                "claim {claim} was created again, and its latest backup {} is empty; the last one with data is {} of {}; give one \
                 of these IDs",
                found.id,
                earlier.backup.id,
                time(earlier.backup.taken)
            );
        }
    }
    Ok(())
}

/// A claim of `found` that had another volume before, and the last complete backup of that volume. GitOps and StatefulSets replace a
/// deleted claim at once with an empty one, whose first backup is then the latest.
pub(super) fn before_replacement<'a>(
    backups: &'a [BackupEntry],
    found: &BackupEntry,
    of: Option<&str>,
) -> Option<(String, &'a BackupEntry)> {
    let mut names: BTreeMap<String, &String> =
        found.volumes.iter().map(|volume| (title(volume), &volume.name)).collect();
    if let Some(of) = of.filter(|of| *of != found.plan) {
        names.retain(|claim, _| claim.as_str() == of);
    }
    let is_replaced =
        |volume: &&BackedUpVolume| names.get(&title(volume)).is_some_and(|name| **name != volume.name);
    let mut complete = backups.iter().rev().filter(|backup| backup.state == BackupState::Complete);
    complete.find_map(|backup| Some((title(backup.volumes.iter().find(is_replaced)?), backup)))
}

/// A backup that another plan of the same name took while the series of `found` was in use. One cluster writes the series of a plan
/// one after the other.
fn rival<'a>(backups: &'a [BackupEntry], found: &BackupEntry) -> Option<&'a BackupEntry> {
    let of_plan =
        order::times(backups).into_iter().zip(backups).filter(|(_, other)| other.plan == found.plan);
    order::rival(series(found), of_plan.map(|(time, other)| (time, series(other), other)))
}

impl Chosen {
    /// The volume that `--volume` or `VOLUME@latest` names, or else all volumes.
    pub fn volumes(&self, flag: Option<&str>) -> anyhow::Result<Vec<&BackedUpVolume>> {
        match flag.or(self.latest_of.as_deref().filter(|name| *name != self.backup.plan)) {
            None => Ok(self.backup.volumes.iter().collect()),
            Some(name) => Ok(vec![find(&self.backup, name).with_context(|| {
                format!("backup {} has no volume {name}; it has {}", self.backup.id, titles(&self.backup))
            })?]),
        }
    }

    /// The same for a command that takes one volume. A volume with the name of its plan counts as named.
    pub fn volume(&self, flag: Option<&str>) -> anyhow::Result<&BackedUpVolume> {
        match self.volumes(flag)?[..] {
            [only] => Ok(only),
            _ => self.latest_of.as_deref().and_then(|name| find(&self.backup, name)).with_context(|| {
                let (id, titles) = (&self.backup.id, titles(&self.backup));
                format!("backup {id} has several volumes ({titles}); choose one with --volume")
            }),
        }
    }
}

/// `NAMESPACE/CLAIM`, or the volume's name if it had no claim.
pub(super) fn title(volume: &BackedUpVolume) -> String {
    let claim = volume.claim.as_ref();
    claim.map_or_else(|| volume.name.clone(), |claim| format!("{}/{}", claim.namespace, claim.name))
}

pub(super) fn titles(backup: &BackupEntry) -> String {
    listed(backup.volumes.iter().map(title))
}
