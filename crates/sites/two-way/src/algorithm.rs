//! Two-way replication of one volume. docs/design/two-way.md explains the design.
//!
//! The sites take turns. In its turn a site receives the snapshot that the peer *offers*, merges it into its own files, and offers a
//! new snapshot. The peer's snapshot always includes the one that this site offered last, so that is the *base* of a three-way merge.
//!
//! All I/O goes through [`Metadata`], [`Storage`] and [`Peer`]. All state is in the volume's ledger, so every future may be dropped.
//!
//! | module | has |
//! |---|---|
//! | `io`, `error` | what the caller provides; the errors |
//! | [`protocol`], `ledger` | the messages between the sites; the state that each keeps |
//! | `volume`, `content` | typed queries and transactions; reading and comparing versions of a file |
//! | `values` | where queries and transactions have link targets and attribute values, which some volumes encrypt |
//! | `turn` | the phases of a turn |
//! | `send`, `receive` | describing an offer; storing it |
//! | `obstacles`, `skipped` | the way around a file that cannot be transferred; the files that offers leave out |
//! | `merge` | the merge; `merge.rs` has a table of its modules |
//! | `report`, [`conflicts`] | what is recorded about a conflict; listing and resolving them |
//! | [`verify`] | the comparison of both sites' files |
//! | [`control`] | starting, resetting and ending the replication |

pub mod conflicts;
mod content;
pub mod control;
mod error;
mod io;
mod ledger;
mod merge;
mod obstacles;
pub mod protocol;
mod receive;
mod report;
mod send;
mod skipped;
#[cfg(test)]
mod tests;
mod turn;
pub(crate) mod values;
pub mod verify;
mod volume;

pub use error::Error;
pub use io::{Io, Limits, Metadata, Peer, Site, SiteNames, Storage};
pub use protocol::Side;
pub use report::{CONFLICTS_DIRECTORY, Change, LOSER, Party, Report, Rule};
pub use send::answer;
pub use skipped::skipped_files;
pub use turn::{Round, take_turn};
