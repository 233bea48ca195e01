//! The check of the disks under the metadata.

use status::metadata_disk::PAGE;

use super::metadata_sets::claims_of_server;
use super::{Draft, failure_if};
use crate::Facts;

pub(super) fn disks(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let metadata = facts.overview.report.iter().filter_map(|report| report.metadata.as_ref());
    for disk in metadata.flat_map(|metadata| metadata.disks()) {
        let Some(problem) = disk.to_problem() else { continue };
        let (cause, advice, command) = match disk.is_hung() {
            true => (
                "the device, or the path to it, does not answer; changes wait unless a majority of the replicas works",
                "repair the disk, or replace the replica; a restart of the process does not help",
                "dmesg",
            ),
            false => (
                "the device is overloaded, throttled or failing; syncs are slow if its replica leads or is needed for a majority",
                "take other load off the disk, or move the metadata to a faster one",
                "iostat -x 1 5",
            ),
        };
        found.push(Draft {
            code: problem.code,
            severity: failure_if(disk.is_hung()),
            summary: problem.message,
            cause: cause.into(),
            advice: format!("{advice}; see {PAGE}"),
            command: disk.node.as_ref().map_or(command.into(), |node| facts.on_node(node, command)),
            claims: claims_of_server(facts, |server| server.disk.as_ref() == Some(disk)),
        });
    }
}
