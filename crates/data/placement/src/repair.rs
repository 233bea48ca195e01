//! Repair: replaces bad copies, found by reads and by the scrub, with a good one, or with the good blocks of several.

use std::sync::Arc;

use extents::BadCopy;
use meta_client::{CallError, MetaService};
use namespace::{AnswerError, ExtentRow, Query};
use store::{Fetch, FetchError, FragmentStore, PutError, ReadError, Recode};
use types::{Epoch, FragmentId, FragmentKind};

use crate::damage::carry::{Carry, Spots, complete_slots, expected_of};
use crate::driver::{Driver, DriverError};
use crate::stats::{PlacementStats, add};
use crate::{check, copies};

/// Why a bad copy was not repaired.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RepairError {
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The finding about the copy could not be stored.
    #[error(transparent)]
    Driver(#[from] DriverError),
    /// The disk did not accept the new copy.
    #[error("cannot write the new copy to the disk")]
    Put(#[from] PutError),
    /// The type of the metadata service's answer is not that of the request.
    #[error(transparent)]
    Answer(#[from] AnswerError),
}

/// The result of a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repaired {
    /// The copy was replaced.
    Written,
    /// The copy is good, or its extent or slot has changed meanwhile.
    NotNeeded,
    /// Some of its blocks have no good copy that can be reached. It has a finding now, and is tried again.
    NoSource,
    /// The copy is not corrupt but absent, and the disk is not to blame: the data is lost, or a restore expects it in the wrong place.
    Absent,
}

/// Repairs bad copies.
pub struct Repair {
    driver: Arc<Driver>,
    service: Arc<dyn MetaService>,
    stats: Arc<PlacementStats>,
}

impl Repair {
    /// Creates the repair task for the groups of `driver`.
    pub fn new(driver: Arc<Driver>, service: Arc<dyn MetaService>, stats: Arc<PlacementStats>) -> Repair {
        Repair { driver, service, stats }
    }

    /// Verifies the copy, and if it is bad and its extent alive, writes a new one elsewhere on the same disk. Durable on
    /// return; until then the old one stays.
    pub async fn mend(&self, bad: BadCopy) -> Result<Repaired, RepairError> {
        let BadCopy { row, index, disk } = bad;
        // A new copy of a dead extent would be garbage. Reports do not carry the whole row.
        let Some(row) = self.current(&row).await? else { return Ok(Repaired::NotNeeded) };
        let groups = self.driver.snapshot();
        let group = groups.iter().find(|group| group.id == row.group);
        let slot = group.and_then(|group| group.slots.get(index));
        let (Some(group), Some(slot)) = (group, slot.filter(|slot| slot.disk == disk && slot.is_present()))
        else {
            return Ok(Repaired::NotNeeded);
        };
        let Some(store) = &slot.store else { return Ok(Repaired::NotNeeded) };
        // Reads the disk, not the cache: a header may be bad on the disk and good in memory.
        let id = group.fragment(row.id, row.layout, index);
        let there = store.check(id).await;
        let is_absent = matches!(there, Err(ReadError::NotFound(_)));
        let is_good = there.is_ok_and(|copy| copies::is_of(&copy, group, &row))
            && !copies::wrong_shards(group, &row).await.contains(&index);
        let (driver, spot) = (self.driver.as_ref(), (disk, id));
        if is_good || self.current(&row).await?.is_none() {
            driver.clear_finding(spot).await?;
            return Ok(Repaired::NotNeeded);
        }
        let mut others = copies::sources_in(group, row.id, row.layout);
        others.retain(|(_, other)| *other != id);
        let is_expected = is_absent && check::is_search_unfinished(driver);
        let is_new = driver.finding(spot).is_none();
        let written = async {
            let anywhere = copies::anywhere(driver, id);
            Ok::<_, RepairError>(
                self.write_from(others, store, id, group.epoch, &row).await?
                    || self.write_from(anywhere.await, store, id, group.epoch, &row).await?
                    || row.blob.is_some() && driver.recall(&row, group, row.layout, &[index]).await.is_ok(),
            )
        };
        let written = written.await;
        if written == Ok(true) {
            driver.clear_finding(spot).await?;
        }
        if is_expected {
            return Ok(Repaired::Absent);
        }
        if written == Ok(true) {
            add(&self.stats.repaired, 1);
            if is_new {
                self.stats.note_bad_copy(driver.wall(), spot, true);
            }
        } else {
            let (mut targets, stats) = (complete_slots(group, row.id, row.layout), self.stats.as_ref());
            targets.insert(spot, Some(Arc::clone(store)));
            let (expected, epoch) = (expected_of(&row), group.epoch);
            let carried =
                Carry { driver, stats, expected, targets, epoch, sources: Spots::new() }.run().await?;
            if !(carried.written.contains(&spot) && carried.is_whole(spot)) {
                written?;
                if carried.lost.is_none() {
                    driver.hints().note_unrepaired(row.id.volume, row.group);
                }
                return Ok(if is_absent { Repaired::Absent } else { Repaired::NoSource });
            }
        }
        tracing::info!(extent = %row.id, %disk, "repaired a bad copy");
        Ok(Repaired::Written)
    }

    /// Writes a new copy from the first good one, or a shard from its siblings; `false` if there is none.
    async fn write_from(
        &self,
        sources: Vec<(Arc<dyn FragmentStore>, FragmentId)>,
        to: &Arc<dyn FragmentStore>,
        id: FragmentId,
        epoch: Epoch,
        row: &ExtentRow,
    ) -> Result<bool, RepairError> {
        let (stored_len, content_crc) = (row.stored_len, Some(row.content_crc));
        if id.kind != FragmentKind::Data {
            return match Arc::clone(to)
                .recode(Recode { id, epoch, stored_len, content_crc, replaces: true }, sources)
                .await
            {
                Err(FetchError::Put(error)) => Err(error.into()),
                recoded => Ok(recoded.is_ok()),
            };
        }
        for (store, from) in sources {
            let fetch = Fetch { id, epoch, from, stored_len, content_crc, replaces: true };
            match Arc::clone(to).fetch(fetch, store).await {
                Ok(()) => return Ok(true),
                Err(FetchError::Put(error)) => return Err(error.into()),
                // The next copy may be good.
                Err(FetchError::Read(_) | FetchError::OtherContent(_)) => {}
            }
        }
        Ok(false)
    }

    /// The extent's row, if it is alive and still at this location.
    async fn current(&self, row: &ExtentRow) -> Result<Option<ExtentRow>, RepairError> {
        let is_same = |now: &ExtentRow| ExtentRow { codec: row.codec, blob: row.blob, ..*now } == *row;
        let rows = self.service.read(Query::ExtentRows { ids: vec![row.id] }).await?.into_extents()?;
        Ok(rows.into_iter().find(is_same))
    }
}
