//! The lease server's part of the status document and of the session list.

use std::collections::BTreeMap;
use std::sync::Arc;

use lease_server::{LateHolder, Lateness, LeaseServer, Outcome, VolumeLeases};
use meta_client::MetaService;
use namespace::{Answer, Query, WHOLE_VOLUME};
use serde::{Deserialize, Serialize};
use status::{
    ContendedReport, LateCause, LateHolderReport, LateOutcome, LeaseReport, SessionReport, StalledReport,
};
use types::{Ino, VolumeId};

use super::Backend;
use crate::partitions::Access;

/// The most contended files that are listed for a volume.
const CONTENDED_MAX: usize = 10;

/// What the session list shows of a volume's leases.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HeldLeases {
    /// The numbers of read and write leases, by session.
    sessions: BTreeMap<u64, (u64, u64)>,
    /// The most contended inodes, with their recalls.
    contended: Vec<(u64, u32)>,
}

/// The leases of one partition.
#[derive(Default)]
pub(crate) struct PartitionLeases {
    pub(crate) report: LeaseReport,
    /// The sessions that were fenced because of a lease.
    pub(crate) fenced: u64,
    /// The leases of its shared mounts, by volume.
    pub(crate) held: BTreeMap<u32, HeldLeases>,
}

fn held_leases(volumes: Vec<(VolumeId, VolumeLeases)>) -> BTreeMap<u32, HeldLeases> {
    let shared = volumes.into_iter().filter(|(_, leases)| !leases.sessions.is_empty());
    let held = shared.map(|(volume, leases)| {
        let sessions = leases.sessions.iter().map(|one| (one.session.0, (one.read, one.write)));
        let contended = leases.contended.iter().take(CONTENDED_MAX).map(|one| (one.ino.0, one.recalls));
        (volume.0, HeldLeases { sessions: sessions.collect(), contended: contended.collect() })
    });
    held.collect()
}

/// Walks the lease tables once. Late holders have the numbers of their volumes and nodes instead of names, which only partition 0
/// knows.
pub(crate) fn lease_report(server: &LeaseServer) -> PartitionLeases {
    let (stats, volumes) = server.stats_and_leases();
    let report = LeaseReport {
        read: stats.read_leases,
        write: stats.write_leases,
        read_grants: stats.read_grants,
        write_grants: stats.write_grants,
        recalls: stats.recalls,
        waits: stats.waits,
        wait_microseconds: stats.waited.as_micros() as u64,
        reads: stats.reads,
        scope_writes: stats.scope_writes,
        late: stats.late,
        late_holders: server.late_holders().into_iter().map(late_report).collect(),
        expired: stats.expired,
        blocked_files: stats.blocked_files,
    };
    PartitionLeases { report, fenced: stats.fenced, held: held_leases(volumes) }
}

fn late_report(LateHolder { volume, node, late, stalled, ended }: LateHolder) -> LateHolderReport {
    LateHolderReport {
        session: late.session.0.to_string(),
        volume: volume.0.to_string(),
        node: format!("{node:016x}"),
        ino: late.ino.0,
        path: None,
        seconds: late.waited.as_secs(),
        cause: match late.cause {
            Lateness::Silent => LateCause::Silent,
            Lateness::Stuck => LateCause::Stuck,
            Lateness::Flushing => LateCause::Flushing,
        },
        stalled_files: late.stalled_files as u64,
        // Files that were stored in the end are of no interest.
        stalled: match ended {
            Some((Outcome::Returned | Outcome::Expired, _)) => Vec::new(),
            _ => stalled.iter().map(|ino| StalledReport { ino: ino.0, path: None }).collect(),
        },
        outcome: ended.map(|(outcome, _)| match outcome {
            Outcome::Returned => LateOutcome::Returned,
            Outcome::Expired => LateOutcome::Expired,
            Outcome::Closed => LateOutcome::Closed,
            Outcome::Fenced => LateOutcome::Fenced,
        }),
        ended_seconds_ago: ended.map(|(_, ago)| ago.as_secs()),
    }
}

impl Backend {
    /// Puts the lease server in front of `service`. All mounts must use the result. Scheduled snapshots begin, since they need it too.
    pub fn lease_to_mounts(&self, service: Arc<dyn MetaService>) -> Arc<dyn MetaService> {
        let start = || {
            let budget = self.driver.scans();
            let background = self.route(Arc::clone(&service), Access::Background);
            self.meter.start(background, Arc::clone(budget), self.snapshots.measurements());
            let (server, driver) = (LeaseServer::start(service), Arc::clone(&self.driver));
            let main = Arc::downgrade(&self.service);
            server.pause_intents_while(move || main.upgrade().is_some_and(|main| main.loads().is_paused(0)));
            let space = move || volumes::DiskSpace::of(&driver);
            let meter = Arc::downgrade(&self.meter);
            self.driver.set_meter(move |volume| Some(meter.upgrade()?.of(volume)?.stored_bytes));
            self.snapshots.start(self.route(server.clone(), Access::Background), Arc::clone(budget), space);
            server
        };
        self.leases.get_or_init(start).clone()
    }

    /// Gives the names of nodes to the lease server, for its log and its reports.
    pub(crate) fn name_nodes(&self, name_of: impl Fn(u64) -> Option<String> + Send + Sync + 'static) {
        if let Some(server) = self.leases.get() {
            server.name_nodes(name_of);
        }
    }

    /// The name of a node by those names, or else its number.
    pub(crate) fn node_name(&self, node: u64) -> Option<String> {
        Some(self.leases.get()?.node_name(node))
    }

    /// [`lease_report`] of partition 0, with the late holders of all partitions by name.
    pub(super) fn lease_report(&self) -> PartitionLeases {
        let Some(server) = self.leases.get() else { return PartitionLeases::default() };
        let PartitionLeases { mut report, fenced, held } = lease_report(server);
        report.late_holders.extend(self.partitions.iter().flat_map(|partitions| partitions.late_holders()));
        if !report.late_holders.is_empty() {
            let volumes = self.service.volumes_for_labels();
            let names: BTreeMap<String, &[u8]> =
                volumes.iter().map(|volume| (volume.id.0.to_string(), &volume.name[..])).collect();
            for holder in &mut report.late_holders {
                if let Some(name) = names.get(&holder.volume) {
                    holder.volume = String::from_utf8_lossy(name).into_owned();
                }
                if let Ok(node) = u64::from_str_radix(&holder.node, 16) {
                    holder.node = server.node_name(node);
                }
                holder.session = format!("{}/{}", holder.volume, holder.session);
            }
        }
        PartitionLeases { report, fenced, held }
    }

    /// Adds to each session its leases, and the contended files and late holders of its volume.
    pub async fn with_leases(&self, mut sessions: Vec<SessionReport>) -> Vec<SessionReport> {
        if self.leases.get().is_none() {
            return sessions;
        }
        let PartitionLeases { report: LeaseReport { late_holders, .. }, held: mut by_volume, .. } =
            self.lease_report();
        by_volume.extend(self.partitions.iter().flat_map(|partitions| partitions.held_leases()));
        let volumes = self.service.volumes_for_labels();
        for of_volume in sessions.chunk_by_mut(|a, b| a.volume == b.volume) {
            let Ok(at) =
                volumes.binary_search_by(|volume| volume.name[..].cmp(of_volume[0].volume.as_bytes()))
            else {
                continue;
            };
            let leases = by_volume.remove(&volumes[at].id.0).unwrap_or_default();
            let mut contended = Vec::new();
            for (ino, recalls) in leases.contended {
                let path = self.path_of(volumes[at].id, Ino(ino)).await;
                contended.push(ContendedReport { ino, path, recalls: recalls.into() });
            }
            let mut late: Vec<_> =
                late_holders.iter().filter(|holder| holder.volume == of_volume[0].volume).cloned().collect();
            for holder in late.iter_mut().filter(|holder| holder.ino != WHOLE_VOLUME.0) {
                holder.path = self.path_of(volumes[at].id, Ino(holder.ino)).await;
            }
            for file in late.iter_mut().flat_map(|holder| &mut holder.stalled) {
                file.path = self.path_of(volumes[at].id, Ino(file.ino)).await;
            }
            for report in of_volume {
                report.late.clone_from(&late);
                let held = leases
                    .sessions
                    .iter()
                    .find(|(session, _)| report.id == format!("{}/{session}", report.volume));
                (report.read_leases, report.write_leases) = held.map_or((0, 0), |(_, counts)| *counts);
                report.contended.clone_from(&contended);
            }
        }
        sessions
    }

    async fn path_of(&self, volume: VolumeId, ino: Ino) -> Option<String> {
        match self.inspected().read(Query::Path { volume, ino }).await {
            Ok(Answer::Bytes(path)) => Some(String::from_utf8_lossy(&path).into_owned()),
            _ => None,
        }
    }
}
