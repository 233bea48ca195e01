//! The partitions in the status document.

use meta_client::MetaService;
use status::partitions::{LeaderLoad, PartitionReport, PartitionState, PartitionsReport};
use status::{MetadataReport, ReplicaReport, ReplicaState};

use super::coordinator::Coordinator;
use super::exchange::Standing;
use super::link::{Link, Phase};
use super::table::Home;
use crate::backend::{HeldLeases, replicas};

impl Coordinator {
    /// All partitions that were requested.
    pub(crate) fn report(&self) -> PartitionsReport {
        let (division, mut partitions) = (self.routes.division(), self.groups());
        // A service that has stopped has none to report.
        let _ = self.around.service.each_volume(|volume| {
            if let Some(partition) = partitions.get_mut(usize::from(division.of(volume.id))) {
                partition.volumes += u64::from(!volume.is_deleted());
            }
        });
        let servers = self.servers_report();
        PartitionsReport { count: division.count, wanted: division.wanted, partitions, servers }
    }

    /// The same without their numbers of volumes.
    pub(super) fn groups(&self) -> Vec<PartitionReport> {
        let (division, main) = (self.routes.division(), replicas::all(&self.around.replica));
        let first = PartitionReport {
            number: 0,
            state: PartitionState::Serving,
            leader: main.iter().find(|one| one.state == ReplicaState::Leads).map(|one| one.address.clone()),
            volumes: 0,
            applied: self.around.replica.applied(),
            replicas: main.clone(),
            set: 0,
            target: None,
            voters: self.around.replica.voter_addresses(),
            problem: None,
            read_only: self.around.service.read_only(),
        };
        let table = self.table.lock().clone();
        let others = self.routes.wanted().iter().map(|link| {
            let home = table.home(link.number);
            // The servers that work, and so should have a working replica.
            let expected: Vec<String> = match home {
                Home { target: Some(_), .. } => Vec::new(),
                Home { set: 0, .. } => {
                    main.iter().filter(|one| works(one)).map(|one| one.address.clone()).collect()
                }
                Home { set, .. } => {
                    table.addresses(set).iter().filter(|at| self.servers.report(at).up).cloned().collect()
                }
            };
            let report = describe(link, link.number < division.count, &expected);
            PartitionReport { set: home.set, target: home.target, ..report }
        });
        let mut all: Vec<_> = std::iter::once(first).chain(others).collect();
        for partition in &mut all {
            if table.sets.is_empty() {
                partition.voters.clear();
                continue;
            }
            for replica in &mut partition.replicas {
                replica.node = self.servers.report(&replica.address).node;
            }
        }
        all
    }

    /// The mounts that keep others waiting in the other partitions.
    pub(crate) fn late_holders(&self) -> Vec<status::LateHolderReport> {
        let links = self.routes.in_use();
        links
            .iter()
            .filter_map(|link| standing(link))
            .flat_map(|standing| standing.leases.late_holders)
            .collect()
    }

    /// The leases in the other partitions, by volume.
    pub(crate) fn held_leases(&self) -> Vec<(u32, HeldLeases)> {
        let links = self.routes.in_use();
        links.iter().filter_map(|link| standing(link)).flat_map(|standing| standing.held).collect()
    }

    /// Adds the other partitions to the status of partition 0.
    pub(crate) fn complete(&self, mut report: MetadataReport) -> MetadataReport {
        if self.routes.wanted().is_empty() {
            return report;
        }
        let table = self.table.lock().clone();
        for link in self.routes.in_use() {
            let Some(standing) = standing(link) else { continue };
            report.leases.add(&standing.leases);
            report.fenced_sessions += standing.fenced;
            if !table.home(link.number).rests_on(0) {
                continue;
            }
            // The operator restarts a replica only while the others are up to date, which must hold in every partition of its set.
            for replica in &mut report.replicas {
                let lag = counterpart(replica, &standing.replicas).and_then(|other| other.behind);
                replica.behind = replica.behind.zip(lag).map(|(own, other)| own.max(other));
                // A voter of partition 0 may still be a learner here.
                let here = standing.replicas.iter().filter(|other| other.address == replica.address);
                let lags = here.filter_map(|other| other.lag).chain(replica.lag);
                let worst = lags.max_by_key(|lag| (lag.is_stuck(), lag.seconds));
                replica.lag = worst.filter(|_| replica.state != ReplicaState::Away || replica.lag.is_some());
            }
        }
        let load = |link: &Link| Some(LeaderLoad { partition: link.number, ..standing(link)?.load? });
        report.loads.extend(self.routes.in_use().iter().filter_map(|link| load(link)));
        MetadataReport { partitions: Some(self.report()), ..report }
    }
}

fn standing(link: &Link) -> Option<Standing> {
    let contact = link.contact.borrow();
    contact.standing.as_ref().filter(|_| contact.phase == Phase::Up).map(|(_, standing)| standing.clone())
}

pub(super) fn works(replica: &ReplicaReport) -> bool {
    matches!(replica.state, ReplicaState::Leads | ReplicaState::Follows)
}

/// The working replica of another partition in the process of `main`.
fn counterpart<'a>(main: &ReplicaReport, others: &'a [ReplicaReport]) -> Option<&'a ReplicaReport> {
    let at_address = || others.iter().filter(|other| other.address == main.address);
    let learns = |other: &&ReplicaReport| other.state == ReplicaState::Learns && main.state == other.state;
    at_address().find(|other| works(other)).or_else(|| at_address().find(learns))
}

fn describe(link: &Link, is_in_use: bool, expected: &[String]) -> PartitionReport {
    let (number, standing) = (link.number, standing(link));
    let (phase, problem) = (link.contact.borrow().phase, link.contact.borrow().problem.clone());
    let state = match (is_in_use, phase) {
        (false, _) => PartitionState::Starting,
        (true, Phase::Up) => PartitionState::Serving,
        (true, _) => PartitionState::Unavailable,
    };
    let problem = match (&standing, problem) {
        (_, Some(problem)) => Some(format!("metadata partition {number} cannot be used: {problem}")),
        (Some(standing), None) if is_in_use => {
            let has_one = |at: &String| standing.replicas.iter().any(|one| one.address == *at && works(one));
            expected.iter().filter(|at| !has_one(at)).cloned().reduce(|all, one| format!("{all} and {one}")).map(|at| {
                format!(
                    "metadata partition {number} has no working replica at {at}; if that lasts, see that replica's log"
                )
            })
        }
        (None, None) if phase == Phase::Down && is_in_use => Some(format!(
            "metadata partition {number} has no leader, so its volumes wait; see the logs of the metadata replicas"
        )),
        (None, None) if phase == Phase::Down => Some(format!(
            "metadata partition {number} is not set up yet; all metadata replicas must be running, with room for it; \
             if they are, lower the number again, delete meta/partitions/{number} on all of them, and retry"
        )),
        _ => None,
    };
    PartitionReport {
        number,
        state,
        leader: standing.as_ref().and_then(Standing::leader).map(str::to_owned),
        volumes: 0,
        applied: link.contact.borrow().standing.as_ref().map_or(0, |(_, last)| last.applied),
        voters: standing.as_ref().map(|standing| standing.voters.clone()).unwrap_or_default(),
        read_only: standing.as_ref().filter(|_| is_in_use).and_then(|standing| standing.read_only.clone()),
        replicas: standing.map(|standing| standing.replicas).unwrap_or_default(),
        set: 0,
        target: None,
        problem,
    }
}
