//! All test suites: static checks, the tests of each crate, simulations and system tests.

use std::sync::OnceLock;

use tooling::suite::{Suite, Tier};

use crate::dev_build::{self, TestProgram};
use crate::e2e;

/// How a suite is run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The checks of `cargo xtask verify`.
    Verify,
    /// The unit and integration tests of a package.
    Unit {
        /// The package.
        package: String,
    },
    /// The documentation tests of all packages.
    DocTests,
    /// A run of the simulator.
    Simulation,
    /// The arm64 build under an emulator.
    Arm64,
    /// A suite of the crate `e2e`.
    System,
}

/// A suite in the catalog.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its name and tier.
    pub suite: Suite,
    /// How it is run.
    pub kind: Kind,
    /// Its position in the catalog, which names its scratch directory.
    pub number: usize,
}

impl Entry {
    /// The package whose tests it runs, if any.
    pub fn package(&self) -> Option<&str> {
        match &self.kind {
            Kind::Unit { package } => Some(package),
            _ => None,
        }
    }

    /// Whether the test program belongs to this suite.
    pub fn runs(&self, program: &TestProgram) -> bool {
        self.suite.name.strip_prefix("unit::") == Some(&program.of_crate)
    }

    /// How the documentation names the suite and these `tests` of it as guards.
    pub fn guards<'a>(&self, tests: impl IntoIterator<Item = &'a String>) -> Vec<String> {
        let (name, tests) = (&self.suite.name, tests.into_iter());
        match self.kind {
            Kind::Verify => tests.map(|check| format!("verify {check}")).collect(),
            Kind::Unit { .. } => {
                tests.map(|test| format!("{}::{test}", name.trim_start_matches("unit::"))).collect()
            }
            _ => {
                let whole = [format!("test {}", self.suite.stage()), format!("test {name}")];
                tests.map(|test| format!("test {name}::{test}")).chain(whole).collect()
            }
        }
    }
}

/// Returns the suites in the order in which they run. The first call builds the system tests to list theirs.
pub fn load() -> anyhow::Result<&'static [Entry]> {
    static CATALOG: OnceLock<Vec<Entry>> = OnceLock::new();
    if let Some(catalog) = CATALOG.get() {
        return Ok(catalog);
    }
    let gate = |name: &str| Suite::new(name, Tier::Gate);
    let mut suites = vec![(gate("verify"), Kind::Verify)];
    for found in dev_build::crates()?.into_iter().filter(|found| found.has_tests) {
        let name = format!("unit::{}", found.directory.replace('-', "_"));
        suites.push((gate(&name), Kind::Unit { package: found.package }));
    }
    suites.push((gate("unit::documentation"), Kind::DocTests));
    suites.extend(super::simulation::suites().map(|suite| (suite, Kind::Simulation)));
    suites.extend(e2e::suites()?.into_iter().map(|suite| (suite, Kind::System)));
    suites.push((super::arm64::suite(), Kind::Arm64));
    let entries = (1..).zip(suites).map(|(number, (suite, kind))| Entry { suite, kind, number });
    Ok(CATALOG.get_or_init(|| entries.collect()))
}
