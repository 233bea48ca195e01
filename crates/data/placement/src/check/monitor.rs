//! The leader's check in the background, whose results `status`, `doctor`, `snapshot list` and `policy get` show at no cost.
//!
//! A pass checks the volumes whose rows have changed, and all of them if the disks have; `schedule` says how soon. Every result says
//! whether the disks have changed since.
//!
//! Between two changes of the disks, new rows name only data that was just made durable. So a result without faults stays true, and
//! only a result with faults can be outdated, by a deletion or a repair. Those are checked again sooner.

mod schedule;
mod stranded;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use extents::Group;
use namespace::VolumeInfo;
use parking_lot::Mutex;
use status::admin::{CheckPage, FileFault, NodeState};
use status::damage::{Condition, DamagedBackup, Readability, SnapshotData, StoredData, VolumeDamage};
use status::location::DataLocation;
use status::snapshot::SnapshotReport;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use types::{GroupId, ObjectId, VolumeId};

#[cfg(test)]
pub(crate) use self::schedule::Backlog;
use super::health::Probe;
use super::location::{self, Disks, Impact, Outage};
use super::tally::{self, Checked};
use crate::driver::{Driver, DriverError};
use crate::offload::Ownership;
use crate::records::Job;

/// A request checks a volume on the spot, unless that has more rows or takes longer than this.
const ON_DEMAND_ROWS_MAX: usize = 200_000;
const ON_DEMAND_TIME: Duration = Duration::from_secs(2);

/// The damaged volumes that the status lists, and the damaged files that are named.
const LISTED_MAX: usize = 32;

/// The cluster state, apart from a volume's own rows, on which its check result depends.
struct Situation {
    groups: Arc<Vec<Group>>,
    may_return: Vec<String>,
    bucket: (bool, Ownership, BTreeSet<ObjectId>),
}

#[derive(Default)]
struct State {
    situation: Option<Situation>,
    /// What does not work in this situation.
    outage: Outage,
    /// The nodes that an administrator has given up.
    removed_nodes: BTreeSet<String>,
    /// Whether the disks have had the time to report to this leader.
    has_waited: bool,
    disks: Arc<Disks>,
    /// Counts the changes of the situation.
    generation: u64,
    /// The generation in which the groups or the bucket have last changed.
    disks_changed: u64,
    /// The generation in which a group has last become unreadable or readable, or the bucket has changed.
    readability_changed: u64,
    /// The same for each group, and for the bucket, which concerns all volumes.
    group_changed: BTreeMap<GroupId, u64>,
    bucket_changed: u64,
    /// Each result with the last generation for which it is known to hold.
    volumes: BTreeMap<VolumeId, (u64, Checked)>,
    by_name: HashMap<String, VolumeId>,
    last_pass: Option<Pass>,
}

#[derive(Clone, Copy)]
struct Pass {
    began: u64,
    generation: u64,
    skipped: u64,
    /// Some result may be wrong, and its check waits for the budget.
    has_deferred: bool,
    /// Every metadata partition has listed its volumes.
    knew_all_volumes: bool,
}

impl State {
    fn forget(&mut self, id: VolumeId) {
        if let Some((_, old)) = self.volumes.remove(&id)
            && self.by_name.get(&old.name) == Some(&id)
        {
            self.by_name.remove(&old.name);
        }
    }

    /// The groups in which a volume had data at its check, and perhaps some others.
    fn groups_of<'a>(&'a self, checked: &'a Checked) -> impl Iterator<Item = &'a GroupId> {
        let ancestors = checked.ancestors.iter().filter_map(|(id, _)| Some(&self.volumes.get(id)?.1));
        let owners = ancestors.chain([checked]).filter(|_| checked.used_groups.is_none());
        checked.used_groups.iter().flatten().chain(owners.flat_map(|owner| &owner.own_groups))
    }

    fn impact(&self, checked: &Checked) -> Impact {
        self.outage.impact(self.groups_of(checked), &self.disks, &self.removed_nodes)
    }

    /// Whether one of a volume's groups has become unreadable or readable after this generation, or the bucket has changed.
    fn has_readability_changed(&self, generation: u64, checked: &Checked) -> bool {
        let is_later = |group| self.group_changed.get(group).is_some_and(|changed| *changed > generation);
        generation < self.readability_changed
            && (generation < self.bucket_changed
                || self.groups_of(checked).chain(&checked.own_groups).any(is_later))
    }

    /// Whether the files that a check has found unavailable still are. Other disks may have come and gone since.
    fn is_outage_unchanged(&self, generation: u64, checked: &Checked) -> bool {
        generation == self.generation
            || checked.has_faults()
                && !self.has_readability_changed(generation, checked)
                && self.impact(checked).condition == Condition::Unavailable
    }

    /// A volume's condition with the disks as they are now, and the nodes whose absence is the reason.
    fn condition(&self, checked: &Checked, is_current: bool) -> (Condition, Vec<String>) {
        let Impact { condition: of_groups, mut away_nodes, is_given_up } = self.impact(checked);
        // The check may be older than all data of a strict volume, but its node is known.
        let away_home = checked.strict_node.as_ref().filter(|node| self.outage.lacks_node(node));
        away_nodes.extend(away_home.filter(|node| !away_nodes.contains(node)).cloned());
        let [lost, missing, unavailable] = checked.files;
        let is_cut_off = if is_current {
            unavailable > 0
        } else {
            of_groups == Condition::Unavailable && !checked.is_mirrored
        };
        let has_damage =
            checked.stored.damage.as_ref().is_some_and(|damage| is_shown(damage.fault, is_current));
        // The files still count as unavailable, because a removed node can return. Its claims must not wait for that.
        let condition = if lost > 0 || (is_cut_off && is_given_up) {
            Condition::Lost
        } else if missing > 0 || is_cut_off || away_home.is_some() {
            Condition::Unavailable
        } else if has_damage || of_groups != Condition::Healthy || is_current && checked.is_degraded {
            Condition::Degraded
        } else {
            Condition::Healthy
        };
        match condition {
            Condition::Degraded | Condition::Unavailable if !self.has_waited => {
                (Condition::Unknown, Vec::new())
            }
            condition => (condition, away_nodes),
        }
    }

    /// The last generation for which a result holds. One without faults does not depend on why data may return.
    fn holds_until(&self, generation: u64, checked: &Checked) -> u64 {
        if generation >= self.disks_changed && !checked.has_faults() { self.generation } else { generation }
    }

    fn change_to(&mut self, situation: Situation) {
        self.generation += 1;
        let known = self.situation.as_ref().filter(|known| known.bucket == situation.bucket);
        if !known.is_some_and(|known| Arc::ptr_eq(&known.groups, &situation.groups)) {
            let outage = Outage::of(&situation.groups);
            let [before, now] = [&self.outage, &outage].map(|one| BTreeSet::from_iter(one.unreadable()));
            if known.is_none() {
                self.bucket_changed = self.generation;
            }
            if known.is_none() || before != now {
                self.readability_changed = self.generation;
            }
            self.group_changed.extend(before.symmetric_difference(&now).map(|id| (*id, self.generation)));
            (self.outage, self.disks_changed) = (outage, self.generation);
        }
        self.situation = Some(situation);
        let mut volumes = std::mem::take(&mut self.volumes);
        volumes.values_mut().for_each(|(until, checked)| *until = self.holds_until(*until, checked));
        self.volumes = volumes;
    }
}

/// Whether a fault is still reported. An "unavailable" result is obsolete once its outage has changed.
fn is_shown(fault: FileFault, is_same_outage: bool) -> bool {
    is_same_outage || fault != FileFault::Unavailable
}

/// The latest results for all volumes.
pub struct Monitor {
    driver: Arc<Driver>,
    state: Mutex<State>,
}

/// A [`Monitor`] with its task, which ends when this is dropped.
pub struct Monitoring {
    /// The results.
    pub monitor: Arc<Monitor>,
    task: JoinHandle<()>,
}

impl Monitoring {
    /// Starts the task in the current tokio runtime.
    pub fn start(driver: Arc<Driver>) -> Monitoring {
        let monitor = Arc::new(Monitor::new(driver));
        Monitoring { task: tokio::spawn(Arc::clone(&monitor).run()), monitor }
    }

    /// Ends the task, and waits until it no longer uses the disks.
    pub async fn stop(mut self) {
        self.task.abort();
        // The error only says that it was aborted.
        let _ = (&mut self.task).await;
    }
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Monitor {
    pub(crate) fn new(driver: Arc<Driver>) -> Monitor {
        Monitor { driver, state: Mutex::default() }
    }

    /// Looks at the disks as the driver knows them, and returns the current generation.
    fn observe(&self) -> u64 {
        let (groups, may_return) = (self.driver.snapshot(), Probe::new(&self.driver, None).may_return);
        let bucket = {
            let offload = self.driver.offload();
            (offload.is_configured, offload.ownership, offload.damaged.clone())
        };
        let has_waited = self.driver.presence().has_waited(self.driver.elapsed());
        let removed_nodes = {
            let records = self.driver.records();
            let removed = records.nodes.iter().filter(|(_, node)| node.state == NodeState::Removed);
            removed.map(|(name, _)| name.clone()).collect()
        };
        let mut state = self.state.lock();
        state.has_waited |= has_waited;
        state.removed_nodes = removed_nodes;
        let is_same = |known: &Situation| {
            Arc::ptr_eq(&known.groups, &groups) && known.may_return == may_return && known.bucket == bucket
        };
        if !state.situation.as_ref().is_some_and(is_same) {
            state.change_to(Situation { groups, may_return, bucket });
        }
        state.generation
    }

    /// The last pass, if it has covered all volumes and the disks have not changed since.
    fn current_pass(&self) -> Option<Pass> {
        let generation = self.observe();
        self.state.lock().last_pass.filter(|pass| pass.generation == generation && pass.knew_all_volumes)
    }

    fn learn_disks(&self) -> Arc<Disks> {
        let disks = Arc::new(location::disks(&self.driver));
        self.state.lock().disks = Arc::clone(&disks);
        disks
    }

    async fn check(&self, volume: &VolumeInfo, is_exact: bool) -> Result<usize, DriverError> {
        let (generation, probe) = (self.state.lock().generation, Probe::new(&self.driver, None));
        let tally_of =
            |id: VolumeId| self.state.lock().volumes.get(&id).map(|(_, checked)| checked.own.clone());
        let disks = Arc::clone(&self.state.lock().disks);
        let mut checked = tally::check(&probe, volume, &disks, tally_of, is_exact).await?;
        let (rows, mut state) = (checked.rows, self.state.lock());
        if let Some((until, old)) = state.volumes.get(&volume.id)
            && (*until, old.may_improve, old.files) == (generation, checked.may_improve, checked.files)
        {
            checked.unchanged_since = old.unchanged_since;
        }
        state.forget(volume.id);
        state.by_name.insert(checked.name.clone(), volume.id);
        let generation = state.holds_until(generation, &checked);
        state.volumes.insert(volume.id, (generation, checked));
        Ok(rows)
    }

    /// Checks a volume now if that is quick. Otherwise its last result stays.
    #[border::boxed]
    pub async fn refresh(&self, volume: &VolumeInfo) {
        self.observe();
        self.learn_disks();
        let known = self.state.lock().volumes.get(&volume.id).map(|(_, checked)| checked.rows);
        if known.is_none_or(|rows| rows <= ON_DEMAND_ROWS_MAX)
            && let Ok(Err(error)) = timeout(ON_DEMAND_TIME, self.check(volume, true)).await
        {
            tracing::debug!(volume = %volume.id, %error, "cannot check a volume");
        }
    }

    /// The last result for a volume.
    pub fn stored(&self, volume: VolumeId) -> Option<StoredData> {
        let (now, state) = (self.observe(), self.state.lock());
        let (generation, checked) = state.volumes.get(&volume)?;
        let is_current = *generation == now;
        let is_same_outage = state.is_outage_unchanged(*generation, checked);
        let damage = checked.stored.damage.clone().filter(|damage| is_shown(damage.fault, is_same_outage));
        let (condition, away_nodes) = state.condition(checked, is_current);
        let mut stored = StoredData {
            is_current,
            damage,
            condition: Some(condition),
            away_nodes,
            ..checked.stored.clone()
        };
        drop(state);
        stored.location = stored.location.map(|location| self.with_jobs(volume, location));
        Some(stored)
    }

    /// Adds whether a job is moving the volume's data, or else why its misplaced data stays.
    fn with_jobs(&self, volume: VolumeId, location: DataLocation) -> DataLocation {
        // The job of a slower source moves the data that a clone shares with it.
        let sources = self.driver.schemes().slower_sources_of(volume);
        let owners = || [volume].into_iter().chain(sources.iter().copied());
        let is_own = |job: &&Job| owners().any(|owner| job.goal.moved_volume() == Some(owner));
        let job = self.driver.records().active_jobs().find(is_own).map(|job| (job.id(), job.is_running()));
        let obstacle = match job {
            _ if location.wrong_class_bytes + location.remote_bytes == 0 => self.exception(volume, &location),
            Some((id, is_running)) => (!is_running).then(|| format!("job {id} is paused")),
            None => owners().find_map(|owner| self.driver.hints().obstacles.get(&owner).cloned()),
        };
        DataLocation { is_moving: job.is_some_and(|(_, is_running)| is_running), obstacle, ..location }
    }

    /// Why data that is not misplaced is still not where the volume's owner has put it.
    fn exception(&self, volume: VolumeId, location: &DataLocation) -> Option<String> {
        let displacement = self.driver.hints().displacements.get(&volume).cloned();
        let mut classes =
            self.driver.schemes().classes_only_of_clones.get(&volume).cloned().unwrap_or_default();
        classes.retain(|class| location.classes.contains_key(class.as_str()));
        let shared = (!classes.is_empty()).then(|| {
            format!(
                "data that it shares with a clone is on {} disks, because that clone asks for them; the data returns when \
                 no clone does",
                status::text::listed(classes.iter().map(|class| class.as_str()))
            )
        });
        displacement.into_iter().chain(shared).reduce(|first, second| format!("{first}; {second}"))
    }

    /// Fills in whether these snapshots can be read.
    pub fn describe(&self, snapshots: &mut [SnapshotReport]) {
        let (now, state) = (self.observe(), self.state.lock());
        for snapshot in snapshots.iter_mut().filter(|snapshot| !snapshot.deleted) {
            let found = state.by_name.get(&snapshot.volume).and_then(|id| state.volumes.get(id));
            let Some((generation, checked)) = found else { continue };
            // A newer snapshot contains the files that were checked, and data that was written since.
            let is_covered = snapshot.number <= checked.newest || checked.stored.damage.is_none();
            snapshot.data = match checked.snapshots.get(&snapshot.number) {
                Some(fault) if is_shown(*fault, state.is_outage_unchanged(*generation, checked)) => {
                    (*fault).into()
                }
                None if is_covered && *generation == now => SnapshotData::Readable,
                _ => SnapshotData::Unchecked,
            };
        }
    }

    /// The first few files that cannot be read. The status omits them, because not everyone who may see it may see file names.
    pub fn damaged_files(&self) -> CheckPage {
        self.observe();
        let state = self.state.lock();
        let files = state.volumes.values().flat_map(|(generation, checked)| {
            let is_same_outage = state.is_outage_unchanged(*generation, checked);
            checked.named.iter().filter(move |file| is_shown(file.fault, is_same_outage))
        });
        CheckPage {
            files: files.take(LISTED_MAX).cloned().collect(),
            is_extended: true,
            ..CheckPage::default()
        }
    }

    /// The sums over all volumes. It reads no rows and asks no disk.
    pub fn report(&self) -> Readability {
        let is_current = self.current_pass().is_some_and(|pass| !pass.has_deferred);
        let state = self.state.lock();
        let mut report = Readability {
            checked_at: state.last_pass.map(|pass| pass.began),
            is_current,
            skipped_volumes: state.last_pass.map_or(0, |pass| pass.skipped),
            ..Readability::default()
        };
        let (mut damaged, mut reasons) = (Vec::new(), BTreeSet::new());
        for (id, (generation, checked)) in &state.volumes {
            let is_same_outage = state.is_outage_unchanged(*generation, checked);
            let misplaced =
                checked.stored.location.as_ref().filter(|at| at.wrong_class_bytes + at.remote_bytes > 0);
            if misplaced.is_some_and(|location| self.with_jobs(*id, location.clone()).is_stuck()) {
                report.misplaced_volumes += 1;
                report.misplaced.extend((report.misplaced.len() < LISTED_MAX).then(|| checked.name.clone()));
            }
            report
                .backups
                .extend(checked.backups.iter().filter(|backup| is_shown(backup.fault, is_same_outage)));
            reasons.extend(&checked.may_return);
            let shown = |damage: &&VolumeDamage| is_shown(damage.fault, is_same_outage);
            let Some(damage) = checked.stored.damage.as_ref().filter(shown) else { continue };
            let [lost, missing, unavailable] = checked.files;
            report.lost_files += lost;
            report.missing_files += missing;
            report.unavailable_files += unavailable;
            report.damaged_snapshots += damage.snapshot_count;
            damaged.push(damage);
        }
        damaged.sort_by_key(|damage| Reverse(damage.fault.severity()));
        report.volumes = damaged.into_iter().take(LISTED_MAX).cloned().collect();
        report.backups = DamagedBackup::merged(report.backups);
        report.may_return = reasons.into_iter().cloned().collect();
        report
    }
}
