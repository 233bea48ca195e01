//! Looks for the blobs that are in use, a few in each round.

use std::time::Duration;

use futures_util::future::join_all;
use namespace::{ObjectRow, ObjectState};
use object::ObjectError;
use types::ObjectId;

use super::{AT_ONCE, Walk, head_start};
use crate::presence::Presence;
use crate::sync::report::REMEMBERED_MAX;
use crate::sync::{Shared, Trouble};

/// A round looks for at least so many blobs, and for more if a pass would take longer than this.
const BLOBS_MIN: u64 = 16;
const PASS_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The blobs of one round.
fn share(blobs: u64, round: Duration) -> u64 {
    blobs.div_ceil((PASS_MAX.as_secs() / round.as_secs().max(1)).max(1)).max(BLOBS_MIN)
}

impl Shared {
    pub(super) async fn verify_blobs(&self, walk: &mut Option<Walk>) -> Result<(), Trouble> {
        let walk = match walk {
            Some(walk) => walk,
            None => walk.insert(Walk { next: self.first_blob().await?, ..Walk::default() }),
        };
        let (began, share) = (self.elapsed(), share(self.stats().blobs, self.parts.settings.rpo));
        let counters = self.look_up(namespace::bucket_counters()).await?;
        let (mut blobs, next) = self.next_blobs(ObjectId(walk.next), share as usize).await?;
        for id in Vec::from_iter(walk.unanswered.keys().copied()) {
            match self.object(id).await?.filter(|object| object.state == ObjectState::Stored) {
                Some(object) if !blobs.contains(&(id, object.bytes)) => blobs.push((id, object.bytes)),
                Some(_) => {}
                None => _ = walk.unanswered.remove(&id),
            }
        }
        let mut outcome = Ok(());
        for blobs in blobs.chunks(AT_ONCE) {
            for (id, found) in self.find_blobs(blobs).await {
                match walk.settle(id, found) {
                    Ok(found) => _ = self.note_blob(id, found).await?,
                    Err(error) => outcome = Err(error.into()),
                }
            }
        }
        let next = walk.within_pass(next.map(|id| id.0), ObjectId::new(counters.generation, counters.next).0);
        walk.advance(next, began);
        outcome
    }

    /// The ID at which this leader's walk begins.
    async fn first_blob(&self) -> Result<u64, Trouble> {
        let (mut first, mut blobs) = (ObjectId(0), 0);
        while let Some(page) = self.next_objects(&mut first).await? {
            blobs += page.iter().filter(|(_, object)| object.state == ObjectState::Stored).count() as u64;
        }
        let skipped = head_start(blobs, share(blobs, self.parts.settings.rpo), self.round_number());
        if skipped == 0 {
            return Ok(0);
        }
        Ok(self.next_blobs(ObjectId(0), skipped as usize).await?.1.map_or(0, |id| id.0))
    }

    /// At most `count` blobs in use from `first` on, with their sizes, and the one after them.
    pub(super) async fn next_blobs(
        &self,
        mut first: ObjectId,
        count: usize,
    ) -> Result<(Vec<(ObjectId, u32)>, Option<ObjectId>), Trouble> {
        let mut blobs = Vec::new();
        while let Some(page) = self.next_objects(&mut first).await? {
            for (id, object) in page.into_iter().filter(|(_, object)| object.state == ObjectState::Stored) {
                if blobs.len() == count {
                    return Ok((blobs, Some(id)));
                }
                blobs.push((id, object.bytes));
            }
        }
        Ok((blobs, None))
    }

    /// Looks for all of these at once.
    pub(super) async fn find_blobs(
        &self,
        blobs: &[(ObjectId, u32)],
    ) -> Vec<(ObjectId, Result<Presence, ObjectError>)> {
        let found = join_all(blobs.iter().map(|(id, size)| self.parts.bucket.find_blob(*id, *size))).await;
        blobs.iter().map(|(id, _)| *id).zip(found).collect()
    }

    pub(super) async fn object(&self, id: ObjectId) -> Result<Option<ObjectRow>, Trouble> {
        let rows = self.look_up(namespace::objects_from(id, 1)).await?;
        Ok(rows.into_iter().find(|(found, _)| *found == id).map(|(_, object)| object))
    }

    /// Tells placement what was found. Returns whether the blob is known to be missing or damaged.
    pub(in crate::sync) async fn note_blob(&self, id: ObjectId, found: Presence) -> Result<bool, Trouble> {
        // It may have become garbage since its row was read.
        let is_lost = found != Presence::Present
            && self.object(id).await?.is_some_and(|object| object.state == ObjectState::Stored);
        let is_new = {
            let mut offload = self.parts.driver.offload();
            let is_new = is_lost && offload.damaged.len() < REMEMBERED_MAX && offload.damaged.insert(id);
            if is_lost && found == Presence::Absent && offload.damaged.contains(&id) {
                offload.absent.insert(id);
            } else {
                offload.absent.remove(&id);
            }
            is_new
        };
        if is_new {
            self.note_lost(&self.parts.bucket.name(id));
        }
        Ok(is_lost || self.parts.driver.offload().damaged.contains(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, share};

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn the_rate_of_requests_is_that_of_the_manual() {
        assert_eq!([0, 161_280, 161_281, 1_000_000].map(|blobs| share(blobs, MINUTE)), [16, 16, 17, 100]);
    }
}
