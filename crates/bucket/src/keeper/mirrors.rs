//! Which volumes are mirrored, and the search for those of their extents that the feed has not seen.
//!
//! A volume is *covered* once a search has ended. From then on recovery points wait for its data, under later leaders too.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use namespace::{Answer, BucketChange, PlacementAnswer, PlacementQuery, Query};
use types::VolumeId;

use super::{IDLE, RETRY, Shared, Task, Trouble, unexpected};
use crate::feed::Search;
use crate::locked;

/// Extent rows per step of a search.
const LOOK: u32 = 4_096;

const FOLLOW_EVERY: Duration = Duration::from_millis(500);

impl Shared {
    pub(super) async fn follow_mirrors(&self) -> Result<Infallible, String> {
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
        let (covered, feed) = (locked(&self.covered), self.feed());
        covered.as_ref() == Some(&mirrored)
            && feed.mirrored.keys().eq(&mirrored)
            && feed.mirrored.values().all(|search| *search == Search::Done)
    }

    /// Returns whether a search has more to do.
    async fn mirror_step(&self) -> Result<bool, Trouble> {
        let mirrored = self.parts.driver.mirrored();
        let mut covered: BTreeSet<VolumeId> =
            self.look_up(namespace::covered_volumes()).await?.into_iter().collect();
        // A volume stops being covered before its extents are forgotten.
        for volume in covered.clone().difference(&mirrored) {
            self.change(BucketChange::Cover { volume: *volume, is_covered: false }).await?;
            covered.remove(volume);
        }
        let searches: Vec<_> = {
            let (mut known, mut feed) = (locked(&self.covered), self.feed());
            let gone: Vec<VolumeId> =
                feed.mirrored.keys().filter(|volume| !mirrored.contains(volume)).copied().collect();
            gone.into_iter().for_each(|volume| feed.forget(volume));
            mirrored
                .iter()
                .for_each(|volume| _ = feed.mirrored.entry(*volume).or_insert(Search::After(None)));
            *known = Some(covered.clone());
            feed.mirrored.iter().map(|(volume, search)| (*volume, *search, feed.overflows)).collect()
        };
        let mut has_more = false;
        for (volume, search, overflows) in searches {
            match search {
                Search::Done if covered.contains(&volume) => {}
                Search::Done => {
                    self.change(BucketChange::Cover { volume, is_covered: true }).await?;
                    has_more = true;
                }
                Search::After(_) if !self.feed().has_room(volume) => {}
                Search::After(after) => {
                    if after.is_none() {
                        self.barrier().await?;
                    }
                    let answer = self
                        .parts
                        .service
                        .read(Query::Placement(PlacementQuery::Extents { volume, after, look: LOOK }))
                        .await?;
                    let Answer::Placement(PlacementAnswer::Extents { rows, next }) = answer else {
                        return Err(unexpected(&answer));
                    };
                    let mut feed = self.feed();
                    rows.iter()
                        .filter(|row| row.blob.is_none())
                        .for_each(|row| feed.queue(row.id, row.stored_len));
                    if feed.overflows == overflows {
                        feed.mirrored
                            .insert(volume, next.map_or(Search::Done, |next| Search::After(Some(next))));
                    }
                    has_more = true;
                }
            }
        }
        self.name_syncing(mirrored.difference(&covered).copied().collect()).await?;
        Ok(has_more)
    }

    async fn name_syncing(&self, volumes: Vec<VolumeId>) -> Result<(), Trouble> {
        let mut names = Vec::new();
        for volume in volumes {
            if let Answer::Volume(volume) = self.parts.service.read(Query::Volume { volume }).await? {
                names.push(String::from_utf8_lossy(&volume.name).into_owned());
            }
        }
        self.figures().syncing = names;
        Ok(())
    }
}
