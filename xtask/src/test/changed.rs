//! `--changed`: selects the suites that a change can affect.
//!
//! | module | has |
//! |---|---|
//! | `files` | the changed files, and the crates that contain or read them |
//! | `areas` | the system suites of each folder |

mod areas;
mod files;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use tooling::suite::Tier;
use tooling::tree;

pub use self::areas::check_areas;
use self::areas::{Area, Reach};
use self::files::Change;
use super::catalog::{Entry, Kind};
use super::durations::Durations;
use super::{arm64, shards};
use crate::dev_build::{self, Crate};

/// Suites of the full tier are added up to this many seconds in all. The rest of 15 minutes is for the builds.
const BUDGET: u64 = 11 * 60;

/// They get at least this many, also beside the whole gate.
const EXTRA_MIN: u64 = 3 * 60;

/// Suites by their position in the catalog, each with a reason.
type Reasons = BTreeMap<usize, String>;

/// What to run, and what is related but does not run.
struct Choice {
    chosen: Reasons,
    left_out: Reasons,
}

/// Selects the suites for the changes since `base`, and prints the reasons.
pub fn select<'a>(catalog: &'a [Entry], base: Option<&str>, tier: Tier) -> anyhow::Result<Vec<&'a Entry>> {
    let base = files::base(tree::root(), base)?;
    let (paths, crates) = (files::since(tree::root(), &base)?, dev_build::crates()?);
    println!("{} files differ from {base:.8}; --changed=COMMIT compares with another commit", paths.len());
    let durations = Durations::load()?;
    let choice = choose(catalog, &crates, &files::describe(paths, &crates)?, &durations, tier);
    print("chosen", catalog, &choice.chosen);
    print("left out", catalog, &choice.left_out);
    let chosen: Vec<&Entry> = choice.chosen.keys().map(|at| &catalog[*at]).collect();
    let unrelated = catalog.len() - chosen.len() - choice.left_out.len();
    let minutes = shards::seconds(chosen.iter().copied(), &durations, tier).div_ceil(60);
    println!("left out, as unrelated: {unrelated} suites");
    println!("the {} chosen suites take about {minutes} minutes, plus the builds", chosen.len());
    Ok(chosen)
}

fn print(verdict: &str, catalog: &[Entry], suites: &Reasons) {
    let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for (at, reason) in suites {
        by_reason.entry(reason).or_default().push(&catalog[*at].suite.name);
    }
    by_reason.iter().for_each(|(reason, names)| println!("{verdict}, {reason}:\n  {}", names.join(" ")));
}

fn choose(
    catalog: &[Entry],
    crates: &[Crate],
    changes: &[Change],
    durations: &Durations,
    tier: Tier,
) -> Choice {
    let close = related(catalog, crates, changes);
    let mut all = distantly_related(catalog, changes);
    all.extend(close.clone());
    let (mut chosen, later): (Reasons, Reasons) = all.into_iter().partition(|(at, _)| {
        catalog[*at].suite.tier <= if close.contains_key(at) { tier.max(Tier::Smoke) } else { tier }
    });
    let seconds = |suites: &Reasons| shards::seconds(suites.keys().map(|at| &catalog[*at]), durations, tier);
    let budget = BUDGET.max(seconds(&chosen) + EXTRA_MIN);
    // First the listed suites. Within each group, first those that are named like a changed file, then the short ones.
    let mut later = Vec::from_iter(later);
    later.sort_by_cached_key(|(at, _)| {
        let name = &catalog[*at].suite.name;
        let is_named = changes.iter().any(|change| is_namesake(name, &change.path));
        (!close.contains_key(at), !is_named, durations.of(name, tier))
    });
    let mut left_out = Reasons::new();
    for (at, reason) in later {
        chosen.insert(at, reason);
        let why_not = match &catalog[at].suite {
            suite if suite.tier == Tier::Long => "unless you add --long",
            suite if suite.needs_release => "for lack of a release build, unless you add --full",
            _ if seconds(&chosen) > budget => "for lack of time, unless you add --full",
            _ => continue,
        };
        chosen.remove(&at);
        left_out.insert(at, why_not.to_owned());
    }
    Choice { chosen, left_out }
}

/// How far a change reaches.
fn reach_of(Change { path, package, .. }: &Change) -> Reach {
    // Nothing tells what a file of an unknown or deleted crate was used for.
    if package.is_none() && path.ends_with(".rs") { Reach::Everything } else { Area::of(path).reach }
}

/// All suites after the gate, if a change reaches beyond its listed suites.
fn distantly_related(catalog: &[Entry], changes: &[Change]) -> Reasons {
    let Some(change) = changes.iter().find(|change| reach_of(change) != Reach::Listed) else {
        return Reasons::new();
    };
    let later = catalog.iter().enumerate().filter(|(_, entry)| entry.suite.tier > Tier::Gate);
    later.map(|(at, _)| (at, format!("as {} can affect any system test", change.path))).collect()
}

/// The suites of all tiers that the changes are most likely to affect.
fn related(catalog: &[Entry], crates: &[Crate], changes: &[Change]) -> Reasons {
    let mut reasons = Reasons::new();
    for change in changes {
        let Change { path, package, readers } = change;
        let (area, affected) = (Area::of(path), affected(crates, package.as_deref()));
        let reach = reach_of(change);
        for (at, Entry { suite, kind, .. }) in catalog.iter().enumerate() {
            let is_gate = suite.tier == Tier::Gate;
            let reason = match kind {
                Kind::Verify | Kind::DocTests => "as for every change".to_owned(),
                Kind::Unit { package } if affected.contains(package.as_str()) => {
                    format!("as built from {path}")
                }
                Kind::Unit { package } if readers.contains(package) => {
                    format!("as possible readers of {path}")
                }
                Kind::Simulation if is_gate && affected.contains("sim") => format!("as built from {path}"),
                Kind::Arm64 if arm64::packages().any(|package| affected.contains(package)) => {
                    format!("as built from {path}")
                }
                _ if area.has(suite) || areas::defines(path, suite) => format!("as tests of {path}"),
                Kind::System if is_gate && reach == Reach::Gate => format!("as all system tests use {path}"),
                _ if suite.tier <= Tier::Smoke && reach == Reach::Everything => {
                    format!("as {path} can affect anything")
                }
                _ => continue,
            };
            reasons.entry(at).or_insert(reason);
        }
    }
    reasons
}

/// The packages whose test programs contain this one.
fn affected<'a>(crates: &'a [Crate], package: Option<&'a str>) -> BTreeSet<&'a str> {
    let (mut rebuilt, mut only_tests, mut next) = (BTreeSet::new(), BTreeSet::new(), Vec::from_iter(package));
    while let Some(package) = next.pop() {
        if !rebuilt.insert(package) {
            continue;
        }
        for user in crates {
            if user.dependencies.contains(package) {
                next.push(&user.package);
            } else if user.test_dependencies.contains(package) {
                only_tests.insert(user.package.as_str());
            }
        }
    }
    &rebuilt | &only_tests
}

/// Whether the last part of a suite's name occurs below `src` in a path, as `cluster::backups` in `src/volume_backup.rs`.
fn is_namesake(suite: &str, path: &str) -> bool {
    let stem = suite.rsplit("::").next().unwrap_or(suite).trim_end_matches(['s', 'e']).replace('-', "_");
    path.rsplit("/src/").next().is_some_and(|file| file.contains(&stem))
}
