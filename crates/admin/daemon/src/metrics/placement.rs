//! Metrics of jobs, drains, zones, stretch mode, the storage network, device classes and the scrub's schedule.

use prometheus_client::registry::Unit;
use status::Report;
use status::admin::{JobKind, JobReport, JobState, NodeState};
use status::location::DiskSpace;
use status::problem::Code;
use status::stretch::ZoneReport;

use super::{Gauges, Labels};

const KINDS: [JobKind; 7] = [
    JobKind::Drain,
    JobKind::Remove,
    JobKind::Fail,
    JobKind::Rebalance,
    JobKind::Redundancy,
    JobKind::Placement,
    JobKind::Restore,
];

const NODE_STATES: [NodeState; 4] =
    [NodeState::Active, NodeState::Draining, NodeState::Drained, NodeState::Removed];

fn label(name: &str, value: impl ToString) -> (String, String) {
    (name.to_string(), value.to_string())
}

/// Registers the gauges. A process that does not place data has none of them.
pub(super) fn register(gauges: &mut Gauges<'_>, report: &Report) {
    let mut gauge = |name: &str, help: &str, unit: Option<Unit>, samples: Vec<(Labels, u64)>| {
        gauges.each_labelled(name, help, unit, &samples, Clone::clone);
    };
    if let Some(scrub) = &report.scrub {
        let one =
            |value: Option<u64>| value.map(|value| (vec![label("node", 0)], value)).into_iter().collect();
        gauge("scrub_paused", "1 if the scrub is paused", None, one(Some(u64::from(scrub.paused))));
        let help = "Disks that the latest scrub could not read";
        gauge("scrub_skipped_disks", help, None, one(Some(scrub.skipped_disks)));
        let help = "End of the last scrub pass, in seconds since 1970";
        gauge("scrub_last_pass_timestamp", help, Some(Unit::Seconds), one(scrub.last_pass));
    }
    let Some(placement) = &report.placement else { return };

    let count = |kind: JobKind, state: JobState| {
        let jobs = placement.jobs.iter().filter(|job| (job.kind, job.state) == (kind, state));
        (vec![label("kind", kind), label("state", state)], jobs.count() as u64)
    };
    let counts =
        KINDS.into_iter().flat_map(|kind| [count(kind, JobState::Running), count(kind, JobState::Paused)]);
    gauge("jobs", "Jobs that are running or paused", None, counts.collect());
    // Prometheus reserves the label `job`.
    let jobs = |value: fn(&JobReport) -> Option<u64>| {
        let sample =
            |job: &JobReport| Some((vec![label("id", job.id), label("kind", job.kind)], value(job)?));
        placement.jobs.iter().filter_map(sample).collect()
    };
    gauge(
        "job_done",
        "Bytes that an active job has moved",
        Some(Unit::Bytes),
        jobs(|job| Some(job.done_bytes)),
    );
    let help = "Estimated bytes that an active job moves in total";
    gauge("job_total", help, Some(Unit::Bytes), jobs(|job| Some(job.total_bytes)));
    let help = "Estimated time until an active job ends";
    gauge("job_remaining", help, Some(Unit::Seconds), jobs(|job| job.remaining_seconds));

    let nodes = NODE_STATES.map(|state| {
        (
            vec![label("state", state)],
            placement.nodes.iter().filter(|node| node.state == state).count() as u64,
        )
    });
    gauge("storage_nodes", "Storage nodes that are active, draining, drained or removed", None, nodes.into());
    let disks = [("draining", &placement.draining_disks), ("drained", &placement.drained_disks)];
    let disks = disks.map(|(state, disks)| (vec![label("state", state)], disks.len() as u64));
    gauge("disk_drains", "Disks that are draining or drained", None, disks.into());

    let classes = report.space_by_class();
    let by_class = |value: fn(&DiskSpace) -> u64| {
        classes.iter().map(|(class, space)| (vec![label("class", class)], value(space))).collect()
    };
    let help = "Capacity of the disks of the class that work and are not drained";
    gauge("class_data", help, Some(Unit::Bytes), by_class(|space| space.data_bytes));
    gauge("class_free", "Free space on those disks", Some(Unit::Bytes), by_class(|space| space.free_bytes));

    let all =
        |value: Option<u64>| value.map(|value| (vec![label("groups", "all")], value)).into_iter().collect();
    gauge(
        "data_groups_closed",
        "Placement groups that take no new data",
        None,
        all(Some(placement.groups_closed)),
    );
    let checked = report.data.readability.as_ref().filter(|all| all.checked_at.is_some());
    let help = "Volumes with data on the wrong node or class that no job is moving";
    gauge("data_misplaced_volumes", help, None, all(checked.map(|checked| checked.misplaced_volumes)));
    let help = "Placement groups with two copies on one node";
    gauge("data_groups_colocated", help, None, all(Some(placement.groups_colocated)));
    let survival = report.survival();
    let help = "1 if the data and the metadata's quorum survive the loss of any one zone; absent with fewer than two zones";
    gauge("data_survives_zone_loss", help, None, all(survival.and_then(|all| all.zone).map(u64::from)));
    let help = "Disks that can be lost at once while a copy of all data and of the metadata remains";
    gauge("data_tolerated_disk_losses", help, None, all(survival.map(|all| all.disks)));

    let has = |code: Code| u64::from(report.problems.iter().any(|problem| problem.code == code));
    let help = "1 while file data uses the primary network because the storage network fails somewhere";
    gauge(
        "storage_network_fallback",
        help,
        None,
        vec![(vec![label("network", "storage")], has(Code::StorageNetwork))],
    );

    let Some(stretch) = &placement.stretch else { return };
    // Not `zone`, which many scrape configurations set to the zone of the scraped pod.
    let sample = |zone: &ZoneReport, role: &str, value: bool| {
        (vec![label("stretch_zone", &zone.name), label("role", role)], u64::from(value))
    };
    let zones = stretch.zones.iter().map(|zone| (zone, "data")).chain([(&stretch.witness, "witness")]);
    let help = "0 while the leader reaches nothing in a zone of stretch mode";
    gauge(
        "stretch_zone_up",
        help,
        None,
        zones.map(|(zone, role)| sample(zone, role, !zone.is_down())).collect(),
    );
    let behind = stretch.zones.iter().map(|zone| sample(zone, "data", zone.is_behind));
    gauge(
        "stretch_zone_behind",
        "1 while a data center has no complete copy of some data",
        None,
        behind.collect(),
    );
}
