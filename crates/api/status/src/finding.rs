//! The findings of `holdfast doctor`, which the API and the console show too.

use serde::{Deserialize, Serialize};

use crate::problem::Code;

/// How serious a finding is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// It needs attention.
    Warning,
    /// Data is unavailable or in danger.
    Failure,
}

/// A problem that a check has found.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The name of the check, such as `quorum`.
    pub check: String,
    /// What kind of problem it is.
    #[serde(default)]
    pub code: Code,
    /// How serious it is.
    pub severity: Severity,
    /// What is wrong.
    pub summary: String,
    /// Why, as far as that is known.
    pub cause: String,
    /// What to do.
    pub advice: String,
    /// The command line that does it.
    pub command: String,
    /// The affected claims, as `namespace/claim` or as the names of their volumes.
    pub claims: Vec<String>,
}
