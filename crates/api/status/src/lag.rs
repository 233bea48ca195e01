//! A metadata replica that stays behind its leader.

use serde::{Deserialize, Serialize};

use crate::text::span;

/// A replica that has not gained on the leader is reported once it has been behind for this many seconds.
const STALLED_SECONDS: u64 = 120;

/// A second transfer can follow a restart. With this many, the transfers fail or are outdated when they end.
const TRANSFERS_MAX: u32 = 3;

states! {
    /// What a replica that is behind is doing.
    LagState {
        /// The leader is sending it all rows.
        Receiving = "receiving",
        /// It lacks fewer and fewer entries.
        CatchingUp = "catching-up",
        /// It has not gained on the leader lately.
        Stalled = "stalled",
    }
}

/// The lag of a replica that responds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaLag {
    /// What the replica is doing.
    pub state: LagState,
    /// For how long this leader has seen it behind.
    pub seconds: u64,
    /// The transfers of all rows that have begun in that time.
    pub transfers: u32,
}

impl ReplicaLag {
    /// Whether the replica cannot be expected to catch up by itself.
    pub fn is_stuck(&self) -> bool {
        match self.state {
            LagState::Stalled => self.seconds >= STALLED_SECONDS,
            LagState::Receiving | LagState::CatchingUp => self.transfers >= TRANSFERS_MAX,
            LagState::Unknown => false,
        }
    }
}

/// Completes the sentence "the replica is".
impl std::fmt::Display for ReplicaLag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let activity = match self.state {
            LagState::Receiving => "receiving all rows",
            LagState::CatchingUp => "catching up",
            LagState::Stalled => "not catching up",
            LagState::Unknown => "lagging",
        };
        write!(f, "{activity} (behind for {}", span(self.seconds))?;
        if self.transfers > 1 {
            write!(f, ", {} transfers of all rows", self.transfers)?;
        }
        f.write_str(")")
    }
}

impl crate::ReplicaReport {
    /// Whether it responds, but cannot be expected to catch up by itself.
    pub fn is_stuck(&self) -> bool {
        self.lag.is_some_and(|lag| lag.is_stuck())
    }
}
