//! State that the background tasks share. It is kept only in memory; a new leader reconstructs it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use extents::Group;
use namespace::ExtentRow;
use parking_lot::MutexGuard;
use store::DiskId;
use types::{Feature, FragmentId, GroupId, LayoutId, VolumeId};

use super::Driver;
use crate::records::RATE_LIMIT;
use crate::repack::copier::Copiers;

/// Jobs may be this far ahead of their rate limit, because they look again only once a second when they wait.
const BURST: Duration = Duration::from_secs(1);

/// A new leader has heard all live clients once no further one has called for this long. Hundreds take a while to connect.
const CLIENTS_QUIET: Duration = Duration::from_secs(3);

/// The longest time for which a new leader waits for further clients.
const CLIENTS_WAIT_MAX: Duration = Duration::from_secs(30);

type Meter = Box<dyn Fn(VolumeId) -> Option<u64> + Send>;
type NodeNames = std::sync::Arc<dyn Fn(u64) -> Option<String> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Hints {
    /// Pairs of disk and group for which the disk may hold stray fragments.
    pub(crate) unclean: BTreeSet<(DiskId, GroupId)>,
    /// Pairs of disk and group for which the disk has no slot, and was found to hold no live extent.
    pub(crate) cleaned: BTreeSet<(DiskId, GroupId)>,
    /// See [`Driver::note_undeleted`].
    pub(crate) undeleted: BTreeMap<DiskId, crate::sweep::ranges::Ranges>,
    /// Disks whose index was rebuilt, and which the sweep has yet to fence and visit.
    pub(crate) rebuilt: BTreeSet<DiskId>,
    /// A disk that has arrived is being searched for fragments that belong elsewhere.
    pub(crate) is_searching_disk: bool,
    /// Volumes that are to be checked, because a fragment could not be replaced or a finding has changed.
    pub(crate) lacks_fragments: BTreeSet<VolumeId>,
    /// The groups in which each volume has extents that the available disks cannot serve, and an absent one may have.
    pub(crate) missing_in: BTreeMap<VolumeId, BTreeSet<GroupId>>,
    /// Slots that were lost by changes that are not published yet.
    pub(super) lost_slots: Vec<(DiskId, GroupId)>,
    /// Groups whose complete slots have to be compared, each with the number of its latest request.
    pub(crate) unaudited: BTreeMap<GroupId, u64>,
    audit_requests: u64,
    /// The number of disk arrivals that needed a plan, and how many of them a plan has covered.
    pub(super) arrivals: u64,
    pub(super) planned_arrivals: u64,
    /// The highest layout that is to be closed, because it may have fragments that no row will name.
    pub(crate) unsettled_layout: Option<LayoutId>,
    /// Volumes with extents in groups of another redundancy than they ask for.
    pub(crate) wrong_redundancy: BTreeSet<VolumeId>,
    /// Extents that were found on another class or node than their volumes ask for.
    pub(crate) misplaced: crate::extent_policy::Samples,
    /// Clones whose shared data may lack the label of their faster class.
    pub(crate) unlabeled_clones: BTreeSet<VolumeId>,
    /// Why the misplaced data of volumes was not moved.
    pub(crate) obstacles: BTreeMap<VolumeId, String>,
    /// Why volumes with one copy do not return to their nodes, or stay together on one.
    pub(crate) displacements: BTreeMap<VolumeId, String>,
    /// The disk space of one copy of the extents that each volume has written, by the class that they ask for, as of its last check.
    pub(crate) footprints: BTreeMap<VolumeId, BTreeMap<Option<types::DeviceClass>, u64>>,
    /// See [`Driver::set_node_names`].
    pub(crate) node_names: Option<NodeNames>,
    /// See [`Driver::set_copiers`].
    pub(crate) copiers: Option<Copiers>,
    /// Volumes whose files may have wrong labels now, after a rollback or a replicated move.
    pub(crate) to_review: BTreeSet<VolumeId>,
    /// The groups that stand in for classes with too few nodes left, each with those classes.
    pub(super) stand_ins: BTreeMap<GroupId, Vec<types::DeviceClass>>,
    /// The nodes that were last chosen for volumes with one copy, the oldest first.
    pub(super) recent_homes: VecDeque<String>,
    /// When the client on each node has last said that it writes, or tries to.
    pub(super) writers: BTreeMap<String, Duration>,
    /// See [`Driver::set_meter`].
    pub(crate) meter: Option<Meter>,
    /// Outside a search, data that has moved since a restored backup was found, and its group has no space for it.
    pub(crate) has_homeless: bool,
    /// The fragments that were found of extents that were committed after the removal of their group.
    pub(crate) late_extents: BTreeMap<FragmentId, ExtentRow>,
    /// The redundancies in which the job `restore` has found such data. They have groups while it is active.
    pub(crate) found_schemes: BTreeSet<types::Redundancy>,
    /// How long after the start the latest client first called, in the rush to a new leader.
    last_new_client: Duration,
    /// See [`Driver::set_clients_below`].
    clients_below: BTreeMap<u32, Vec<String>>,
    /// The nodes whose clients cannot read carriers, including those that have fallen silent.
    clients_without_carriers: Vec<String>,
    /// The volumes that may have carriers, as far as repacking has looked at them.
    pub(crate) repacked: BTreeSet<VolumeId>,
    /// The metadata service has room for intents.
    admits_intents: bool,
    /// What each draining node is waiting for.
    pub(crate) waiting_for: BTreeMap<String, String>,
    /// When each job's progress was last saved.
    pub(super) saved: BTreeMap<u64, Duration>,
    /// When each job was first seen running by this driver, and its progress then.
    pub(super) began: BTreeMap<u64, (Duration, u64)>,
    /// The records in memory may differ from those in the metadata.
    pub(super) are_records_stale: bool,
    /// Until when jobs have used up their rate limit.
    throttled_until: Duration,
}

impl Hints {
    pub(crate) fn request_audit(&mut self, group: GroupId) {
        self.audit_requests += 1;
        self.unaudited.insert(group, self.audit_requests);
    }

    /// Notes an extent with a fragment that could not be replaced, and has its volume checked.
    pub(crate) fn note_unrepaired(&mut self, volume: VolumeId, group: GroupId) {
        self.lacks_fragments.insert(volume);
        self.missing_in.entry(volume).or_default().insert(group);
    }

    /// Records the result of a volume's check, and returns whether the volume has any such groups. While a further check is due,
    /// this one may have missed what was noted meanwhile.
    pub(crate) fn set_missing_in(
        &mut self,
        volume: VolumeId,
        groups: BTreeSet<GroupId>,
        is_complete: bool,
    ) -> bool {
        if is_complete && !self.lacks_fragments.contains(&volume) {
            self.missing_in.remove(&volume);
        }
        if !groups.is_empty() {
            self.missing_in.entry(volume).or_default().extend(groups);
        }
        self.missing_in.contains_key(&volume)
    }

    /// How long after the start all live clients count as heard.
    fn clients_known_after(&self) -> Duration {
        (self.last_new_client + CLIENTS_QUIET).min(CLIENTS_WAIT_MAX)
    }

    /// Notes a client's first call, so long after the start. Once all clients count as heard, a new one does not undo that.
    fn note_new_client(&mut self, after: Duration) {
        if after < self.clients_known_after() {
            self.last_new_client = self.last_new_client.max(after);
        }
    }

    /// The nodes of the last [`Driver::set_clients_below`] for this level.
    pub(crate) fn clients_below(&self, level: u32) -> &[String] {
        self.clients_below.get(&level).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn publish_lost_slots(&mut self) {
        for pair in self.lost_slots.drain(..) {
            self.cleaned.remove(&pair);
            self.unclean.insert(pair);
        }
    }
}

impl Driver {
    pub(crate) fn hints(&self) -> MutexGuard<'_, Hints> {
        self.hints.lock()
    }

    /// Sets the nodes with a live client below a feature level. Below 1, a client would not follow a change of redundancy. Below 2,
    /// it could not replay the intents of encrypted volumes and shared mounts. Below 2 and 4, it lacks the options of those levels.
    pub fn set_clients_below(&self, level: u32, nodes: Vec<String>) {
        self.hints().clients_below.insert(level, nodes);
    }

    /// Notes that a client has reported its feature level to this leader for the first time.
    pub fn note_new_client(&self) {
        let uptime = self.uptime();
        self.hints().note_new_client(uptime);
    }

    fn uptime(&self) -> Duration {
        let started = self.presence().started();
        self.elapsed().saturating_sub(started)
    }

    /// How much longer a new leader waits for its clients, unless further ones call.
    fn wait_for_clients(&self) -> Option<Duration> {
        let known_after = self.hints().clients_known_after();
        known_after.checked_sub(self.uptime()).filter(|left| self.patience.is_some() && !left.is_zero())
    }

    /// Sets the nodes whose clients cannot read carriers. While there are any, repacking begins in no further volume.
    pub fn set_clients_without_carriers(&self, nodes: Vec<String>) {
        self.hints().clients_without_carriers = nodes;
    }

    /// The nodes of the last [`Driver::set_clients_without_carriers`].
    pub fn clients_without_carriers(&self) -> Vec<String> {
        self.hints().clients_without_carriers.clone()
    }

    pub(crate) fn all_clients_read_carriers(&self) -> bool {
        self.wait_for_clients().is_none() && self.hints().clients_without_carriers.is_empty()
    }

    /// Whether a volume's files may be in carriers, its own or those of an ancestor.
    pub fn may_have_carriers(&self, volume: VolumeId) -> bool {
        let ancestors = self.schemes().ancestors.get(&volume).cloned().unwrap_or_default();
        let hints = self.hints();
        ancestors.into_iter().chain([volume]).any(|id| hints.repacked.contains(&id))
    }

    /// Sets the source of the disk space that each volume takes. It serves for volumes that are too large to measure on request.
    pub fn set_meter(&self, stored_bytes: impl Fn(VolumeId) -> Option<u64> + Send + 'static) {
        self.hints().meter = Some(Box::new(stored_bytes));
    }

    /// Sets whether the metadata service has room for intents.
    pub fn admit_intents(&self, admits: bool) {
        self.hints().admits_intents = admits;
    }

    /// Whether mounts should log intents. An old client could not take over a volume that has any.
    pub(super) fn takes_intents(&self) -> bool {
        let admits = self.hints().admits_intents;
        admits && self.has(Feature::Intents) && !self.has_old_clients()
    }

    /// Whether a client below feature level 1 is alive, or may be because this leader is new.
    pub(crate) fn has_old_clients(&self) -> bool {
        self.wait_for_clients().is_some() || !self.hints().clients_below(1).is_empty()
    }

    /// Waits until all live clients have polled the map of a new leader.
    pub async fn until_clients_are_known(&self) {
        while let Some(left) = self.wait_for_clients() {
            self.clock.sleep(left).await;
        }
    }

    /// The nodes with a live client below feature level 1. A new leader first waits for its clients.
    pub async fn old_clients(&self) -> Vec<String> {
        self.until_clients_are_known().await;
        self.hints().clients_below(1).to_vec()
    }

    pub(super) fn audit_groups_of(&self, disks: &[DiskId]) {
        self.note_rebuilt_indexes(disks);
        if planted_bugs::is(planted_bugs::Bug::NoAuditAfterRestart) {
            return;
        }
        let (state, mut hints) = (self.state(), self.hints());
        for group in state.groups.iter().filter(|group| group.slots.len() > 1) {
            if group.slots.iter().any(|slot| disks.contains(&DiskId(slot.disk))) {
                hints.request_audit(group.id);
            }
        }
    }

    /// Call it when groups become available again. Writers that found no complete erasure-coded group stored replicas
    /// instead, so the affected volumes are checked for extents to convert.
    pub(crate) fn encode_after(&self, was_away: impl Fn(&Group) -> bool) {
        let groups = self.for_writers();
        let open = || groups.iter().filter(|group| !group.is_closed() && group.redundancy().is_coded());
        let mut codes: BTreeSet<_> = open().filter(|group| was_away(group)).map(Group::redundancy).collect();
        for group in open().filter(|group| !was_away(group) && group.held() == group.redundancy().width()) {
            codes.remove(&group.redundancy());
        }
        if codes.is_empty() {
            return;
        }
        let volumes = self.redundancy.lock().volumes.clone().into_iter();
        let suspects = volumes
            .filter(|(_, options)| options.redundancies().flatten().any(|wanted| codes.contains(&wanted)));
        self.hints().wrong_redundancy.extend(suspects.map(|(volume, _)| volume));
    }

    /// Charges bytes that a job has moved against the rate limit.
    pub(crate) fn charge(&self, bytes: u64) {
        let Some(rate) = self.record::<u64>(RATE_LIMIT).filter(|rate| *rate > 0) else { return };
        let (now, mut hints) = (self.elapsed(), self.hints());
        hints.throttled_until =
            hints.throttled_until.max(now) + Duration::from_secs_f64(bytes as f64 / rate as f64);
    }

    /// Whether jobs have to wait for the rate limit.
    pub(crate) fn is_throttled(&self) -> bool {
        self.hints().throttled_until > self.elapsed() + BURST
    }

    /// Forgets what was charged under an earlier rate limit.
    pub(crate) fn reset_throttle(&self) {
        self.hints().throttled_until = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, Duration, GroupId, Hints, VolumeId};

    /// When all clients count as heard, if they first call at these seconds.
    fn known_after(calls: impl IntoIterator<Item = u64>) -> u64 {
        let mut hints = Hints::default();
        calls.into_iter().for_each(|at| hints.note_new_client(Duration::from_secs(at)));
        hints.clients_known_after().as_secs()
    }

    #[test]
    fn a_check_clears_only_the_findings_from_before_it_began() {
        let (mut hints, volume) = (Hints::default(), VolumeId(1));
        hints.missing_in.insert(volume, BTreeSet::from([GroupId(7)]));
        hints.lacks_fragments.insert(volume);
        hints.set_missing_in(volume, BTreeSet::from([GroupId(8)]), true);
        assert_eq!(hints.missing_in[&volume], BTreeSet::from([GroupId(7), GroupId(8)]));
        hints.lacks_fragments.clear();
        assert!(hints.set_missing_in(volume, BTreeSet::new(), false));
        assert!(!hints.set_missing_in(volume, BTreeSet::new(), true));
    }

    #[test]
    fn a_new_leader_waits_while_further_clients_keep_calling() {
        assert_eq!([known_after([]), known_after(0..=10), known_after(0..100)], [3, 13, 30]);
        assert_eq!(known_after([1, 4, 5]), 4, "clients that start later are not part of the rush");
    }
}
