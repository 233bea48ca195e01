//! Builds the overview from the status document, the placement groups, the volumes and the reports of all processes.

mod claims;
mod nodes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use anyhow::bail;
use daemon::api::Claims;
use extents::{Group, Slot};
use namespace::{Answer, Query, SlotState};
use status::admin::AdminAnswer;
use status::members::Member;
use status::overview::{Claim, Health, Overview, Platform, Totals};
use status::partitions::{PartitionReport, PartitionState};
use status::problem::{Code, Problem};
use status::servers::ServerReport;
use status::volume::VolumeRequest;
use status::{DiskState, ReplicaState, Report, UpState};
use types::{Redundancy, VolumeId};
use uuid::Uuid;

use crate::backend::safety::Demand;
use crate::backend::{Admin, Backend};

/// The complete copies or shards of a placement group.
struct Copies {
    redundancy: Redundancy,
    /// The working disks that hold one.
    disks: Vec<Uuid>,
    /// Whether it holds the data of strict volumes, which no drain moves.
    is_pinned: bool,
    /// Whether it takes no new data.
    is_closed: bool,
    /// Whether its disks have reported that it has no data.
    is_empty: bool,
}

impl Copies {
    fn of(group: &Group, is_empty: bool) -> Copies {
        let is_held = |slot: &&Slot| {
            slot.state == SlotState::In && slot.store.as_ref().is_some_and(|store| !store.has_failed())
        };
        let disks = group.slots.iter().filter(is_held).map(|slot| Uuid::from_bytes(slot.disk.0)).collect();
        Copies {
            redundancy: group.redundancy(),
            disks,
            is_pinned: group.place.is_pinned,
            is_closed: group.is_closed(),
            is_empty,
        }
    }
}

/// The inputs of an overview. It does not borrow the [`Backend`], so listing many volumes does not delay a change of leader.
pub struct Survey {
    admin: Admin,
    report: Report,
    members: Vec<Member>,
    /// The groups whose state matters to files.
    groups: Vec<Copies>,
}

impl Survey {
    /// The name of the only node of a standalone `holdfast up`.
    pub const THIS_MACHINE: &'static str = "this machine";

    /// Notes the state of the placement groups. `report` is the status of this process.
    pub fn new(backend: &Backend, admin: Admin, report: Report, members: Vec<Member>) -> Survey {
        let jobs = report.placement.as_ref().map_or(&[][..], |placement| &placement.jobs);
        let groups = Demand::of(backend, jobs).relevant(&backend.driver.for_writers(), &report.disks);
        let empty = backend.driver.empty_groups();
        let groups = groups.iter().map(|group| Copies::of(group, empty.contains(&group.id))).collect();
        Survey { admin, report, members, groups }
    }

    /// The overview. Without claims, its totals have only what the history needs.
    #[border::boxed]
    pub async fn overview(self, platform: Platform, claims: Claims) -> anyhow::Result<Overview> {
        let claims = match claims {
            Claims::None => Vec::new(),
            Claims::Of(name) => self.claims(VolumeRequest::Find { name }).await?,
            Claims::All => self.claims(VolumeRequest::List).await?,
        };
        let Survey { admin, report, members, groups } = self;
        let working =
            || report.disks.iter().filter(|disk| matches!(disk.state, DiskState::Ok | DiskState::Filling));
        let reports = members.iter().filter(|member| !member.silent).flat_map(|member| &member.stats);
        let kept = report.metadata.as_ref().map(|metadata| &metadata.snapshots);
        let mut used_bytes = 0;
        admin
            .service
            .each_volume(|one| used_bytes += if one.is_deleted() { 0 } else { one.used })?
            .accept_gaps();
        let totals = Totals {
            claims: claims.len() as u64,
            unhealthy_claims: claims.iter().filter(|claim| claim.health != Health::Healthy).count() as u64,
            requested_bytes: claims.iter().map(|claim| claim.requested_bytes).fold(0, u64::saturating_add),
            used_bytes,
            stored_bytes: admin.meter.total().map_or(0, |size| size.stored_bytes),
            reclaimable_bytes: kept.map_or(0, |kept| kept.held_bytes + kept.trashed_bytes),
            capacity_bytes: working().map(|disk| disk.data_bytes).sum(),
            free_bytes: working().map(|disk| disk.free_bytes).sum(),
            traffic: reports.flat_map(|stats| &stats.mounts).map(|mount| mount.traffic).sum(),
        };
        Ok(Overview {
            health: health(&report),
            nodes: nodes::all(&report, &members, &groups, &claims),
            report: Some(report),
            totals,
            claims,
            ..Overview::empty(admin_api::now(), platform)
        })
    }

    async fn claims(&self, request: VolumeRequest) -> anyhow::Result<Vec<Claim>> {
        let listed = match self.admin.volume("", request).await {
            AdminAnswer::Volumes { volumes } => volumes,
            AdminAnswer::Refused { why, .. } => bail!(why),
            _ => bail!("cannot list the volumes: unexpected answer"),
        };
        let mut rows: BTreeMap<_, _> = listed.iter().map(|details| (details.id, None)).collect();
        let known = self.admin.service.each_volume(|row| {
            if let Some(wanted) = rows.get_mut(&row.id.0) {
                *wanted = Some(row.clone());
            }
        })?;
        // Missing rows are asked for below.
        known.accept_gaps();
        let (service, default) =
            (self.admin.service().await, Redundancy::copies(self.admin.driver.default_copies()));
        let (facts, mut claims) = (claims::Facts::new(&self.report, &self.members, &self.groups), Vec::new());
        for mut details in listed {
            let row = match rows.remove(&details.id).flatten() {
                Some(row) => row,
                None => match service.read(Query::Volume { volume: VolumeId(details.id) }).await? {
                    Answer::Volume(row) => row,
                    _ => continue,
                },
            };
            let keys = self.admin.service.wrapped_keys(&row).await;
            details.unread |= keys.is_err();
            let schemes = row.options.redundancies().map(|redundancy| redundancy.unwrap_or(default));
            let schemes: Vec<Redundancy> = schemes.flat_map(|scheme| [scheme, scheme.as_copies()]).collect();
            claims.push(facts.claim(details, self.admin.policy_of(&row, keys.unwrap_or_default()), &schemes));
        }
        Ok(claims)
    }
}

fn health(report: &Report) -> Health {
    let mut replicas = report.metadata.iter().flat_map(|metadata| &metadata.replicas);
    let partitions = || partitions(report).iter();
    let lacks_a_server =
        |problem: &Problem| matches!(problem.code, Code::ReplicaAway | Code::MetadataDiskHung);
    match report.state {
        UpState::Ready if partitions().any(is_down) => Health::Failed,
        UpState::Ready
            if partitions().any(|one| one.state == PartitionState::Serving && one.problem.is_some()) =>
        {
            Health::Degraded
        }
        UpState::Ready if report.data.readability.as_ref().is_some_and(|all| all.fault().is_some()) => {
            Health::Degraded
        }
        UpState::Ready if report.data.at_risk || replicas.any(|one| one.state == ReplicaState::Away) => {
            Health::Degraded
        }
        UpState::Ready if report.problems.iter().any(lacks_a_server) => Health::Degraded,
        UpState::Ready => Health::Healthy,
        UpState::Failed | UpState::ReadOnly | UpState::Waiting => Health::Failed,
        UpState::Starting | UpState::Unknown => Health::Unknown,
    }
}

/// The metadata partitions; none if there is only one.
fn partitions(report: &Report) -> &[PartitionReport] {
    report
        .metadata
        .as_ref()
        .and_then(|metadata| metadata.partitions.as_ref())
        .map_or(&[], |all| &all.partitions)
}

/// The metadata servers; none if there is only one set.
fn servers(report: &Report) -> impl Iterator<Item = &ServerReport> {
    let all = report.metadata.iter().flat_map(|metadata| &metadata.partitions).flat_map(|all| &all.servers);
    all.flat_map(|all| &all.sets).flat_map(|set| &set.servers)
}

/// Whether a partition is known to have no leader. A new main leader reports no problem until it has looked for one.
fn is_down(partition: &PartitionReport) -> bool {
    partition.state == PartitionState::Unavailable && partition.problem.is_some()
}

/// The worst of some problems, with the reasons of all.
fn verdict(problems: Vec<(Health, Problem)>) -> (Health, Vec<Problem>) {
    let mut worst_first = [Health::Failed, Health::Degraded, Health::Unknown].into_iter();
    let health = worst_first.find(|health| problems.iter().any(|(one, _)| one == health));
    (health.unwrap_or(Health::Healthy), problems.into_iter().map(|(_, problem)| problem).collect())
}
