//! Closes and releases backups as their records say, notes their damage, and sets the limit on held space.
//!
//! A lack of space never ends a protection. It lowers the limit, which pauses the rewrites that would need further holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{BackupChange, BackupHolds, BackupState, PlacementChange, Reply};
use status::backup::BackupProtection;
use store::Space;

use super::record::Record;
use super::{ProtectionError, Protector, TIMEOUT, change, holds_of};

/// The pause after a round, and after one that has left holds to release.
const IDLE: Duration = Duration::from_secs(2);
const BUSY: Duration = Duration::from_millis(20);

/// A new leader gives the replicas this many seconds to report their scheduled backups, since the cluster may have been off for long.
pub(super) const REPORTS_WITHIN: u64 = 900;

/// Holds may take this fraction of the disks. Repacking holds two or three bytes for each one that is overwritten, so with backups
/// of a day, this lets a tenth of the data change daily on disks that are 60 % full.
const SHARE_DIVISOR: u64 = 5;

/// Holds leave this fraction of the disks free, for what is written until their backups are released.
const RESERVE_DIVISOR: u64 = 10;

/// The most backups of one partition whose release takes a step in one round.
const RELEASES_MAX: usize = 16;

/// The most bytes that may be held, when `held` of the used ones are.
///
/// On fuller disks, holds and writes get half each. Without holds, nothing that a backup refers to is repacked, and since each
/// backup follows another, the dead bytes would stay forever.
pub(super) fn limit(space: Space, held: u64) -> u64 {
    let available = held.saturating_add(space.free);
    let reserve = (space.total / RESERVE_DIVISOR).min(available.div_ceil(2));
    (available - reserve).min(space.total / SHARE_DIVISOR)
}

impl Protector {
    /// Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut trouble = None;
        loop {
            let round = tokio::time::timeout(TIMEOUT, self.round()).await;
            let round = round.unwrap_or(Err(ProtectionError::TimedOut));
            let error = round.as_ref().err().filter(|error| !matches!(error, ProtectionError::LevelTooLow));
            let error = error.map(ToString::to_string);
            if error.is_some() && error != trouble {
                tracing::warn!(error, "cannot update the protection of metadata backups; retrying");
            }
            trouble = error;
            // Both waits are cancel safe.
            tokio::select! {
                () = self.changed.notified() => {}
                () = tokio::time::sleep(if matches!(round, Ok(true)) { BUSY } else { IDLE }) => {}
            }
        }
    }

    /// One round. Returns whether holds are left to release. A partition that is down holds up only its own.
    pub(super) async fn round(&self) -> Result<bool, ProtectionError> {
        let _turn = self.turn.lock().await;
        let (records, partitions) = (self.records().await?, self.installation.partitions());
        let found = join_all(partitions.iter().map(|partition| holds_of(partition.as_ref()))).await;
        let found: Vec<Option<BackupHolds>> = found.into_iter().map(Result::ok).collect();
        let protected = self.drop_ended(records, &found).await?;
        self.note_damage(&protected).await?;

        let held: u64 = found.iter().flatten().map(|holds| holds.bytes).sum();
        let (space, is_complete) = (self.installation.space(), found.iter().all(Option::is_some));
        // A new leader has not heard of the disks yet.
        let limit = (is_complete && space.total > 0).then(|| limit(space, held));
        let room = limit.map(|limit| limit.saturating_sub(held).div_ceil(partitions.len() as u64));
        let reachable = partitions.iter().zip(&found).filter_map(|(one, holds)| Some((one, holds.as_ref()?)));
        let aligned =
            join_all(reachable.map(|(one, holds)| align(one.as_ref(), holds, &protected, room))).await;
        if let Some(limit_bytes) = limit {
            let (backups, rewrites_paused) =
                (protected.len() as u64, !protected.is_empty() && held >= limit_bytes);
            let summary = BackupProtection { backups, held_bytes: held, limit_bytes, rewrites_paused };
            *self.summary.lock() = Some(summary);
        }
        aligned.into_iter().try_fold(false, |has_more, one| Ok(has_more | one?))
    }

    async fn note_damage(&self, protected: &BTreeMap<u64, Record>) -> Result<(), ProtectionError> {
        let Some(damaged) = self.installation.damaged_backups() else { return Ok(()) };
        let faults: BTreeMap<_, _> = damaged.into_iter().map(|backup| (backup.id, backup.fault)).collect();
        for (id, record) in protected {
            let fault = faults.get(id).copied();
            if record.fault != fault {
                self.store(&Record { fault, ..record.clone() }).await?;
            }
        }
        Ok(())
    }

    /// Deletes the records that have expired, or that a partition does not protect. Returns the others by ID.
    async fn drop_ended(
        &self,
        records: Vec<Record>,
        found: &[Option<BackupHolds>],
    ) -> Result<BTreeMap<u64, Record>, ProtectionError> {
        let mut protected = BTreeMap::new();
        for record in records {
            let (id, name) = (record.id, &record.name);
            // Its beginning was cut short, or `metadata recover` has taken a partition back to before it.
            let lacks = |holds: &BackupHolds| {
                holds.backups.get(&id).is_none_or(|state| *state == BackupState::Released)
            };
            let is_awaited = record.scheduled_until.is_some() && self.now() < self.started + REPORTS_WITHIN;
            if found.iter().take(record.partitions).flatten().any(lacks) {
                self.delete(&record).await?;
                tracing::warn!(
                    id,
                    name,
                    "a metadata backup is not protected, because a partition does not know it"
                );
            } else if record.until() <= self.now() && !is_awaited {
                self.delete(&record).await?;
                tracing::info!(id, name, "the protection of a metadata backup has expired");
            } else {
                protected.insert(id, record);
            }
        }
        Ok(protected)
    }
}

/// Brings one partition in line, and lets it hold `room` more bytes. Returns whether holds are left to release.
async fn align(
    partition: &dyn MetaService,
    holds: &BackupHolds,
    protected: &BTreeMap<u64, Record>,
    room: Option<u64>,
) -> Result<bool, ProtectionError> {
    let send = |what| change(partition, PlacementChange::Backups(what));
    // The free space changes all the time, and each new limit is an entry in the log.
    let is_stale = |room: &u64| room.abs_diff(holds.limit.saturating_sub(holds.bytes)) > room / 8;
    if let Some(room) = room.filter(|room| !protected.is_empty() && is_stale(room)) {
        send(BackupChange::SetLimit(holds.bytes + room)).await?;
    }
    for (id, state) in &holds.backups {
        if *state == BackupState::Open && protected.get(id).is_some_and(Record::is_kept) {
            send(BackupChange::Close(*id)).await?;
        }
    }
    // The oldest first, so that no hold is handed to a backup that is released next.
    for (done, id) in holds.backups.keys().filter(|id| !protected.contains_key(id)).enumerate() {
        if done == RELEASES_MAX || send(BackupChange::Release(*id)).await? != Reply::Left(0) {
            return Ok(true);
        }
    }
    Ok(false)
}
