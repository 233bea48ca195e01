//! Reclaim: deletes the fragments of dead extents, which no map row names any more, and then their rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use meta_client::{CallError, MetaService, VolumeWatch};
use namespace::{Answer, AnswerError, Command, Envelope, ExtentRow, Query, Reply, RowsError, dead_extents};
use store::{DeleteError, DiskId};
use tokio::sync::Mutex;
use types::{Errno, ExtentId, GroupId, VolumeId};

use crate::background::Pace;
use crate::driver::Driver;
use crate::stats::{PlacementStats, add};

/// The most dead extents of one volume per step.
const BATCH: u32 = 512;

/// A cursor is dropped after this many batches that were not full, because extents before it may have died meanwhile.
const SHORT_BATCHES_MAX: u32 = 16;

/// The pause before a volume's list is read from its start again, if that took so long. After a large deletion, it passes millions
/// of tombstones until they are compacted away. A slow listing gets a tenth of the time.
fn pause_after_listing(took: Duration) -> Duration {
    (took * 10).saturating_sub(Duration::from_secs(1))
}

/// The pause after a step that has freed so many extents. Each step costs a flush on every disk and a metadata commit, however
/// little it frees, so a trickle of dead extents is collected for a while.
pub(crate) fn pause_after(freed: u64, pace: &Pace) -> Duration {
    match freed {
        0 => pace.reclaim_every,
        _ if freed < u64::from(BATCH / 4) => pace.between_steps.max(pace.reclaim_every / 5),
        _ => pace.between_steps,
    }
}

/// Why a step failed. It can be retried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReclaimError {
    /// A store did not delete fragments.
    #[error("cannot delete fragments")]
    Delete(#[from] DeleteError),
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The metadata service did not drop the rows.
    #[error("the metadata service refused to delete the rows of dead extents: {0}")]
    Refused(Errno),
    /// The type of the metadata service's answer is not that of the request.
    #[error(transparent)]
    Answer(#[from] AnswerError),
    /// A row in the answer is corrupt.
    #[error(transparent)]
    Rows(#[from] RowsError),
}

/// Reclaims the space of dead extents, volume by volume.
///
/// A dead extent is never referenced again. Its fragments are deleted durably from every present slot of its group
/// before its row is deleted, so an interrupted step is simply repeated. Fragments on disks that were given up become
/// orphans, which are deleted if the disk returns.
pub struct Reclaim {
    driver: Arc<Driver>,
    service: Arc<dyn MetaService>,
    stats: Arc<PlacementStats>,
    backlog: Mutex<Backlog>,
}

#[derive(Default)]
struct Backlog {
    /// The volumes that may have dead extents.
    watch: VolumeWatch,
    lists: Lists,
}

#[derive(Default)]
struct Lists {
    /// The volumes with more than a batch of dead extents.
    cursors: BTreeMap<VolumeId, Cursor>,
    /// The times before which lists are not read from their start.
    paused_until: BTreeMap<VolumeId, Duration>,
}

/// The position in a long list of dead extents. Listing from its start would pass the tombstones of all earlier batches.
#[derive(Clone, Copy)]
struct Cursor {
    after: ExtentId,
    short_batches: u32,
}

/// The extents of one step.
#[derive(Default)]
struct Tally {
    freed: u64,
    out_of_reach: u64,
    failure: Option<ReclaimError>,
}

impl Reclaim {
    /// Creates the reclaim task for the groups of `driver`.
    pub fn new(driver: Arc<Driver>, service: Arc<dyn MetaService>, stats: Arc<PlacementStats>) -> Reclaim {
        Reclaim { driver, service, stats, backlog: Mutex::default() }
    }

    /// Reclaims at most 512 dead extents of each volume. Returns how many; 0 when there is nothing to do. A disk or a volume that
    /// fails holds up only its own extents, and is reported if nothing else could be done.
    pub async fn step(&self) -> Result<u64, ReclaimError> {
        let (mut backlog, mut tally) = (self.backlog.lock().await, Tally::default());
        let Backlog { watch, lists } = &mut *backlog;
        let now = self.driver.elapsed();
        lists.paused_until.retain(|_, until| *until > now);
        for (volume, _) in watch.changed(self.service.as_ref()).await? {
            let outcome = match self.next_batch(volume, lists).await {
                Ok(None) => continue,
                Ok(Some(dead)) if dead.is_empty() => {
                    watch.done(volume);
                    continue;
                }
                Ok(Some(dead)) => self.reclaim(dead, &mut tally).await,
                Err(error) => Err(error),
            };
            tally.failure = outcome.err().or(tally.failure);
        }
        let Tally { freed, out_of_reach, failure } = tally;
        self.stats.out_of_reach.store(out_of_reach, Ordering::Relaxed);
        add(&self.stats.dead_extents, freed);
        failure.filter(|_| freed == 0).map_or(Ok(freed), Err)
    }

    /// Reclaims dead extents of one volume.
    async fn reclaim(&self, mut dead: Vec<ExtentRow>, tally: &mut Tally) -> Result<(), ReclaimError> {
        let copy_barrier = self.driver.offload().copy_barrier.clone();
        if let Some(barrier) = copy_barrier
            && !barrier().await
        {
            return Ok(());
        }
        let barrier = self.driver.offload().barrier.clone();
        if let Some(barrier) = barrier {
            let seen = barrier(dead.iter().map(|row| row.id).collect()).await?;
            dead.retain(|row| seen.contains(&row.id));
        }
        // Check this once the bucket sync has seen the deaths: a recovery point that starts later cannot reference the extents.
        let is_needed = self.driver.offload().is_needed.clone();
        dead.retain(|row| is_needed.as_ref().is_none_or(|is_needed| !is_needed(row.id)));
        // Extents on a disk that keeps failing would fill every batch. The sweep deletes their fragments later.
        let is_blocking = dead.len() == BATCH as usize;
        let mut groups: BTreeMap<GroupId, Vec<ExtentRow>> = BTreeMap::new();
        dead.into_iter().for_each(|row| groups.entry(row.group).or_default().push(row));
        let deleted = join_all(groups.iter().map(|(group, rows)| self.delete(*group, rows))).await;
        let (mut ids, mut undeleted) = (Vec::new(), Vec::new());
        for ((group, rows), deleted) in groups.iter().zip(deleted) {
            let missed = match deleted {
                Ok(Some(missed)) => missed,
                Ok(None) => {
                    tally.out_of_reach += rows.len() as u64;
                    continue;
                }
                Err(_) if is_blocking => self
                    .driver
                    .group(*group)
                    .iter()
                    .flat_map(|group| &group.slots)
                    .map(|slot| slot.disk)
                    .collect(),
                Err(error) => {
                    tally.failure = Some(error.into());
                    continue;
                }
            };
            ids.extend(rows.iter().map(|row| row.id));
            undeleted.extend(missed.into_iter().map(|disk| (disk, rows)));
        }
        if !ids.is_empty() {
            let count = ids.len() as u64;
            self.drop_rows(ids).await?;
            tally.freed += count;
        }
        for (disk, rows) in undeleted {
            self.driver.note_undeleted(disk, rows.iter().map(|row| row.id));
        }
        Ok(())
    }

    /// Deletes the fragments of dead extents of a group. Returns the disks that were left out, or `None` if one of them is
    /// worth waiting for.
    async fn delete(&self, group: GroupId, rows: &[ExtentRow]) -> Result<Option<Vec<DiskId>>, DeleteError> {
        // A group that was removed had no fragments.
        let Some(group) = self.driver.group(group) else { return Ok(Some(Vec::new())) };
        // A disk that is taking over a slot may have copied the fragments already.
        let (mut is_done, mut missed) =
            (true, Vec::from_iter(self.driver.successor(group.id).map(|(_, disk)| disk)));
        for (index, slot) in group.slots.iter().enumerate() {
            let is_given_up = self.driver.presence().is_given_up(slot.disk, self.driver.elapsed());
            match slot.store.as_ref().filter(|_| slot.is_present() && !is_given_up) {
                Some(store) => {
                    store
                        .delete(rows.iter().map(|row| group.fragment(row.id, row.layout, index)).collect())
                        .await?
                }
                None => {
                    is_done &= is_given_up || !slot.is_present();
                    missed.push(slot.disk);
                }
            }
        }
        Ok(is_done.then_some(missed))
    }

    /// The next dead extents of a volume. Empty only if it has none at all, and `None` while its list is paused.
    async fn next_batch(
        &self,
        volume: VolumeId,
        Lists { cursors, paused_until }: &mut Lists,
    ) -> Result<Option<Vec<ExtentRow>>, ReclaimError> {
        let is_paused = paused_until.contains_key(&volume);
        if let Some(Cursor { after, short_batches }) = cursors.remove(&volume) {
            let ids = dead_extents::listed(&self.rows(dead_extents::list(volume, Some(after), BATCH)).await?);
            if let Some(&after) = ids.last() {
                let rows = self.rows(dead_extents::rows_of(&ids)).await?;
                let dead = dead_extents::decode(&rows)?;
                let short_batches = short_batches + u32::from(ids.len() < BATCH as usize);
                if !dead.is_empty() {
                    cursors.extend(
                        (short_batches < SHORT_BATCHES_MAX || is_paused)
                            .then_some((volume, Cursor { after, short_batches })),
                    );
                    return Ok(Some(dead));
                }
            }
        }
        if is_paused {
            return Ok(None);
        }
        let began = self.driver.elapsed();
        let answer = self.service.read(Query::DeadExtents { volume, max: BATCH }).await;
        let now = self.driver.elapsed();
        paused_until.insert(volume, now + pause_after_listing(now.saturating_sub(began)));
        let dead = match answer? {
            Answer::Extents(rows) => rows,
            // The volume was deleted meanwhile.
            Answer::Failed(Errno::ENOENT | Errno::ESTALE) => Vec::new(),
            other => return Err(other.unexpected("a query for dead extents").into()),
        };
        let last = dead.get(BATCH as usize - 1);
        cursors.extend(last.map(|last| (volume, Cursor { after: last.id, short_batches: 0 })));
        Ok(Some(dead))
    }

    async fn rows(&self, query: Query) -> Result<Vec<(Vec<u8>, Vec<u8>)>, ReclaimError> {
        Ok(self.service.read(query).await?.into_rows()?)
    }

    async fn drop_rows(&self, ids: Vec<ExtentId>) -> Result<(), ReclaimError> {
        match self.service.call(Envelope { slot: None, command: Command::DropExtents { ids } }).await? {
            Reply::Done => Ok(()),
            Reply::Failed(errno) => Err(ReclaimError::Refused(errno)),
            other => Err(other.unexpected("a request to drop extents").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BATCH, Pace, pause_after};

    /// The steps within ten seconds, and the extents that are left, if one dies at each `interval`.
    fn steps(interval: Duration) -> (u32, u64) {
        let died = |now: Duration| 1 + now.div_duration_f64(interval) as u64;
        let (mut now, mut freed, mut steps) = (Duration::ZERO, 0, 0);
        while now < Duration::from_secs(10) {
            let batch = (died(now) - freed).min(BATCH.into());
            (now, freed, steps) = (now + pause_after(batch, &Pace::default()), freed + batch, steps + 1);
        }
        (steps, died(now) - freed)
    }

    #[test]
    fn steady_overwrites_share_steps_and_a_flood_leaves_no_backlog() {
        assert_eq!(steps(Duration::from_millis(5)).0, 50);
        assert!(steps(Duration::from_micros(50)).1 <= BATCH.into());
    }
}
