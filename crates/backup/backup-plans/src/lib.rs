//! The metadata leader's part of volume backups: it records targets, plans and restores, decides what the worker does next, and
//! reports how that is going.
//!
//! The leader never reaches a bucket, and has no secret. It records the result of each backup, so it knows that a plan is overdue
//! even if no worker runs. docs/FORMATS/backup-plans.md describes the records and the protocol.
//!
//! | module | has |
//! |---|---|
//! | `records` | the replicated records |
//! | `validate` | the rules for names and settings |
//! | `schedule` | when a plan is due, and when it is overdue |
//! | `ending` | when the backups of deleted volumes expire |
//! | `protocol` | what the leader and the worker tell each other |
//! | `state` | all that the leader knows, without I/O: which tasks run, and the status |
//! | `registry` | the requests, and the results of tasks, which change the records |

mod ending;
pub mod protocol;
mod records;
mod registry;
mod schedule;
mod state;
mod validate;

pub use registry::Registry;
use status::problem::{Code, Problem};

/// Fails with this problem unless `holds`.
fn require(holds: bool, code: Code, message: impl Into<String>) -> Result<(), Problem> {
    if holds { Ok(()) } else { Err(Problem::new(code, message)) }
}

/// A failure of the metadata service, which may pass.
fn unavailable(error: impl std::fmt::Display) -> Problem {
    Problem::new(Code::Unavailable, format!("{error:#}"))
}
