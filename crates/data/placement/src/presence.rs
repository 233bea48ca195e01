//! The failure detector: which disks can be reached and work, and for how long others have been absent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use extents::Stores;
use store::{DiskId, FragmentStore, Space};
use types::{DeviceClass, GroupId};

/// How long a disk gets no new slots after it has refused a write for lack of space.
const FULL_FOR: Duration = Duration::from_secs(30);

/// After its fragments last changed, a disk is still measured for this long, so that the gaps between heartbeats delay nothing.
const MEASURED_FOR: Duration = Duration::from_secs(3);

/// Figures in an agent's heartbeat of which at least one changes whenever the fragments on a disk do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FragmentsStamp {
    /// Identifies the agent's process.
    pub life: u64,
    /// The calls that have stored or deleted fragments.
    pub writes: u64,
    /// The disk's free bytes.
    pub free: u64,
}

/// What an agent says about the class of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClassReport {
    pub(crate) class: DeviceClass,
    /// Whether the agent's configuration states it. Otherwise it was detected.
    pub(crate) is_stated: bool,
}

/// The space that each group takes on a disk.
pub(crate) type Usage = Arc<BTreeMap<GroupId, u64>>;

/// The timeouts of absent disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbsenceTimeouts {
    /// The time until an absent disk's slots are marked Absent, and writes continue without it.
    pub silent: Duration,
    /// The grace period after a start of the driver, in which disks that it has not seen yet do not turn Absent: after a power cut
    /// they return one by one.
    pub cold: Duration,
    /// The time until an absent disk's slots are reassigned to other disks, which rebuild the data.
    pub away: Duration,
}

impl Default for AbsenceTimeouts {
    fn default() -> AbsenceTimeouts {
        AbsenceTimeouts {
            silent: Duration::from_secs(5),
            cold: Duration::from_secs(60),
            away: Duration::from_secs(600),
        }
    }
}

/// Which disks may take over the slots of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Successors {
    None,
    /// Disks without data.
    Blank,
    /// Disks without data on the same node.
    BlankOfNode,
    Any,
}

/// The state of the disks since the driver started. The current time is an argument of its functions.
pub(crate) struct Presence {
    /// `None` on one machine, where all disks are known from the start.
    patience: Option<AbsenceTimeouts>,
    started: Duration,
    disks: BTreeMap<DiskId, Seen>,
    /// When the most recent disk first reported after the driver started. Hundreds of agents take a while to reach a
    /// new leader, so the timeout of the remaining disks counts from here.
    last_report: Duration,
    /// Disks that clients could not write to and that were not seen since the start.
    missed: BTreeSet<DiskId>,
    /// Disks that were removed from a node that is still alive, perhaps before the start.
    gone: BTreeSet<DiskId>,
    /// The last report about each disk's class. The first one precedes the disk's arrival.
    classes: BTreeMap<DiskId, ClassReport>,
}

struct Seen {
    /// The failure domain: disks of one node share no group.
    node: String,
    /// The disk's fragment store, or `None` while the disk is absent.
    store: Option<Arc<dyn FragmentStore>>,
    /// Suspected to have failed: a client could not write to it, and it did not answer a probe.
    is_suspected: bool,
    /// When the disk last worked.
    useful: Duration,
    /// Whether the disk may hold fragments of groups in which it no longer has a slot.
    is_unclean: bool,
    /// Whether the disk's slots are permanently reassigned to other disks.
    is_retired: bool,
    /// The space used by each group, as the disk last reported it.
    usage: Option<Usage>,
    /// When the request for `usage` was sent.
    measured: Duration,
    /// The disk's last change stamp, and when it first appeared. `None` if the disk does not report changes.
    stamp: Option<(FragmentsStamp, Duration)>,
    /// The time until which the disk counts as full, regardless of its free space.
    full_until: Duration,
}

impl Seen {
    fn works(&self) -> bool {
        !self.is_suspected && !self.is_retired && self.store.as_ref().is_some_and(|store| !store.has_failed())
    }
}

impl Presence {
    pub(crate) fn new(patience: Option<AbsenceTimeouts>, started: Duration) -> Presence {
        let (disks, missed, gone, classes) = Default::default();
        Presence { patience, started, last_report: started, disks, missed, gone, classes }
    }

    pub(crate) fn class(&self, disk: DiskId) -> Option<ClassReport> {
        self.classes.get(&disk).copied()
    }

    pub(crate) fn set_class(&mut self, disk: DiskId, report: ClassReport) {
        self.classes.insert(disk, report);
    }

    /// Adds a disk; `false` if nothing has changed.
    pub(crate) fn arrived(
        &mut self,
        disk: DiskId,
        node: &str,
        store: Arc<dyn FragmentStore>,
        now: Duration,
    ) -> bool {
        let same = |seen: &Seen| {
            seen.node == node && seen.store.as_ref().is_some_and(|known| Arc::ptr_eq(known, &store))
        };
        if self.disks.get(&disk).is_some_and(same) {
            return false;
        }
        let seen = Seen {
            node: node.to_string(),
            store: Some(store),
            is_suspected: false,
            useful: now,
            is_unclean: true,
            is_retired: false,
            usage: None,
            measured: Duration::ZERO,
            stamp: None,
            full_until: Duration::ZERO,
        };
        if self.disks.insert(disk, seen).is_none() && self.is_in_rush(now) {
            self.last_report = now;
        }
        self.missed.remove(&disk);
        self.gone.remove(&disk);
        true
    }

    pub(crate) fn left(&mut self, disks: &[DiskId], now: Duration) {
        self.note(now);
        for disk in disks {
            if let Some(seen) = self.disks.get_mut(disk) {
                seen.store = None;
            }
        }
    }

    /// The disk was removed from its node, which is alive.
    pub(crate) fn gone(&mut self, disk: DiskId, now: Duration) {
        self.left(&[disk], now);
        self.gone.insert(disk);
    }

    /// Marks a disk as retired. While it stays connected, it may still supply the last good copy of an extent.
    pub(crate) fn retired(&mut self, disk: DiskId) {
        if let Some(seen) = self.disks.get_mut(&disk) {
            seen.is_retired = true;
        }
    }

    /// Drops a disk whose row was deleted.
    pub(crate) fn forget(&mut self, disk: DiskId) {
        self.disks.retain(|known, seen| *known != disk || seen.store.is_some());
        self.missed.remove(&disk);
        self.gone.remove(&disk);
        self.classes.remove(&disk);
    }

    /// Notes the answer to a request that was sent at `asked`.
    pub(crate) fn set_usage(&mut self, disk: DiskId, usage: Option<Usage>, asked: Duration) {
        if let Some(seen) = self.disks.get_mut(&disk) {
            (seen.usage, seen.measured) = (usage, asked);
        }
    }

    pub(crate) fn set_stamp(&mut self, disk: DiskId, stamp: Option<FragmentsStamp>, now: Duration) {
        if let Some(seen) = self.disks.get_mut(&disk)
            && seen.stamp.map(|(known, _)| known) != stamp
        {
            seen.stamp = stamp.map(|stamp| (stamp, now));
        }
    }

    /// The disks that can be reached and whose usage may have changed.
    pub(crate) fn to_measure(&self) -> Vec<DiskId> {
        let is_current = |seen: &Seen| {
            seen.usage.is_some() && seen.stamp.is_some_and(|(_, since)| seen.measured >= since + MEASURED_FOR)
        };
        let due = self.disks.iter().filter(|(_, seen)| seen.store.is_some() && !is_current(seen));
        due.map(|(disk, _)| *disk).collect()
    }

    pub(crate) fn usage(&self, disk: DiskId) -> Option<Usage> {
        self.disks.get(&disk)?.usage.clone()
    }

    /// The disk has refused a copy for lack of space.
    pub(crate) fn set_full(&mut self, disk: DiskId, now: Duration) {
        if let Some(seen) = self.disks.get_mut(&disk) {
            seen.full_until = now + FULL_FOR;
        }
    }

    pub(crate) fn is_full(&self, disk: DiskId, now: Duration) -> bool {
        self.disks.get(&disk).is_some_and(|seen| now < seen.full_until)
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.patience.is_some()
    }

    /// When the driver started.
    pub(crate) fn started(&self) -> Duration {
        self.started
    }

    /// Whether every disk has had the time to report since the start.
    pub(crate) fn has_waited(&self, now: Duration) -> bool {
        !self.is_in_rush(now)
            && self.patience.is_none_or(|patience| now.saturating_sub(self.started) >= patience.cold)
    }

    /// Whether disks are still reporting in after the driver's start, with no gap as long as the silence timeout.
    fn is_in_rush(&self, now: Duration) -> bool {
        self.patience.is_some_and(|patience| now.saturating_sub(self.last_report) < patience.silent)
    }

    pub(crate) fn store(&self, disk: DiskId) -> Option<Arc<dyn FragmentStore>> {
        self.disks.get(&disk)?.store.clone()
    }

    pub(crate) fn suspect(&mut self, disk: DiskId, is_suspected: bool) {
        match self.disks.get_mut(&disk) {
            Some(seen) => seen.is_suspected = is_suspected,
            None if is_suspected => _ = self.missed.insert(disk),
            None => {}
        }
    }

    /// Records `now` as the last working time of every disk that currently works.
    pub(crate) fn note(&mut self, now: Duration) {
        for seen in self.disks.values_mut().filter(|seen| seen.works()) {
            seen.useful = now;
        }
    }

    /// The disks that can be reached, failed or not.
    pub(crate) fn stores(&self) -> Stores {
        let here = |(disk, seen): (&DiskId, &Seen)| Some((*disk, Arc::clone(seen.store.as_ref()?)));
        self.disks.iter().filter_map(here).collect()
    }

    /// Returns a working disk that needs a cleanup because it arrived or lost a slot, and clears that mark.
    pub(crate) fn take_unclean(&mut self) -> Option<DiskId> {
        let (disk, seen) = self.disks.iter_mut().find(|(_, seen)| seen.is_unclean && seen.works())?;
        seen.is_unclean = false;
        Some(*disk)
    }

    /// Whether [`Presence::take_unclean`] would find a disk.
    pub(crate) fn has_unclean(&self) -> bool {
        self.disks.values().any(|seen| seen.is_unclean && seen.works())
    }

    /// Marks a disk for cleanup: it may hold fragments of slots that are not assigned to it.
    pub(crate) fn set_unclean(&mut self, disk: DiskId) {
        if let Some(seen) = self.disks.get_mut(&disk) {
            seen.is_unclean = true;
        }
    }

    /// The suspected disks that are still connected.
    pub(crate) fn suspected(&self) -> Vec<DiskId> {
        let used = self.disks.iter().filter(|(_, seen)| !seen.is_retired && seen.store.is_some());
        used.filter(|(_, seen)| seen.is_suspected).map(|(disk, _)| *disk).collect()
    }

    pub(crate) fn works(&self, disk: DiskId) -> bool {
        self.disks.get(&disk).is_some_and(Seen::works)
    }

    pub(crate) fn all_work(&self) -> bool {
        self.disks.values().all(|seen| seen.is_retired || seen.works())
    }

    /// The node of a disk; `None` if it was not seen yet.
    pub(crate) fn node(&self, disk: DiskId) -> Option<&str> {
        self.disks.get(&disk).map(|seen| seen.node.as_str())
    }

    pub(crate) fn space(&self, disk: DiskId) -> Space {
        let store = self.disks.get(&disk).and_then(|seen| seen.store.as_ref());
        store.map_or(Space::default(), |store| store.grown_space())
    }

    /// Whether writes to the disk's groups should continue without the disk.
    pub(crate) fn is_given_up(&self, disk: DiskId, now: Duration) -> bool {
        let Some(AbsenceTimeouts { silent, cold, .. }) = self.patience else { return !self.works(disk) };
        if self.works(disk) {
            return false;
        }
        if self.is_gone(disk) {
            return true;
        }
        if !self.disks.contains_key(&disk) && now.saturating_sub(self.started) < cold {
            return false;
        }
        // A disk that reports a failure, or did not answer a probe, needs no timeout.
        match self.disks.get(&disk) {
            Some(seen) => seen.is_suspected || seen.store.is_some() || self.away_for(disk, now) >= silent,
            None => self.missed.contains(&disk) || !self.is_in_rush(now),
        }
    }

    /// Which disks may take over the slots of a disk that has not worked for this long.
    pub(crate) fn successors(&self, disk: DiskId, absent_for: Duration) -> Successors {
        match self.patience {
            None if self.disks.get(&disk).is_none_or(|seen| seen.store.is_none()) => Successors::Blank,
            Some(AbsenceTimeouts { away, .. }) if absent_for >= away => Successors::Any,
            Some(_) if self.is_gone(disk) => Successors::BlankOfNode,
            _ => Successors::None,
        }
    }

    pub(crate) fn is_gone(&self, disk: DiskId) -> bool {
        self.gone.contains(&disk)
    }

    pub(crate) fn away_for(&self, disk: DiskId, now: Duration) -> Duration {
        now.saturating_sub(self.disks.get(&disk).map_or(self.started, |seen| seen.useful))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use extents::memory::MemoryStore;
    use store::DiskId;

    use super::{AbsenceTimeouts, FragmentsStamp, MEASURED_FOR, Presence, Usage};

    #[test]
    fn a_new_leader_gives_up_no_unseen_disk_while_others_keep_reporting() {
        let timeouts = AbsenceTimeouts { cold: Duration::ZERO, ..AbsenceTimeouts::default() };
        let (mut presence, at) = (Presence::new(Some(timeouts), Duration::ZERO), Duration::from_secs);
        let (unseen, reported) = (DiskId([98; 16]), DiskId([99; 16]));
        presence.suspect(reported, true);
        for (second, is_over) in [(4, false), (8, false), (12, false), (17, true), (18, true)] {
            let now = at(second.into());
            presence.arrived(DiskId([second; 16]), "a", Arc::new(MemoryStore::new(1 << 20)), now);
            assert_eq!((presence.is_given_up(unseen, now), presence.has_waited(now)), (is_over, is_over));
            assert!(presence.is_given_up(reported, now), "a writer waits for it");
        }
    }

    #[test]
    fn a_disk_is_measured_unless_its_agent_reports_that_nothing_has_changed() {
        let (disk, mut now) = (DiskId([1; 16]), Duration::ZERO);
        let mut presence = Presence::new(Some(AbsenceTimeouts::default()), now);
        presence.arrived(disk, "a", Arc::new(MemoryStore::new(1 << 20)), now);
        let stamp = |writes| Some(FragmentsStamp { life: 1, writes, free: 0 });
        for (stamp, answers, is_due) in [
            (None, true, true),
            (stamp(0), true, true),
            (stamp(0), false, true),
            (stamp(0), true, false),
            (stamp(1), true, true),
            (stamp(1), true, false),
            (None, true, true),
        ] {
            now += MEASURED_FOR;
            presence.set_stamp(disk, stamp, now);
            presence.set_usage(disk, answers.then(Usage::default), now);
            assert_eq!(presence.to_measure() == [disk], is_due, "at {now:?}");
        }
    }
}
