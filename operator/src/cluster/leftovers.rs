//! Erases what metadata replicas have left on their former nodes: the data directory, the certificate and the backups.
//!
//! A restore or a recovery may need any old directory. So the operator erases only those that it has itself moved a replica out of,
//! and only while all servers are in sync. It records them in a ConfigMap, with the PVs that the replicas have since. Both of those
//! procedures delete PVs while the operator is stopped, which voids the record.
//!
//! A DaemonSet does the work, on one node at a time. Its pod erases nothing after a deadline, because it may start much later.

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::api::ListParams;
use kube::{Resource, ResourceExt};
use serde::{Deserialize, Serialize};
use status::admin::JobKind;
use status::backup::{SCHEDULED_KEPT, SCHEDULED_MINUTES};
use status::problem::Code;
use types::Feature;
use uuid::Uuid;

use crate::api::{ApiError, apply_owned, delete, get, string_map};
use crate::cluster::build::{self, Erasure};
use crate::cluster::metadata_volumes::ReplicaVolume;
use crate::cluster::nodes::{self, NodeState};
use crate::cluster::replicas::Replica;
use crate::cluster::report::Report;
use crate::cluster::sets::Sets;
use crate::{Operator, events};

/// The suffix of the ConfigMap's name, and its only key.
const RECORD: &str = "leftovers";

/// An hour in seconds, the unit of all times here. It is the pause after a failed attempt.
const HOUR: i64 = 3_600;

/// How long a directory stays in any case, so that no observation from before the move decides.
const SETTLE: i64 = 60;

/// How long an attempt may take.
const ATTEMPT: i64 = 300;

/// What was on a deleted node is forgotten after this long.
const FORGOTTEN: i64 = 30 * 24 * HOUR;

/// The replicas' PVs by pod ordinal.
type Placement = BTreeMap<usize, ReplicaVolume>;

/// A directory that a replica has left.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Leftover {
    /// The node, by its hostname label.
    node: String,
    path: String,
    /// Whether it has the replica's scheduled backups, instead of its metadata.
    is_backups: bool,
    /// When the replica left, in seconds since 1970.
    since: i64,
    /// The earliest time of the next attempt.
    due: i64,
}

/// A running attempt to erase the first leftover.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Attempt {
    /// The deadline, which also names the DaemonSet.
    until: i64,
    /// The leader's last log entry when it began.
    applied: u64,
}

/// The content of the ConfigMap, which exists only while something is left.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Record {
    /// The names of the replicas' PVs when this was written.
    volumes: BTreeSet<String>,
    left: Vec<Leftover>,
    attempt: Option<Attempt>,
}

/// What a reconcile has seen and done.
pub struct Seen<'a> {
    /// The Cluster.
    pub cluster: &'a Cluster,
    /// Its ID.
    pub id: Uuid,
    /// All nodes.
    pub nodes: &'a [Node],
    /// The PVs before the steps of this reconcile.
    pub before: &'a Placement,
    /// The PVs after them.
    pub after: &'a Placement,
    /// The leader's report, if [`is_settled`] holds and no step was taken.
    pub settled: Option<&'a Report>,
    /// The time in seconds since 1970.
    pub now: i64,
}

/// Whether the metadata has all the servers that it should have, in sync and no others, and no restore is under way.
pub fn is_settled(sets: &Sets, report: &Report) -> bool {
    let is_complete = sets.all().all(|group| {
        !group.is_relocating
            && !group.has_leaderless_partition
            && !group.has_former_members
            && group.members.len() <= group.replicas.len()
            && group.replicas.iter().all(Replica::is_dependable)
    });
    is_complete
        && sets.servers().count() == sets.wanted_pods()
        && report.placement.jobs.iter().all(|job| job.kind != JobKind::Restore)
        // An operator that is rolled back would not delete the DaemonSet.
        && report.metadata.as_ref().is_some_and(|metadata| Feature::ReplicaErasure.is_in(metadata.feature_level))
}

impl Seen<'_> {
    /// The directories that replicas have left in this reconcile.
    fn vacated(&self) -> Vec<Leftover> {
        let backup = self.cluster.spec.metadata.as_ref().and_then(|metadata| metadata.backup.as_ref());
        let on_nodes =
            backup.filter(|backup| backup.claim_name.is_none()).and_then(|backup| backup.host_path.as_ref());
        let mut all = Vec::new();
        for (ordinal, old) in self.before {
            if self.after.get(ordinal).is_none_or(|new| new.volume != old.volume) {
                let left = |path, is_backups| Leftover {
                    node: old.node.clone(),
                    path,
                    is_backups,
                    since: self.now,
                    due: self.now + SETTLE,
                };
                all.push(left(old.path.clone(), false));
                all.extend(
                    on_nodes
                        .map(|dir| left(format!("{}/replica-{ordinal}", dir.trim_end_matches('/')), true)),
                );
            }
        }
        all
    }

    fn host(&self, left: &Leftover) -> NodeState {
        nodes::host(self.nodes, &left.node, k8s_openapi::jiff::Timestamp::UNIX_EPOCH)
    }

    /// Whether the cluster can do without a directory now, and its node can erase it.
    fn may_erase(&self, left: &Leftover) -> bool {
        let Some(report) = self.settled else { return false };
        let is_needless = match left.is_backups {
            true => self.has_replaced_backups(left.since, report),
            false => !self.after.values().any(|pv| pv.node == left.node && pv.path == left.path),
        };
        is_needless && self.now >= left.due && self.host(left) == NodeState::Ready
    }

    /// Whether the schedule would have deleted the backups from before `since` by now, and works. An idle replica writes one a day.
    fn has_replaced_backups(&self, since: i64, report: &Report) -> bool {
        let backup = self.cluster.spec.metadata.as_ref().and_then(|metadata| metadata.backup.as_ref());
        backup.filter(|backup| backup.host_path.is_some() || backup.claim_name.is_some()).is_some_and(
            |backup| {
                let minutes = backup.interval_minutes.unwrap_or(i64::from(SCHEDULED_MINUTES));
                let kept = backup.keep.unwrap_or(i64::from(SCHEDULED_KEPT)) * minutes * 60;
                self.now >= since + kept.max(24 * HOUR) + 2 * HOUR
                    && report.problems.iter().all(|problem| problem.code != Code::BackupAtRisk)
            },
        )
    }

    fn erasure<'b>(&self, left: &'b Leftover, attempt: Attempt) -> Erasure<'b> {
        match left.is_backups {
            // The old pod may have written another before it stopped. The directory may also be shared with its successor.
            true => Erasure::Backups {
                dir: &left.path,
                made_before: left.since + HOUR,
                max_entry: attempt.applied,
            },
            false => Erasure::Replica {
                dir: &left.path,
                with_certificate: self.after.values().all(|pv| pv.node != left.node),
            },
        }
    }
}

impl Record {
    /// The record after a reconcile. `is_erased` says that the running attempt has succeeded.
    fn next(&self, seen: &Seen<'_>, is_erased: bool) -> Record {
        let is_valid = self.volumes.iter().all(|name| seen.before.values().any(|pv| pv.volume == *name));
        let Record { mut left, mut attempt, .. } = if is_valid { self.clone() } else { Record::default() };
        if let Some(Attempt { until, .. }) = attempt.filter(|_| !left.is_empty()) {
            if is_erased {
                left.remove(0);
            } else if seen.now >= until {
                left[0].due = seen.now + HOUR;
            }
            attempt = attempt.filter(|_| !is_erased && seen.now < until && seen.may_erase(&left[0]));
        }
        for new in seen.vacated() {
            // Backups gather in the same directory again, but a replica's own has a unique name.
            if new.is_backups || !left.iter().any(|old| old.node == new.node && old.path == new.path) {
                left.push(new);
            }
        }
        if attempt.is_none() {
            left.retain(|one| seen.host(one) != NodeState::Deleted || seen.now < one.since + FORGOTTEN);
            if let Some(next) = left.iter().position(|one| seen.may_erase(one)) {
                left.swap(0, next);
                let metadata = seen.settled.and_then(|report| report.metadata.as_ref());
                // A DaemonSet is never used twice, or its result would count for another directory.
                let until = (seen.now + ATTEMPT).max(self.attempt.map_or(0, |last| last.until + 1));
                attempt = Some(Attempt { until, applied: metadata.map_or(0, |metadata| metadata.applied) });
            }
        }
        if left.is_empty() {
            return Record::default();
        }
        let volumes = seen.after.values().filter(|pv| !pv.is_volume_deleted).map(|pv| pv.volume.clone());
        Record { volumes: volumes.collect(), left, attempt }
    }
}

/// Records what replicas have just left, and advances the erasure. Returns whether an attempt is running.
pub async fn follow(seen: &Seen<'_>, operator: &Operator) -> Result<bool, ApiError> {
    let (cluster, name) = (seen.cluster, build::name(seen.cluster, RECORD));
    let (maps, daemons) = (operator.api::<ConfigMap>(), operator.api::<DaemonSet>());
    // The operator may list ConfigMaps, but not get them.
    let found = maps.list(&ListParams::default().fields(&format!("metadata.name={name}"))).await;
    let found = found.map_err(|why| ApiError::new::<ConfigMap>("list", &name, why))?;
    let parse = |map: &ConfigMap| serde_json::from_str::<Record>(map.data.as_ref()?.get(RECORD)?).ok();
    let last = found.items.first().and_then(parse).unwrap_or_default();
    let eraser = |attempt: Attempt| build::name(cluster, &format!("erase-{}", attempt.until));
    let running = match last.attempt {
        Some(attempt) => get(&daemons, &eraser(attempt)).await?,
        None => None,
    };
    let status = running.as_ref().and_then(|set| set.status.as_ref());
    let is_erased =
        status.is_some_and(|status| status.number_ready >= status.desired_number_scheduled.max(1));
    let next = last.next(seen, is_erased);
    if let (Some(attempt), Some(Leftover { node, path, .. })) = (last.attempt, last.left.first())
        && next.attempt != last.attempt
    {
        delete(&daemons, &eraser(attempt)).await?;
        if is_erased {
            tracing::info!(%node, %path, "erased what a metadata replica had left");
        } else if seen.now >= attempt.until {
            let message = format!(
                "cannot erase {path} on {node}, which a metadata replica has left; delete it by hand, or read the \
                 log of the next attempt in an hour"
            );
            events::warn(&operator.client, cluster.object_ref(&()), "EraseFailed", message).await;
        }
    }
    if next != last && next.left.is_empty() {
        delete(&maps, &name).await?;
    } else if next != last {
        let data = string_map([(RECORD, &serde_json::json!(next).to_string())]);
        let metadata = build::object_meta(cluster, name, RECORD);
        apply_owned(operator, cluster, ConfigMap { metadata, data: Some(data), ..ConfigMap::default() })
            .await?;
    }
    if let (Some(attempt), Some(left)) = (next.attempt, next.left.first())
        && running.is_none_or(|set| set.name_any() != eraser(attempt))
    {
        let what = seen.erasure(left, attempt);
        let mut set = build::eraser(cluster, seen.id, &left.node, what, attempt.until, &operator.settings);
        set.metadata.name = Some(eraser(attempt));
        apply_owned(operator, cluster, set).await?;
    }
    Ok(next.attempt.is_some())
}

#[cfg(test)]
#[path = "leftovers_tests.rs"]
mod tests;
