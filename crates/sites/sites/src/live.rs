//! What the leader keeps in memory only: the active replicator, its last report, and the requests that wait for it.

use std::collections::BTreeMap;
use std::time::Duration;

use status::replication::{Requests, Verification};

use crate::protocol::{CheckIn, Record, Task};

/// After this long without a check-in, another replicator takes over.
const SILENT: Duration = Duration::from_secs(10);

/// Times are those of a monotonic clock.
#[derive(Default)]
pub(crate) struct Live {
    active: Option<Active>,
    /// By [`Record::id`].
    pub(crate) requests: BTreeMap<u64, Requested>,
}

pub(crate) struct Active {
    pub(crate) node: String,
    pub(crate) report: CheckIn,
    heard: Duration,
}

/// The requests about one replication.
#[derive(Clone, Default)]
pub(crate) struct Requested {
    pub(crate) syncs: Requests,
    pub(crate) verifications: Requests,
    pub(crate) verification: Option<Verification>,
}

impl Live {
    pub(crate) fn active(&self, now: Duration) -> Option<&Active> {
        self.active.as_ref().filter(|active| now < active.heard + SILENT)
    }

    /// Accepts a report, or returns the node of another replicator that is active.
    pub(crate) fn check_in(&mut self, node: &str, report: CheckIn, now: Duration) -> Result<(), String> {
        if let Some(other) = self.active(now).filter(|active| active.node != node) {
            return Err(other.node.clone());
        }
        for (id, requested) in &mut self.requests {
            let Some(progress) = report.progress.get(id) else { continue };
            finish(&mut requested.syncs, progress.synced);
            if finish(&mut requested.verifications, progress.verified) {
                requested.verification.clone_from(&progress.verification);
            }
        }
        self.active = Some(Active { node: node.to_owned(), report, heard: now });
        Ok(())
    }

    pub(crate) fn task(&self, record: Record) -> Task {
        let open = |of: Requests| (of.finished < of.requested).then_some(of.requested);
        let requested = self.requests.get(&record.id).cloned().unwrap_or_default();
        Task { record, sync: open(requested.syncs), verify: open(requested.verifications) }
    }
}

/// A number above the last request comes from an earlier leader, and proves nothing.
fn finish(requests: &mut Requests, number: u64) -> bool {
    let is_new = (requests.finished + 1..=requests.requested).contains(&number);
    if is_new {
        requests.finished = number;
    }
    is_new
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Live, SILENT};
    use crate::protocol::{CheckIn, Progress, Record};

    #[test]
    fn a_second_replicator_waits_until_the_first_is_silent() {
        let mut live = Live::default();
        let mut check_in = |node, now| live.check_in(node, CheckIn::default(), now);
        assert_eq!(check_in("a", Duration::ZERO), Ok(()));
        assert_eq!(check_in("b", SILENT / 2), Err("a".into()));
        assert_eq!(check_in("b", SILENT), Ok(()));
        assert_eq!(check_in("a", SILENT), Err("b".into()));
    }

    #[test]
    fn a_request_is_open_until_its_own_number_is_reported_and_a_restart_does_not_reopen_it() {
        let mut live = Live::default();
        live.requests.entry(0).or_default().syncs.requested = 7;
        for (synced, open) in [(9, Some(7)), (6, Some(7)), (7, None), (0, None)] {
            let progress = [(0, Progress { synced, ..Progress::default() })].into();
            live.check_in("a", CheckIn { progress, ..CheckIn::default() }, Duration::ZERO).unwrap();
            assert_eq!(live.task(Record::default()).sync, open, "after {synced}");
        }
    }
}
