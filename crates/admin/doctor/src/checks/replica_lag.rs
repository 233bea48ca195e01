//! Metadata replicas that respond, but do not catch up.

use status::MetadataReport;
use status::finding::Severity::Warning;
use status::problem::Code;

use super::Draft;
use super::metadata::place_of;
use super::metadata_sets::claims_of_server;
use crate::Facts;

pub(super) fn stuck(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for replica in &facts.metadata().map(MetadataReport::all_servers).unwrap_or_default() {
        let Some(lag) = replica.lag.filter(|lag| lag.is_stuck()) else { continue };
        let node = place_of(facts, replica);
        let (cause, advice, command) = match replica.short_of_space {
            true => (
                "its filesystem is nearly full",
                "free space there; to receive all rows, it needs room for a second copy of them",
                "df -h",
            ),
            false => (
                "its disk, its processor or its network is too slow for the rate of changes, or its log shows an error",
                "take other load off its node, or pause the busiest writers, which `holdfast top` lists, until it has \
                 caught up; restart no replica meanwhile",
                "iostat -x 1 5",
            ),
        };
        found.push(Draft {
            code: Code::ReplicaStuck,
            severity: Warning,
            summary: format!("the metadata replica on {node} is {lag}, so it cannot stand in for another"),
            cause: cause.into(),
            advice: advice.into(),
            command: facts.on_node(node, command),
            claims: claims_of_server(facts, |server| server.address == replica.address),
        });
    }
}
