//! The checks behind `holdfast doctor`, the API's findings and the console.
//!
//! A check is a pure function from [`Facts`] to findings. Its caller gathers the facts: the overview comes from the metadata
//! leader, and [`kubernetes::Kubernetes`] from the API server. Either may be incomplete; the check `api` then says so.
//!
//! Each check has a planted fault in `cli/src/doctor/tests.rs`, where the suggested commands can be parsed too.
//!
//! | module | has |
//! |---|---|
//! | `checks` | the table of checks, and their functions |
//! | `facts`, `kubernetes` | the input of the checks; its part from the Kubernetes API server |
//! | `commands` | the command lines that findings suggest |
//! | `notes` | volumes that are slow because they are at their limits; replicas that are catching up |
//! | `redact` | the removal of credentials from a support bundle |

mod checks;
mod commands;
mod facts;
pub mod kubernetes;
mod notes;
pub mod redact;

use status::finding::Finding;
use status::overview::Overview;

pub use crate::checks::{CHECKS, Check, INCOMPLETE, capacity_warning, examine};
pub use crate::facts::Facts;
pub use crate::notes::{notes, replica_notes};

/// The findings outside Kubernetes. [`Facts`] describes `command` and `flags`.
pub fn of_overview(overview: &Overview, command: &str, flags: &str) -> Vec<Finding> {
    examine(&Facts { overview, kubernetes: None, command, flags })
}
