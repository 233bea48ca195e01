//! The checks behind `holdfast doctor`, the API's findings and the console.
//!
//! A check is a pure function from [`Facts`] to findings. Its caller gathers the facts: the overview comes from the metadata
//! leader, and [`kubernetes::Kubernetes`] from the API server. Either may be incomplete; the check `api` then says so.
//!
//! One event, such as a node that is off, shows in many checks. For people, [`examine`] replaces their findings by one that names
//! the cause, then its effects, then the safest step.
//!
//! Each check has a planted fault in `plugin/src/doctor/tests.rs`, where the suggested commands can be parsed too.
//!
//! | module | has |
//! |---|---|
//! | `checks` | the table of checks, their functions, and the grouping of findings by cause |
//! | `facts`, `kubernetes` | the input of the checks; its part from the Kubernetes API server |
//! | `commands` | the command lines that findings suggest |
//! | `notes` | volumes that are slow because they are at their limits; replicas that are catching up |
//! | `damage`, `fsck` | unreadable files and snapshots, in the same words for every command; the result of `holdfast fsck` |
//! | `redact` | the removal of credentials from a support bundle |

mod checks;
mod commands;
pub mod damage;
mod facts;
pub mod fsck;
pub mod kubernetes;
mod notes;
pub mod redact;

pub use crate::checks::{CHECKS, Check, INCOMPLETE, SmallWrites, capacity_warning, examine, shows_cause};
pub use crate::facts::Facts;
pub use crate::notes::{notes, replica_notes};
