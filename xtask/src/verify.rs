//! `cargo xtask verify`: static checks of code and pages. It never writes to the tree.

mod chart;
mod code_map;
mod features;
mod folders;
mod invariants;
mod layers;
pub mod links;
mod maps;
mod markdown;
mod messages;
mod modules;
mod no_std;
mod places;
mod portable;
mod pure;
mod semantics;
mod words;

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Instant;

use anyhow::{bail, ensure};
use tooling::shell;
use tooling::suite::Tier;

pub use self::messages::lower_counts;
use crate::dev_build;
use crate::test::catalog::{self, Kind};
use crate::test::changed;

/// Arguments of `verify`.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Args {
    /// Run only the check with this name.
    #[arg(long, value_name = "CHECK")]
    pub only: Option<String>,
}

/// Findings of a check, one sentence each; none if it passed.
pub type Findings = Vec<String>;

type Check = (&'static str, fn() -> anyhow::Result<Findings>);

/// Cheap ones first: they answer within a second.
const CHECKS: &[Check] = &[
    ("format", format),
    ("words", words::check),
    ("layers", layers::check),
    ("folders", folders::check),
    ("pure", pure::check),
    ("portable", portable::check),
    ("features", features::check),
    ("code-map", code_map::check),
    ("places", places::check),
    ("modules", modules::check),
    ("links", links::check),
    ("messages", messages::check),
    ("chart", chart::check),
    ("no-std", no_std::check),
    ("lints", lints),
    ("invariants", invariants_guarded),
    ("semantics", semantics_guarded),
    ("areas", || Ok(changed::check_areas(catalog::load()?))),
];

/// Runs the checks and prints everything that is wrong, which makes it an error.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let wrong: usize = run_checks(args.only.as_slice())?.iter().map(|(_, findings)| findings.len()).sum();
    ensure!(wrong == 0, "verify found {wrong} problems");
    Ok(())
}

/// Runs the checks with these names, or all, and prints and returns the findings of each.
pub fn run_checks(only: &[String]) -> anyhow::Result<Vec<(&'static str, Findings)>> {
    let names: Vec<&str> = CHECKS.iter().map(|(name, _)| *name).collect();
    if let Some(unknown) = only.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("there is no check {unknown}; the checks are {}", names.join(", "));
    }
    let chosen = CHECKS.iter().filter(|(name, _)| only.is_empty() || only.iter().any(|one| one == name));
    let mut results = Vec::new();
    for (name, check) in chosen {
        let started = Instant::now();
        let findings = check()?;
        let seconds = started.elapsed().as_secs_f64();
        if findings.is_empty() {
            println!("verify {name:<12} ok    {seconds:6.1} s");
        } else {
            println!("verify {name:<12} FAILED {seconds:6.1} s");
            for finding in &findings {
                println!("  {finding}");
            }
        }
        results.push((*name, findings));
    }
    Ok(results)
}

/// The lines that a tool printed, if it failed.
fn complaints(command: &mut std::process::Command) -> anyhow::Result<Findings> {
    let output = shell::output(command)?;
    if output.status.success() {
        return Ok(Findings::new());
    }
    let mut lines: Findings = shell::printed(&output).lines().map(str::to_owned).collect();
    lines.push(format!("`{}` failed: {}", shell::shown(command), output.status));
    Ok(lines)
}

fn format() -> anyhow::Result<Findings> {
    complaints(shell::cargo().args(["fmt", "--all", "--check"]))
}

fn lints() -> anyhow::Result<Findings> {
    complaints(&mut dev_build::clippy(&[]))
}

/// What the pages that name guards say wrongly, if `known` are all there are: tests, `verify CHECK`, `test STAGE` and
/// `test STAGE::NAME`.
pub fn unguarded(known: &BTreeSet<String>) -> anyhow::Result<Findings> {
    let mut findings = invariants::unguarded(known)?;
    findings.extend(semantics::unguarded(known)?);
    Ok(findings)
}

fn invariants_guarded() -> anyhow::Result<Findings> {
    let guards = all_guards()?;
    let mut findings = invariants::unguarded(&guards.all)?;
    findings.extend(invariants::outside_the_gate(&guards.of_gate)?);
    Ok(findings)
}

fn semantics_guarded() -> anyhow::Result<Findings> {
    semantics::unguarded(&all_guards()?.all)
}

/// Everything that the documentation may name as a guard.
#[derive(Default)]
struct Guards {
    all: BTreeSet<String>,
    of_gate: BTreeSet<String>,
}

/// Suites may be running meanwhile. The build does not disturb them, because their programs are pinned.
fn all_guards() -> anyhow::Result<&'static Guards> {
    static GUARDS: OnceLock<Guards> = OnceLock::new();
    if let Some(guards) = GUARDS.get() {
        return Ok(guards);
    }
    let programs = dev_build::tests(&[])?;
    let mut guards = Guards::default();
    for entry in catalog::load()? {
        let mut tests = entry.suite.guards.clone();
        if entry.kind == Kind::Verify {
            tests.extend(CHECKS.iter().map(|(name, _)| (*name).to_owned()));
        }
        for program in programs.iter().filter(|program| entry.runs(program)) {
            tests.extend(program.tests()?.iter().map(|test| format!("{}{test}", program.prefix)));
        }
        if entry.suite.tier == Tier::Gate {
            guards.of_gate.extend(entry.guards(&tests));
        }
        guards.all.extend(entry.guards(&tests));
    }
    Ok(GUARDS.get_or_init(|| guards))
}
