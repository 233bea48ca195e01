//! Answers the requests of `holdfast snapshot`.

use meta_client::MetaService;
use namespace::{
    Answer, FileChange, FileKind, Query, SnapshotAnswer, SnapshotId, SnapshotInfo, SnapshotQuery,
};
use status::admin::AdminAnswer;
use status::snapshot::{ChangedFile, SnapshotReport, SnapshotRequest};
use status::volume::AVAILABLE;
use types::Errno;
use volume_api::{ErrorCode, Refusal};

use super::catalog::{self, Entry};
use super::held::{FigureReader, Figures, Measurements};
use super::{Done, refused, taking, text, unavailable, unexpected};
use crate::admin::InstallationInfo;
use crate::admin::errors::refusal;

/// Changed inodes that one page of a diff covers.
const DIFF_PAGE: u32 = 256;

const MANAGED: &str = "Kubernetes manages these volumes; delete the VolumeSnapshot or set spec.rollbackTo of the Volume \
                       instead, or add --bypass-kubernetes";

/// The snapshots, as an administrator manages them.
pub struct SnapshotAdmin<'a> {
    /// The metadata service, which must be able to flush mounts.
    pub service: &'a dyn MetaService,
    /// The installation.
    pub installation: &'a InstallationInfo,
    /// What the snapshots of large volumes hold. Without it, a listing leaves that open.
    pub measurements: Option<&'a Measurements>,
}

impl SnapshotAdmin<'_> {
    /// Carries out a request by the user `by`.
    #[border::boxed]
    pub async fn handle(&self, by: &str, request: SnapshotRequest) -> AdminAnswer {
        let is_change = !matches!(request, SnapshotRequest::List { .. } | SnapshotRequest::Diff { .. });
        match self.answer(&request).await {
            Ok(answer) if is_change => {
                tracing::info!(by, ?request, "changed snapshots on request");
                answer
            }
            Ok(answer) => answer,
            Err(error) => refusal(&error.into()),
        }
    }

    async fn answer(&self, request: &SnapshotRequest) -> Done<AdminAnswer> {
        let service = self.service;
        match request {
            SnapshotRequest::Delete { bypass_kubernetes: false, .. }
            | SnapshotRequest::Rollback { bypass_kubernetes: false, .. }
                if self.installation.is_kubernetes =>
            {
                Err(Refusal::new(ErrorCode::Invalid, MANAGED))
            }
            SnapshotRequest::List { volume: Some(name) } if name == AVAILABLE => {
                self.list(Entry::of_each(service, catalog::available(service).await?).await?).await
            }
            SnapshotRequest::List { volume: Some(name) } => {
                self.list(vec![Entry::named(service, name).await?]).await
            }
            SnapshotRequest::List { volume: None } => self.list(Entry::all(service).await?).await,
            SnapshotRequest::Create { name, volumes } => self.create(name, volumes).await,
            SnapshotRequest::Delete { volume, number, name, created, .. } => {
                let entry = Entry::named(service, volume).await?;
                let named = || entry.snapshot_named(name.as_deref()?).ok();
                // If neither exists, the request has been carried out before.
                if let Some(found) = entry.snapshot_numbered(*number).ok().or_else(named) {
                    check_target(&entry, found, name.as_deref(), Some(*number), *created)?;
                }
                let id = SnapshotId { volume: entry.volume.id, number: *number };
                taking::delete(service, id).await.map(|()| AdminAnswer::Done)
            }
            SnapshotRequest::Diff { volume, from, to, cursor } => {
                self.diff(&Entry::named(service, volume).await?, from, to.as_deref(), cursor).await
            }
            SnapshotRequest::Rollback { volume, snapshot, number, created, saved_as, .. } => {
                let entry = Entry::named(service, volume).await?;
                let found = entry.snapshot_named(snapshot)?;
                check_target(&entry, found, None, *number, *created)?;
                taking::roll_back(service, &entry, found, saved_as).await.map(|()| AdminAnswer::Done)
            }
        }
    }

    async fn list(&self, entries: Vec<Entry>) -> Done<AdminAnswer> {
        let (mut snapshots, mut reader) = (Vec::new(), FigureReader::new(self.service, self.measurements));
        for entry in &entries {
            let held = reader.read(entry).await?;
            snapshots.extend(entry.catalog.snapshots.iter().map(|snapshot| listed(entry, snapshot, &held)));
        }
        Ok(AdminAnswer::Snapshots { snapshots })
    }

    async fn create(&self, name: &str, volumes: &[String]) -> Done<AdminAnswer> {
        taking::check_chosen_name(name)?;
        let mut entries = Vec::new();
        for volume in volumes {
            let entry = Entry::named(self.service, volume).await?;
            // An earlier snapshot of this name would pass for a fresh one.
            if entry.snapshot_named(name).is_ok() {
                let why = format!("snapshot {volume}@{name} already exists; choose another name");
                return Err(Refusal::new(ErrorCode::Exists, why));
            }
            entries.push(entry);
        }
        taking::take(self.service, name, &entries, self.measurements).await?;
        let mut snapshots = Vec::new();
        for entry in entries {
            let entry = Entry::by_id(self.service, entry.volume.id).await?;
            snapshots.push(report(&entry, entry.snapshot_named(name)?));
        }
        Ok(AdminAnswer::Snapshots { snapshots })
    }

    async fn diff(&self, entry: &Entry, from: &str, to: Option<&str>, cursor: &[u8]) -> Done<AdminAnswer> {
        let id = SnapshotId { volume: entry.volume.id, number: entry.snapshot_named(from)?.number };
        let number = to.map(|to| entry.snapshot_named(to).map(|snapshot| snapshot.number)).transpose()?;
        if to.is_none() && cursor.is_empty() {
            entry.check_in_use()?;
            taking::flush(self.service, entry).await?;
        }
        let query = SnapshotQuery::Changes { from: id, to: number, cursor: cursor.to_vec(), look: DIFF_PAGE };
        match self.service.read(Query::Snapshots(query)).await.map_err(unavailable)? {
            Answer::Snapshots(SnapshotAnswer::Changes { changes, next }) => {
                Ok(AdminAnswer::Changes { files: changes.into_iter().map(changed_file).collect(), next })
            }
            Answer::Failed(Errno::EINVAL) => Err(Refusal::new(
                ErrorCode::Invalid,
                format!("snapshot {from} is the later one; give the earlier snapshot first"),
            )),
            Answer::Failed(Errno::EBUSY) => Err(Refusal::new(
                ErrorCode::Later,
                "the volume is being rolled back; wait until that has finished",
            )),
            Answer::Failed(errno) => Err(refused("compare the snapshots", errno)),
            other => Err(unexpected(other.unexpected("a query for changed files"))),
        }
    }
}

/// Refuses unless all that a request says about its snapshot is true of `found`.
fn check_target(
    entry: &Entry,
    found: &SnapshotInfo,
    name: Option<&str>,
    number: Option<u64>,
    created: Option<u64>,
) -> Done<()> {
    let difference = match (name, number, created) {
        (Some(name), ..) if name.as_bytes() != found.name => {
            format!("has the number {}, but the request names {name:?}", found.number)
        }
        (_, Some(number), _) if number != found.number => {
            format!("has the number {}, not {number}", found.number)
        }
        (.., Some(created)) if created != creation_time(found) => {
            "was taken at another time than the request says".to_owned()
        }
        _ => return Ok(()),
    };
    let why = format!(
        "nothing was changed: snapshot {}@{} {difference}; list the snapshots again",
        entry.name(),
        text(&found.name)
    );
    Err(Refusal::new(ErrorCode::Invalid, why))
}

fn creation_time(snapshot: &SnapshotInfo) -> u64 {
    snapshot.time.unix_secs()
}

fn listed(entry: &Entry, snapshot: &SnapshotInfo, held: &Figures) -> SnapshotReport {
    let measurement = held.measurement.as_ref().filter(|measurement| measurement.covers(snapshot.number));
    let exclusive = measurement.and_then(|measurement| measurement.space.exclusive.get(&snapshot.number));
    SnapshotReport {
        exclusive_bytes: exclusive.copied().unwrap_or(0),
        exclusive_age_seconds: measurement.and(held.age_seconds),
        exclusive_pending: measurement.is_none(),
        ..report(entry, snapshot)
    }
}

/// The report of a snapshot that holds nothing of its own, as a new one does.
fn report(entry: &Entry, snapshot: &SnapshotInfo) -> SnapshotReport {
    SnapshotReport {
        volume: entry.name(),
        name: text(&snapshot.name),
        number: snapshot.number,
        created: creation_time(snapshot),
        flushed: snapshot.is_flushed,
        deleted: snapshot.is_deleted,
        clones: snapshot.clones,
        size_bytes: snapshot.size,
        used_bytes: snapshot.used,
        inodes: snapshot.inodes,
        data: status::damage::SnapshotData::Unchecked,
        exclusive_bytes: 0,
        exclusive_age_seconds: None,
        exclusive_pending: false,
    }
}

fn changed_file(change: FileChange) -> ChangedFile {
    ChangedFile {
        ino: change.ino.0,
        directory: change.kind == FileKind::Directory,
        old_path: change.old_path.as_deref().map(text),
        new_path: change.new_path.as_deref().map(text),
        renamed: change.is_renamed,
        modified: change.is_modified,
    }
}

#[cfg(test)]
mod tests;
