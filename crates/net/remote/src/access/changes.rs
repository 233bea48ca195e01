//! The leader's log of events that may have ended a claim. It is in memory: after a change of leader, agents check all claims.

use std::collections::{BTreeSet, VecDeque};

use parking_lot::{Mutex, MutexGuard};
use types::VolumeId;

use super::messages::Position;
use crate::messages::HereDone;

/// An agent that has missed more events than this checks all its claims.
const KEPT: usize = 4096;

/// The recent events after which agents must check their claims again.
pub struct AccessChanges(Mutex<Log>);

struct Log {
    /// The position after the newest event.
    end: Position,
    /// Oldest first. `None` concerns all claims.
    events: VecDeque<Option<VolumeId>>,
}

impl AccessChanges {
    /// Creates an empty log for the leader whose random run ID is `life`.
    pub(crate) fn new(life: u64) -> AccessChanges {
        AccessChanges(Mutex::new(Log { end: Position { life, number: 0 }, events: VecDeque::new() }))
    }

    /// Notes that claims on this volume, or with `None` any claims, may have ended. Call it after the change is visible to reads.
    pub fn note(&self, volume: Option<VolumeId>) {
        let mut log = self.log();
        log.end.number += 1;
        log.events.push_back(volume);
        if log.events.len() > KEPT {
            log.events.pop_front();
        }
    }

    /// What an agent at this position has missed.
    pub(crate) fn since(&self, known: Option<Position>) -> HereDone {
        let log = self.log();
        let missed = known
            .filter(|known| known.life == log.end.life)
            .and_then(|known| usize::try_from(log.end.number.checked_sub(known.number)?).ok())
            .filter(|missed| *missed <= log.events.len());
        let volumes: Option<BTreeSet<VolumeId>> =
            missed.and_then(|missed| log.events.iter().rev().take(missed).copied().collect());
        HereDone {
            position: Some(log.end),
            all: volumes.is_none(),
            volumes: volumes.into_iter().flatten().map(|volume| volume.0).collect(),
            ..HereDone::default()
        }
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use types::VolumeId;

    use super::{AccessChanges, KEPT, Position};

    #[test]
    fn an_agent_learns_what_it_has_missed_or_checks_everything() {
        let changes = AccessChanges::new(7);
        let since = |life, number| {
            let done = changes.since(Some(Position { life, number }));
            (!done.all).then_some(done.volumes)
        };
        assert!(changes.since(None).all);
        assert_eq!(since(7, 0), Some(vec![]));
        for volume in [None, Some(5), Some(3), Some(5)] {
            changes.note(volume.map(VolumeId));
        }
        assert_eq!(changes.since(None).position, Some(Position { life: 7, number: 4 }));
        assert_eq!([since(7, 4), since(7, 3), since(7, 1)], [Some(vec![]), Some(vec![5]), Some(vec![3, 5])]);
        assert_eq!([since(7, 0), since(7, 5), since(9, 4)], [None, None, None]);
        (0..KEPT).for_each(|_| changes.note(Some(VolumeId(1))));
        assert_eq!([since(7, 4), since(7, 3)], [Some(vec![1]), None]);
    }
}
