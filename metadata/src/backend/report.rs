//! The metadata, redundancy and disk sections of the status document.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clock::{Clock, SystemClock};
use daemon::data_dir::DataDir;
use daemon::metrics::VolumeUsage;
use extents::{Group, Slot};
use meta_client::MetaService;
use namespace::{Answer, DiskRow, Query, SlotState};
use remote::DiskCounters;
use status::problem::{Code, Problem};
use status::{DataReport, DiskReport, DiskState, MetadataReport, ReplicaState, Report, UpState};
use store::DiskId;
use uuid::Uuid;

use crate::backend::safety::{self, Demand};
use crate::backend::{Backend, replicas};
use crate::{Replica, Service, last_backup};

pub use crate::backend::estimate::{seen_by_client, seen_by_follower};
pub use crate::backend::survival::with_survival;

/// Fills in what the process that places the data knows: the state, copies, disks, jobs and scrub. `local` lists the disks
/// that are open in this process, and `elsewhere` describes those of other nodes.
pub async fn placed(
    dir: &DataDir,
    backend: &Backend,
    local: &[DiskReport],
    elsewhere: impl Fn(DiskId) -> RemoteDisk,
    process: Report,
) -> Report {
    let mut disks = disks(dir, backend, local, elsewhere).await;
    let (all, mut placement) = (backend.driver.for_writers(), backend.driver.report());
    let demand = Demand::of(backend, &placement.jobs);
    if placement.survives_zone_loss == Some(false) && !demand.has_single_copies() {
        placement.survives_zone_loss = backend.driver.redundant_data_survives_zone_loss();
    }
    // No agent reports a disk that is away.
    let nodes = placement.nodes.iter().flat_map(|node| node.disks.iter().map(move |disk| (disk, &node.name)));
    let nodes: BTreeMap<&Uuid, &String> = nodes.collect();
    for disk in disks.iter_mut().filter(|disk| disk.node.is_none()) {
        disk.node = nodes.get(&disk.uuid).map(|name| (*name).clone());
    }
    let groups = demand.relevant(&all, &disks);
    let copies = demand.fewest_copies(&groups, &backend.driver.redundancies_with_data());
    let mut data = data(&groups, copies, backend.background.stats());
    data.readability = Some(backend.readability.monitor.report());
    (data.groups, data.slots_stuck) =
        (all.len() as u64, (backend.driver.stuck_slots() as u64).min(data.slots_absent));
    data.copies_max = demand.most_copies();
    let of_trash = demand.trash_problem();
    data.unread_partitions = demand.unread;
    if backend.driver.has(types::Feature::Repacking) {
        data.repacking_waits_for = backend.driver.clients_without_carriers();
    }
    let (state, problems) = safety::judge(
        &mut data,
        groups,
        &disks,
        placement.groups_colocated,
        backend.service.stats().read_only,
    );
    let problems = problems.into_iter().chain(note_damage(&mut data, backend.driver.damaged_copies()));
    let (bucket, of_bucket) = backend.bucket_report();
    let (volume_backups, of_backups) =
        backend.volume_backups().map(|registry| registry.report()).unwrap_or_default();
    Report {
        state,
        bucket,
        volume_backups,
        data,
        disks,
        scrub: Some(backend.scrub.report()),
        placement: Some(placement),
        ..process
    }
    .with_problems(problems.into_iter().chain(of_trash).chain(of_bucket).chain(of_backups))
}

/// Counts the copies that their slots only seem to have. Returns the warning about them.
fn note_damage(data: &mut DataReport, damaged: placement::DamagedCopies) -> Option<Problem> {
    let (now, wanted) = damaged.fewest?;
    (data.damaged_copies, data.at_risk) = (damaged.count, true);
    if now < data.copies_now {
        (data.copies_now, data.copies) = (now, wanted);
    }
    let advice = match now {
        0 => "some blocks have no good copy; `holdfast fsck` lists their files",
        _ => "their repair is retried, and needs free space on their disks",
    };
    let message = format!("data is at risk: copies with bad or missing blocks: {}; {advice}", damaged.count);
    Some(Problem::new(Code::DataAtRisk, message))
}

/// A disk that is not of this process.
#[derive(Default)]
pub struct RemoteDisk {
    /// The node that has it.
    pub node: Option<String>,
    /// Its free bytes, if it can be used.
    pub free: Option<u64>,
    /// Its counters, if its agent reports them.
    pub counters: Option<DiskCounters>,
}

/// The disks that are used, those that are away among them. `local` lists those that are open in this process, and
/// `elsewhere` describes those of other nodes.
async fn disks(
    dir: &DataDir,
    backend: &Backend,
    local: &[DiskReport],
    elsewhere: impl Fn(DiskId) -> RemoteDisk,
) -> Vec<DiskReport> {
    let groups = backend.driver.snapshot();
    let rows = match backend.service.read(Query::Disks).await {
        Ok(Answer::Disks(rows)) => rows,
        _ => Vec::new(),
    };
    let mut slots: BTreeMap<DiskId, Vec<&Slot>> = BTreeMap::new();
    for slot in groups.iter().flat_map(|group| &group.slots) {
        slots.entry(slot.disk).or_default().push(slot);
    }
    let one = |row: &DiskRow| {
        let id = DiskId(row.disk);
        let slots = slots.get(&id).map_or(&[][..], Vec::as_slice);
        let mut known = disk(slots, row, local.iter().find(|disk| *disk.uuid.as_bytes() == row.disk));
        let record = dir.identity().disks.iter().find(|record| record.uuid == known.uuid);
        let path = match known.path.as_os_str().is_empty() {
            true => record.map(|record| dir.disk_path(record)).unwrap_or_default(),
            false => known.path.clone(),
        };
        known.class = backend.driver.class_of(id).map(|class| class.to_string()).or(known.class);
        let RemoteDisk { node, free, counters } = elsewhere(id);
        if let Some(DiskCounters { fragments, withheld, checkpoints, .. }) = counters {
            (known.fragments, known.withheld_bytes, known.checkpoints) = (fragments, withheld, checkpoints);
        }
        match free {
            // Only its node knows it yet.
            Some(free_bytes) if slots.is_empty() => {
                DiskReport { path, node, state: DiskState::Ok, free_bytes, ..known }
            }
            _ => DiskReport { path, node, ..known },
        }
    };
    rows.iter().filter(|row| !row.retired).map(one).collect()
}

/// A disk of the rows: open in this process, or reached on another node through its slots.
fn disk(slots: &[&Slot], row: &DiskRow, open: Option<&DiskReport>) -> DiskReport {
    let store = slots.iter().find_map(|slot| slot.store.as_ref());
    let (has_failed, hung) = match open {
        Some(disk) => (disk.state == DiskState::Failed, disk.hung),
        None => store.map_or((false, false), |store| (store.has_failed(), store.may_recover())),
    };
    let state = match open.is_some() || store.is_some() {
        false => DiskState::Away,
        true if hung => DiskState::Away,
        true if has_failed => DiskState::Failed,
        true if slots.iter().any(|slot| slot.state == SlotState::Absent) => DiskState::Away,
        true if slots.iter().any(|slot| slot.state == SlotState::Filling) => DiskState::Filling,
        true => DiskState::Ok,
    };
    let uuid = Uuid::from_bytes(row.disk);
    let ceded = store.map_or(0, |store| store.space().total.saturating_sub(store.grown_space().total));
    let known = match open {
        // As for other nodes, the allocator's reserve is no part of the size. It would look like used space.
        Some(disk) => DiskReport {
            data_bytes: store.map_or(disk.data_bytes, |store| store.grown_space().total),
            ..disk.clone()
        },
        None => DiskReport {
            uuid,
            node: None,
            path: PathBuf::new(),
            device: None,
            class: None,
            state,
            data_bytes: row.bytes.saturating_sub(ceded),
            // With all that a growing file may still take.
            free_bytes: store.map(|store| store.grown_space()).unwrap_or_default().free,
            withheld_bytes: 0,
            ceded_bytes: 0,
            fragments: 0,
            checkpoints: 0,
            hung,
        },
    };
    DiskReport { state, hung, ceded_bytes: ceded, ..known }
}

/// How safe the files' data is, as the groups tell. Only a placement driver knows which slots are stuck.
fn data(groups: &[Group], (copies_now, copies): (u64, u64), stats: &placement::PlacementStats) -> DataReport {
    let counts = stats.counts();
    let slots = |state: SlotState| groups.iter().flat_map(|g| &g.slots).filter(|s| s.state == state).count();
    let lacking = |group: &&Group| group.held() < group.slots.len();
    DataReport {
        copies,
        copies_max: copies,
        copies_now,
        at_risk: copies_now < copies || groups.iter().any(|group| lacking(&group)),
        unread_partitions: Vec::new(),
        groups: groups.len() as u64,
        groups_on_last_copy: groups.iter().filter(lacking).filter(|group| group.copies_held() == 1).count()
            as u64,
        slots_absent: slots(SlotState::Absent) as u64,
        slots_stuck: 0,
        slots_filling: slots(SlotState::Filling) as u64,
        fill_done_bytes: counts.fill_done,
        fill_total_bytes: counts.fill_total,
        filled_bytes: counts.filled_bytes,
        damaged_copies: 0,
        unfillable: counts.unfillable,
        bad_copies: counts.bad_copies,
        repaired: counts.repaired,
        recent_bad_copies: stats.recent_bad_copies(),
        reclaimed: counts.dead_extents,
        repacked_bytes: counts.repacked_bytes,
        repacking_waits_for: Vec::new(),
        readability: None,
    }
}

/// The usage of the volumes that are not deleted, for metrics.
pub fn usage(backend: &Backend) -> Vec<VolumeUsage> {
    let volumes = backend.service.volumes_for_labels();
    let stored = |id| backend.meter.of(id).map(|size| size.stored_bytes);
    let coverage = backend.volume_backups().map(|registry| registry.coverage()).unwrap_or_default();
    let plans = |id: u32| coverage.get(&id).map_or(0, |coverage| coverage.plans.len() as u64);
    let live = volumes.iter().filter(|one| !one.is_deleted());
    live.map(|one| VolumeUsage::new(one, stored(one.id), plans(one.id.0))).collect()
}

/// The status of the metadata service, with its replicas if it is replicated.
pub fn metadata(dir: &DataDir, service: &Service, replica: Option<&Replica>) -> MetadataReport {
    let stats = service.stats().partition;
    let last = last_backup::read(dir.path());
    let now = SystemClock::new().now();
    let replicas = replica.map(replicas::all).unwrap_or_default();
    MetadataReport {
        copies: replicas.iter().filter(|one| one.state != ReplicaState::Learns).count().max(1) as u64,
        backup_age_seconds: last.as_ref().map(|note| last_backup::age(note, now)),
        backup_entry: last.map(|note| note.entry),
        backup_interval_seconds: None,
        backup_failures: 0,
        backup_error: None,
        backup_protection: None,
        disk_copies: None,
        applied: stats.applied.map_or(0, |position| position.index),
        synced: stats.synced.map_or(0, |position| position.index),
        log_used_bytes: stats.log_used,
        log_bytes: stats.log_capacity,
        purges: stats.purges,
        backlog_bytes: stats.backlog_bytes,
        rows_read: stats.rows_read,
        counters: service.counters(),
        loads: Vec::new(),
        disk: Some(service.disk()),
        replicas,
        volumes: 0,
        volumes_deleted: 0,
        fenced_sessions: 0,
        node_access: None,
        leases: status::LeaseReport::default(),
        snapshots: status::snapshot::SnapshotSummary::default(),
        data_size: None,
        feature_level: stats.feature_level,
        supported_level: namespace::FEATURE_LEVEL,
        level_blockers: Vec::new(),
        rollback_seconds: None,
        partitions: None,
    }
}

/// Adds the problems of metadata disks that hang. A slow one is no reason to call a cluster degraded.
pub fn with_hung_disks(report: Report) -> Report {
    let Some(metadata) = &report.metadata else { return report };
    let hung = metadata.disks().into_iter().filter(|disk| disk.is_hung());
    let problems: Vec<_> = hung.filter_map(|disk| disk.to_problem()).collect();
    let is_own = metadata.disk.as_ref().is_some_and(|disk| disk.is_hung());
    Report { state: if is_own { UpState::Failed } else { report.state }, ..report }.with_problems(problems)
}

/// Adds the partitions other than 0 that are read-only, with one problem for each set of servers.
pub(crate) fn with_read_only_partitions(report: Report) -> Report {
    let mut sets = BTreeMap::<u8, (Vec<u8>, String)>::new();
    for one in report.read_only_partitions() {
        let first = || (Vec::new(), one.read_only.clone().unwrap_or_default());
        sets.entry(one.set).or_insert_with(first).0.push(one.number);
    }
    // The state already explains the set of partition 0.
    sets.retain(|_, (partitions, _)| !partitions.contains(&0));
    if sets.is_empty() {
        return report;
    }
    let problems = sets.into_values().map(|(partitions, why)| {
        let message = format!("metadata partition {} is read-only: {why}", status::text::listed(&partitions));
        status::problem::Problem::new(status::problem::Code::MetadataReadOnly, message)
    });
    let state = if report.state == UpState::Ready { UpState::ReadOnly } else { report.state };
    let problems: Vec<_> = problems.chain(report.problems).collect();
    Report { state, problems: Vec::new(), ..report }.with_problems(problems)
}

/// The status of the metadata service with the volumes that there are.
pub fn with_volumes(report: MetadataReport, backend: &Backend) -> MetadataReport {
    let (mut volumes, mut volumes_deleted) = (0, 0);
    // A service that has stopped has none to report. `placed` names the partitions whose counts are the last known ones.
    let _ = backend.service.each_volume(|volume| match volume.is_deleted() {
        true => volumes_deleted += 1,
        false => volumes += 1,
    });
    let super::PartitionLeases { report: leases, fenced, .. } = backend.lease_report();
    let mut data_size = backend.meter.total();
    if let Some(size) = &mut data_size {
        size.parts.pending_bytes = backend.driver.used_bytes().saturating_sub(size.parts.total());
    }
    MetadataReport {
        volumes,
        volumes_deleted,
        leases,
        loads: backend.service.stats().load.into_iter().chain(report.loads.iter().copied()).collect(),
        snapshots: backend.snapshots.summary(),
        data_size,
        backup_protection: backend.protector().and_then(|protector| protector.summary()),
        disk_copies: backend.disk_copies.report(),
        fenced_sessions: report.fenced_sessions + fenced,
        rollback_seconds: report.rollback_seconds.or(backend.rollback_left().map(|left| left.as_secs())),
        ..report
    }
}
