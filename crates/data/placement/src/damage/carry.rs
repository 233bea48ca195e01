//! Carries the good blocks of damaged fragments over. Every repair, fill, relocation and cleanup falls back to this.
//!
//! The blocks pass through the leader, which is rare enough. A store accepts a fragment with gaps only if it loses nothing by that,
//! so neither a concurrent repair nor a deposed leader can make a copy worse.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use extents::Group;
use futures_util::future::join_all;
use namespace::{ExtentRow, SlotState};
use store::{DiskId, Examined, Expected, Flaws, FragmentStore, PutError, ReadError, Salvaged};
use types::{BlockSet, Epoch, ExtentId, FragmentId, LayoutId};

use super::coverage::may_restore;
use super::findings::Spot;
use crate::copies;
use crate::driver::{Driver, DriverError};
use crate::stats::{PlacementStats, add};

/// Fragments, with the stores of their disks. A disk that cannot be reached has none.
pub(crate) type Spots = BTreeMap<Spot, Option<Arc<dyn FragmentStore>>>;

/// The fragments of an extent in the complete slots of a group.
pub(crate) fn complete_slots(group: &Group, extent: ExtentId, layout: LayoutId) -> Spots {
    let complete = group.present().filter(|(_, slot)| slot.state == SlotState::In);
    complete
        .map(|(index, slot)| ((slot.disk, group.fragment(extent, layout, index)), slot.store.clone()))
        .collect()
}

pub(crate) fn expected_of(row: &ExtentRow) -> Expected {
    Expected { stored_len: row.stored_len, content_crc: Some(row.content_crc) }
}

/// One attempt for one extent.
pub(crate) struct Carry<'a> {
    pub(crate) driver: &'a Driver,
    pub(crate) stats: &'a PlacementStats,
    pub(crate) expected: Expected,
    /// The fragments that are to have every block that can be read, and the epoch of their group. They are read too.
    pub(crate) targets: Spots,
    pub(crate) epoch: Epoch,
    /// Further fragments to read. All disks are searched for more at these locations, and at that of the targets.
    pub(crate) sources: Spots,
}

/// The result of a [`Carry`].
#[derive(Default)]
pub(crate) struct Carried {
    /// The blocks of the extent that no fragment has. `None` if there are too few fragments, or they do not fit the extent.
    pub(crate) lost: Option<BlockSet>,
    /// The targets that lack blocks which another fragment has.
    pub(crate) behind: BTreeSet<Spot>,
    /// The targets that were written.
    pub(crate) written: BTreeSet<Spot>,
    /// The targets whose disks refused the new fragment.
    pub(crate) refused: Vec<(Spot, PutError)>,
    /// A disk that did not answer.
    pub(crate) away: Option<DiskId>,
    /// The state of all fragments that exist now.
    pub(crate) flaws: BTreeMap<Spot, Flaws>,
}

impl Carried {
    /// Whether a fragment exists, and has all its blocks.
    pub(crate) fn is_whole(&self, spot: Spot) -> bool {
        self.lost.is_some() && self.flaws.get(&spot).is_some_and(|flaws| flaws.all().is_empty())
    }

    /// Whether the targets have all that a source has, or may have once its disk reads again.
    pub(crate) fn has_replaced(&self, source: Spot, stored_len: u32) -> bool {
        let (Some(lost), Some(flaws)) = (self.lost, self.flaws.get(&source)) else { return false };
        self.behind.is_empty() && !may_restore(flaws.unreadable, source.1, stored_len, lost)
    }
}

impl Carry<'_> {
    /// Improves the targets as far as possible, and records what is still wrong with any fragment. Durable on return.
    #[border::boxed]
    pub(crate) async fn run(self) -> Result<Carried, DriverError> {
        let (driver, stored_len, mut carried) = (self.driver, self.expected.stored_len, Carried::default());
        let (examined, silent) = self.examine(&mut carried).await;
        let is_news = |(spot, flaws): &(&Spot, &Flaws)| {
            !flaws.all().is_empty() && driver.finding(**spot).is_none() && driver.is_in_use(spot.0)
        };
        let news: Vec<Spot> = carried.flaws.iter().filter(is_news).map(|(spot, _)| *spot).collect();
        let salvaged = Salvaged::of(&examined, self.expected);
        carried.lost = salvaged.as_ref().map(|salvaged| salvaged.lost);
        for (&spot, store) in &self.targets {
            let Some(store) = store.as_ref().filter(|_| !silent.contains(&spot)) else {
                carried.behind.insert(spot);
                continue;
            };
            let total = Flaws::total(spot.1.kind.len_for(stored_len));
            let before = carried.flaws.get(&spot).copied().unwrap_or(total);
            // Recorded first, because the index would pass a fragment with gaps off as whole.
            if !examined.is_empty() {
                driver.note_flaws(spot, stored_len, before).await?;
            }
            let Some(salvaged) = &salvaged else { continue };
            let (put, bytes) = salvaged.put_of(spot.1, self.epoch);
            let data = vec![bytes];
            let gaps = put.verify(&data).unwrap_or(total.corrupt);
            if before.all().is_subset(&gaps) {
                continue;
            }
            match store.replace(put, data).await {
                Ok(()) => {
                    carried.flaws.insert(spot, Flaws { corrupt: gaps, unreadable: BlockSet::EMPTY });
                    carried.written.insert(spot);
                }
                Err(error) => {
                    carried.behind.insert(spot);
                    // A conflict means that the old fragment has, or may have, a block that the new one lacks.
                    carried.refused.extend((error != PutError::Conflict(spot.1)).then_some((spot, error)));
                }
            }
        }
        for (spot, flaws) in &carried.flaws {
            driver.note_flaws(*spot, stored_len, *flaws).await?;
        }
        for spot in news {
            let is_repaired = carried.is_whole(spot);
            add(&self.stats.repaired, is_repaired.into());
            self.stats.note_bad_copy(driver.wall(), spot, is_repaired);
        }
        Ok(carried)
    }

    /// Reads all fragments that can be found. Also returns those whose disks did not answer.
    async fn examine(&self, carried: &mut Carried) -> (Vec<Examined>, BTreeSet<Spot>) {
        let mut all: Spots = self.targets.clone().into_iter().chain(self.sources.clone()).collect();
        let locations: BTreeSet<_> = all.keys().map(|(_, id)| FragmentId { index: 0, ..*id }).collect();
        for like in locations {
            for (disk, (store, id)) in copies::locate(self.driver, like).await {
                all.insert((disk, id), Some(store));
            }
        }
        let expected = self.expected;
        let reads = all.into_iter().map(|(spot, store)| async move {
            let Some(store) = store else { return (spot, Err(device::IoError::Gone.into())) };
            (spot, Examined::read(&(store, spot.1), expected).await)
        });
        let (mut examined, mut silent) = (Vec::new(), BTreeSet::new());
        for (spot, read) in join_all(reads).await {
            match read {
                Ok(fragment) => {
                    carried.flaws.insert(spot, fragment.flaws);
                    examined.push(fragment);
                }
                Err(ReadError::NotFound(_)) => {}
                Err(_) => {
                    carried.away = Some(spot.0);
                    silent.insert(spot);
                }
            }
        }
        (examined, silent)
    }
}
