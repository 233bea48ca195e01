//! Detects from its heartbeats that an agent has restarted, which may have replaced its disks with older copies.

use std::net::SocketAddr;

/// The process of an agent, as one heartbeat describes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Process {
    pub(super) at: SocketAddr,
    /// The process's random run ID; 0 in release 0.1.
    pub(super) life: u64,
    /// The highest feature level that it supports.
    pub(super) level: u32,
    /// The number of client calls since the process started.
    pub(super) served: u64,
}

impl Process {
    /// Whether this may be another process than `before`. `was_silent`: heartbeats timed out between the two.
    ///
    /// Without random numbers this is a guess, which misses a quick restart of an agent that no client has called.
    pub(super) fn may_have_replaced(&self, before: &Process, was_silent: bool) -> bool {
        match (before.life, self.life) {
            (0, 0) => was_silent || self.served < before.served || self.at != before.at,
            (before, now) => before != now,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Process;

    #[test]
    fn a_restart_shows_in_the_random_number_or_else_in_the_counter_the_address_or_a_silence() {
        let old = Process { at: ([127, 0, 0, 1], 1).into(), life: 0, level: 0, served: 9 };
        let new = Process { life: 7, level: 1, ..old };
        for (before, now, was_silent, expected) in [
            (new, new, false, false),
            (new, new, true, false),
            (new, Process { life: 9, ..new }, false, true),
            (old, new, false, true),
            (new, old, false, true),
            (old, Process { served: 10, ..old }, false, false),
            (old, Process { served: 8, ..old }, false, true),
            (old, Process { at: ([127, 0, 0, 1], 2).into(), ..old }, false, true),
            (old, old, true, true),
        ] {
            assert_eq!(now.may_have_replaced(&before, was_silent), expected, "{before:?}, then {now:?}");
        }
    }
}
