//! Turns: how one of two identical writers is stopped, with only GET and PUT.
//!
//! A clone of a running machine has every ID, lease and reservation of the original. So nothing that was acquired earlier permits a
//! PUT. A writer first fixes the content of an object, and then wins a turn for its name:
//!
//! 1. Read `owner` and `owner-claim`. Stop if either has a stamp that the rows do not know.
//! 2. Draw a random token, and commit it to the rows. Two clones differ from here on.
//! 3. Write the stamp with that token to `owner-claim`.
//! 4. Read `owner`. Stop if it has an unknown stamp.
//! 5. Write the stamp to `owner`.
//! 6. Read `owner-claim`. The turn is won if it still has this stamp.
//!
//! Steps 3 to 6 are Lamport's splitter (A Fast Mutual Exclusion Algorithm, 1987). If A wins, B has written its claim either before
//! A's, and fails in step 6, or after A's step 6, and fails in step 4. A clone that is made during a turn may win it too, but then
//! writes the same content.
//!
//! The rows know every stamp before it is sent. So a crash, a deposed leader or a late PUT can make an attempt fail, but never
//! refuses the rightful writer. Late PUTs of both objects could hide a winner from its clone, so step 6 also checks that the names
//! are unused.

use std::time::Duration;

use clock::Clock;
use futures_util::future::{try_join, try_join_all};
use object::ObjectError;
use planted_bugs::Bug;
use types::ObjectId;

use super::record::Record;
use super::refusal::Failure;
use crate::objects::{Bucket, FORMAT};
use crate::owner::{self, CLAIM, Generations, OWNER, Owner, Registers, Stamp};
use crate::sync::{IDLE, RETRY, Trouble};
use crate::{Writer, blob};

/// The owner reserves so many numbers ahead, so that it still covers all objects after a late PUT of an older owner.
pub(super) const RESERVED: u32 = 64;

/// The most attempts to win one turn.
const ATTEMPTS_MAX: usize = 5;

/// What a turn needs from the rows.
pub(super) trait Ledger: Sync {
    /// The record is durable on return. It fails on a deposed leader.
    fn save(&self, record: &Record) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Fails if a prefix without an owner is the wrong one.
    fn check_data_is_here(&self) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// What a turn works with.
pub(super) struct Context<'a, L> {
    pub(super) bucket: &'a Bucket,
    pub(super) writer: &'a Writer,
    pub(super) clock: &'a dyn Clock,
    pub(super) poll: Duration,
    pub(super) ledger: &'a L,
}

/// The state of a writer between its turns.
#[derive(Clone, Default)]
pub(super) struct Turns {
    /// It may be ahead of the rows by the last win.
    pub(super) record: Record,
    pub(super) generations: Generations,
    /// The stamp of the last turn that this bucket sync has won.
    pub(super) won: Option<Stamp>,
}

impl Turns {
    /// Wins a turn, after which objects with these names may be written.
    pub(super) async fn take<L: Ledger>(
        &mut self,
        with: &Context<'_, L>,
        names: &[ObjectId],
    ) -> Result<(), Failure> {
        let deadline = with.clock.elapsed() + RETRY;
        for _ in 1..ATTEMPTS_MAX {
            match self.attempt(with, names).await {
                Err(Failure::Trouble(Trouble::Passing(_))) if with.clock.elapsed() < deadline => {}
                outcome => return outcome,
            }
            with.clock.sleep(IDLE).await;
        }
        self.attempt(with, names).await
    }

    async fn attempt<L: Ledger>(&mut self, with: &Context<'_, L>, names: &[ObjectId]) -> Result<(), Failure> {
        let (store, cluster) = (with.bucket.store.as_ref(), with.bucket.cluster);
        let found = Registers::of(with.bucket).await?;
        self.record.check_both(cluster, &found)?;
        if found.owner.is_none() {
            with.ledger.check_data_is_here().await?;
        }
        let end = self.generations.entry(self.record.generation).or_default();
        *end = names.iter().map(|id| id.number().saturating_add(RESERVED)).fold(*end, u32::max);
        found.merge_into(&mut self.generations);

        let token = (with.writer.entropy)();
        let (series, turn) = self.record.attempt(token, &found);
        with.ledger.save(&self.record).await?;
        let stamp =
            Stamp { series, turn, token, place: with.writer.place, poll_ms: with.poll.as_millis() as u64 };
        let own =
            Owner { format: FORMAT, cluster, generations: self.generations.clone(), writer: Some(stamp) };

        let claimed = owner::write(store, CLAIM, &own).await;
        if let Err(ObjectError::Full(_) | ObjectError::Denied(_)) = claimed {
            self.record.withdraw();
        }
        claimed?;
        if let Some(found) = owner::read(store, OWNER).await? {
            self.record.check(cluster, &found)?;
        }
        owner::write(store, OWNER, &own).await?;
        let used = try_join_all(names.iter().map(|id| is_used(with.bucket, *id)));
        let (claim, used) = try_join(owner::read(store, CLAIM), used).await?;
        if claim.as_ref() != Some(&own) {
            let why = "the store does not return the object owner-claim as it was just written";
            claim
                .filter(|claim| claim.cluster == cluster)
                .map_or(Ok(()), |claim| self.record.check(cluster, &claim))?;
            return Err(Trouble::Passing(why.into()).into());
        }
        let is_planted =
            planted_bugs::is(Bug::OwnerIgnoresWriter) || planted_bugs::is(Bug::RestoreSharesGeneration);
        if used.contains(&true) && !is_planted {
            return Err(Failure::NameInUse);
        }
        self.record.win();
        self.won = Some(stamp);
        Ok(())
    }
}

async fn is_used(bucket: &Bucket, id: ObjectId) -> Result<bool, ObjectError> {
    match bucket.store.get(&bucket.name(id), Some(blob::HEADER)).await {
        Ok(_) | Err(ObjectError::Unreadable(_)) => Ok(true),
        Err(ObjectError::NotFound) => Ok(false),
        Err(error) => Err(error),
    }
}
