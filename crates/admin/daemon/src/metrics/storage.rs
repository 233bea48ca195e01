//! The gauges of stored data: the scrub, the disks, the readability of files, and repairs.

use prometheus_client::registry::Unit;
use status::{DiskState, Report};

use super::Gauges;

pub(super) fn register(gauges: &mut Gauges<'_>, report: &Report) {
    scrub(gauges, report);
    disks(gauges, report);
    readability(gauges, report);
    repairs(gauges, report);
}

/// A value with the label that covers all placement groups.
fn all(value: u64) -> (String, u64) {
    ("all".to_string(), value)
}

fn scrub(gauges: &mut Gauges<'_>, report: &Report) {
    let scrub: Vec<_> = report.scrub.iter().collect();
    let node = |value: u64| ("0".to_string(), value);
    gauges.each("scrub_bad", "Bad copies found by the latest scrub", None, "node", &scrub, |s| node(s.bad));
    gauges.each("scrub_passes", "Same as holdfast_scrub_finished_passes_total", None, "node", &scrub, |s| {
        node(s.passes)
    });
    gauges.each("scrub_read", "Bytes read by the current scrub", Some(Unit::Bytes), "node", &scrub, |s| {
        node(s.bytes)
    });
}

fn disks(gauges: &mut Gauges<'_>, report: &Report) {
    let disks = &report.disks;
    gauges.each("disk_data", "Capacity of the disk for file data", Some(Unit::Bytes), "device", disks, |d| {
        (d.uuid.to_string(), d.data_bytes)
    });
    gauges.each(
        "disk_free",
        "Free space on the disk for file data",
        Some(Unit::Bytes),
        "device",
        disks,
        |d| (d.uuid.to_string(), d.free_bytes),
    );
    gauges.each("disk_fragments", "Fragments on the disk", None, "device", disks, |d| {
        (d.uuid.to_string(), d.fragments)
    });
    gauges.each("disk_failed", "1 if the disk failed or is away", None, "device", disks, |d| {
        (d.uuid.to_string(), u64::from(matches!(d.state, DiskState::Failed | DiskState::Away)))
    });
}

fn readability(gauges: &mut Gauges<'_>, report: &Report) {
    let data = [&report.data];
    gauges.each("data_copies", "Lowest number of copies of any file", None, "groups", &data, |d| {
        all(d.copies_now)
    });
    let checked = report.data.readability.as_ref().filter(|all| all.checked_at.is_some());
    let unreadable = checked.iter().flat_map(|all| {
        [("lost", all.lost_files), ("missing", all.missing_files), ("unavailable", all.unavailable_files)]
    });
    let unreadable: Vec<_> = unreadable.collect();
    gauges.each(
        "data_unreadable_files",
        "Files that cannot be read in full",
        None,
        "fault",
        &unreadable,
        |one| (one.0.to_string(), one.1),
    );
    let (help, checked) = ("Snapshots with files that cannot be read in full", Vec::from_iter(checked));
    gauges.each("data_damaged_snapshots", help, None, "groups", &checked, |one| all(one.damaged_snapshots));
    gauges.each(
        "data_at_risk",
        "1 if files lack copies or have two copies on one node, or a metadata partition cannot be read",
        None,
        "groups",
        &data,
        |d| all(u64::from(d.at_risk)),
    );
}

fn repairs(gauges: &mut Gauges<'_>, report: &Report) {
    let data = [&report.data];
    gauges.each(
        "data_slots_absent",
        "Placement group slots whose disk is away",
        None,
        "groups",
        &data,
        |d| all(d.slots_absent),
    );
    gauges.each("data_slots_filling", "Placement group slots being rebuilt", None, "groups", &data, |d| {
        all(d.slots_filling)
    });
    gauges.each(
        "data_fill_done",
        "Bytes copied to the slots being rebuilt",
        Some(Unit::Bytes),
        "groups",
        &data,
        |d| all(d.fill_done_bytes),
    );
    gauges.each(
        "data_fill_total",
        "Bytes that those slots lacked when their rebuilds began",
        Some(Unit::Bytes),
        "groups",
        &data,
        |d| all(d.fill_total_bytes),
    );
    gauges.each(
        "data_damaged_copies",
        "Copies with bad or missing blocks that are not repaired yet",
        None,
        "groups",
        &data,
        |d| all(d.damaged_copies),
    );
    gauges.each(
        "data_bad_copies",
        "Same as holdfast_data_found_bad_copies_total",
        None,
        "groups",
        &data,
        |d| all(d.bad_copies),
    );
    gauges.each("data_reclaimed", "Same as holdfast_data_freed_extents_total", None, "groups", &data, |d| {
        all(d.reclaimed)
    });
    gauges.each(
        "data_repaired",
        "Same as holdfast_data_replaced_bad_copies_total",
        None,
        "groups",
        &data,
        |d| all(d.repaired),
    );
}
