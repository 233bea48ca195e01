//! Leases in the metadata service: [`LeaseServer`] wraps a service, and holds back each command and query until the conflicting
//! leases of other sessions are returned.
//!
//! It lives for one leadership and keeps the leases in memory. Clients that take no leases stay coherent with those that do,
//! because their requests pass through it as well.
//!
//! | module | has |
//! |---|---|
//! | `server` | the wrapper, and the volumes that it has seen |
//! | `volume` | one volume's lease table with the tasks that wait on it; fencing of silent writers |
//! | `changes`, `reads` | commands and queries, with the recalls that precede them |
//! | `requests` | the lease requests of mounts: polls, joins, grants and releases |
//! | `waiters`, `make_way` | the limit on the waiting requests of one node; recalls ahead of an operation |
//! | `records` | what the next leader must know about each session's leases |
//! | `late` | the names of the sessions that keep others waiting |
//! | `blocked` | files that wait for the replay of a lost mount's intents; which mount is asked for it |
//! | `stalled` | files whose writes a live mount cannot store: their attributes, and the commands that wait for them |
//! | `atimes` | the recent reads, with which mounts update their cached atimes |
//! | `exclusive` | the lease of an exclusive mount on its volume, for whose end a fence waits |
//! | `flushes` | has the mounts of a volume flush before a snapshot |
//! | `pace` | the request that mounts send every second, and their shares of the volume's limits |
//! | `traffic` | whether volumes compete for the log, and which are above their share of the intent log |
//! | `stats` | counters, and the report of what is contended |

mod atimes;
mod blocked;
mod changes;
mod exclusive;
mod flushes;
mod late;
mod make_way;
mod pace;
mod reads;
mod records;
mod requests;
mod server;
mod stalled;
mod stats;
mod traffic;
mod volume;
mod waiters;

pub use late::{LateHolder, Outcome};
pub use leases::{Contended, Late, Lateness};
pub use server::LeaseServer;
pub use stats::{LeaseStats, SessionLeases, VolumeLeases};
pub use traffic::intent_rate;
pub use waiters::{WAITERS_PER_NODE, Waiters};

#[cfg(test)]
mod tests;
