//! Test suites and their tiers.
//!
//! A suite is the unit that `cargo xtask test` schedules: one process, with its own mounts and scratch directory. Its name is
//! `STAGE` or `STAGE::PART`.

use serde::{Deserialize, Serialize};

use crate::turn::Need;

/// When a suite runs. Each tier includes the tiers before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Tier {
    /// `cargo xtask test`: on every merge.
    Gate,
    /// `cargo xtask test --only cluster`: on every merge, after the gate.
    Smoke,
    /// `cargo xtask test --full`: every week, and before a release.
    Full,
    /// `cargo xtask test --long`: by choice.
    Long,
}

/// What the runner needs to know about a suite.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Suite {
    /// `STAGE` or `STAGE::PART`.
    pub name: String,
    /// The first tier that runs it.
    pub tier: Tier,
    /// It needs the whole machine, so no other suite runs beside it.
    pub exclusive: bool,
    /// It measures speed or memory, so it always tests the release binary.
    pub needs_release: bool,
    /// It compiles within its time limit, so it cannot wait for another build.
    pub compiles: bool,
    /// It starts versitygw, and has no time to build it.
    pub needs_versitygw: bool,
    /// Those of its tests that the documentation may name as guards.
    pub guards: Vec<String>,
}

impl Suite {
    /// A suite that tests the dev binary and may run beside another suite.
    pub fn new(name: impl Into<String>, tier: Tier) -> Suite {
        Suite {
            name: name.into(),
            tier,
            exclusive: false,
            needs_release: false,
            compiles: false,
            needs_versitygw: false,
            guards: Vec::new(),
        }
    }

    /// The turn that it waits for.
    pub fn need(&self) -> Need {
        match (self.exclusive, self.needs_release || self.compiles) {
            (true, true) => Need::Machine,
            (true, false) => Need::AllSuites,
            (false, _) => Need::Suite,
        }
    }

    /// The stage that the suite belongs to.
    pub fn stage(&self) -> &str {
        self.name.split("::").next().unwrap_or_default()
    }
}
