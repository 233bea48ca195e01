//! Partitions whose leader limits their volumes, and the setting that would help.
//!
//! A leader has one thread. If that runs all the time, only fewer volumes in the partition help. If it waits for a core, the
//! server is the limit.

use status::MetadataReport;
use status::finding::Severity::Hint;
use status::partitions::{LeaderLoad, PartitionReport};
use status::problem::Code;
use status::servers::SERVERS_MAX;
use status::spread;

use super::Draft;
use crate::Facts;

/// From this load on, requests wait for the leader's thread.
const BUSY_PERCENT: u8 = 80;

/// A leader that waits this much for a core is limited by its server.
const WAITING_PERCENT: u8 = 25;

/// A partition below this load has room for more volumes. Partitions that together run less take little from their servers.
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

/// The number of sets that are not being emptied.
fn set_count(metadata: &MetadataReport) -> u8 {
    1 + metadata.further_sets().filter(|set| !set.leaving).count() as u8
}

/// The fewest sets, from the present ones to `most`, on which the leader's plan takes away at least half of the work that shares
/// a partition's servers. `None` also if there is little such work.
fn sets_that_relieve(metadata: &MetadataReport, number: u8, most: u8) -> Option<u8> {
    // A neighbor's own waiting takes no core from anyone.
    let beside = |homes: &[u8]| -> u32 {
        let set_of = |partition: u8| homes.get(usize::from(partition));
        let others = metadata.loads.iter().filter(|other| other.partition != number);
        let neighbors = others.filter(|other| set_of(other.partition) == set_of(number));
        neighbors.map(|other| u32::from(other.running_percent)).sum()
    };
    let all = || metadata.partitions.iter().flat_map(|all| all.partitions.iter().take(all.count.into()));
    let now = beside(&Vec::from_iter(all().map(|one| one.set)));
    if now < u32::from(IDLE_PERCENT) {
        return None;
    }
    let homes: Vec<u8> = all().map(|one| one.target.unwrap_or(one.set)).collect();
    (set_count(metadata)..=most).find(|sets| 2 * beside(&spread::outcome(&homes, *sets)) <= now)
}

/// The advice and the command for a leader that waits for a core.
fn more_cores(facts: &Facts<'_>, metadata: &MetadataReport, number: u8) -> (String, String) {
    let size = usize::try_from(metadata.copies).unwrap_or(0);
    let is_stretched =
        facts.leader().and_then(|report| report.placement.as_ref()).is_some_and(|it| it.stretch.is_some());
    let most = if size < 3 || is_stretched { 1 } else { partition_count(metadata).min(SERVERS_MAX / size) };
    let Some(sets) = sets_that_relieve(metadata, number, most as u8) else {
        let advice = "give the metadata servers more processor time: lift their CPU limit, or move other work off their nodes";
        return (advice.into(), facts.holdfast("metadata partitions"));
    };
    if sets == set_count(metadata) {
        let advice = "other busy partitions share its servers until the planned moves have ended; check that those go on";
        return (advice.into(), facts.holdfast("metadata servers"));
    }
    let servers = usize::from(sets) * size;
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
