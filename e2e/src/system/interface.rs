//! Stage `interface`: everything that a release offered to users and their programs still exists, with the same type.
//!
//! The same code collects the interface of a release when its fixtures are recorded, and the current interface in the test.
//!
//! | module | has |
//! |---|---|
//! | `facts` | an interface as lines of text; the rule for compatibility |
//! | `commands` | commands and flags, from help texts |
//! | `running`, `output` | JSON output, metrics and HTTP routes, from running processes |
//! | `schemas` | chart values and resource fields |
//! | `source` | the operator's metrics and routes, StorageClass parameters, environment variables |

pub mod commands;
mod facts;
mod output;
mod running;
mod schemas;
mod source;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tooling::tree;

use self::facts::Facts;
use self::running::Observed;
use super::fixtures::{self, RELEASES};
use super::{Run, Tally};
use crate::harness::installation::Layout;
use crate::harness::scratch;

/// Commands that `holdfast --help` leaves out. The chart, the operator and Holdfast itself run them.
const HIDDEN: [&str; 7] =
    ["migrate-copy", "holder", "engine", "bench-floor", "bench-commits", "operator erase", "operator idle"];

/// A version of Holdfast whose interface is collected.
pub struct Version {
    /// Its `holdfast` binary.
    pub binary: PathBuf,
    /// The programs behind `cargo xtask`, ending with `xtask` itself.
    pub xtask: Vec<PathBuf>,
    /// The root of its source tree.
    pub source: PathBuf,
}

/// Collects one part of an interface. The facts are those expected, or none for a recording: parts that depend on timing keep
/// looking until they have seen them.
type Collector = fn(&Version, &Facts) -> anyhow::Result<Facts>;

/// The parts of an interface. Each is a test, and a file in the fixtures of a release.
const PARTS: [(&str, Collector); 7] = [
    ("commands", |version, _| commands::collect(&[&version.binary], "holdfast", &HIDDEN)),
    ("xtask", |version, _| {
        let programs: Vec<&Path> = version.xtask.iter().map(PathBuf::as_path).collect();
        commands::collect(&programs, "cargo xtask", &["cluster disk"])
    }),
    ("chart", |version, _| schemas::chart(&version.source)),
    ("resources", |version, _| schemas::resources(&version.source)),
    ("source", |version, _| source::collect(&version.source)),
    ("one-machine", |version, expected| observe(version, Layout::OneMachine, expected)),
    ("cluster", |version, expected| observe(version, Layout::Cluster, expected)),
];

/// Runs the stage.
pub fn run(_: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    // This program is asked first, because `xtask` would run cargo before forwarding to it.
    let this = std::env::current_exe().context("find this program")?;
    let xtask = vec![this.clone(), this.with_file_name("xtask")];
    let current = Version { binary: tree::holdfast(), xtask, source: tree::root().to_path_buf() };
    for (part, collect) in PARTS {
        tally.test("interface", part, || {
            let mut recorded = Vec::new();
            for release in RELEASES {
                let path = file(&fixtures::dir(release), part);
                let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
                recorded.push((path, text));
            }
            let expected: String = recorded.iter().map(|(_, text)| text.as_str()).collect();
            let found = collect(&current, &Facts::parse(&expected))?;
            let mut report = String::new();
            for (path, text) in recorded {
                let findings = Facts::parse(&text).broken_by(&found);
                if !findings.is_empty() {
                    report += &format!("incompatible with {}:\n{}\n", path.display(), findings.join("\n"));
                }
            }
            ensure!(report.is_empty(), "{report}");
            Ok(())
        });
    }
    Ok(())
}

/// Writes the interface of `version` into the fixture directory of its release.
pub fn record(version: &Version, fixture: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(fixture.join("interface"))?;
    for (part, collect) in PARTS {
        let text = collect(version, &Facts::default()).context(part)?.text();
        ensure!(!text.is_empty(), "the part {part} of the interface is empty");
        fs::write(file(fixture, part), text)?;
    }
    Ok(())
}

fn file(fixture: &Path, part: &str) -> PathBuf {
    fixture.join(format!("interface/{part}.txt"))
}

fn observe(version: &Version, layout: Layout, expected: &Facts) -> anyhow::Result<Facts> {
    Observed::start(&scratch::empty(&format!("interface-{layout:?}"))?, layout, &version.binary)?
        .collect(expected)
}
