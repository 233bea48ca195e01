//! The findings of `holdfast doctor`, which the API and the console show too.

use serde::{Deserialize, Serialize};

use crate::problem::Code;

/// How serious a finding is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is wrong, but another setting would work better. It does not change the exit code of `doctor`.
    Hint,
    /// It needs attention.
    Warning,
    /// Data is unavailable or in danger.
    Failure,
}

/// How findings are listed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Listing {
    /// Everything that each check has found. Programs select from this list by check or by code.
    ByCheck,
    /// For people: one finding for each cause, in place of those that it explains.
    ByCause,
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
    /// What follows from it, in a sentence each. Only findings that are grouped by cause have any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<String>,
    /// The kinds of findings that it stands for, if it is the cause of a group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub symptoms: Vec<Symptom>,
}

/// A kind of finding that a cause explains.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Symptom {
    /// The check that reports it.
    pub check: String,
    /// Its code.
    pub code: Code,
}
