//! The part of the check `quorum` that is about the sets of metadata servers.

use status::MetadataReport;
use status::finding::Severity::Warning;
use status::partitions::PartitionState;
use status::problem::Code;
use status::servers::{ServerReport, ServersReport, SetReport};
use status::text::{count, listed};

use super::Draft;
use crate::Facts;

fn sets(metadata: &MetadataReport) -> Option<&ServersReport> {
    metadata.partitions.as_ref()?.servers.as_ref()
}

/// Whether a partition on this set has no leader. An empty server could not be filled then, and its data may be the last copy.
pub(super) fn has_unavailable_partition(metadata: &MetadataReport, set: u8) -> bool {
    let mut all = metadata.partitions.iter().flat_map(|all| &all.partitions);
    all.any(|one| one.state == PartitionState::Unavailable && (one.set == set || one.target == Some(set)))
}

/// The advice for a server that is away because its disk hangs.
pub(super) const REPAIR_DISK: &str = "its disk hangs; repair that first";

fn claims_of_set(facts: &Facts<'_>, set: &SetReport) -> Vec<String> {
    facts.claims(|claim| {
        claim.details.as_ref().is_some_and(|volume| set.partitions.contains(&volume.partition))
    })
}

/// The claims that depend on a server: those of its set, or all if it is in set 0.
pub(super) fn claims_of_server(facts: &Facts<'_>, is_meant: impl Fn(&ServerReport) -> bool) -> Vec<String> {
    let mut further = facts.metadata().into_iter().flat_map(MetadataReport::further_sets);
    match further.find(|set| set.servers.iter().any(&is_meant)) {
        Some(set) => claims_of_set(facts, set),
        None => facts.all_claims(),
    }
}

/// A set other than 0 with servers that are away. A partition that has lost its leader with them has a finding of its own.
pub(super) fn away(facts: &Facts<'_>, metadata: &MetadataReport, set: &SetReport) -> Draft {
    let away = |is_hung: bool| -> Vec<&String> {
        let away = set.servers.iter().filter(|server| !server.up);
        let away = away.filter(|server| server.disk.as_ref().is_some_and(|disk| disk.is_hung()) == is_hung);
        away.map(|server| server.node.as_ref().unwrap_or(&server.address)).collect()
    };
    let (silent, hung) = (away(false), away(true));
    let (up, all) = (set.servers.len() - silent.len() - hung.len(), set.servers.len());
    let lacks_majority = 2 * up <= all && !set.partitions.is_empty();
    let advice = if silent.is_empty() {
        REPAIR_DISK
    } else if lacks_majority || has_unavailable_partition(metadata, set.number) {
        "start the servers with their data, and nothing is lost; do not empty them; only if their data is gone, see \
         docs/troubleshooting.md#recover-several-sets"
    } else if set.partitions.is_empty() {
        "start the servers; to give up the set, see docs/operate/metadata-servers.md#remove-servers"
    } else {
        "restart the server; to replace it, see docs/operate/metadata-servers.md#replace-a-server"
    };
    let (cause, command) = match silent.is_empty() {
        true => (format!("a write does not end on {}", listed(hung)), "doctor --check metadata-disks"),
        false => {
            (format!("the leader does not hear from the server on {}", listed(silent)), "metadata servers")
        }
    };
    Draft {
        code: Code::ReplicaAway,
        severity: Warning,
        summary: format!("{up} of the {all} metadata servers of set {} are serving", set.number),
        cause,
        advice: advice.into(),
        command: facts.holdfast(command),
        claims: claims_of_set(facts, set),
    }
}

/// A move that cannot begin or go on. A pause and a server that is away have findings of their own.
pub(super) fn waiting(facts: &Facts<'_>, metadata: &MetadataReport) -> Option<Draft> {
    let (sets, partitions) = (sets(metadata)?, &metadata.partitions.as_ref()?.partitions);
    let (why, is_moving) = (sets.waiting.as_ref()?, partitions.iter().any(|one| one.target.is_some()));
    let is_one_away = sets.sets.iter().flat_map(|set| &set.servers).any(|server| !server.up);
    if sets.paused && !is_moving || is_one_away {
        return None;
    }
    Some(Draft {
        code: Code::PartitionDegraded,
        severity: Warning,
        summary: "a metadata partition cannot move to other servers".into(),
        cause: why.clone(),
        advice: "remove the cause, and the move continues by itself".into(),
        command: facts.holdfast("metadata servers"),
        claims: Vec::new(),
    })
}

/// A pause that holds up moves. On Kubernetes, the operator ends it.
pub(super) fn paused(facts: &Facts<'_>, metadata: &MetadataReport) -> Option<Draft> {
    let sets =
        sets(metadata).filter(|sets| sets.paused && sets.moves_left > 0 && facts.kubernetes.is_none())?;
    let is_needed = sets.sets.iter().any(|set| set.leaving && !set.partitions.is_empty());
    Some(Draft {
        code: Code::JobStalled,
        severity: Warning,
        summary: format!(
            "{} cannot move to other servers",
            count(sets.moves_left.into(), "metadata partition")
        ),
        cause: "an administrator has paused the moves, or canceled one".into(),
        advice: match is_needed {
            true => "resume the moves; keep the leaving servers running, because they still store partitions",
            false => "resume the moves, or remove the sets that you do not want",
        }
        .into(),
        command: facts.holdfast("metadata servers --resume"),
        claims: Vec::new(),
    })
}

/// Set 0 has more voters than the other sets, as after servers have joined it by mistake.
pub(super) fn uneven(facts: &Facts<'_>, metadata: &MetadataReport) -> Option<Draft> {
    let [first, second, ..] = &sets(metadata)?.sets[..] else { return None };
    let (voters, size) = (first.servers.len(), second.servers.len());
    (first.number == 0 && voters > size).then(|| Draft {
        code: Code::PartitionDegraded,
        severity: Warning,
        summary: format!("set 0 has {voters} metadata servers and the others have {size}, so no partition can enter or leave it"),
        cause: "servers that have no --replicas join set 0, unless their address is listed in another set".into(),
        advice: "remove the extra servers from set 0 with `holdfast metadata remove`".into(),
        command: facts.holdfast("metadata replicas"),
        claims: Vec::new(),
    })
}
