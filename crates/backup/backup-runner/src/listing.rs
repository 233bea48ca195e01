//! Pages of the backups in a bucket, and of the files in a backup.

use backup_format::{
    BackupId, Error, Listed, Manifest, ManifestName, Marks, Name, Repository, SeriesId, Standing,
    VolumeManifest,
};
use futures_util::future::{join_all, try_join_all};
use namespace::NewKind;
use status::problem::{Code, Problem};
use status::volume_backup::{
    BackedUpVolume, BackupEntry, BackupFile, BackupList, BackupState, FileKind, FileList, Operation, Search,
    UnfinishedSeries, VolumeOrigin,
};

use crate::problems::of_format;
use crate::{json_len, search};

/// A page ends when it has this many bytes as JSON.
pub(crate) const PAGE_BYTES: usize = 512 << 10;

/// How many manifests are read at once.
const PARALLEL: usize = 32;

/// Which backups to list; see [`Operation::List`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Filter<'a> {
    pub(crate) plan: Option<&'a str>,
    pub(crate) volume: Option<&'a str>,
    pub(crate) backup: Option<&'a str>,
    pub(crate) search: Option<&'a Search>,
}

impl Filter<'_> {
    /// The filter of a listing. Any other operation has an empty one.
    pub(crate) fn of(operation: &Operation) -> Filter<'_> {
        let Operation::List { plan, volume, backup, search, .. } = operation else {
            return Filter::default();
        };
        Filter {
            plan: plan.as_deref(),
            volume: volume.as_deref(),
            backup: backup.as_deref(),
            search: search.as_ref(),
        }
    }

    fn matches(&self, entry: &BackupEntry) -> bool {
        self.plan.is_none_or(|plan| entry.plan == plan)
            && self.volume.is_none_or(|name| search::has(entry, Name::Volume(name)))
    }
}

/// The manifests that a user's text names: all with that ID, or the one with that full name.
pub(crate) async fn named(repository: &Repository, text: &str) -> Result<Vec<Listed>, Error> {
    let full = text.parse::<ManifestName>().ok();
    let id = full.map_or_else(|| text.parse::<BackupId>(), |name| Ok(name.id))?;
    let mut listed = repository.manifests(Some(id.series)).await?;
    listed.retain(|one| one.name.id == id && full.is_none_or(|name| one.name == name));
    Ok(listed)
}

/// The backups after `cursor`, which is the name of a manifest.
pub(crate) async fn backups(
    target: &str,
    repository: &Repository,
    filter: Filter<'_>,
    cursor: Option<&str>,
) -> Result<BackupList, Problem> {
    let after = cursor.map(str::parse::<ManifestName>).transpose().map_err(of_format)?;
    let by_name =
        filter.plan.or(filter.volume).map(|name| Search { name: Some(name.to_owned()), ..Search::default() });
    if let (None, Some(wanted)) = (filter.backup, filter.search.or(by_name.as_ref())) {
        let mut page = search::page(target, repository, wanted, after).await.map_err(of_format)?;
        page.backups.retain(|entry| filter.matches(entry));
        return Ok(page);
    }
    let all = match filter.backup {
        Some(text) => named(repository, text).await,
        None => repository.manifests(None).await,
    };
    let all = all.map_err(of_format)?;
    let mut rest = &all[all.partition_point(|one| Some(one.name) <= after)..];
    let (mut page, mut bytes, mut marks) = (BackupList::default(), 0, Vec::new());
    while !rest.is_empty() {
        let batch = &rest[..rest.len().min(PARALLEL)];
        rest = &rest[batch.len()..];
        // Only the last series of a batch continues in the next one.
        marks.drain(..marks.len().saturating_sub(1));
        let mut series: Vec<_> = batch.iter().map(|one| one.name.id.series).collect();
        series.dedup();
        series.retain(|series| marks.iter().all(|(known, _)| known != series));
        let mut reads = Vec::new();
        for series in series {
            reads.push(async move { repository.marks(series).await.map(|marks| (series, marks)) });
        }
        marks.extend(try_join_all(reads).await.map_err(of_format)?);
        let reads: Vec<_> = batch.iter().map(|one| repository.manifest(&one.name)).collect();
        for (listed, manifest) in batch.iter().zip(join_all(reads).await) {
            let name = listed.name;
            let marks = marks.iter().find(|(series, _)| *series == name.id.series).map(|(_, marks)| marks);
            match manifest {
                Ok(manifest) => {
                    // A second writer or a forger has used the same ID.
                    let first = all.partition_point(|one| one.name.id < name.id);
                    let is_ambiguous = all.get(first + 1).is_some_and(|next| next.name.id == name.id)
                        || filter.backup.is_some_and(|text| text.parse() == Ok(name));
                    let id = if is_ambiguous { name.to_string() } else { name.id.to_string() };
                    let entry = entry(id, target, listed, manifest, marks);
                    if filter.matches(&entry) {
                        bytes += json_len(&entry);
                        page.backups.push(entry);
                    }
                }
                Err(error @ Error::Store(_)) => return Err(of_format(error)),
                // It has expired since the listing.
                Err(Error::Missing { .. }) => {}
                Err(error) => {
                    let problem = unreadable(name.id, error);
                    bytes += json_len(&problem);
                    page.problems.push(problem);
                }
            }
            if bytes >= PAGE_BYTES {
                return Ok(BackupList { next: Some(name.to_string()), ..page });
            }
        }
    }
    match filter {
        Filter { backup: Some(text), .. } if all.is_empty() => {
            if let Some(ManifestName { id, .. }) = repository.find_missing(text).await.map_err(of_format)? {
                let why =
                    format!("backup {id} is missing from the bucket, but has not expired or been deleted");
                page.problems.push(Problem::new(Code::VolumeBackupAtRisk, why).about(id));
            }
        }
        Filter { plan: None, volume: None, backup: None, .. } => {
            let mut unfinished = repository.unfinished(&all).await.map_err(of_format)?;
            let present = Vec::from_iter(all.iter().map(|one| one.name));
            for series in repository.lost(&present).await.map_err(of_format)? {
                page.problems.push(lost(series));
                // A deletion of the series finds its target there.
                if !unfinished.contains(&series) {
                    unfinished.push(series);
                }
            }
            let entry =
                |series: SeriesId| UnfinishedSeries { id: series.to_string(), target: target.to_owned() };
            page.unfinished = unfinished.into_iter().map(entry).collect();
        }
        _ => {}
    }
    Ok(page)
}

/// See [`Repository::is_lost`].
pub(crate) fn lost(series: SeriesId) -> Problem {
    let why = format!(
        "the backups of series {series} are missing from the bucket, but have not expired or been deleted; unless its first \
         backup is still running, put its manifests back, or give it up with `holdfast backup delete --series {series}`"
    );
    Problem::new(Code::VolumeBackupAtRisk, why).about(series)
}

pub(crate) fn unreadable(id: BackupId, error: Error) -> Problem {
    let cause = of_format(error);
    Problem::new(cause.code, format!("cannot read backup {id}: {cause}")).about(id)
}

pub(crate) fn entry(
    id: String,
    target: &str,
    listed: &Listed,
    manifest: Manifest,
    marks: Option<&Marks>,
) -> BackupEntry {
    let standing = marks.map_or(Standing::Ordinary, |marks| marks.standing(&listed.name));
    let mut ids = backup::volume_ids(&manifest).into_iter();
    let volume = |saved: VolumeManifest| BackedUpVolume {
        name: saved.name,
        size_bytes: saved.size,
        used_bytes: saved.used,
        inodes: saved.inodes,
        options: saved.options,
        claim: saved.claim.and_then(|claim| serde_json::from_value(claim).ok()),
        origin: ids.next().map(|id| VolumeOrigin { cluster: manifest.cluster.clone(), volume_id: id.0 }),
    };
    BackupEntry {
        id,
        target: target.to_owned(),
        taken: manifest.time,
        uploaded: Some(listed.uploaded.unix_secs()),
        state: match standing {
            Standing::Expired | Standing::Deleted => BackupState::Deleted,
            _ if marks.is_some_and(|marks| marks.is_damaged(&listed.name)) => BackupState::Damaged,
            _ if manifest.is_partial() => BackupState::Partial,
            _ => BackupState::Complete,
        },
        manual: manifest.is_manual,
        kept: standing == Standing::Kept,
        unflushed: manifest.is_unflushed,
        plan: manifest.plan,
        volumes: manifest.volumes.into_iter().map(volume).collect(),
    }
}

/// The names in a directory after `cursor`, which is one of them.
pub(crate) async fn files(
    repository: &Repository,
    manifest: &Manifest,
    volume: Option<&str>,
    path: &str,
    cursor: Option<&[u8]>,
) -> Result<FileList, Problem> {
    let index = repository.reader(manifest.series).index(manifest.volume(volume).map_err(of_format)?.root);
    let mut listing = backup_format::ls(&index, path.as_bytes(), cursor).await.map_err(of_format)?;
    let (mut files, mut bytes) = (Vec::new(), 0);
    while let Some((name, _, attributes)) = listing.next().await.map_err(of_format)? {
        let (kind, size_bytes, link) = match &attributes.kind {
            NewKind::File => (FileKind::File, attributes.size, None),
            NewKind::Directory => (FileKind::Directory, 0, None),
            NewKind::Symlink(to) => {
                (FileKind::Symlink, to.len() as u64, Some(String::from_utf8_lossy(to).into_owned()))
            }
            _ => (FileKind::Special, 0, None),
        };
        let file = BackupFile {
            name: String::from_utf8_lossy(&name).into_owned(),
            kind,
            mode: attributes.mode & 0o7777,
            uid: attributes.uid,
            gid: attributes.gid,
            size_bytes,
            modified: attributes.mtime.secs(),
            link,
        };
        bytes += json_len(&file);
        files.push(file);
        if bytes >= PAGE_BYTES {
            return Ok(FileList { files, next: Some(name) });
        }
    }
    Ok(FileList { files, next: None })
}
