//! When the monitor checks which volume.
//!
//! A volume is checked at once, whatever that costs, if it has no result yet, or if one of its groups has become unreadable or
//! readable since. All other checks wait for the [`ScanBudget`](crate::ScanBudget). Each kind of reason has a debt of its own, so
//! the checks of a busy volume delay none that a fault calls for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meta_client::VolumeWatch;
use namespace::VolumeInfo;
use status::damage::Condition;
use tokio::time::{Instant, sleep};
use types::VolumeId;

use super::{Monitor, Pass, State};
use crate::check::location::{Disks, Outage};
use crate::check::tally::{Checked, Tally};
use crate::driver::DriverError;
use crate::scans::Scan;

/// The pause between two passes while the disks stay as they are.
const PAUSE: Duration = Duration::from_secs(5);

/// How often the monitor looks whether the disks have changed.
const POLL: Duration = Duration::from_secs(1);

/// A volume counts as this many more rows.
const VOLUME_ROWS: usize = 20;

/// A result that stays bad is checked again at this rate, in case a repair has improved it.
const STANDING_ROWS_PER_SECOND: u64 = 100;

/// The state carried from one pass to the next.
#[derive(Default)]
pub(crate) struct Backlog {
    watch: VolumeWatch,
    volumes: BTreeMap<VolumeId, VolumeInfo>,
    changed: BTreeSet<VolumeId>,
    /// The volumes that may use a fragment that could not be repaired.
    suspects: BTreeSet<VolumeId>,
    /// The disks as the last pass knew them.
    disks: Arc<Disks>,
}

impl State {
    /// A volume that has changed since its check may have data in any group.
    fn is_urgent(&self, id: VolumeId, has_changed: bool) -> bool {
        self.volumes.get(&id).is_none_or(|(generation, checked)| {
            has_changed && *generation < self.readability_changed
                || self.has_readability_changed(*generation, checked)
        })
    }

    fn is_outdated(&self, id: VolumeId) -> bool {
        self.volumes.get(&id).is_none_or(|(generation, _)| *generation != self.generation)
    }

    /// Whether a volume had data in a group that is unreadable now.
    fn is_endangered(&self, id: VolumeId) -> bool {
        self.volumes.get(&id).is_some_and(|(_, checked)| {
            let impact = self.outage.impact(checked.own_groups.iter(), &self.disks, &self.removed_nodes);
            impact.condition == Condition::Unavailable
        })
    }

    /// Whether a volume's result may be wrong although its own rows have not changed.
    fn needs_recheck(&self, id: VolumeId, now: u64) -> bool {
        let has_changed = |(ancestor, then): &(VolumeId, Option<Tally>)| {
            self.volumes.get(ancestor).map(|(_, now)| &now.own) != then.as_ref()
        };
        self.is_outdated(id)
            || self.volumes.get(&id).is_some_and(|(_, checked)| {
                self.may_have_improved(checked, now) || checked.ancestors.iter().any(has_changed)
            })
    }

    /// A new fault is often repaired soon, so the pause grows with its age. Not so if a disk is away, whose return changes the groups.
    fn may_have_improved(&self, checked: &Checked, now: u64) -> bool {
        let pause = || {
            let longest = checked.rows as u64 / STANDING_ROWS_PER_SECOND;
            match self.impact(checked).condition {
                Condition::Healthy => {
                    longest.min(checked.stored.checked_at.abs_diff(checked.unchanged_since) / 2)
                }
                _ => longest,
            }
        };
        checked.may_improve && now.abs_diff(checked.stored.checked_at) >= pause()
    }
}

impl Monitor {
    pub(super) async fn run(self: Arc<Self>) {
        let (mut backlog, mut was_interrupted) = (Backlog::default(), false);
        loop {
            if !was_interrupted {
                self.rest().await;
            }
            let seen = self.poll();
            let readability_changes = async {
                while self.poll() == seen {
                    sleep(POLL).await;
                }
            };
            was_interrupted = tokio::select! {
                biased;
                // An interrupted pass loses only its current check. The next one runs to its end, even if a disk keeps flapping.
                passed = self.pass(&mut backlog) => {
                    if let Err(error) = passed {
                        tracing::debug!(%error, "cannot check the volumes; retrying");
                        self.state.lock().last_pass.iter_mut().for_each(|pass| pass.knew_all_volumes = false);
                    }
                    false
                }
                () = readability_changes, if !was_interrupted => true,
            };
        }
    }

    /// Pauses between two passes, unless there is news.
    async fn rest(&self) {
        let began = Instant::now();
        loop {
            sleep(POLL).await;
            self.poll();
            let has_suspects = !self.driver.hints().lacks_fragments.is_empty();
            if began.elapsed() >= PAUSE || has_suspects || self.current_pass().is_none() {
                return;
            }
        }
    }

    /// Returns the generation in which a group has last become unreadable or readable.
    fn poll(&self) -> u64 {
        // A disk that fails with a group's last copy keeps its slot, so the groups do not change.
        let unreadable = Outage::of(&self.driver.snapshot()).unreadable();
        {
            let mut state = self.state.lock();
            if unreadable != state.outage.unreadable() {
                state.situation.iter_mut().for_each(|known| known.groups = Arc::default());
            }
        }
        self.observe();
        self.state.lock().readability_changed
    }

    /// Checks the volumes that are due: first those in danger, and ancestors before their clones. Returns the rows that it has
    /// read.
    pub(crate) async fn pass(&self, backlog: &mut Backlog) -> Result<usize, DriverError> {
        let (began, generation, service) = (self.driver.wall(), self.observe(), self.driver.service());
        self.update(backlog).await?;
        let mut volumes: Vec<&VolumeInfo> = backlog.volumes.values().collect();
        volumes.sort_by_cached_key(|volume| !self.state.lock().is_endangered(volume.id));
        let (mut rows, mut skipped, mut has_deferred) = (0, 0, false);
        for volume in volumes {
            let id = volume.id;
            if !service.is_reachable(id) {
                skipped += 1;
                continue;
            }
            let Some(scan) = self.due_scan(id, backlog) else {
                has_deferred |= self.state.lock().is_outdated(id) || backlog.suspects.contains(&id);
                continue;
            };
            match self.check(volume, false).await {
                Ok(read) => {
                    self.driver.scans().charge(scan, id, read + VOLUME_ROWS);
                    rows += read + VOLUME_ROWS;
                    backlog.changed.remove(&id);
                    backlog.suspects.remove(&id);
                }
                Err(error) => {
                    tracing::debug!(volume = %id, %error, "cannot check a volume; retrying");
                    skipped += 1;
                }
            }
        }
        // A partition that this leader has never reached lists no volumes, but makes this query fail.
        let knew_before = self.state.lock().last_pass.is_some_and(|pass| pass.knew_all_volumes);
        let knew_all_volumes = knew_before || self.driver.volume_after(VolumeId(u32::MAX)).await.is_ok();
        let stored = self.driver.records().missing.clone();
        for deleted in stored.into_iter().filter(|id| knew_all_volumes && !backlog.volumes.contains_key(id)) {
            self.driver.note_missing(deleted, BTreeSet::new(), true).await;
        }
        self.state.lock().last_pass =
            Some(Pass { began, generation, skipped, has_deferred, knew_all_volumes });
        Ok(rows)
    }

    /// Notes what has happened since the last pass.
    async fn update(&self, backlog: &mut Backlog) -> Result<(), DriverError> {
        for (id, volume) in backlog.watch.changed(self.driver.service()).await? {
            backlog.watch.done(id);
            if let Some(volume) = volume.filter(VolumeInfo::holds_data) {
                backlog.volumes.insert(id, volume);
                backlog.changed.insert(id);
            } else {
                backlog.volumes.remove(&id);
                backlog.changed.remove(&id);
                self.state.lock().forget(id);
                let mut hints = self.driver.hints();
                hints.footprints.remove(&id);
                hints.missing_in.remove(&id);
            }
        }
        let disks = self.learn_disks();
        if std::mem::replace(&mut backlog.disks, Arc::clone(&disks)) != disks {
            backlog.changed.extend(backlog.volumes.keys());
        }
        // No check would end the suspicion of a volume without data.
        self.driver
            .hints()
            .missing_in
            .retain(|id, groups| !groups.is_empty() || backlog.volumes.contains_key(id));
        let suspects = std::mem::take(&mut self.driver.hints().lacks_fragments);
        let state = self.state.lock();
        let clones = state.volumes.iter().filter(|(_, (_, checked))| {
            checked.ancestors.iter().any(|(ancestor, _)| suspects.contains(ancestor))
        });
        backlog.suspects.extend(clones.map(|(id, _)| id).chain(&suspects));
        backlog.suspects.retain(|id| backlog.volumes.contains_key(id));
        Ok(())
    }

    /// The scan that pays for checking a volume now, or `None` if there is no reason or no budget.
    fn due_scan(&self, id: VolumeId, backlog: &Backlog) -> Option<Scan> {
        let state = self.state.lock();
        if state.is_urgent(id, backlog.changed.contains(&id)) {
            return Some(Scan::Health);
        }
        let reasons = [
            (Scan::Health, backlog.changed.contains(&id)),
            (Scan::Recheck, state.needs_recheck(id, self.driver.wall())),
            (Scan::Damage, backlog.suspects.contains(&id)),
        ];
        let is_due = |(scan, applies): &(Scan, bool)| *applies && self.driver.scans().allows(*scan, id);
        reasons.into_iter().find(is_due).map(|(scan, _)| scan)
    }
}
