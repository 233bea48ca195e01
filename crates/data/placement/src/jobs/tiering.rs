//! Moves extents between the disks, the bucket, the cold redundancy and the cold class, as their volume's tier and their temperature ask.
//!
//! A pass reads all extent rows when a tier or the bucket has changed. Data also cools with time, so the volumes that have tiers are
//! read again once an hour, within the budget of all scans. Extents that were just uploaded, or have turned hot in the bucket, need
//! not wait for a pass.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use heat::Temperature;
use namespace::{BucketChange, ExtentRow, PlacementChange, PlacementQuery};
use store::BucketError;
use types::{ExtentId, ObjectId, Redundancy, Tier, VolumeId};

use super::{Jobs, JobsStep, STEP_BYTES};
use crate::admin::space::FILLED_MAX_PERCENT;
use crate::destinations::{Batch, Destinations};
use crate::driver::{Cold, DriverError, TierMap};
use crate::extent_policy::{ExtentPolicies, ExtentPolicy};
use crate::offload::Ownership;
use crate::plan::tiers::{Move, Place, decide, rules_after};
use crate::scans::{Scan, ScanBudget};
use crate::view::{GroupView, View};
use crate::{copies, temperature};

/// The time between two passes: usually, and if something is left to do.
const PASS_EVERY: Duration = Duration::from_secs(3_600);
const PASS_AGAIN: Duration = Duration::from_secs(20);
const PASS_PRESSED: Duration = Duration::from_secs(1);

/// Extent rows per step.
const LOOK: usize = 2_048;

/// Extents that one step reads from the bucket or the disks.
const READS_MAX: usize = 32;

/// The most extents that wait for the bucket sync to take them.
const WANTED_MAX: usize = 1 << 16;

/// Disk usage thresholds in percent: above the first, data is evicted early; eviction stops at the second; data is
/// recalled only up to the third. The first is below the usage at which the trash is purged.
const PRESSED: u64 = 70;
const RELIEVED: u64 = 60;
const FULL: u64 = 95;

/// Hot data returns from the cold class until the disks of its own class are this full. The rest is for new data.
const REHEATED_MAX_PERCENT: u64 = 80;

/// What a pass depends on.
type Inputs = (Arc<TierMap>, BTreeSet<ObjectId>, bool);

/// Whether a change needs a pass. Volumes that are gone, and new ones that keep all data on the disks, need none.
fn needs_pass(old: &Inputs, new: &Inputs) -> bool {
    let differs = |(volume, tier)| old.0.get(volume).unwrap_or(&(Tier::Local, Cold::default())) != tier;
    (&old.1, old.2) != (&new.1, new.2) || !Arc::ptr_eq(&old.0, &new.0) && new.0.iter().any(differs)
}

/// The state of the passes.
#[derive(Default)]
pub(super) struct State {
    inputs: Inputs,
    /// The next rows of the pass that is running.
    cursor: Option<(VolumeId, Option<ExtentId>)>,
    next_pass: Duration,
    /// The volumes that keep all data on the disks, and were found with none in the bucket. Hourly passes skip them.
    untiered: BTreeSet<VolumeId>,
    /// Something in this pass has to be tried again.
    is_unfinished: bool,
    /// While the disks are too full: the temperature up to which data leaves them.
    pressure: Option<Temperature>,
    /// The bytes that this pass may still evict early to relieve the disks.
    excess: u64,
    is_full: bool,
}

impl State {
    /// Moves the cursor to the next volume of the pass, or ends the pass.
    fn continue_after(&mut self, volume: VolumeId, now: Duration) {
        let mut later = self.inputs.0.range(volume..).map(|(other, _)| *other);
        self.cursor =
            later.find(|other| *other > volume && !self.untiered.contains(other)).map(|next| (next, None));
        if self.cursor.is_some() {
            return;
        }
        if self.excess > 0 {
            self.pressure = self.pressure.map(|_| Temperature::Hot);
        }
        let pause = if self.is_unfinished { PASS_AGAIN } else { PASS_EVERY };
        // A pass that finds nothing to send away must not take all of the leader's time.
        let pressed = if self.excess > 0 && self.pressure == Some(Temperature::Hot) {
            3 * PASS_PRESSED
        } else {
            PASS_PRESSED
        };
        self.next_pass = now + self.pressure.map_or(pause, |_| pressed);
    }
}

/// Whether a volume keeps all data on the disks, whatever its temperature.
fn is_local(tiers: &TierMap, volume: VolumeId) -> bool {
    tiers.get(&volume) == Some(&(Tier::Local, Cold::default()))
}

/// What triggered the examination of some extents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    Pass,
    Uploaded,
    TurnedHot,
}

impl Jobs {
    pub(super) async fn tier(&mut self, view: &View) -> Result<JobsStep, DriverError> {
        // A recovery drill fetches only the data that is read, even from mirrored volumes.
        if self.driver.is_drill() {
            return Ok(JobsStep::Idle);
        }
        let (is_configured, is_owned, damaged) = {
            let mut offload = self.driver.offload();
            if self.tiering.cursor.is_none() && std::mem::take(&mut offload.is_pass_wanted) {
                self.tiering.next_pass = Duration::ZERO;
            }
            (offload.is_configured, offload.ownership == Ownership::Owned, offload.damaged.clone())
        };
        // With a bucket, any volume may have data in it from an earlier tier.
        let tiers = self.driver.schemes().tiers.clone();
        let volumes = if is_configured { tiers.all } else { tiers.cold };
        if volumes.is_empty() {
            return Ok(JobsStep::Idle);
        }
        let (now, inputs) = (self.driver.elapsed(), (volumes, damaged, is_owned));
        let excess = self.measure_pressure(inputs.0.values().any(|(tier, _)| *tier == Tier::Tier));
        let has_urgent = self.settle_urgent(view).await?;
        let state = &mut self.tiering;
        if state.cursor.is_none() {
            let has_changed = state.next_pass.is_zero() || needs_pass(&state.inputs, &inputs);
            let has_budget = self.driver.scans().allows(Scan::Tiering, ScanBudget::ALL_VOLUMES);
            state.inputs = inputs;
            if has_changed || now >= state.next_pass && (has_budget || state.pressure.is_some()) {
                state.untiered.retain(|volume| !has_changed && is_local(&state.inputs.0, *volume));
                (state.is_unfinished, state.excess) = (false, excess);
                state.continue_after(VolumeId(0), now);
            }
        }
        let Some((volume, after)) = state.cursor.filter(|_| !self.driver.is_throttled()) else {
            return Ok(if has_urgent { JobsStep::More } else { JobsStep::Idle });
        };
        let query = PlacementQuery::Extents { volume, after, look: LOOK as u32 };
        let (rows, next) = self.driver.ask(query).await?.into_extents()?;
        self.driver.scans().charge(Scan::Tiering, ScanBudget::ALL_VOLUMES, rows.len());
        if after.is_none() && is_local(&self.tiering.inputs.0, volume) {
            self.tiering.untiered.insert(volume);
        }
        if rows.iter().any(|row| row.blob.is_some()) {
            self.tiering.untiered.remove(&volume);
        }
        let next = self.settle(view, rows, Occasion::Pass).await?.or(next);
        match next {
            Some(next) => self.tiering.cursor = Some((volume, Some(next))),
            None => self.tiering.continue_after(volume, now),
        }
        Ok(JobsStep::More)
    }

    /// Returns the bytes that have to leave the disks.
    fn measure_pressure(&mut self, has_tiered: bool) -> u64 {
        let (space, state) = (self.driver.usable_space().available, &mut self.tiering);
        let above =
            |percent: u64| space.total.saturating_sub(space.free).saturating_sub(space.total / 100 * percent);
        state.is_full = above(FULL) > 0;
        if !has_tiered || above(RELIEVED) == 0 {
            state.pressure = None;
        } else if state.pressure.is_none() && above(PRESSED) > 0 {
            (state.pressure, state.next_pass) = (Some(Temperature::Warm), Duration::ZERO);
        }
        self.driver.offload().is_pressed = state.pressure.is_some() || above(PRESSED) > 0;
        state.pressure.map_or(0, |_| above(RELIEVED))
    }

    /// Handles newly uploaded and newly hot extents without waiting for a pass. Returns whether there were any.
    async fn settle_urgent(&mut self, view: &View) -> Result<bool, DriverError> {
        let (uploaded, hot): (Vec<_>, Vec<_>) = {
            let mut offload = self.driver.offload();
            let count = offload.uploaded.len().min(LOOK);
            let most = if self.tiering.pressure.is_some() { 0 } else { READS_MAX };
            (
                offload.uploaded.drain(..count).collect(),
                std::iter::from_fn(|| offload.hot.pop_first()).take(most).collect(),
            )
        };
        let has_any = !uploaded.is_empty() || !hot.is_empty();
        for (ids, occasion) in [(uploaded, Occasion::Uploaded), (hot, Occasion::TurnedHot)] {
            if !ids.is_empty() {
                let rows = copies::live_rows(self.driver.service(), ids.into_iter()).await;
                let settled = match rows {
                    Ok(rows) => self.settle(view, rows.into_values().collect(), occasion).await,
                    Err(error) => Err(error),
                };
                // The next pass finds what is left.
                if settled != Ok(None) {
                    self.tiering.next_pass = Duration::ZERO;
                }
                settled?;
            }
        }
        Ok(has_any)
    }

    /// Moves the extents that are in the wrong tier. If there are too many for one step, returns the last one handled.
    async fn settle(
        &mut self,
        view: &View,
        rows: Vec<ExtentRow>,
        occasion: Occasion,
    ) -> Result<Option<ExtentId>, DriverError> {
        let tiers = Arc::clone(&self.driver.schemes().tiers.all);
        let in_both =
            |row: &&ExtentRow| occasion == Occasion::Pass && row.blob.is_some() && !row.is_offloaded();
        let in_both = rows.iter().filter(in_both).copied().collect();
        let missing = copies::missing(&self.driver, in_both).await;
        let by_heat = |row: &ExtentRow| {
            tiers
                .get(&row.id.volume)
                .is_some_and(|(tier, cold)| *tier == Tier::Tier || *cold != Cold::default())
        };
        let (asked, others): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| by_heat(row) && !row.is_offloaded());
        let usual = if occasion == Occasion::TurnedHot { Temperature::Hot } else { Temperature::Warm };
        let mut rows = temperature::of(&self.driver, asked).await;
        rows.extend(others.into_iter().map(|row| (row, usual)));
        rows.sort_by_key(|(row, _)| row.id);

        let (mut work, mut last) = (Work::default(), None);
        let driver = Arc::clone(&self.driver);
        let (mut policies, mut destinations) = (ExtentPolicies::new(&driver), Destinations::new(view));
        for (row, temperature) in rows {
            if work.reads() >= READS_MAX {
                return self.carry_out(view, work, destinations.take_batches()).await.map(|()| last);
            }
            last = Some(row.id);
            let Some((tier, cold)) = tiers.get(&row.id.volume).copied() else { continue };
            let place = match row.blob {
                None => Place::Disks,
                Some(_) if row.is_offloaded() => Place::Bucket,
                Some(_) => Place::Both,
            };
            let is_early = self.tiering.excess > 0 || occasion != Occasion::Pass;
            let leaves_up_to = self.tiering.pressure.filter(|_| is_early).unwrap_or(Temperature::Cold);
            let is_suspect = place == Place::Both
                && row.blob.is_some_and(|blob| self.tiering.inputs.1.contains(&blob.object));
            let wanted = decide(tier, place, temperature, leaves_up_to);
            if tier == Tier::Tier
                && occasion == Occasion::Pass
                && matches!(wanted, Some(Move::Upload | Move::Evict))
            {
                self.tiering.excess = self.tiering.excess.saturating_sub(row.stored_len.into());
            }
            match wanted {
                // Only the bucket still has this extent. Once its row records that, the next pass recalls it if its
                // tier requires.
                _ if missing.contains(&row.id) => work.lost.push(row),
                Some(Move::Detach) => work.detach.push(row),
                Some(Move::Evict) if occasion == Occasion::Uploaded => work.evict.push(row),
                Some(Move::Evict) => work.verify.push((row, true)),
                _ if is_suspect => work.verify.push((row, false)),
                Some(Move::Upload) if !self.driver.schemes().mirrored.contains(&row.id.volume) => {
                    work.upload.push(row)
                }
                Some(Move::Recall) if self.tiering.is_full => self.tiering.is_unfinished = true,
                Some(step @ (Move::Recall | Move::Cool | Move::Reheat)) => {
                    let policy = policies.of(&row);
                    if let Some(to) = self.destination(view, &mut destinations, step, (&row, &policy), cold) {
                        destinations.add(row, to);
                        work.relocated += 1;
                    }
                }
                Some(Move::Upload) | None => {}
            }
        }
        self.carry_out(view, work, destinations.take_batches()).await.map(|()| None)
    }

    /// The group to which an extent is relocated, unless it is in the right kind of group already, or there is no room.
    fn destination<'a>(
        &mut self,
        view: &'a View,
        destinations: &mut Destinations<'a>,
        step: Move,
        (row, policy): (&ExtentRow, &ExtentPolicy),
        cold: Cold,
    ) -> Option<&'a GroupView> {
        let usual =
            || self.driver.scheme_for(row).unwrap_or(Redundancy::copies(self.driver.default_copies()));
        let rules = if step == Move::Recall {
            policy.required_rules(usual(), None)
        } else {
            let from = view.find_group(row.group)?;
            // A path's own redundancy goes before the cold one.
            let scheme = match cold.redundancy.filter(|_| row.codec.label().is_none()) {
                Some(cold) if step == Move::Cool => cold.for_extent(row.stored_len),
                Some(_) => usual(),
                None => from.redundancy(),
            };
            rules_after(step, policy, from, scheme)
        };
        let has_limit = step != Move::Recall && policy.cold_class.is_some();
        let percent = if step == Move::Cool { FILLED_MAX_PERCENT } else { REHEATED_MAX_PERCENT };
        let to = destinations
            .find(row, &rules, |planned, to| !has_limit || planned.stays_below(row, to, |_| percent));
        if to.is_none() && !rules.is_empty() {
            // A full class is a lasting state, for which the next regular pass is soon enough. Disks that are away are not.
            let needs_groups = step == Move::Cool || policy.class().is_some();
            self.tiering.is_unfinished |=
                !has_limit || needs_groups && rules.iter().all(|rule| destinations.favored(rule).is_empty());
        }
        to
    }

    async fn carry_out(
        &mut self,
        view: &View,
        mut work: Work,
        batches: Vec<Batch<'_>>,
    ) -> Result<(), DriverError> {
        let is_owned = {
            let mut offload = self.driver.offload();
            self.tiering.is_unfinished |= offload.wanted.len() >= WANTED_MAX || !work.upload.is_empty();
            if offload.wanted.len() < WANTED_MAX {
                offload.wanted.extend(work.upload.iter().map(|row| (row.id, row.stored_len)));
            }
            offload.ownership == Ownership::Owned
        };
        // Delete the bucket's copy only after confirming that the disks have the extent.
        for row in std::mem::take(&mut work.detach) {
            self.driver.charge(row.stored_len.into());
            match copies::is_intact(&self.driver, &row).await {
                Some(true) => work.detach.push(row),
                Some(false) => work.lost.push(row),
                None => self.tiering.is_unfinished = true,
            }
        }
        let began = self.driver.elapsed();
        if self.bucket_waits.is_paused(began) {
            self.tiering.is_unfinished |= !work.lost.is_empty();
        } else if self.driver.fall_back_to_bucket(&work.lost).await? {
            self.tiering.is_unfinished = true;
            self.bucket_waits.note_failure(began, self.driver.elapsed());
        }
        // Delete the last disk copy only after confirming that the bucket has the extent.
        let mut verify = if is_owned { work.verify } else { Vec::new() };
        let (began, mut has_failed) = (self.driver.elapsed(), false);
        if self.bucket_waits.is_paused(began) {
            self.tiering.is_unfinished |= !std::mem::take(&mut verify).is_empty();
        }
        for (read, (row, evicts)) in join_all(verify.iter().map(|(row, _)| self.driver.read_blob(row, 1)))
            .await
            .into_iter()
            .zip(&verify)
        {
            match read {
                Ok(_) => work.evict.extend(evicts.then_some(*row)),
                Err(BucketError::Lost(_)) => work.detach.push(*row),
                Err(BucketError::Unavailable(_) | BucketError::Full(_)) => has_failed = true,
            }
        }
        if has_failed {
            self.tiering.is_unfinished = true;
            self.bucket_waits.note_failure(began, self.driver.elapsed());
        }
        if !work.detach.is_empty() {
            self.driver
                .change(PlacementChange::Bucket(BucketChange::Detach { extents: work.detach.clone() }))
                .await?;
            // The bucket sync cannot tell from these rows whether a mirrored clone needs them.
            let shared = Arc::clone(&self.driver.schemes().tiers.shared);
            let needed = work.detach.iter().filter(|row| shared.contains(&row.id.volume));
            self.driver.offload().wanted.extend(needed.map(|row| (row.id, row.stored_len)));
        }
        if is_owned && !work.evict.is_empty() {
            self.tiering.is_unfinished |= !self.relocator.evict(&work.evict).await?;
        }
        for Batch { to, rows, .. } in batches {
            for rows in rows.chunks((STEP_BYTES / types::EXTENT_MAX) as usize) {
                let (began, is_recall) = (self.driver.elapsed(), rows.iter().any(ExtentRow::is_offloaded));
                if is_recall && self.bucket_waits.is_paused(began) {
                    self.tiering.is_unfinished = true;
                    continue;
                }
                let relocated = self.relocator.relocate(rows, &view.joined(to)).await?;
                if is_recall && relocated.bytes == 0 && relocated.deferred > 0 {
                    self.bucket_waits.note_failure(began, self.driver.elapsed());
                }
                self.driver.charge(relocated.bytes);
                // Extents of a local volume that have returned from the bucket are detached by the next pass.
                let is_local = |row: &ExtentRow| {
                    matches!(self.tiering.inputs.0.get(&row.id.volume), Some((Tier::Local, _)))
                };
                let detaches =
                    relocated.bytes > 0 && rows.iter().any(|row| row.is_offloaded() && is_local(row));
                self.tiering.is_unfinished |= relocated.deferred > 0 || detaches;
            }
        }
        Ok(())
    }
}

/// The moves of one step.
#[derive(Default)]
struct Work {
    upload: Vec<ExtentRow>,
    evict: Vec<ExtentRow>,
    detach: Vec<ExtentRow>,
    /// Extents in the bucket whose fragments are missing or damaged.
    lost: Vec<ExtentRow>,
    /// Extents that are read from the bucket, each with whether it is evicted then.
    verify: Vec<(ExtentRow, bool)>,
    /// The number of extents that go to another group.
    relocated: usize,
}

impl Work {
    fn reads(&self) -> usize {
        self.verify.len() + self.detach.len() + self.lost.len() + self.relocated
    }
}
