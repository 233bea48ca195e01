//! Makes sure that only one installation writes to the prefix.
//!
//! | module | has |
//! |---|---|
//! | `turns`, `record` | the protocol that stops a second writer, and its state in the rows |
//! | `decision` | whether a starting leader may use the prefix |
//! | `names` | the names of new objects |
//! | `refusal`, `orders` | why a prefix is not written, and the administrator's ways out |
//!
//! The owner object reserves the object numbers of a generation before they are used. A rebuilt cluster can therefore find every
//! object that was written after its recovery point, without a listing.

mod decision;
mod names;
mod orders;
mod record;
mod refusal;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use namespace::{BucketChange, ObjectState, PlacementQuery};
use object::ObjectError;
use parking_lot::Mutex;
use placement::{Driver, DriverError};
use planted_bugs::Bug;
use types::{Feature, ObjectId};

use self::decision::Facts;
pub(super) use self::names::Held;
pub use self::orders::OrderError;
use self::orders::Orders;
use self::record::Record;
use self::refusal::{Failure, Refusal};
use self::turns::{Context, Ledger, RESERVED, Turns};
use super::{MustNotWrite, Shared, Task, Trouble};
use crate::objects::{self, ROOTS};
use crate::owner::probe::{self, Liveness};
use crate::owner::{CLAIM, Generations, OWNER, Registers};

/// What a leader knows about its ownership of the prefix.
#[derive(Default)]
pub(super) struct Tenure {
    turns: tokio::sync::Mutex<Turns>,
    /// The ID of the next object.
    next: tokio::sync::Mutex<u64>,
    /// The names that wait for a turn.
    waiting: Mutex<BTreeSet<ObjectId>>,
    orders: Arc<Mutex<Orders>>,
    /// A turn has found one of its names in use.
    is_contested: AtomicBool,
    /// [`Record::keep_until`] by the monotonic clock, in case the time of day is set forward.
    keep_until: Mutex<Duration>,
}

/// Records durably that the next leader to claim the prefix must ask whether its last writer still runs. A leader without a bucket
/// calls this, because it may be part of a copy, and its successor may have one. It writes nothing if the rows never used a bucket.
///
/// # Errors
/// Fails if the record cannot be written.
pub async fn require_probe(driver: &Driver) -> Result<(), DriverError> {
    let mut record: Record = driver.record(record::KEY).unwrap_or_default();
    if record.has_series() && !record.owes_probe {
        record.owes_probe = true;
        driver.put_record(record::KEY, &record).await?;
    }
    Ok(())
}

impl Ledger for Shared {
    async fn save(&self, record: &Record) -> Result<(), Trouble> {
        self.parts
            .driver
            .put_record(record::KEY, record)
            .await
            .map_err(|error| Trouble::Passing(error.to_string()))
    }

    /// A prefix without an owner is the wrong one if it lacks the cluster's blobs.
    async fn check_data_is_here(&self) -> Result<(), Failure> {
        let (bucket, mut first, mut missing) = (&self.parts.bucket, ObjectId(0), 0);
        while missing < 3
            && let Some(page) = self.next_objects(&mut first).await?
        {
            for (id, _) in page.iter().filter(|(_, object)| object.state == ObjectState::Stored).take(3) {
                match bucket.store.get(&bucket.name(*id), Some(0..1)).await {
                    Err(ObjectError::NotFound) => missing += 1,
                    found => return Ok(found.map(drop)?),
                }
            }
        }
        if missing == 0 { Ok(()) } else { Err(Refusal::LacksData.into()) }
    }
}

impl Shared {
    /// Makes sure that the prefix is this installation's, and that the rows know every object in it.
    pub(super) async fn claim(&self) -> Result<(), Trouble> {
        self.parts.driver.offload().orders = Some(orders::handler(&self.ownership.orders));
        self.ownership.waiting.lock().clear();
        let outcome = self.try_claim().await;
        self.conclude(outcome).await
    }

    async fn try_claim(&self) -> Result<(), Failure> {
        let (bucket, key) = (&self.parts.bucket, &self.parts.key);
        self.parts
            .driver
            .require(Feature::Bucket)
            .await
            .map_err(|error| Trouble::Passing(error.to_string()))?;
        let restored =
            self.ask_placement(PlacementQuery::State).await?.into_state().map_err(Trouble::from)?.restored;
        if !self.parts.writer.is_successor {
            // Before the first request, because the leader may change while the bucket is unreachable.
            require_probe(&self.parts.driver).await.map_err(|error| Trouble::Passing(error.to_string()))?;
        }
        let mut record: Record = self.parts.driver.record(record::KEY).unwrap_or_default();
        let found = Registers::of(bucket).await?;
        let roots = objects::roots(bucket.store.as_ref(), key).await?;
        let counters = self.look_up(namespace::bucket_counters()).await?;
        let (is_ordered, may_change_key) = {
            let orders = self.ownership.orders.lock();
            (orders.take_over, orders.change_key)
        };
        let facts = Facts {
            cluster: bucket.cluster,
            writer: &self.parts.writer,
            restored,
            counters,
            record: &record,
            found: &found,
            roots: &roots,
            is_contested: self.ownership.is_contested.load(Ordering::Relaxed),
        };
        // The key's file may have been saved again, with or without a byte order mark.
        let fingerprint =
            record.key.filter(|known| key.has_fingerprint(*known)).unwrap_or_else(|| key.fingerprint());
        if key.has_stray_text() && facts.is_new_key(fingerprint) {
            return Err(Refusal::StrayKeyText.into());
        }
        facts.check_identity(fingerprint, may_change_key)?;
        let plan = facts.plan(is_ordered)?;
        let has_unseen_garbage = plan.must_probe && self.has_unseen_garbage(&facts).await?;
        if plan.must_probe && self.is_other_alive(&found, &record).await? {
            record.outlived = Some(restored);
            self.save(&record).await?;
            return Err(Refusal::OwnerAlive.into());
        }

        self.adopt_keys(&roots).await?;
        let (generation, is_takeover) = (plan.generation, plan.generation > counters.generation);
        self.prepare(&mut record, generation, is_takeover || has_unseen_garbage, &found);
        let next = if is_takeover { 0 } else { counters.next };
        let generations = Generations::from([(generation, next.saturating_add(RESERVED))]);
        let mut turns = self.ownership.turns.lock().await;
        *turns = Turns { record, generations, won: None };
        match turns.take(&self.context(), &[]).await {
            // Deletions may make room, and nothing is uploaded without a turn.
            Err(Failure::Trouble(Trouble::Full(_))) if !is_takeover && found.newest().is_some() => {}
            outcome => outcome?,
        }
        self.ownership.is_contested.store(false, Ordering::Relaxed);
        *self.ownership.orders.lock() = Orders::default();
        self.stats().refusal = None;
        if is_takeover {
            tracing::info!(generation, is_ordered, "took over the prefix in the bucket");
            self.inherit(&counters, &turns.generations, generation).await?;
        }
        self.change(BucketChange::Adopt { generation }).await?;
        let next = self.look_up(namespace::bucket_counters()).await?.next;
        *self.ownership.next.lock().await = ObjectId::new(generation, next).0;
        if may_change_key {
            tracing::info!("changed the recovery key");
            let mut stats = self.stats();
            (stats.roots_wanted, stats.are_roots_stale) = (ROOTS, true);
        }
        Ok(())
    }

    async fn is_other_alive(&self, found: &Registers, record: &Record) -> Result<bool, ObjectError> {
        if planted_bugs::is(Bug::OwnerIgnoresWriter) {
            return Ok(false);
        }
        let (store, clock) = (self.parts.bucket.store.as_ref(), self.parts.clock.as_ref());
        Ok(probe::ask(store, clock, found, |stamp| record.knows(stamp)).await? == Liveness::Alive)
    }

    /// A copy continues in the generation of a stopped original. If it has deleted files while it could not reach the bucket, their
    /// blobs are due before the original has had its grace period. Recent deletions do not count, so that garbage collection does
    /// not pause after every power failure.
    async fn has_unseen_garbage(&self, facts: &Facts<'_>) -> Result<bool, Trouble> {
        let recent = self.parts.settings.grace.as_secs() / 24;
        let (time, mut first) = (self.parts.clock.now().unix_secs().saturating_sub(recent), ObjectId(0));
        while let Some(page) = self.next_objects(&mut first).await? {
            if page.iter().any(|(_, object)| facts.has_died_unseen(object, time)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Sets the record up for the first turn in a generation. `must_keep`: nothing is deleted for a grace period.
    fn prepare(&self, record: &mut Record, generation: u32, must_keep: bool, found: &Registers) {
        if generation != record.generation || found.newest().is_none() || !record.has_series() {
            match found.newest().and_then(|owner| owner.writer) {
                Some(stamp) if planted_bugs::is(Bug::RestoreSharesGeneration) => {
                    record.start_series(stamp.series, stamp.turn)
                }
                _ => record.start_series((self.parts.writer.entropy)(), 0),
            }
        } else {
            record.resume_series(found);
        }
        let grace = self.parts.settings.grace;
        let latest = self.parts.clock.now().unix_secs() + grace.as_secs();
        if must_keep {
            *self.ownership.keep_until.lock() = self.elapsed() + grace;
        }
        // The clock may have been ahead when the time was stored.
        record.keep_until = if must_keep { latest } else { record.keep_until.min(latest) };
        record.owes_probe = false;
        (record.generation, record.key, record.outlived) =
            (generation, Some(self.parts.key.fingerprint()), None);
    }

    /// Fails unless the prefix is still this installation's. Writes the owner again if it was lost or replaced by an older one.
    pub(super) async fn confirm_owner(&self) -> Result<(), Trouble> {
        let mut turns = self.ownership.turns.lock().await;
        let found = Registers::of(&self.parts.bucket).await?;
        let mut outcome = turns.record.check_both(self.parts.bucket.cluster, &found).map_err(Failure::from);
        let is_intact =
            found.owner.as_ref().is_some_and(|owner| owner.writer == turns.won) && found.claim.is_some();
        if outcome.is_ok() && !is_intact {
            outcome = unless_full(turns.take(&self.context(), &[]).await);
            for (name, found) in [(OWNER, &found.owner), (CLAIM, &found.claim)] {
                if outcome.is_ok() && found.is_none() && turns.won.is_some() {
                    self.note_lost(name);
                }
            }
        }
        self.conclude(outcome).await
    }

    /// Whether objects may be deleted now. It takes a turn, so call it only if there is something to delete.
    ///
    /// It is false for the grace period after a takeover, in which the previous owner can take the prefix back. A bucket that is too
    /// full for a turn permits deletions as long as it shows no other writer.
    pub(super) async fn may_delete(&self) -> Result<bool, Trouble> {
        let mut turns = self.ownership.turns.lock().await;
        let kept_until = *self.ownership.keep_until.lock();
        if self.parts.clock.now().unix_secs() < turns.record.keep_until || self.elapsed() < kept_until {
            return Ok(false);
        }
        let outcome = unless_full(turns.take(&self.context(), &[]).await);
        self.conclude(outcome).await.map(|()| true)
    }

    /// Answers each probe with a turn. That also tells an idle owner of a takeover.
    pub(super) async fn answer_probes(&self) -> Result<Infallible, MustNotWrite> {
        let (poll, mut answered) = (probe::poll_interval(self.parts.settings.rpo), None);
        let mut pause = poll;
        loop {
            self.sleep(pause).await;
            let is_done = self.judge(Task::Claim, self.answer_probe(&mut answered).await)?.is_some();
            pause = if is_done { poll } else { poll / 2 };
        }
    }

    async fn answer_probe(&self, answered: &mut Option<Vec<u8>>) -> Result<(), Trouble> {
        let probe = probe::receive(self.parts.bucket.store.as_ref()).await?;
        if probe != *answered {
            let outcome = self.ownership.turns.lock().await.take(&self.context(), &[]).await;
            self.conclude(outcome).await?;
            *answered = probe;
        }
        Ok(())
    }

    /// Turns the outcome of a claim or a turn into that of a task. A refusal is remembered, because it decides which order of the
    /// administrator is accepted.
    async fn conclude(&self, outcome: Result<(), Failure>) -> Result<(), Trouble> {
        let refusal = match outcome {
            Ok(()) => return Ok(()),
            Err(Failure::Trouble(trouble)) => return Err(trouble),
            Err(Failure::Refused(refusal)) => refusal,
            Err(Failure::NameInUse) => {
                self.ownership.is_contested.store(true, Ordering::Relaxed);
                Refusal::OtherWriter
            }
        };
        // A deposed leader does not know the stamps of its successor, and fails here.
        self.barrier().await?;
        let mut orders = self.ownership.orders.lock();
        orders.refusal = Some(refusal);
        orders.take_over &= refusal.remedy().is_some();
        Err(Trouble::Refused(refusal.to_string()))
    }

    fn context(&self) -> Context<'_, Shared> {
        Context {
            bucket: &self.parts.bucket,
            writer: &self.parts.writer,
            clock: self.parts.clock.as_ref(),
            poll: probe::poll_interval(self.parts.settings.rpo),
            ledger: self,
        }
    }
}

fn unless_full(outcome: Result<(), Failure>) -> Result<(), Failure> {
    match outcome {
        Err(Failure::Trouble(Trouble::Full(_))) => Ok(()),
        outcome => outcome,
    }
}
