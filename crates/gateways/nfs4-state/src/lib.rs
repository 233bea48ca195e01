//! The state of an NFSv4.1 server (RFC 8881), as a state machine without clocks or I/O.
//!
//! [`State`] lives in memory, and clients rebuild it after a restart. Only byte-range locks outlast the process: they are rows of
//! the gateway's session in the metadata service, which also decides their conflicts. docs/design/gateways.md gives the reasons.
//!
//! | module | has |
//! |---|---|
//! | `status` | the error codes of the protocol |
//! | `ids` | the IDs of clients, sessions, files and states |
//! | `clients` | client records: EXCHANGE_ID, confirmation, expiry |
//! | `sessions` | sessions, their slots and the reply cache |
//! | `table` | opens, locks and layouts by stateid and by file |
//! | `opens` | opens and share reservations |
//! | `locks` | byte-range locks, their reclaim after a restart, and the rows that must be unlocked |
//! | `layouts` | pNFS layouts, and the choice of a data server |
//! | `devices` | the gateway's list of data servers, and when a client is fenced from all of them |
//! | `fence` | a data server's view of which clients it may serve |

#![no_std]

extern crate alloc;

mod clients;
mod devices;
mod fence;
mod ids;
mod layouts;
mod locks;
mod opens;
mod sessions;
mod status;
mod table;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use core::time::Duration;

pub use clients::{Exchanged, Identity};
pub use devices::{Heartbeat, Roster};
pub use fence::Fence;
pub use ids::{ClientId, DeviceId, FileId, Name, Revision, SessionId, StateId};
pub use locks::{LockPlan, Locker, Row};
pub use opens::{Mode, Share};
pub use sessions::{Admission, Channel, NewSession, Sequence};
pub use status::{Result, Status};

/// The most clients that a server has at a time.
pub const CLIENTS_MAX: usize = 8_192;

/// The most time that one [`State::tick`] counts. Clients cannot renew while the server is paused, so a pause must not count.
pub const TICK_MAX: Duration = Duration::from_secs(1);

/// For how many lease periods a silent client keeps its state, and the length of the grace period.
const LEASES_KEPT: u32 = 3;

/// Everything that a server remembers about its clients. `H` is a handle that keeps a file open until it is dropped.
pub struct State<H> {
    /// Distinguishes the IDs of this process from those of its predecessors.
    boot: u32,
    lease: Duration,
    /// The sum of all ticks.
    now: Duration,
    clients: clients::Clients,
    sessions: BTreeMap<SessionId, sessions::Session>,
    table: table::Table<H>,
    rows: locks::Rows,
    devices: devices::Devices,
}

impl<H> State<H> {
    /// Creates the state of a server that has just started. `boot` must differ at each start.
    pub fn new(boot: u32, lease: Duration) -> State<H> {
        State {
            boot,
            lease,
            now: Duration::ZERO,
            clients: clients::Clients::default(),
            sessions: BTreeMap::new(),
            table: table::Table::new(),
            rows: locks::Rows::default(),
            devices: devices::Devices::default(),
        }
    }

    /// Advances the time, and returns the number of clients whose opens and locks have expired.
    ///
    /// Afterwards, [`State::stale_rows`] may have work for the caller.
    pub fn tick(&mut self, elapsed: Duration) -> usize {
        self.now += elapsed.min(TICK_MAX);
        self.devices.expire(self.now);
        if !self.is_in_grace() {
            self.rows.disinherit_all();
        }
        let expired = self.expire_clients();
        self.remove_retired();
        expired
    }

    /// Whether clients may reclaim. The period also outlasts the layouts of the previous process.
    fn is_in_grace(&self) -> bool {
        self.now < (self.lease * LEASES_KEPT).max(devices::GATEWAY_TERM)
    }

    /// The size of each part of the state, for metrics.
    pub fn counts(&self) -> [(&'static str, usize); 7] {
        let counts = self.table.counts();
        [
            ("clients", self.clients.len()),
            ("sessions", self.sessions.len()),
            ("opens", counts.opens),
            ("locks", counts.ranges),
            ("reclaimable_locks", self.rows.reclaimable()),
            ("layouts", counts.layouts),
            ("data_servers", self.devices.usable(self.now).count()),
        ]
    }
}
