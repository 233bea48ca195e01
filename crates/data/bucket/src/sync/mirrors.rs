//! Follows which volumes are mirrored, and searches each for the extents that it had before the feed watched it.
//!
//! A volume is *covered* once its search has ended. From then on, recovery points wait for its data, under later leaders too.
//! A clone reads extents of its ancestors, so it is covered only after those ancestors that are mirrored.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use namespace::{Answer, BucketChange, MapPosition, PlacementQuery, Query};
use types::VolumeId;

use super::{IDLE, MustNotWrite, RETRY, Shared, Task, Trouble};
use crate::feed::{Search, Sources};

/// Rows per step of a search.
const LOOK: u32 = 4_096;

const FOLLOW_EVERY: Duration = Duration::from_millis(500);

/// `ancestors` has an entry for each mirrored volume.
fn sources(ancestors: &BTreeMap<VolumeId, Vec<VolumeId>>) -> Sources {
    let unmirrored =
        |all: &[VolumeId]| all.iter().filter(|one| !ancestors.contains_key(one)).copied().collect();
    ancestors.iter().map(|(volume, all)| (*volume, unmirrored(all))).collect()
}

impl Shared {
    pub(super) async fn follow_mirrors(&self) -> Result<Infallible, MustNotWrite> {
        let mut is_current = false;
        loop {
            let stepped = match is_current && self.is_all_covered() {
                true => Some(false),
                false => self.judge(Task::Mirror, self.mirror_step().await)?,
            };
            is_current = stepped == Some(false);
            let pause = match stepped {
                Some(true) => IDLE / 20,
                Some(false) => FOLLOW_EVERY,
                None => RETRY,
            };
            self.sleep(pause).await;
        }
    }

    /// Whether exactly the mirrored volumes were covered at the last step, and none has to be searched again.
    fn is_all_covered(&self) -> bool {
        let mirrored = self.parts.driver.mirrored();
        let sources = sources(&self.parts.driver.ancestors_of(&mirrored));
        let (covered, feed) = (self.covered.lock(), self.feed());
        covered.as_ref() == Some(&mirrored)
            && feed.sources == sources
            && feed.mirrored.keys().eq(&mirrored)
            && feed.mirrored.values().all(|search| *search == Search::Done)
    }

    /// Returns whether a search has more to do.
    async fn mirror_step(&self) -> Result<bool, Trouble> {
        let mirrored = self.parts.driver.mirrored();
        let ancestors = self.parts.driver.ancestors_of(&mirrored);
        let mut covered: BTreeSet<VolumeId> =
            self.look_up(namespace::covered_volumes()).await?.into_iter().collect();
        // A volume stops being covered before its extents are forgotten.
        for volume in covered.clone().difference(&mirrored) {
            self.change(BucketChange::Cover { volume: *volume, is_covered: false }).await?;
            covered.remove(volume);
        }
        let mut searches: Vec<(VolumeId, Search, _)> = {
            let (mut known, mut feed) = (self.covered.lock(), self.feed());
            let gone: Vec<VolumeId> =
                feed.mirrored.keys().filter(|volume| !mirrored.contains(volume)).copied().collect();
            gone.into_iter().for_each(|volume| feed.forget(volume));
            mirrored
                .iter()
                .for_each(|volume| _ = feed.mirrored.entry(*volume).or_insert(Search::After(None)));
            feed.set_sources(sources(&ancestors));
            *known = Some(covered.clone());
            feed.mirrored.iter().map(|(volume, search)| (*volume, *search, feed.overflows)).collect()
        };
        // A partition that fails must not hold up the searches in the others.
        searches.sort_by_cached_key(|(volume, ..)| !self.parts.service.is_reachable(*volume));
        let mut has_more = false;
        for (volume, search, overflows) in searches {
            let is_ahead =
                ancestors[&volume].iter().any(|other| mirrored.contains(other) && !covered.contains(other));
            match search {
                Search::Done if covered.contains(&volume) || is_ahead => {}
                Search::Done => {
                    self.change(BucketChange::Cover { volume, is_covered: true }).await?;
                    has_more = true;
                }
                Search::After(_) if !self.feed().has_room(volume) => {}
                Search::Shared(from) => has_more |= self.search_shared(volume, from, overflows).await?,
                Search::After(after) => {
                    if after.is_none() {
                        self.barrier().await?;
                    }
                    let query = PlacementQuery::Extents { volume, after, look: LOOK };
                    let (rows, next) = self.ask_placement(query).await?.into_extents()?;
                    let mut feed = self.feed();
                    rows.iter()
                        .filter(|row| row.blob.is_none())
                        .for_each(|row| feed.queue(row.id, row.stored_len));
                    if feed.overflows == overflows {
                        let has_sources =
                            feed.sources.get(&volume).is_some_and(|sources| !sources.is_empty());
                        let then =
                            if has_sources { Search::Shared(MapPosition::START) } else { Search::Done };
                        feed.mirrored.insert(volume, next.map_or(then, |next| Search::After(Some(next))));
                    }
                    has_more = true;
                }
            }
        }
        self.name_syncing(mirrored.difference(&covered).copied().collect()).await?;
        Ok(has_more)
    }

    /// Queues the extents of its sources that the next map rows of a clone name. Returns whether there was room for that.
    async fn search_shared(
        &self,
        clone: VolumeId,
        from: MapPosition,
        overflows: u64,
    ) -> Result<bool, Trouble> {
        {
            let feed = self.feed();
            if !feed.with_sources(&BTreeSet::from([clone])).into_iter().all(|volume| feed.has_room(volume)) {
                return Ok(false);
            }
        }
        let query = PlacementQuery::Uses { volume: clone, from, look: LOOK };
        let (uses, next) = self.ask_placement(query).await?.into_uses()?;
        let mut feed = self.feed();
        for row in uses.into_iter().map(|used| used.extent) {
            if row.blob.is_none() && feed.is_of_source(clone, row.id) {
                feed.queue(row.id, row.stored_len);
            }
        }
        if feed.overflows == overflows {
            feed.mirrored.insert(clone, next.map_or(Search::Done, Search::Shared));
        }
        Ok(true)
    }

    async fn name_syncing(&self, volumes: Vec<VolumeId>) -> Result<(), Trouble> {
        let mut names = Vec::new();
        for volume in volumes {
            if let Answer::Volume(volume) = self.parts.service.read(Query::Volume { volume }).await? {
                names.push(String::from_utf8_lossy(&volume.name).into_owned());
            }
        }
        self.stats().syncing = names;
        Ok(())
    }
}
