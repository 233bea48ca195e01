//! The status of sites and replications. Roles and lags come from the metadata, so they are right even without a replicator.

use std::time::Duration;

use one_way::{Error, Role, SkippedFiles};
use status::replication::{
    LinkReport, ReplicationReport, ReplicationRole, ReplicationState, SiteIdentity, SiteReport, SitesReport,
};
use tokio::time::{Instant, timeout_at};
use two_way::Side;
use types::Nanos;

use crate::live::Requested;
use crate::protocol::{Progress, Record};
use crate::{Registry, unavailable};

const NO_REPLICATOR: &str = "no replicator is running at this site; start `holdfast replicator`";

/// A leader that has lost its quorum must still report its status.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// The part of a replication's state that is in the metadata.
struct Stored {
    role: ReplicationRole,
    epoch: u64,
    state: ReplicationState,
    point: Option<Nanos>,
    lag_seconds: Option<u64>,
    conflicts: u64,
    /// The files that have arrived one way without some of their data.
    incomplete: SkippedFiles,
}

impl Stored {
    const UNKNOWN: Stored = Stored {
        role: ReplicationRole::Unknown,
        epoch: 0,
        state: ReplicationState::Unknown,
        point: None,
        lag_seconds: None,
        conflicts: 0,
        incomplete: SkippedFiles { count: 0, named: Vec::new() },
    };
}

impl Registry {
    /// This cluster, the other sites and all replications.
    #[border::boxed]
    pub async fn report(&self) -> SitesReport {
        let active =
            self.live().active(self.clock.elapsed()).map(|one| (one.node.clone(), one.report.clone()));
        let (replicator, live) = active.unzip();
        let mut live = live.unwrap_or_default();
        let absent = || {
            Some(if replicator.is_some() { "the replicator is connecting" } else { NO_REPLICATOR }.to_owned())
        };
        let sites = self.sites().into_iter().map(|spec| {
            let link = live.links.remove(&spec.name);
            SiteReport {
                spec,
                link: link.unwrap_or_else(|| LinkReport { message: absent(), ..LinkReport::default() }),
            }
        });
        let (sites, mut replications, deadline) = (sites.collect(), Vec::new(), Instant::now() + READ_WITHIN);
        for record in self.records() {
            let progress = live.progress.remove(&record.id);
            let mut progress =
                progress.unwrap_or_else(|| Progress { problem: absent(), ..Progress::default() });
            // Before the rows, so that a finished request never comes with the recovery point from before it.
            let requested = self.live().requests.get(&record.id).cloned().unwrap_or_default();
            let stored = timeout_at(deadline, self.stored(&record)).await.map_err(unavailable).flatten();
            let stored = stored.unwrap_or_else(|error| {
                progress.problem = Some(format!("cannot read the state: {error}"));
                Stored::UNKNOWN
            });
            replications.push(combine(record, stored, progress, requested));
        }
        let local = SiteIdentity {
            cluster: self.who.name().cluster,
            address: live.address,
            ca_bundle: self.who.authorities(),
        };
        SitesReport { local, replicator, sites, replications }
    }

    async fn stored(&self, record: &Record) -> Result<Stored, Error> {
        let (service, now) = (self.service.as_ref(), self.clock.now());
        if record.two_way {
            let summary = two_way::control::state(service, &record.volumes()).await?;
            return Ok(Stored {
                role: if summary.side == Side::Arbiter {
                    ReplicationRole::Arbiter
                } else {
                    ReplicationRole::Member
                },
                epoch: 1,
                state: ReplicationState::Idle,
                point: summary.synced,
                lag_seconds: summary.synced.map(|at| now.unix_secs().saturating_sub(at.unix_secs())),
                conflicts: summary.open_conflicts,
                incomplete: SkippedFiles::default(),
            });
        }
        let row = one_way::control::state(service, &record.spec.name).await?;
        let (role, state) = match row.role {
            Role::Primary => (ReplicationRole::Primary, ReplicationState::Idle),
            Role::Demoting => (ReplicationRole::Primary, ReplicationState::Demoting),
            Role::Secondary if row.incoming.is_some() => {
                (ReplicationRole::Secondary, ReplicationState::Syncing)
            }
            Role::Secondary => (ReplicationRole::Secondary, ReplicationState::Idle),
            Role::Promoting => (ReplicationRole::Secondary, ReplicationState::Promoting),
        };
        let (point, lag_seconds) =
            (row.base.as_ref().map(|base| base.time), row.lag(now).map(|lag| lag.as_secs()));
        let incomplete = one_way::control::incomplete_files(service, &record.spec.name).await?;
        Ok(Stored { role, epoch: row.epoch, state, point, lag_seconds, conflicts: 0, incomplete })
    }
}

fn combine(
    Record { spec, .. }: Record,
    stored: Stored,
    mut progress: Progress,
    requested: Requested,
) -> ReplicationReport {
    let Requested { syncs, verifications, verification } = requested;
    // A site knows best what it lacks, even without a link or a replicator. One that lacks nothing shows what the replicator
    // reports: after a promotion, only the new primary has the incomplete files.
    if stored.incomplete.count > 0 {
        (progress.skipped_files, progress.skipped) = (stored.incomplete.count, stored.incomplete.describe());
    }
    // A resync may have ended the split brain that the replicator saw before the request.
    let is_outdated = progress.has_diverged && progress.attempted.max(syncs.finished) < syncs.requested;
    // A promotion may have ended that, too.
    let is_outdated = is_outdated || progress.has_no_primary && stored.role == ReplicationRole::Primary;
    let (state, message) = match (stored.state, progress.problem.filter(|_| !is_outdated)) {
        (ReplicationState::Promoting, _) => (stored.state, None),
        _ if spec.paused => (ReplicationState::Paused, Some("it is paused at this site".into())),
        (_, why @ Some(_)) if progress.has_diverged => (ReplicationState::SplitBrain, why),
        (ReplicationState::Demoting, why) => (stored.state, why),
        (_, why @ Some(_)) => (ReplicationState::Stalled, why),
        _ if progress.skipped_files > 0 => (ReplicationState::Degraded, progress.skipped.clone()),
        _ if progress.is_syncing => (ReplicationState::Syncing, None),
        (state, None) => (state, None),
    };
    ReplicationReport {
        role: stored.role,
        epoch: stored.epoch,
        state,
        message,
        last_sync: stored.point.map(Nanos::unix_secs),
        lag_seconds: stored.lag_seconds,
        rpo_met: state != ReplicationState::SplitBrain
            && progress.skipped_files == 0
            && stored.lag_seconds.is_some_and(|lag| lag <= spec.rpo_seconds),
        last_round_millis: progress.last_round_millis.filter(|_| stored.role != ReplicationRole::Secondary),
        transferred_bytes: progress.transferred_bytes,
        conflicts: stored.conflicts,
        skipped_files: progress.skipped_files,
        skipped: progress.skipped,
        warning: progress.warning,
        syncs,
        verifications,
        verification,
        spec,
    }
}

#[cfg(test)]
mod tests {
    use status::replication::{ReplicationRole, ReplicationState, Requests};

    use super::{Progress, Record, Requested, SkippedFiles, Stored, combine};

    #[test]
    fn a_skipped_file_misses_the_objective_and_is_named() {
        let progress = Progress { skipped_files: 1, skipped: Some("/a".into()), ..Progress::default() };
        let stored = Stored { state: ReplicationState::Idle, lag_seconds: Some(0), ..Stored::UNKNOWN };
        let report = combine(Record::default(), stored, progress, Requested::default());
        assert_eq!((report.state, report.rpo_met), (ReplicationState::Degraded, false));
        assert_eq!(report.message.as_deref(), Some("/a"));
    }

    #[test]
    fn a_complete_secondary_is_degraded_while_its_primary_has_incomplete_files() {
        let progress = Progress { skipped_files: 1, skipped: Some("/a".into()), ..Progress::default() };
        let (role, state) = (ReplicationRole::Secondary, ReplicationState::Idle);
        let stored = Stored { role, state, lag_seconds: Some(0), ..Stored::UNKNOWN };
        let report = combine(Record::default(), stored, progress, Requested::default());
        assert_eq!((report.state, report.rpo_met), (ReplicationState::Degraded, false));
    }

    #[test]
    fn a_site_names_its_incomplete_files_without_a_replicator() {
        for role in [ReplicationRole::Secondary, ReplicationRole::Primary] {
            let incomplete = SkippedFiles { count: 2, named: vec!["/a".into()] };
            let progress = Progress { problem: Some("no replicator".into()), ..Progress::default() };
            let stored = Stored { role, incomplete, ..Stored::UNKNOWN };
            let report = combine(Record::default(), stored, progress, Requested::default());
            assert_eq!((report.skipped_files, report.skipped.as_deref()), (2, Some("/a; and 1 more")));
        }
    }

    #[test]
    fn a_split_brain_is_hidden_only_until_an_open_request_was_tried() {
        let is_shown = |attempted, finished| {
            let progress = Progress {
                problem: Some("why".into()),
                has_diverged: true,
                attempted,
                ..Progress::default()
            };
            let requested = Requested { syncs: Requests { requested: 7, finished }, ..Requested::default() };
            combine(Record::default(), Stored::UNKNOWN, progress, requested).state
                == ReplicationState::SplitBrain
        };
        assert!(!is_shown(6, 6));
        assert!(is_shown(7, 6));
        assert!(is_shown(0, 7), "a restarted replicator knows no earlier request");
    }
}
