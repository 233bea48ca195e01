//! Names the sessions that keep others waiting, in the log and in reports, while they do and for a while afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use leases::{Late, Lateness};
use namespace::WHOLE_VOLUME;
use parking_lot::MutexGuard;
use types::{Ino, SessionId, VolumeId};

use crate::volume::Volume;

/// How long a session is still reported after its wait has ended.
const REMEMBERED: Duration = Duration::from_secs(600);

/// The most ended waits that are remembered for one volume.
const ENDED_MAX: usize = 16;

/// The most stalled files that are named for one session.
const NAMED_MAX: usize = 50;

/// How a wait for a session ended. If several apply, the last one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outcome {
    /// The session returned the lease.
    Returned,
    /// The session's read leases expired.
    Expired,
    /// The session was unmounted or evicted.
    Closed,
    /// The session was fenced.
    Fenced,
}

/// A session that keeps others waiting, or did so lately.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LateHolder {
    /// Its volume.
    pub volume: VolumeId,
    /// Its node.
    pub node: u64,
    /// The session, the inode, the duration and the cause.
    pub late: Late,
    /// The first of its stalled files.
    pub stalled: Vec<Ino>,
    /// How the wait ended and how long ago; `None` while it lasts.
    pub ended: Option<(Outcome, Duration)>,
}

/// The late sessions of one volume.
#[derive(Default)]
pub(crate) struct LateHolders {
    /// The node of each session in the table. Its row is gone once it is fenced.
    nodes: BTreeMap<SessionId, u64>,
    current: BTreeMap<SessionId, Wait>,
    /// Finished waits with their end times, oldest first, and at most one for each session.
    ended: VecDeque<(Wait, Duration)>,
}

#[derive(Clone)]
struct Wait {
    node: u64,
    late: Late,
    /// The outcome if it ended now.
    outcome: Outcome,
    stalled: Vec<Ino>,
}

impl LateHolders {
    pub(crate) fn note_node(&mut self, session: SessionId, node: u64) {
        self.nodes.insert(session, node);
    }

    pub(crate) fn node_of(&self, session: SessionId) -> u64 {
        self.nodes.get(&session).copied().unwrap_or_default()
    }

    /// Notes that a session loses leases. One that has long been silent does so without a wait.
    pub(crate) fn note_loss(&mut self, session: SessionId, outcome: Outcome) {
        let late = Late {
            session,
            ino: WHOLE_VOLUME,
            waited: Duration::ZERO,
            cause: Lateness::Silent,
            stalled_files: 0,
        };
        let node = self.node_of(session);
        let wait = self.current.entry(session).or_insert(Wait { node, late, outcome, stalled: Vec::new() });
        wait.outcome = wait.outcome.max(outcome);
    }

    pub(crate) fn note_closed(&mut self, session: SessionId) {
        self.nodes.remove(&session);
        self.current.entry(session).and_modify(|wait| wait.outcome = wait.outcome.max(Outcome::Closed));
    }

    /// Takes the sessions that are late now, with their stalled files. Returns the waits that have begun, and those that have ended.
    fn update(&mut self, late: &[(Late, Vec<Ino>)], now: Duration) -> (Vec<Wait>, Vec<Wait>) {
        let mut begun = Vec::new();
        for (late, stalled) in late.iter().cloned() {
            let new = Wait {
                node: self.node_of(late.session),
                late,
                outcome: Outcome::Returned,
                stalled: Vec::new(),
            };
            let wait = self.current.entry(late.session).or_insert_with(|| {
                begun.push(new.clone());
                new
            });
            (wait.late, wait.stalled) = (late, stalled);
        }
        let is_over =
            |session: &SessionId, _: &mut Wait| late.iter().all(|(late, _)| late.session != *session);
        let ended: Vec<Wait> = self.current.extract_if(.., is_over).map(|(_, wait)| wait).collect();
        let is_replaced = |old: &Wait| ended.iter().any(|wait| wait.late.session == old.late.session);
        self.ended.retain(|(old, at)| now < *at + REMEMBERED && !is_replaced(old));
        // A reader that had long been silent has delayed nobody.
        let is_notable = |wait: &&Wait| wait.outcome == Outcome::Fenced || !wait.late.waited.is_zero();
        self.ended.extend(ended.iter().filter(is_notable).map(|wait| (wait.clone(), now)));
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
        (begun, ended)
    }
}

impl Volume {
    pub(crate) fn late(&self) -> MutexGuard<'_, LateHolders> {
        self.late.lock()
    }

    /// The name of a session's node, for the log.
    pub(crate) fn node_name(&self, session: SessionId) -> String {
        let node = self.late().node_of(session);
        self.common.node_name(node)
    }

    /// Logs the waits that have begun or ended since the last call.
    pub(crate) fn watch_late(self: &Arc<Self>) {
        let (late, now) = self.with(|table, now| {
            let of_inode = |late: Late| Late { ino: namespace::leased_inode(late.ino), ..late };
            let with_files =
                |late: Late| (of_inode(late), table.stalled_files(late.session).take(NAMED_MAX).collect());
            (table.late(now).into_iter().map(with_files).collect::<Vec<_>>(), now)
        });
        let (begun, ended) = self.late().update(&late, now);
        self.common.counters.late.add(begun.len() as u64);
        for Wait { node, late: Late { session, ino, cause, stalled_files, .. }, .. } in begun {
            let (volume, node, inode) = (self.id, self.common.node_name(node), ino.0);
            let cause = match cause {
                Lateness::Silent => "it does not respond",
                Lateness::Stuck => "it responds but stores no data; check that its node reaches the agents",
                Lateness::Flushing => "it is still storing its buffered writes",
            };
            tracing::warn!(%volume, %session, %node, inode, stalled_files, "a mount is blocking files for other mounts: {cause}");
        }
        for Wait { node, late: Late { session, waited, .. }, outcome, .. } in ended {
            let (volume, node) = (self.id, self.common.node_name(node));
            match outcome {
                Outcome::Returned => {
                    tracing::info!(%volume, %session, %node, ?waited, "a late mount no longer blocks files")
                }
                Outcome::Expired => {
                    tracing::warn!(%volume, %session, %node, ?waited, "the read leases of a late mount have run out")
                }
                Outcome::Closed | Outcome::Fenced => {}
            }
        }
    }

    /// The sessions that are late, and then those that were, the latest first.
    pub(crate) fn late_holders(&self) -> Vec<LateHolder> {
        let (now, holders) = (self.common.now(), self.late());
        let holder = |wait: &Wait, ended| LateHolder {
            volume: self.id,
            node: wait.node,
            late: wait.late,
            stalled: wait.stalled.clone(),
            ended,
        };
        let ended = holders.ended.iter().rev();
        let ended = ended.map(|(wait, at)| holder(wait, Some((wait.outcome, now.saturating_sub(*at)))));
        holders.current.values().map(|wait| holder(wait, None)).chain(ended).collect()
    }
}
