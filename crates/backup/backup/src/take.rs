//! Takes one backup of a plan.
//!
//! A worker may be killed or replaced at any moment, and a copy of its cluster may write to the same bucket. So it keeps its
//! state in the plan's row, changes that only by compare-and-set, and always does the step that the row calls for:
//!
//! | the row shows | the worker |
//! |---|---|
//! | no series | starts one |
//! | no stage, or `Copying` | takes snapshots or loads the checkpoint, uploads the data and the index, and seals the manifest |
//! | `Publishing` | lists the series, uploads the manifest, lists it again, and records the manifest as the newest |
//! | that the newest backup is of the pending point | makes that point the base, and returns |
//! | `Leaving` | withdraws its manifest, and starts a new series |
//!
//! Once the row names a manifest, its bytes are in the bucket as a checkpoint. A successor uploads the same bytes under the same
//! name, so a late upload by a replaced worker adds nothing.
//!
//! | module | has |
//! |---|---|
//! | `row` | the state in the plan's row, and the commands that change it |
//! | `draft` | an unfinished backup; when it is a synthetic full |
//! | `checkpoints` | drafts and sealed manifests in the bucket |
//! | `write` | the start or the resumption of a draft, and its passes |
//! | `stock` | the packs that a backup may reuse |
//! | `departure` | the last backup of a volume that leaves the plan |
//! | `source`, `pages` | reading the pages of a pass; removing data from a page |
//! | `builder` | applying pages to the index |
//! | `rebuild` | the synthetic full: the references that it reuses, and the comparison of both indexes |
//! | `gaps` | ranges that the source could not read |
//! | `publish` | the upload of the manifest, and foreign writers |

mod builder;
mod checkpoints;
mod departure;
mod draft;
mod gaps;
mod pages;
mod publish;
mod rebuild;
mod row;
mod source;
mod stock;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;
use std::time::Duration;

use backup_format::{BackupId, Manifest, ManifestName, PackId, Repository, SeriesId, WriteOptions};
use futures_util::future::{Either, select};
use meta_client::MetaService;
use namespace::backup_plans::PlanId;
use namespace::replication::RECORDS_MAX;
use one_way::Site;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use types::VolumeId;

use self::draft::History;
use self::row::{Backup, Row, Stage};
use crate::{Error, ErrorKind};

/// A backup takes three steps, and a new series two or three more. Only a persistent conflict reaches this limit.
const STEPS_MAX: usize = 12;

/// The most packs in [`Job::damaged_packs`]. If more are damaged, it has the newest.
pub const DAMAGED_PACKS_MAX: usize = 256;

/// What to back up.
#[derive(Clone, Debug)]
pub struct Job {
    /// The plan.
    pub plan: PlanId,
    /// The cluster's name, for the manifest.
    pub cluster: String,
    /// Whether the backup stays until it is deleted.
    pub is_manual: bool,
    /// The Kubernetes claims of the volumes, for the manifest.
    pub claims: BTreeMap<VolumeId, serde_json::Value>,
    /// Packs of the series that a verification has found damaged. The damage reports have them too, unless the bucket was full.
    pub damaged_packs: BTreeSet<PackId>,
}

/// How far a backup has come, including its earlier attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// Whether it is rebuilding the index for a synthetic full.
    pub is_rebuilding: bool,
    /// The records of the stream that it has applied.
    pub records: u64,
    /// The file data that it has stored, before compression.
    pub read_bytes: u64,
    /// The bytes of its packs.
    pub uploaded_bytes: u64,
    /// An estimate of the final `read_bytes`. Only a full backup has one.
    pub total_bytes: Option<u64>,
}

/// A backup that is in the bucket.
#[derive(Clone, Debug)]
pub struct Taken {
    /// The name of its manifest.
    pub name: ManifestName,
    /// The manifest.
    pub manifest: Manifest,
    /// Whether an earlier attempt took its snapshots. It may then lack what was written before this call.
    pub is_resumed: bool,
    /// The bytes of its new packs.
    pub uploaded_bytes: u64,
    /// The packs of its predecessor that somebody had deleted or overwritten, and whose true versions were still there.
    pub hidden_packs: u64,
    /// What an administrator should know.
    pub warnings: Vec<Warning>,
}

/// An unusual event that a backup has dealt with.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Warning {
    /// The plan has left this series, because another writer has added a backup to it.
    ForeignWriter(SeriesId),
    /// The plan has left this series, because its newest manifest is missing or damaged.
    ManifestLost(SeriesId),
    /// Release 0.3 has left this series, so that the backups of a deleted or removed volume do not expire.
    VolumeLeft(SeriesId),
    /// The previous backup was damaged, and the lost data was uploaded again.
    Repaired,
    /// The previous backup's index differed from the snapshot of the volume with this name.
    IndexDiffered(String),
    /// The volume with this name is no longer backed up, so its last backup is exempt from expiry.
    LastBackupKept(String, BackupId),
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (series, why) = match self {
            Warning::ForeignWriter(series) => {
                (series, "a copy of this cluster has written to it, or the metadata was restored")
            }
            Warning::ManifestLost(series) => (series, "its newest backup is missing or damaged"),
            Warning::VolumeLeft(series) => (series, "it has a volume that is no longer backed up"),
            Warning::Repaired => {
                return f.write_str(
                    "the previous backup is damaged, so the lost data was uploaded again; run `holdfast backup verify`",
                );
            }
            Warning::LastBackupKept(volume, id) => {
                return write!(
                    f,
                    "volume {volume} is no longer backed up, so backup {id} stays until it is deleted"
                );
            }
            Warning::IndexDiffered(volume) => {
                return write!(
                    f,
                    "the previous backup of volume {volume} differed from its snapshot, so the volume was uploaded in full; \
                     earlier backups of it may be wrong, so please report this as a bug"
                );
            }
        };
        write!(
            f,
            "the plan has left series {series} and started a new one with a full backup, because {why}; the backups of \
             the old series stay until they are deleted"
        )
    }
}

/// The sizes and intervals that tests scale down.
#[derive(Clone, Copy)]
pub(crate) struct Tuning {
    /// The most records of a page.
    pub(crate) page_records: u32,
    /// Changes are applied to the index when they take this much memory.
    pub(crate) batch_bytes: usize,
    pub(crate) checkpoint_interval: Duration,
    /// Growth or shrinkage by less than this causes no synthetic full, which would upload more than it frees.
    pub(crate) rebuild_min_bytes: u64,
    /// A changed range of at least this length is compared with the base snapshot before it is uploaded.
    pub(crate) compared_min_bytes: u32,
    pub(crate) packs: WriteOptions,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            page_records: RECORDS_MAX as u32,
            batch_bytes: 32 << 20,
            checkpoint_interval: Duration::from_secs(300),
            rebuild_min_bytes: 64 << 20,
            compared_min_bytes: 64 << 10,
            packs: WriteOptions::default(),
        }
    }
}

/// Takes a backup of a plan, or completes the one that an earlier call has begun. It deletes no earlier backup.
///
/// Once `stop` is true, it saves a checkpoint instead of reading the next page, and fails.
///
/// # Errors
/// The backup is not confirmed. The next call resumes it from its last checkpoint, or starts again.
#[border::boxed]
pub async fn take(
    site: &Site,
    repository: &Repository,
    job: &Job,
    report: &(dyn Fn(Progress) + Sync),
    stop: &watch::Sender<bool>,
) -> Result<Taken, Error> {
    Worker { site, repository, job, report, stop, tuning: &Tuning::default() }.run().await
}

/// The newest backup of a plan's current series. A manifest with a higher number is unconfirmed or foreign.
///
/// # Errors
/// The plan does not exist, or the metadata service does not answer.
#[border::boxed]
pub async fn newest(service: &dyn MetaService, plan: &PlanId) -> Result<Option<ManifestName>, Error> {
    Ok(row::read_note(service, plan).await?.newest.map(|backup| backup.name))
}

/// The current series of a plan, unless it has a backup.
///
/// # Errors
/// The plan does not exist, or the metadata service does not answer.
#[border::boxed]
pub async fn unfinished_series(service: &dyn MetaService, plan: &PlanId) -> Result<Option<SeriesId>, Error> {
    row::read_unfinished_series(service, plan).await
}

/// The IDs of a backup's volumes in the cluster that took it, in the manifest's order. Empty if its writer has recorded none.
pub fn volume_ids(manifest: &Manifest) -> Vec<VolumeId> {
    History::of(manifest).unwrap_or_default().volumes.iter().map(|volume| VolumeId(volume.id)).collect()
}

/// One call of [`take`].
#[derive(Clone, Copy)]
pub(crate) struct Worker<'a> {
    pub(crate) site: &'a Site,
    pub(crate) repository: &'a Repository,
    pub(crate) job: &'a Job,
    pub(crate) report: &'a (dyn Fn(Progress) + Sync),
    pub(crate) stop: &'a watch::Sender<bool>,
    pub(crate) tuning: &'a Tuning,
}

impl Worker<'_> {
    pub(crate) async fn run(self) -> Result<Taken, Error> {
        let (mut own_point, mut is_index_damaged) = (None, false);
        for _ in 0..STEPS_MAX {
            let mut row = Row::read(self.site, &self.job.plan).await?;
            let Some(series) = row.series.as_ref().map(|series| series.id) else {
                row.start_series(None).await?;
                continue;
            };
            match row.note.stage.clone() {
                Some(Stage::Leaving { withdrawn, reason }) => {
                    if let Some(name) = withdrawn {
                        crate::upkeep::withdraw(self.repository, &name).await?;
                    }
                    tracing::warn!(plan = %self.job.plan.name.escape_ascii(), "{reason}");
                    row.start_series(Some(reason)).await?;
                }
                Some(Stage::Publishing { backup, checkpoint }) => {
                    self.publish(&mut row, backup, &checkpoint).await?;
                }
                _ => {
                    if let Some(backup) = row.unconfirmed() {
                        return self.confirm(&row, backup, own_point != Some(backup.point)).await;
                    }
                    match self.write(&mut row, series, is_index_damaged).await {
                        Err(error) if error.kind == ErrorKind::Damaged && !is_index_damaged => {
                            tracing::warn!(%error, "rebuilding the damaged index of a backup");
                            is_index_damaged = true;
                        }
                        result => result?,
                    }
                }
            }
            own_point = row.own_point.or(own_point);
        }
        Err(Error::new(ErrorKind::Unavailable, "the plan or its series keeps changing; try again later"))
    }

    /// Makes the backup's point the base. That comes last, so that after an outage the next call still reports this backup.
    async fn confirm(self, row: &Row<'_>, backup: Backup, is_resumed: bool) -> Result<Taken, Error> {
        let manifest = match self.repository.manifest(&backup.name).await {
            Err(backup_format::Error::Store(error)) => return Err(error.into()),
            read => read,
        };
        checkpoints::remove_all(self.repository, backup.name.id).await;
        row.confirm(backup.point).await?;
        let manifest = manifest?;
        let History { uploaded_bytes, hidden_packs, mut warnings, departures, .. } =
            History::of(&manifest).unwrap_or_default();
        warnings.extend(departures.into_iter().map(|(volume, id)| Warning::LastBackupKept(volume, id)));
        Ok(Taken { name: backup.name, manifest, is_resumed, uploaded_bytes, hidden_packs, warnings })
    }

    fn is_stopped(self) -> bool {
        *self.stop.borrow()
    }

    /// Runs a read of the cluster, unless the caller stops the backup before it ends.
    async fn unless_stopped<T>(self, read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut stop = self.stop.subscribe();
        let stopped = async move { stop.wait_for(|is_stopped| *is_stopped).await.is_ok() };
        match select(pin!(stopped), pin!(read)).await {
            Either::Left(_) => Err(Error::new(ErrorKind::Unavailable, "it was stopped at a checkpoint")),
            Either::Right((result, _)) => result,
        }
    }
}
