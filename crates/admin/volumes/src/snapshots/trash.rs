//! Deletes and recovers volumes, and changes for how long they and their snapshots are kept.

use meta_client::MetaService;
use namespace::{Command, Envelope, Reply, Retention, SnapshotChange};
use types::{Errno, Period, RetentionError, Schedule, SnapshotLimit};
use volume_api::{ErrorCode, Refusal, Settings};

use super::catalog::Entry;
use super::{Done, check_name, refused, run, unavailable, unexpected};

/// How long a volume stays in the trash, unless it sets another time.
const DEFAULT_SECONDS: u64 = 24 * 60 * 60;

impl Entry {
    /// How long the volume would stay in the trash. A read-only clone has nothing of its own to recover.
    pub(crate) fn trash_seconds(&self) -> u64 {
        if self.volume.options.is_read_only {
            0
        } else {
            self.catalog.retention.trash_seconds.unwrap_or(DEFAULT_SECONDS)
        }
    }

    pub(crate) fn schedule(&self) -> Schedule {
        Schedule(
            self.catalog
                .retention
                .schedule
                .iter()
                .map(|(interval, count)| (Period(*interval), *count))
                .collect(),
        )
    }
}

/// Moves a volume to the trash, or with `purge` deletes it for good. [`ErrorCode::InUse`] while it is mounted.
pub(crate) async fn delete(service: &dyn MetaService, entry: &Entry, purge: bool) -> Done<()> {
    let (volume, seconds) = (entry.volume.id, entry.trash_seconds());
    let mut result = Err(Errno::EOPNOTSUPP);
    if !purge && (seconds > 0 || entry.volume.is_deleted()) {
        result = run(service, SnapshotChange::Trash { volume, seconds }).await?;
    }
    // There is no trash below feature level 1.
    if result == Err(Errno::EOPNOTSUPP) {
        let envelope = Envelope { slot: None, command: Command::DeleteVolume { volume } };
        result = match service.call_promised(envelope).await.map_err(unavailable)? {
            Reply::Failed(errno) => Err(errno),
            reply => Ok(reply),
        };
    }
    match result {
        Ok(Reply::Done | Reply::Gone) | Err(Errno::ENOENT) => Ok(()),
        Ok(other) => Err(unexpected(other.unexpected("a request to delete a volume"))),
        Err(Errno::EBUSY) if entry.catalog.is_rolling_back => Err(Refusal::new(
            ErrorCode::Later,
            format!("volume {} is being rolled back; wait until that has finished", entry.name()),
        )),
        Err(Errno::EBUSY) => Err(Refusal::new(
            ErrorCode::InUse,
            format!("volume {volume} is in use on another node; unmount it there first"),
        )),
        Err(Errno::EPERM | Errno::EMEDIUMTYPE) => Err(Refusal::new(
            ErrorCode::InUse,
            format!("volume {} is replicated; run `holdfast replication delete` first", entry.name()),
        )),
        Err(errno) => Err(refused("delete the volume", errno)),
    }
}

/// Takes a volume out of the trash. Does nothing to one that is in use.
pub(crate) async fn undelete(service: &dyn MetaService, entry: &Entry, name: &str) -> Done<()> {
    check_name("volume", name)?;
    if !entry.volume.is_deleted() {
        return Ok(());
    }
    match run(service, SnapshotChange::Untrash { volume: entry.volume.id, name: name.into() }).await? {
        Ok(_) => Ok(()),
        Err(Errno::EEXIST) => Err(Refusal::new(
            ErrorCode::Exists,
            format!("another volume is called {name}; recover this one under a new name"),
        )),
        Err(Errno::ENOENT | Errno::EOPNOTSUPP) => Err(Refusal::new(
            ErrorCode::NotFound,
            format!("volume {} is not in the trash any more, and cannot be recovered", entry.name()),
        )),
        Err(errno) => Err(refused("recover the volume", errno)),
    }
}

/// Changes the settings that are given.
pub(crate) async fn modify(service: &dyn MetaService, entry: &Entry, settings: &Settings) -> Done<()> {
    entry.check_in_use()?;
    let retention = changed(entry.catalog.retention.clone(), settings)
        .map_err(|error| Refusal::new(ErrorCode::Invalid, error))?;
    if retention == entry.catalog.retention {
        return Ok(());
    }
    let changed = run(service, SnapshotChange::SetRetention { volume: entry.volume.id, retention }).await?;
    changed.map(drop).map_err(|errno| refused("change the settings of snapshots and the trash", errno))
}

/// The retention after a change of these settings.
pub(crate) fn changed(mut retention: Retention, settings: &Settings) -> Result<Retention, RetentionError> {
    if let Some(schedule) = &settings.snapshot_schedule {
        retention.schedule = schedule
            .parse::<Schedule>()?
            .0
            .into_iter()
            .map(|(interval, count)| (interval.0, count))
            .collect();
    }
    if let Some(limit) = &settings.snapshot_limit {
        retention.held_limit = limit.parse::<SnapshotLimit>()?.0;
    }
    match settings.trash_retention.as_deref() {
        Some(period) if types::spelling::is_one_of(period, &["default"]) => retention.trash_seconds = None,
        Some(period) => retention.trash_seconds = Some(period.parse::<Period>()?.0.into()),
        None => {}
    }
    Ok(retention)
}
