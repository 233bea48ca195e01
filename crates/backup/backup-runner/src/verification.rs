//! Verification on request.

use std::collections::BTreeSet;

use backup_format::{Depth, ManifestName, Progress, Repository, SeriesId};
use backup_plans::protocol::Finding;
use status::problem::{Code, Problem};
use status::volume_backup::{DamagedFile, Verified};

use crate::problems::of_format;
use crate::{listing, truncate};

/// The most damaged backups and files that a result names, and the most bytes of the files.
const NAMED_MAX: usize = 1_000;
const FILES_BYTES: usize = 512 << 10;

const PROBLEMS_MAX: usize = 100;

/// The most damaged backups, and the most damaged packs, of one series that the leader is told about.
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

/// Verifies one backup or all kept ones, and adds the result to `verified`. Returns what it has found in each series, those with
/// damage first.
pub(crate) async fn verify(
    target: &str,
    repository: &Repository,
    backup: Option<&str>,
    is_full: bool,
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
    let (mut findings, mut rest) = (Vec::new(), names.as_slice());
    while let Some(first) = rest.first() {
        let series = first.id.series;
        let (names, later) = rest.split_at(rest.partition_point(|name| name.id.series == series));
        rest = later;
        let depth = if is_full { Depth::Full } else { Depth::Quick };
        let mut found = backup_format::verify(repository, names, depth, progress).await.map_err(of_format)?;
        if backup.is_none() && !found.is_clean() {
            // The packs of a backup that has expired meanwhile are rightly gone.
            let kept = kept(repository, Some(series)).await?;
            found.backups.retain(|one| kept.contains(&one.name));
            if found.backups.iter().all(|one| !one.is_damaged && one.problems.is_empty()) {
                found.damaged_packs.clear();
            }
        }
        add(verified, &found);
        let damaged = found.backups.iter().rev().filter(|one| one.is_damaged);
        findings.push(Finding {
            target: target.to_owned(),
            series,
            backups: damaged.map(|one| one.name).take(FINDINGS_MAX).collect(),
            packs: found.damaged_packs.iter().map(|damaged| damaged.pack).take(FINDINGS_MAX).collect(),
        });
    }
    findings.sort_by_key(|finding| finding.backups.is_empty());
    Ok(findings)
}

fn add(verified: &mut Verified, found: &backup_format::Verification) {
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
        for problem in &backup.problems {
            if verified.problems.len() < PROBLEMS_MAX
                && verified.problems.iter().all(|known| known.message != *problem)
            {
                verified.problems.push(Problem::new(Code::VolumeBackupAtRisk, problem));
            }
        }
    }
    verified.truncated |= verified.damaged_backups.len().max(verified.damaged_files.len()) > NAMED_MAX;
    verified.damaged_backups.truncate(NAMED_MAX);
    verified.damaged_files.truncate(NAMED_MAX);
    verified.truncated |= truncate(&mut verified.damaged_files, FILES_BYTES);
}
