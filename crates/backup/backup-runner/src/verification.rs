//! Verification on request.

use std::collections::BTreeSet;

use backup::DAMAGED_PACKS_MAX;
use backup_format::{Depth, Error, ManifestName, Progress, Repository, SeriesId};
use backup_plans::protocol::Finding;
use object::ObjectError;
use status::problem::{Code, Problem};
use status::text::count;
use status::volume_backup::{DamagedFile, Verified};

use crate::problems::of_format;
use crate::{listing, truncate};

/// The most damaged backups and files that a result names, and the most bytes of the files.
const NAMED_MAX: usize = 1_000;
const FILES_BYTES: usize = 512 << 10;

const PROBLEMS_MAX: usize = 100;

/// The most damaged backups of one series that the leader is told about.
const FINDINGS_MAX: usize = 256;

/// The backups of one series, or of all, that have neither expired nor been deleted. Their manifests may be missing.
pub(crate) async fn kept(
    repository: &Repository,
    series: Option<SeriesId>,
) -> Result<Vec<ManifestName>, Problem> {
    let (listed, mut kept) = (repository.manifests(series).await.map_err(of_format)?, Vec::new());
    let all: BTreeSet<SeriesId> = listed.iter().map(|one| one.name.id.series).collect();
    for series in all {
        let marks = repository.marks(series).await.map_err(of_format)?;
        let names =
            listed[listed.partition_point(|one| one.name.id.series < series)..].iter().map(|one| one.name);
        let names = names.take_while(|name| name.id.series == series);
        kept.extend(names.filter(|name| !marks.standing(name).is_ended()));
        kept.extend(repository.missing(series).await.map_err(of_format)?);
    }
    kept.sort();
    kept.dedup();
    Ok(kept)
}

/// What to verify.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    /// The target's name.
    pub(crate) target: &'a str,
    /// `None` for all kept backups.
    pub(crate) backup: Option<&'a str>,
    pub(crate) is_full: bool,
    /// Whether damage must not be recorded in the bucket.
    pub(crate) is_read_only: bool,
}

/// Verifies backups, records any damage in the bucket, and adds the result to `verified`. Returns what it has found in each series,
/// those with damage first.
pub(crate) async fn verify(
    repository: &Repository,
    Request { target, backup, is_full, is_read_only }: Request<'_>,
    progress: &Progress,
    verified: &mut Verified,
) -> Result<Vec<Finding>, Problem> {
    let mut names: Vec<ManifestName> = match backup {
        Some(text) => {
            listing::named(repository, text).await.map_err(of_format)?.iter().map(|one| one.name).collect()
        }
        None => kept(repository, None).await?,
    };
    if let Some(text) = backup.filter(|_| names.is_empty()) {
        let why = format!("there is no backup {text} in {target}; see `holdfast backup list`");
        let missing = repository.find_missing(text).await.map_err(of_format)?;
        names.push(missing.ok_or_else(|| Problem::new(Code::NotFound, why))?);
    }
    if backup.is_none() {
        for series in repository.lost(&names).await.map_err(of_format)? {
            note(verified, listing::lost(series).message);
        }
    }
    let (mut findings, mut rest) = (Vec::new(), names.as_slice());
    while let Some(first) = rest.first() {
        let series = first.id.series;
        let (names, later) = rest.split_at(rest.partition_point(|name| name.id.series == series));
        rest = later;
        let reports = repository.damage_reports(series).await.map_err(of_format)?;
        let corrupt = reports.damage.packs.clone();
        let read = corrupt.iter().rev().take(DAMAGED_PACKS_MAX).copied().collect();
        let depth = if is_full { Depth::Full } else { Depth::Packs { read, corrupt } };
        let is_whole = is_full && backup.is_none();
        let mut found = backup_format::verify(repository, names, depth, progress).await.map_err(of_format)?;
        if backup.is_none() && !found.is_clean() {
            // The packs of a backup that has expired meanwhile are rightly gone.
            let kept = kept(repository, Some(series)).await?;
            found.backups.retain(|one| kept.contains(&one.name));
            if found.backups.iter().all(|one| !one.is_damaged && one.problems.is_empty()) {
                found.damaged_packs.clear();
            }
        }
        add(verified, series, &found);
        let damage = found.damage();
        let recorded = if is_read_only {
            Ok(())
        } else if is_whole {
            repository.replace_reports(series, &reports, &damage).await
        } else {
            repository.report_damage(series, &damage).await
        };
        match recorded {
            Err(Error::Store(error @ (ObjectError::Denied(_) | ObjectError::Full(_))))
                if !damage.is_empty() =>
            {
                note(
                    verified,
                    format!(
                        "the bucket has no record of this damage, so run the verification on the cluster too: {error}"
                    ),
                );
            }
            Err(error) => tracing::debug!(%error, %series, "cannot update the damage reports"),
            Ok(()) => {}
        }
        let damaged = found.backups.iter().rev().filter(|one| one.is_damaged);
        findings.push(Finding {
            target: target.to_owned(),
            series,
            backups: damaged.map(|one| one.name).take(FINDINGS_MAX).collect(),
            packs: found
                .damaged_packs
                .iter()
                .rev()
                .map(|damaged| damaged.pack)
                .take(DAMAGED_PACKS_MAX)
                .collect(),
            hidden_objects: found.hidden.len() as u64,
            is_whole,
        });
    }
    findings.sort_by_key(|finding| finding.backups.is_empty() && finding.hidden_objects == 0);
    Ok(findings)
}

/// Adds a problem once.
fn note(verified: &mut Verified, problem: String) {
    if verified.problems.len() < PROBLEMS_MAX
        && verified.problems.iter().all(|known| known.message != problem)
    {
        verified.problems.push(Problem::new(Code::VolumeBackupAtRisk, problem));
    }
}

fn add(verified: &mut Verified, series: SeriesId, found: &backup_format::Verification) {
    if !found.hidden.is_empty() {
        verified.hidden_objects += found.hidden.len() as u64;
        let objects = count(found.hidden.len() as u64, "object");
        note(
            verified,
            format!(
                "somebody has deleted or overwritten {objects} of series {series}; the old versions last until a lifecycle rule deletes \
             them, and a cluster that may write to the target recovers them"
            ),
        );
    }
    verified.backups += found.backups.len() as u64;
    verified.packs += found.packs;
    verified.read_bytes += found.bytes_read;
    verified.unread_bytes += found.bytes_not_read;
    for backup in &found.backups {
        let id = backup.id.to_string();
        let file = |file: &backup_format::DamagedFile| DamagedFile {
            backup: id.clone(),
            volume: file.volume.clone(),
            path: file.path.clone(),
        };
        verified.damaged_files.extend(backup.files.iter().map(file));
        verified.truncated |= backup.damaged_files > backup.files.len() as u64;
        verified.damaged_backups.extend(backup.is_damaged.then_some(id));
        // The backups of a series share their packs, and so their problems.
        backup.problems.iter().for_each(|problem| note(verified, problem.clone()));
    }
    verified.truncated |= verified.damaged_backups.len().max(verified.damaged_files.len()) > NAMED_MAX;
    verified.damaged_backups.truncate(NAMED_MAX);
    verified.damaged_files.truncate(NAMED_MAX);
    verified.truncated |= truncate(&mut verified.damaged_files, FILES_BYTES);
}
