//! Partitions whose leader limits their volumes, and the setting that would help.
//!
//! A leader has one thread. If that runs all the time, only fewer volumes in the partition help. If it waits for a core, the
//! server is the limit.

use status::MetadataReport;
use status::finding::Severity::Hint;
use status::partitions::{LeaderLoad, PartitionReport};
use status::problem::Code;
use status::servers::{SERVERS_MAX, ServersReport};

use super::Draft;
use crate::Facts;

/// From this load on, requests wait for the leader's thread.
const BUSY_PERCENT: u8 = 80;

/// A leader that waits this much for a core is limited by its server.
const WAITING_PERCENT: u8 = 25;

/// A partition below this load has room for more volumes, and takes little from the others on its servers.
const IDLE_PERCENT: u8 = 30;

const PARTITIONS_MAX: usize = 16;

const PAGE: &str = "docs/operate/metadata-servers.md#when-the-metadata-is-the-limit";

pub(super) fn load(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    // One machine has neither setting.
    let Some(metadata) = facts.metadata().filter(|_| !facts.is_standalone()) else { return };
    for load in metadata.loads.iter().filter(|load| load.busy_percent() >= BUSY_PERCENT) {
        let LeaderLoad { partition: number, running_percent, waiting_percent } = *load;
        let (advice, command) = match waiting_percent >= WAITING_PERCENT {
            true => more_cores(facts, metadata, number),
            false => fewer_volumes(facts, metadata, number),
        };
        found.push(Draft {
            code: Code::MetadataBusy,
            severity: Hint,
            summary: format!("metadata partition {number} limits the speed of its volumes"),
            cause: format!(
                "in the last minute, its leader's thread ran {running_percent}% of the time, and waited for a core \
                 {waiting_percent}% of the time"
            ),
            advice: format!("{advice}; see {PAGE}"),
            command,
            claims: facts.claims(|claim| {
                !claim.mounts.is_empty() && claim.details.as_ref().is_some_and(|volume| volume.partition == number)
            }),
        });
    }
}

fn partition(metadata: &MetadataReport, number: u8) -> Option<&PartitionReport> {
    metadata.partitions.as_ref()?.partitions.iter().find(|one| one.number == number)
}

fn partition_count(metadata: &MetadataReport) -> usize {
    metadata.partitions.as_ref().map_or(1, |all| all.count.into())
}

/// The advice and the command for a leader that waits for a core.
fn more_cores(facts: &Facts<'_>, metadata: &MetadataReport, number: u8) -> (String, String) {
    let set_of = |number: u8| partition(metadata, number).map_or(0, |one| one.set);
    let has_busy_neighbor = metadata.loads.iter().any(|other| {
        other.partition != number
            && set_of(other.partition) == set_of(number)
            && other.busy_percent() >= IDLE_PERCENT
    });
    let size = usize::try_from(metadata.copies).unwrap_or(0);
    let listed = metadata.partitions.as_ref().and_then(|all| all.servers.as_ref());
    let servers = listed.map_or(size, ServersReport::count) + size;
    let is_stretched =
        facts.leader().and_then(|report| report.placement.as_ref()).is_some_and(|it| it.stretch.is_some());
    let can_add = size >= 3 && !is_stretched && servers <= SERVERS_MAX.min(size * partition_count(metadata));
    if !(has_busy_neighbor && can_add) {
        let advice = "give the metadata servers more processor time: lift their CPU limit, or move other work off their nodes";
        return (advice.into(), facts.holdfast("metadata partitions"));
    }
    let advice = format!(
        "other busy partitions share its servers; raise the metadata servers to {servers}, on further nodes"
    );
    let command = match facts.kubernetes {
        Some(kubernetes) => kubernetes.helm_set(&format!("cluster.metadata.servers={servers}")),
        None => facts.holdfast("metadata servers"),
    };
    (advice, command)
}

/// The same for a leader that has a core to itself.
fn fewer_volumes(facts: &Facts<'_>, metadata: &MetadataReport, number: u8) -> (String, String) {
    let volumes = partition(metadata, number).map_or(metadata.volumes, |one| one.volumes);
    let idle = metadata.loads.iter().find(|other| other.busy_percent() < IDLE_PERCENT);
    let (count, copy) =
        (partition_count(metadata), "copy a busy volume to a new one there, because volumes never move");
    let advice = match idle {
        _ if volumes <= 1 => {
            "no setting speeds up one volume; divide its files among volumes in several partitions".to_owned()
        }
        Some(idle) => format!("partition {} has little to do; {copy}", idle.partition),
        None if count < PARTITIONS_MAX => {
            let more = (2 * count).clamp(3, PARTITIONS_MAX);
            let command = match facts.kubernetes {
                Some(kubernetes) => kubernetes.helm_set(&format!("cluster.metadata.partitions={more}")),
                None => facts.holdfast(&format!("metadata partitions --count {more}")),
            };
            return (format!("raise the metadata partitions to {more}, and {copy}"), command);
        }
        None => {
            "all partitions have work, and there cannot be more; only faster cores or another cluster help"
                .to_owned()
        }
    };
    (advice, facts.holdfast("top"))
}
