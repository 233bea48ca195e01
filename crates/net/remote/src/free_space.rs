//! What a client knows about the free space of remote disks, and about the clients that it shares them with.
//!
//! The figure in the cluster map is up to two seconds old, and a fast writer fills a nearly full disk in less. So the agent
//! returns its free space with each put, and the client uses the lower figure until the map has caught up.

use std::time::{Duration, Instant};

use extents::Sharing;
use store::Space;

/// How long the map takes to show a put: an agent's heartbeat, the leader's publication, and some delay.
const MAP_LAG: Duration = Duration::from_secs(2);

/// A client is idle once it has not written for this long.
const IDLE_AFTER: Duration = Duration::from_secs(15);

/// What a client knows about a disk beyond the map.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observed {
    /// The free bytes in the agent's last answer, and when that came.
    pub(crate) free: Option<(u64, Instant)>,
}

impl Observed {
    /// How many fewer bytes are free at `now` than the cluster map reports in `mapped`.
    pub(crate) fn shortfall(&self, mapped: Space, now: Instant) -> u64 {
        let recent = self.free.filter(|(_, at)| now.saturating_duration_since(*at) < MAP_LAG);
        recent.map_or(0, |(free, _)| mapped.free.saturating_sub(free))
    }
}

/// Which clients write.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// All clients, and the idle ones among them, as of the last map.
    clients: u32,
    idle_clients: u32,
    /// Whether this client has written since its last report.
    has_written: bool,
    /// The time of the first report after this client's last write; `None` once it has reported being idle.
    wrote: Option<Instant>,
}

impl Activity {
    pub(crate) fn note_write(&mut self) {
        self.has_written = true;
    }

    pub(crate) fn note_map(&mut self, clients: u32, idle_clients: u32) {
        (self.clients, self.idle_clients) = (clients, idle_clients);
    }

    /// Whether to tell the leader at `now` that this client is idle.
    pub(crate) fn report_idle(&mut self, now: Instant) -> bool {
        if std::mem::take(&mut self.has_written) {
            self.wrote = Some(now);
        }
        self.wrote.take_if(|at| now.saturating_duration_since(*at) >= IDLE_AFTER);
        self.wrote.is_none()
    }

    pub(crate) fn sharing(&self) -> Sharing {
        let others = self.clients.saturating_sub(1);
        let writers = self.clients.saturating_sub(self.idle_clients);
        Sharing { others, other_writers: writers.saturating_sub(self.wrote.is_some().into()).min(others) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use extents::Sharing;
    use store::Space;

    use super::{Activity, IDLE_AFTER, MAP_LAG, Observed};

    #[test]
    fn a_client_counts_as_a_writer_for_a_while_after_a_write() {
        let (mut activity, at) = (Activity::default(), Instant::now());
        assert!(activity.report_idle(at));
        activity.note_write();
        assert!(!activity.report_idle(at));
        activity.note_map(4, 2);
        assert_eq!(activity.sharing(), Sharing { others: 3, other_writers: 1 });
        assert!(!activity.report_idle(at + IDLE_AFTER / 2) && activity.report_idle(at + IDLE_AFTER));
        activity.note_map(4, 0);
        assert_eq!(activity.sharing().other_writers, 3, "a leader of release 0.1 reports no idle clients");
    }

    #[test]
    fn the_answer_to_a_put_counts_until_the_map_has_caught_up() {
        let (at, mapped) = (Instant::now(), |free| Space { total: 1000, free });
        let observed = Observed { free: Some((300, at)) };
        assert_eq!(observed.shortfall(mapped(500), at), 200);
        assert_eq!(observed.shortfall(mapped(100), at), 0, "others have written more since");
        assert_eq!(observed.shortfall(mapped(500), at + MAP_LAG), 0, "space was freed since");
    }
}
