//! How safe the files' data is, and what to do about it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use extents::Group;
use namespace::VolumeInfo;
use status::admin::{JobKind, JobReport};
use status::problem::{Code, Problem};
use status::text::listed;
use status::{DataReport, DiskReport, DiskState, UpState};
use types::{ByteSize, GroupId, Redundancy, VolumeId, VolumeLocality};

use crate::backend::Backend;
use crate::partitions::source::Listed;

/// The redundancies that volumes need.
#[derive(Default)]
pub(super) struct Demand {
    /// For each redundancy, whether any volume that writes with it has data.
    schemes: BTreeMap<Redundancy, bool>,
    /// The same without the trash. A deleted volume counts only if it has snapshots, or a clone in use.
    live: BTreeMap<Redundancy, bool>,
    /// The nodes of strict volumes, each with whether any of those is not deleted.
    strict_nodes: BTreeMap<String, bool>,
    /// The unreadable groups that have data of no volume in use.
    unused: BTreeSet<GroupId>,
    /// The names of the deleted volumes that have data in those groups.
    stranded_trash: BTreeSet<String>,
    /// Whether a change of redundancy is unfinished or a partition is unread, so that any group may hold data.
    converting: bool,
    /// The partitions whose volumes are not known for certain.
    pub unread: Vec<u8>,
}

impl Demand {
    /// `jobs` are the active jobs.
    pub fn of(backend: &Backend, jobs: &[JobReport]) -> Demand {
        let (mut demand, default) = (Demand::default(), Redundancy::copies(backend.driver.default_copies()));
        let (mut in_use, mut purged) = (BTreeSet::new(), Vec::new());
        let (mut live, mut deleted) = (BTreeSet::new(), BTreeMap::new());
        let stranded = backend.readability.monitor.stranded();
        let listed = backend.service.each_volume(|volume| {
            if !volume.holds_data() {
                return;
            }
            match volume.is_deleted() {
                true => _ = deleted.insert(volume.id, volume.clone()),
                false => _ = live.insert(volume.id),
            }
            let has_snapshots = backend.snapshots.has_any(volume.id);
            let is_unused = volume.is_deleted() && volume.inodes == 0 && !has_snapshots;
            if is_unused && strict_node(volume).is_some() {
                purged.push(volume.clone());
            } else {
                in_use.extend((!is_unused).then_some(volume.id));
                demand.add(volume, default, has_snapshots);
            }
        });
        if !purged.is_empty() {
            let shared = backend.driver.ancestors_of(&in_use).into_values().flatten().collect();
            demand.add_purged(&purged, &shared, default);
        }
        if !deleted.is_empty() {
            let sources = backend.driver.ancestors_of(&live).into_values().flatten();
            for source in sources.filter_map(|id| deleted.get(&id)) {
                demand.live.extend(schemes_of(source, default).map(|scheme| (scheme, true)));
            }
        }
        demand.unread = listed.as_ref().map(Listed::partitions).unwrap_or_default();
        let knows_all = listed.is_ok() && demand.unread.is_empty();
        demand.converting = !knows_all || jobs.iter().any(|job| job.kind == JobKind::Redundancy);
        if knows_all {
            demand.add_stranded(stranded, &live, &deleted);
        }
        demand
    }

    fn add(&mut self, volume: &VolumeInfo, default: Redundancy, has_snapshots: bool) {
        let has_data = volume.used > 0 || volume.is_deleted() || has_snapshots;
        for scheme in schemes_of(volume, default) {
            *self.schemes.entry(scheme).or_default() |= has_data;
            if !volume.is_deleted() || has_snapshots {
                *self.live.entry(scheme).or_default() |= has_data;
            }
        }
        if let Some(node) = strict_node(volume) {
            *self.strict_nodes.entry(node.to_owned()).or_default() |= !volume.is_deleted();
        }
    }

    /// Notes which of the unreadable groups, given with the volumes that have data in them, no `live` volume needs.
    fn add_stranded(
        &mut self,
        stranded: BTreeMap<GroupId, BTreeSet<VolumeId>>,
        live: &BTreeSet<VolumeId>,
        deleted: &BTreeMap<VolumeId, VolumeInfo>,
    ) {
        for (group, users) in stranded.into_iter().filter(|(_, users)| users.is_disjoint(live)) {
            let in_trash = users.iter().filter_map(|id| deleted.get(id));
            self.stranded_trash
                .extend(in_trash.map(|volume| String::from_utf8_lossy(&volume.name).into_owned()));
            self.unused.insert(group);
        }
    }

    /// The warning about data that is unavailable, but that only deleted volumes have.
    pub fn trash_problem(&self) -> Option<Problem> {
        let names = listed(&self.stranded_trash);
        let message = format!(
            "some data in the trash is only on unreachable disks, so deleted volumes ({names}) and their snapshots cannot be \
             restored; bring those disks back, or run `holdfast volume purge`"
        );
        (!names.is_empty()).then(|| Problem::new(Code::TrashUnavailable, message).about(names))
    }

    /// Adds the purged strict volumes whose data clones still share. The others are of no use, but if they ever had a snapshot or a
    /// clone, they claim to hold data until their extents are deleted, which waits for the disks of an absent node.
    fn add_purged(&mut self, purged: &[VolumeInfo], shared: &BTreeSet<VolumeId>, default: Redundancy) {
        for volume in purged.iter().filter(|volume| shared.contains(&volume.id)) {
            self.add(volume, default, false);
        }
    }

    /// Whether a group is pinned to a node that has no strict volume any more, so that it only awaits removal.
    fn is_abandoned(&self, group: &Group) -> bool {
        group.place.is_pinned
            && group.place.nodes.first().is_some_and(|node| !self.strict_nodes.contains_key(&**node))
    }

    /// Whether a volume in use could write nowhere without this group. `working` are the redundancies that have other groups.
    fn is_needed_for_writes(&self, group: &Group, working: &BTreeSet<Redundancy>) -> bool {
        let scheme = group.redundancy();
        match group.place.nodes.first().filter(|_| group.place.is_pinned) {
            Some(node) => self.strict_nodes.get(&**node) == Some(&true),
            None => {
                let is_wanted = self.live.is_empty() || self.live.contains_key(&scheme);
                !group.is_closed() && is_wanted && !working.contains(&scheme)
            }
        }
    }

    /// The fewest copies of any file, and how many that file should have. `groups` are the [relevant](Demand::relevant) ones, and
    /// `stored` the redundancies that have fragments. A redundancy without data outside the trash counts only if it lacks copies, or
    /// none has data.
    pub fn fewest_copies(&self, groups: &[Group], stored: &BTreeSet<Redundancy>) -> (u64, u64) {
        let width = |scheme: Redundancy| scheme.as_copies().width();
        let has_data = |scheme: Redundancy| {
            stored.contains(&scheme) && (self.converting || self.live.get(&scheme) == Some(&true))
        };
        let counts = |group: &&Group| has_data(group.redundancy()) || group.held() < group.slots.len();
        let rank = |group: &Group| (group.copies_held(), Reverse(width(group.redundancy())));
        let is_live = |group: &&Group| self.live.contains_key(&group.redundancy());
        let worst = (groups.iter().filter(counts).map(rank).min())
            .or_else(|| groups.iter().filter(is_live).map(rank).min())
            .or_else(|| groups.iter().map(rank).min());
        // During a conversion to more copies, all volumes may want more than the worst group has.
        let lowest = self.live.keys().copied().map(width).min().unwrap_or(0);
        let (now, Reverse(wanted)) = worst.unwrap_or((0, Reverse(0)));
        (now as u64, wanted.max(lowest) as u64)
    }

    /// Whether data outside the trash may be meant to have only one copy.
    pub fn has_single_copies(&self) -> bool {
        self.converting || self.live.get(&Redundancy::copies(1)) == Some(&true)
    }

    /// The most copies that any volume asks for.
    pub fn most_copies(&self) -> u64 {
        self.schemes.keys().map(|scheme| scheme.as_copies().width()).max().unwrap_or(0) as u64
    }

    /// The groups whose state matters to files. `disks` are the disks that are not retired.
    pub fn relevant(&self, groups: &[Group], disks: &[DiskReport]) -> Vec<Group> {
        let disks: BTreeSet<&[u8; 16]> = disks.iter().map(|disk| disk.uuid.as_bytes()).collect();
        let open = groups.iter().filter(|group| !group.is_closed() && group.copies_held() > 0);
        let working: BTreeSet<Redundancy> = open.map(Group::redundancy).collect();
        let matters = |group: &&Group| {
            let scheme = group.redundancy();
            if group.is_closed() && !group.slots.iter().any(|slot| disks.contains(&slot.disk.0)) {
                // All its disks were retired, so it only awaits removal.
                return false;
            }
            if group.copies_held() == 0
                && self.unused.contains(&group.id)
                && !self.is_needed_for_writes(group, &working)
            {
                return false;
            }
            match self.schemes.get(&scheme) {
                _ if self.converting => true,
                _ if self.is_abandoned(group) => false,
                Some(true) => true,
                // The group is empty. Its loss matters only if new files have nowhere else to go.
                Some(false) => !group.is_closed() && (group.copies_held() > 0 || !working.contains(&scheme)),
                None => !group.is_closed() && self.schemes.is_empty(),
            }
        };
        groups.iter().filter(matters).cloned().collect()
    }
}

/// The redundancies in which a volume stores data.
fn schemes_of(volume: &VolumeInfo, default: Redundancy) -> impl Iterator<Item = Redundancy> {
    let redundancies = volume.options.redundancies().map(move |redundancy| redundancy.unwrap_or(default));
    redundancies.flat_map(|redundancy| [redundancy, redundancy.as_copies()])
}

fn strict_node(volume: &VolumeInfo) -> Option<&str> {
    volume.options.node().filter(|_| volume.options.locality() == VolumeLocality::Strict)
}

/// The state and its reasons, given the [relevant](Demand::relevant) groups. Also sets `data.at_risk`.
///
/// Strict volumes are meant to fail with their node, so that is only a warning as long as any disk works.
pub(super) fn judge(
    data: &mut DataReport,
    mut groups: Vec<Group>,
    disks: &[DiskReport],
    colocated: u64,
    read_only: Option<String>,
) -> (UpState, Vec<Problem>) {
    let warning = at_risk(data, &groups, colocated);
    let unknown = unknown_safety(&data.unread_partitions);
    data.at_risk = warning.is_some() || unknown.is_some();
    let has_disk = disks.iter().any(|disk| matches!(disk.state, DiskState::Ok | DiskState::Filling));
    let is_cut_off = |group: &mut Group| has_disk && group.place.is_pinned && group.copies_held() == 0;
    let cut_off: Vec<Group> = groups.extract_if(.., is_cut_off).collect();
    let warning = match (cut_off.is_empty(), groups.is_empty()) {
        (true, _) => warning,
        (false, true) => None,
        (false, false) => at_risk(data, &groups, colocated),
    };
    let (state, problem) = match read_only {
        _ if groups.iter().any(|group| group.copies_held() == 0) => {
            return (UpState::Failed, vec![Problem::new(Code::DataUnavailable, no_copy(disks))]);
        }
        Some(why) => (UpState::ReadOnly, Some(Problem::new(Code::MetadataReadOnly, why))),
        None => (UpState::Ready, warning.map(|why| Problem::new(Code::DataAtRisk, why))),
    };
    (state, problem.into_iter().chain(unknown).chain(strict_volumes_away(&cut_off)).collect())
}

/// The warning about partitions that cannot be read.
pub(super) fn unknown_safety(unread: &[u8]) -> Option<Problem> {
    let message = format!(
        "the safety of the volumes in metadata partition {} is unknown, because they cannot be read; see `holdfast \
         metadata partitions`",
        listed(unread)
    );
    (!unread.is_empty()).then(|| Problem::new(Code::DataAtRisk, message))
}

/// The warning about pinned groups that cannot be read.
fn strict_volumes_away(groups: &[Group]) -> Option<Problem> {
    let nodes: BTreeSet<&str> =
        groups.iter().flat_map(|group| &group.place.nodes).map(|node| &**node).collect();
    let on_nodes = if nodes.is_empty() { String::new() } else { format!(" on {}", listed(nodes)) };
    let message = format!(
        "the volumes with strict locality{on_nodes} are unavailable until their disks are back; `holdfast doctor` names \
         the cause"
    );
    (!groups.is_empty()).then(|| Problem::new(Code::DataUnavailable, message))
}

/// Why some files have no reachable copy, and the way out.
fn no_copy(disks: &[DiskReport]) -> String {
    let failed =
        disks.iter().find(|disk| disk.state == DiskState::Failed && !disk.path.as_os_str().is_empty());
    let what = match failed {
        Some(disk) => format!("disk {} failed and holds the only copy of some files", disk.path.display()),
        None => "all copies of some files are on unreachable disks".to_string(),
    };
    format!(
        "{what}; `holdfast fsck` lists those files and snapshots; bring a disk back, or if it is lost for good, run `holdfast disk \
         fail`, which first searches the other disks for its data"
    )
}

/// The warning about missing copies, or about the `colocated` groups that have two copies on one node.
fn at_risk(data: &DataReport, groups: &[Group], colocated: u64) -> Option<String> {
    let lacking = groups.iter().filter(|group| group.held() < group.slots.len());
    let worst = lacking.map(|group| (group.copies_held(), group.redundancy(), group.held())).min();
    let none = (0, Redundancy::of_group(data.copies as usize, 1), 0);
    let Some((_, redundancy, held)) =
        worst.or(groups.is_empty().then_some(none)).filter(|(_, all, _)| all.width() > 0)
    else {
        return (colocated > 0).then(|| {
            "data is at risk: some files have two copies on one node; they are moved apart when another node has room, \
             so add a node if `holdfast job list` shows no progress"
                .to_string()
        });
    };
    let advice = match (data.slots_filling, data.slots_stuck) {
        (0, 0) => "bring back the unavailable disk, or retire it with `holdfast disk fail` to rebuild on the other disks \
             now"
        .to_string(),
        (0, _) => "no other node can take over: add a disk on another node, or bring back the unavailable disk".to_string(),
        (slots, _) => {
            let (done, total) = (ByteSize(data.fill_done_bytes), ByteSize(data.fill_total_bytes));
            format!("rebuilding {slots} slots, {done} of {total} copied")
        }
    };
    Some(format!("data is at risk: some files have {}; {advice}", share(held, redundancy)))
}

/// How much of their redundancy some files have.
pub(super) fn share(held: usize, redundancy: Redundancy) -> String {
    let (width, needed) = (redundancy.width(), redundancy.needed());
    match redundancy.is_coded() {
        true => format!("{held} of {width} shards, of which {needed} are needed"),
        false => format!("{held} of {width} copies"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use extents::Group;
    use extents::memory::MemoryStore;
    use status::{DataReport, DiskReport, DiskState};
    use types::{Epoch, GroupId, Ino, Redundancy, VolumeId, VolumeOptions};
    use uuid::Uuid;

    use super::{Code, Demand, UpState, VolumeInfo, at_risk, judge};

    /// A group on the disks 0 to `width - 1`, of which `held` are reachable.
    fn group(id: u32, width: usize, held: usize) -> Group {
        let stores = (0..width).map(|_| Arc::new(MemoryStore::new(1 << 20)) as _).collect();
        let mut group = Group::numbered(GroupId(id), stores);
        group.slots[held..].iter_mut().for_each(|slot| slot.store = None);
        group
    }

    #[test]
    fn only_groups_that_may_hold_data_or_are_needed_count() {
        let disk = DiskReport {
            uuid: Uuid::nil(),
            node: None,
            path: "".into(),
            device: None,
            class: None,
            state: DiskState::Ok,
            data_bytes: 0,
            free_bytes: 0,
            withheld_bytes: 0,
            ceded_bytes: 0,
            fragments: 0,
            checkpoints: 0,
            hung: false,
        };
        let closed = |group| Group { epoch: Epoch(0), ..group };
        let groups =
            [group(1, 1, 0), group(2, 1, 1), closed(group(3, 2, 2)), group(4, 3, 3), closed(group(5, 3, 0))];
        let ids = |schemes: &[(usize, bool)], converting, groups: &[Group], disks: &[DiskReport]| {
            let schemes =
                schemes.iter().map(|(copies, has_data)| (Redundancy::of_group(*copies, 1), *has_data));
            let demand = Demand { schemes: schemes.collect(), converting, ..Demand::default() };
            demand.relevant(groups, disks).iter().map(|group| group.id.0).collect::<Vec<_>>()
        };
        let disks = [disk];
        assert_eq!(ids(&[(3, true)], false, &groups, &disks), [4, 5]);
        assert_eq!(ids(&[(3, true)], false, &groups, &[]), [4], "the disks of group 5 are retired");
        assert_eq!(ids(&[(3, true)], true, &groups, &disks), [1, 2, 3, 4, 5]);
        assert_eq!(ids(&[(1, false), (3, false)], false, &groups, &disks), [2, 4]);
        assert_eq!(ids(&[(1, true)], false, &groups, &disks), [1, 2]);
        assert_eq!(ids(&[(1, false)], false, &groups[..1], &disks), [1], "nothing can be written");
    }

    fn volume(id: u32, name: &str, used: u64, options: VolumeOptions) -> VolumeInfo {
        VolumeInfo {
            id: VolumeId(id),
            name: name.into(),
            limit: 1,
            limit_inodes: 1,
            used,
            leaving: 0,
            dead: 0,
            inodes: used,
            counting: Ino(0),
            options,
        }
    }

    #[test]
    fn an_unreadable_group_counts_only_if_a_volume_in_use_needs_it() {
        let [live, deleted] = [(1, "live"), (2, "old~2")]
            .map(|(id, name)| volume(id, name, 1, VolumeOptions::with_copies(Some(1))));
        let judged = |users: Option<&[u32]>, groups: &[Group]| {
            let mut demand = Demand::default();
            [&live, &deleted].into_iter().for_each(|one| demand.add(one, Redundancy::copies(3), false));
            let stranded = users.map(|users| (GroupId(1), users.iter().copied().map(VolumeId).collect()));
            demand.add_stranded(
                stranded.into_iter().collect(),
                &[live.id].into(),
                &[(deleted.id, deleted.clone())].into(),
            );
            let counts = demand.relevant(groups, &[]).iter().any(|group| group.id == GroupId(1));
            (counts, demand.trash_problem().is_some_and(|problem| problem.message.contains("old~2")))
        };
        let groups = [group(1, 1, 0), group(2, 1, 1)];
        assert_eq!(judged(None, &groups), (true, false), "it has not been checked");
        assert_eq!(judged(Some(&[]), &groups), (false, false));
        assert_eq!(judged(Some(&[2]), &groups), (false, true));
        assert_eq!(judged(Some(&[1, 2]), &groups), (true, false));
        assert_eq!(judged(Some(&[]), &groups[..1]), (true, false), "nothing can be written");
    }

    #[test]
    fn the_groups_of_a_lost_node_count_only_while_its_strict_data_is_in_use() {
        let strict = |id, node, name: &str, used| {
            let mut options = VolumeOptions::with_copies(Some(1));
            options.set("locality", "strict").and(options.set("node", node)).expect("valid options");
            volume(id, name, used, options)
        };
        let groups = [(1, "up", 1), (2, "lost", 0)].map(|(id, node, held)| {
            let mut group = group(id, 1, held);
            (group.place.is_pinned, group.place.nodes) = (true, vec![node.into()]);
            group
        });
        let relevant = |shared: &[VolumeId]| {
            let (mut demand, default) = (Demand::default(), Redundancy::copies(3));
            demand.add(&strict(1, "up", "live", 1), default, false);
            demand.add_purged(
                &[strict(2, "lost", "purged~2", 0)],
                &shared.iter().copied().collect(),
                default,
            );
            demand.relevant(&groups, &[]).iter().map(|group| group.id.0).collect::<Vec<_>>()
        };
        assert_eq!(relevant(&[VolumeId(2)]), [1, 2], "a clone shares the data");
        assert_eq!(relevant(&[]), [1]);
    }

    #[test]
    fn the_node_of_a_strict_volume_does_not_fail_the_cluster() {
        let mut pinned = group(1, 1, 0);
        (pinned.place.is_pinned, pinned.place.nodes) = (true, vec!["off".into()]);
        let judged = |shared: Option<Group>, state: &str| {
            let disk = serde_json::json!({
                "uuid": Uuid::nil(), "path": "", "state": state, "data_bytes": 1, "free_bytes": 1, "withheld_bytes": 0,
                "fragments": 0, "checkpoints": 0,
            });
            let disks = [serde_json::from_value(disk).expect("a disk")];
            let mut data = DataReport { copies: 1, ..DataReport::default() };
            let (state, problems) =
                judge(&mut data, shared.into_iter().chain([pinned.clone()]).collect(), &disks, 0, None);
            assert!(data.at_risk && problems.last().is_some_and(|last| last.code == Code::DataUnavailable));
            let names_node = problems.iter().any(|problem| problem.message.contains("locality on off"));
            (state, problems.len(), names_node)
        };
        assert_eq!(judged(None, "ok"), (UpState::Ready, 1, true));
        assert_eq!(judged(Some(group(2, 3, 3)), "ok"), (UpState::Ready, 1, true));
        assert_eq!(
            judged(Some(group(2, 3, 2)), "ok"),
            (UpState::Ready, 2, true),
            "other data is at risk too"
        );
        assert_eq!(judged(Some(group(2, 3, 0)), "ok"), (UpState::Failed, 1, false));
        assert_eq!(judged(None, "away"), (UpState::Failed, 1, false), "no disk works");
    }

    #[test]
    fn data_is_not_called_safe_while_a_partition_is_unread() {
        let judged = |unread_partitions| {
            let mut data = DataReport { copies: 3, unread_partitions, ..DataReport::default() };
            let (state, problems) = judge(&mut data, vec![group(1, 3, 3)], &[], 0, None);
            let is_unknown =
                problems.iter().any(|problem| problem.message.contains("partition 2 is unknown"));
            (state, data.at_risk, is_unknown)
        };
        assert_eq!(judged(Vec::new()), (UpState::Ready, false, false));
        assert_eq!(judged(vec![2]), (UpState::Ready, true, true));
    }

    #[test]
    fn the_fewest_copies_are_those_of_a_file_and_not_of_an_empty_volume() {
        let fewest = |single_has_data, stored: &[u8], groups: &[Group]| {
            let copies = Redundancy::copies;
            let demand = Demand {
                live: [(copies(1), single_has_data), (copies(2), true)].into(),
                ..Demand::default()
            };
            demand.fewest_copies(groups, &stored.iter().copied().map(copies).collect())
        };
        let (whole, degraded) = ([group(1, 1, 1), group(2, 2, 2)], [group(1, 1, 1), group(2, 2, 1)]);
        assert_eq!(fewest(false, &[1, 2], &whole), (2, 2), "the volume with one copy is empty");
        assert_eq!(fewest(true, &[2], &whole), (2, 2), "the path with one copy is empty");
        assert_eq!(fewest(true, &[1, 2], &whole), (1, 1));
        assert_eq!(fewest(false, &[2], &degraded), (1, 2));
        assert_eq!(fewest(true, &[1, 2], &degraded), (1, 2));
        assert_eq!(fewest(false, &[], &whole), (1, 1), "nothing is stored yet");
        assert_eq!(fewest(false, &[], &[]), (0, 1));
    }

    #[test]
    fn the_warning_describes_the_most_endangered_group() {
        let data = DataReport { copies: 1, copies_now: 1, ..DataReport::default() };
        assert_eq!(at_risk(&data, &[group(1, 1, 1)], 0), None);
        let why = at_risk(&data, &[group(1, 1, 1), group(2, 3, 2)], 1).expect("a copy is missing");
        assert!(why.contains("some files have 2 of 3 copies"), "{why}");
        let why = at_risk(&data, &[group(1, 2, 2)], 1).expect("copies share a node");
        assert!(why.contains("two copies on one node"), "{why}");
    }
}
