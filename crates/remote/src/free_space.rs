//! The free space of a remote disk, as a client may count on it.
//!
//! The figure in the cluster map is up to two seconds old, and a fast writer fills a nearly full disk in less. So the agent
//! returns its free space with each put, and the client uses the lower figure until the map has caught up.

use std::time::{Duration, Instant};

use budget::MemoryPlan;
use store::Space;

/// How long the map takes to show a put: an agent's heartbeat, the leader's publication, and some delay.
const MAP_LAG: Duration = Duration::from_secs(2);

/// The most disk space that accepted writes of one client can need: a block may come with a header block.
const ACCEPTED_MAX: u64 = 2 * MemoryPlan::DEFAULT.writes;

/// The free space of a disk that one of `clients` may reserve, so that the reservations of all can be kept: the others need at most
/// what their accepted writes take, and of a nearly full disk each client gets an equal share.
pub(crate) fn share(space: Space, clients: u32) -> Space {
    let clients = u64::from(clients.max(1));
    let others = (clients - 1).saturating_mul(ACCEPTED_MAX);
    Space { free: space.free.saturating_sub(others).max(space.free / clients), ..space }
}

/// What a client knows about a disk beyond the map.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observed {
    /// How many clients share the disk.
    pub(crate) clients: u32,
    /// The free bytes in the agent's last answer, and when that came.
    pub(crate) free: Option<(u64, Instant)>,
}

impl Observed {
    /// By how many bytes the client's share of the free space is smaller at `now` than `mapped` says.
    pub(crate) fn shortfall(&self, mapped: Space, now: Instant) -> u64 {
        let recent = self.free.filter(|(_, at)| now.saturating_duration_since(*at) < MAP_LAG);
        recent.map_or(0, |(free, _)| {
            mapped.free.saturating_sub(share(Space { free, ..mapped }, self.clients).free)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use store::Space;

    use super::{ACCEPTED_MAX, MAP_LAG, Observed, share};

    #[test]
    fn clients_share_what_is_free() {
        let free = |free, clients| share(Space { total: 1 << 40, free }, clients).free;
        assert_eq!((free(100, 0), free(100, 1)), (100, 100));
        assert_eq!(free(100, 4), 25, "nearly full: each volume has its part");
        assert_eq!(
            free(1 << 40, 4),
            (1 << 40) - 3 * ACCEPTED_MAX,
            "nearly empty: next to nothing is kept for others"
        );
    }

    #[test]
    fn the_answer_to_a_put_counts_until_the_map_has_caught_up() {
        let (at, mapped) = (Instant::now(), |free| Space { total: 1000, free });
        let observed = Observed { clients: 2, free: Some((600, at)) };
        assert_eq!(observed.shortfall(mapped(500), at), 200);
        assert_eq!(observed.shortfall(mapped(100), at), 0, "others have written more since");
        assert_eq!(observed.shortfall(mapped(500), at + MAP_LAG), 0, "space was freed since");
    }
}
