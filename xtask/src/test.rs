//! `cargo xtask test`: installs what the tests need, builds once, and runs the selected suites.
//!
//! | module | has |
//! |---|---|
//! | `catalog`, `select` | all suites; those that the command line asks for |
//! | `shards`, `changed`, `durations` | the parts of the full tier; the suites that a change can affect; the times that both plan with |
//! | `schedule` | runs two suites at a time |
//! | `unit`, `simulation`, `system`, `arm64` | how each kind of suite is run |
//! | `timings`, `results` | the time of each build and suite; the results that a release requires |

mod arm64;
pub mod catalog;
pub mod changed;
pub mod durations;
pub mod results;
mod schedule;
mod select;
mod shards;
mod simulation;
mod system;
mod timings;
pub mod unit;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use tooling::go_tools::Module;
use tooling::suite::Tier;
use tooling::tally::{Tally, counts};
use tooling::{build, setup, shell, tree, turn};

use self::catalog::Kind;
use self::durations::Durations;
use self::results::Results;
use self::select::Selected;
use self::shards::Shard;
pub use self::timings::Timings;
use crate::dev_build::{self, TestProgram};
use crate::release::{Source, check_version};
use crate::verify;

/// The free space that a run needs in addition to the build.
const SPACE_MIN: u64 = 8 << 30;

/// Arguments of `test`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Run only these: a stage (`nodes`), a suite (`nodes::heal`) or a test (`vfs::tests::a_test`).
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,

    /// Run only this stage. May be repeated.
    #[arg(long, value_name = "STAGE")]
    pub only: Vec<String>,

    /// Run only this part of the stage. May be repeated.
    #[arg(long, requires = "only")]
    pub part: Vec<String>,

    /// Run the full tier, including Kubernetes, on the release binary.
    #[arg(long)]
    pub full: bool,

    /// Like --full, with large counts and the slowest suites. Takes hours.
    #[arg(long)]
    pub long: bool,

    /// Run what the changes since the main branch, or since COMMIT, can affect. With --full, leave nothing out for time.
    #[arg(long, value_name = "COMMIT", require_equals = true, conflicts_with = "only")]
    pub changed: Option<Option<String>>,

    /// Run one shard of the full tier, which takes at most 15 minutes after its builds.
    #[arg(long, value_name = "K/N", value_parser = Shard::parse, conflicts_with_all = ["names", "only", "long", "changed"])]
    pub shard: Option<Shard>,

    /// List the shards of the full tier.
    #[arg(long, conflicts_with_all = ["names", "only", "long", "changed", "shard"])]
    pub shards: bool,

    /// Fail if a test is skipped.
    #[arg(long)]
    pub no_skips: bool,

    /// The seed of all random choices, or `new` for a random seed.
    #[arg(long, value_name = "N|new", default_value = "1", value_parser = tooling::seed::parse)]
    pub seed: u64,

    /// List the selected suites with their tiers instead of running them.
    #[arg(long)]
    pub list: bool,

    /// Run this many suites at a time, but at most 2. With 1, output appears while a suite runs.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    pub jobs: u8,
}

impl Args {
    /// Refuses `--changed main`, which clap reads as the name of a suite.
    fn check(&self) -> anyhow::Result<()> {
        if let (Some(_), Some(name)) = (&self.changed, self.names.first()) {
            bail!("--changed takes no names of suites; to compare with a commit, write --changed={name}");
        }
        Ok(())
    }

    fn tier(&self) -> Tier {
        match (self.long, self.full || self.shard.is_some()) {
            (true, _) => Tier::Long,
            (_, true) => Tier::Full,
            _ => Tier::Gate,
        }
    }

    /// The flags that repeat a test with the same binary, counts and random choices.
    fn flags(&self) -> String {
        let tier = match self.tier() {
            Tier::Long => "--long ",
            Tier::Full => "--full ",
            Tier::Gate | Tier::Smoke => "",
        };
        format!("{tier}--seed {}", self.seed)
    }
}

/// What the suites need to know about this run.
struct Run<'a> {
    args: &'a Args,
    programs: Vec<TestProgram>,
    arm64_programs: Vec<TestProgram>,
    /// The `holdfast` binary that system tests use.
    binary: PathBuf,
    /// Only one suite runs at a time, so it may print directly.
    is_serial: bool,
}

/// Runs the selected suites. A suite that fails does not stop the others.
pub fn run(args: &Args) -> anyhow::Result<()> {
    args.check()?;
    if args.shards {
        shards::print(catalog::load()?, &Durations::load()?);
        return Ok(());
    }
    let mut timings = Timings::start();
    let is_whole_tier =
        args.names.is_empty() && args.only.is_empty() && args.shard.is_none() && args.changed.is_none();
    if is_whole_tier && !args.list {
        setup::check_machine()?;
    }
    let catalog = timings.step("build of the system tests", catalog::load)?;
    let selected = select::select(catalog, args)?;
    if args.list {
        selected.iter().for_each(|one| println!("{:<28} {:?}", one.entry.suite.name, one.entry.suite.tier));
        return Ok(());
    }
    println!("random choices use seed {}", args.seed);
    let narrowing = results::narrowing_variable();
    if let Some(variable) = narrowing {
        println!("{variable} is set, so the times and results of this run are not kept");
    }
    let kept = if args.tier() >= Tier::Full { results_of_commit(catalog)? } else { None };
    let run = prepare(args, &selected, &mut timings)?;

    let shared = Mutex::new((timings, Vec::new()));
    let run_one = |one: &Selected<'_>| {
        let (name, began) = (&one.entry.suite.name, Instant::now());
        let (mut tally, mut output) = (Tally::default(), String::new());
        if let Err(error) = run_suite(&run, one, &mut tally, &mut output) {
            output.push_str(&format!("{name}: {error:#}\n"));
            tally.fail("the suite", format!("{error:#}"));
        }
        if narrowing.is_none()
            && let Err(error) = record(args, kept.as_ref(), one, &tally, began.elapsed())
        {
            tally.fail("the suite", format!("{error:#}"));
        }
        let (timings, results) = &mut *shared.lock();
        print!("{output}");
        timings.record(name, began, &counts([&tally]));
        results.push((one.entry.clone(), tally));
    };
    // The suites that compile fill the processor time that the others leave while they wait.
    let compiles = |one: &&Selected<'_>| matches!(one.entry.kind, Kind::Verify | Kind::DocTests);
    let (background, foreground): (Vec<_>, Vec<_>) =
        selected.iter().partition(|one| args.jobs > 1 && compiles(one));
    schedule::with_background(
        || background.into_iter().for_each(run_one),
        || {
            schedule::run(
                &foreground,
                usize::from(args.jobs).min(turn::SUITES_MAX),
                |one| one.entry.suite.exclusive,
                |one| turn::take(one.entry.suite.need(), &one.entry.suite.name),
                |one| run_one(one),
            )
        },
    )?;
    let (timings, results) = shared.into_inner();
    timings.print();
    conclude(args, catalog, &results, is_whole_tier)
}

/// The checkout that a run of the full tier tests, and where it keeps its results. `None` if it tests another binary.
fn results_of_commit(catalog: &[catalog::Entry]) -> anyhow::Result<Option<(Source, Results)>> {
    let source = Source::of(tree::root())?;
    if std::env::var_os(tree::BINARY_VARIABLE).is_some()
        && let Err(why) = source.check_age(&tree::holdfast()).and_then(|()| check_version(&tree::holdfast()))
    {
        println!("this run does not count for a release, because of {}: {why:#}", tree::BINARY_VARIABLE);
        return Ok(None);
    }
    let results = Results::of(&source.revision());
    let of_tier = catalog.iter().filter(|entry| entry.suite.tier <= Tier::Full);
    results.expect_suites(&of_tier.map(|entry| entry.suite.name.as_str()).collect::<Vec<_>>())?;
    Ok(Some((source, results)))
}

/// Keeps the time and the result of a suite. Every failure counts, but only the pass of a whole suite in an unchanged checkout.
fn record(
    args: &Args,
    kept: Option<&(Source, Results)>,
    one: &Selected<'_>,
    tally: &Tally,
    took: Duration,
) -> anyhow::Result<()> {
    let (suite, is_whole) = (&one.entry.suite, one.tests.is_empty());
    if is_whole && tally.is_complete() && suite.tier <= Tier::Full {
        durations::record(&suite.name, args.tier(), took)?;
    }
    let Some((source, results)) = kept.filter(|_| is_whole || tally.failed() > 0) else { return Ok(()) };
    if tally.failed() == 0 && source.was_edited(tree::root())? {
        println!("{}: the checkout has changed, so this run does not count for a release", suite.name);
        return Ok(());
    }
    results.record(&suite.name, &args.flags(), tally)
}

/// Installs and builds what the selected suites need.
fn prepare<'a>(args: &'a Args, selected: &[Selected<'_>], timings: &mut Timings) -> anyhow::Result<Run<'a>> {
    check_space()?;
    let system: Vec<_> =
        selected.iter().filter(|one| one.entry.kind == Kind::System).map(|one| &one.entry.suite).collect();
    // Some unit tests need the packages too, and a shard may be the first run on its machine.
    if !system.is_empty() || args.shard.is_some() {
        let mut stages: Vec<&str> = system.iter().map(|suite| suite.stage()).collect();
        stages.extend(system.iter().any(|suite| suite.name.ends_with("::postgres")).then_some("postgres"));
        stages.extend(system.iter().any(|suite| suite.name == "console::browser").then_some("browser"));
        timings.step("setup", || setup::run(&stages))?;
    }
    if system.iter().any(|suite| suite.needs_versitygw) {
        // After an error the suites try again, and report it as their own skip or failure.
        let _ = timings.step("build of versitygw", || Module::Versitygw.build());
    }
    let is_given = std::env::var_os(tree::BINARY_VARIABLE).is_some();
    let is_release = args.tier() >= Tier::Full || system.iter().any(|suite| suite.needs_release);
    let needs = |kind: Kind| selected.iter().any(|one| one.entry.kind == kind);

    let packages: Vec<&str> = selected.iter().filter_map(|one| one.entry.package()).collect();
    let mut programs = Vec::new();
    if needs(Kind::DocTests)
        || selected.iter().any(|one| one.entry.kind == Kind::Verify && one.tests.is_empty())
    {
        programs = timings.step("build of the workspace", || dev_build::tests(&[]))?;
    } else if !packages.is_empty() {
        programs = timings.step("build of the unit tests", || dev_build::tests(&packages))?;
    }
    // The later tiers play 10 and 100 times as many histories.
    let patience = match args.tier() {
        Tier::Gate | Tier::Smoke => 1,
        Tier::Full => 2,
        Tier::Long => 20,
    };
    programs.iter_mut().for_each(|program| program.time_max *= patience);
    if needs(Kind::Simulation) {
        timings.step("build of the simulator", || dev_build::program("sim"))?;
    }
    let mut arm64_programs = Vec::new();
    if needs(Kind::Arm64) {
        arm64_programs = timings.step("build for arm64", arm64::build)?;
    }
    let mut binary = tree::holdfast();
    if !system.is_empty() && (is_release || is_given) {
        timings.step("build of the release binary", build::pinned_release)?;
        binary = tree::holdfast();
    } else if !system.is_empty() {
        binary = timings.step("build of the dev binary", || dev_build::program("holdfast"))?;
    }
    Ok(Run { args, programs, arm64_programs, binary, is_serial: args.jobs == 1 || selected.len() == 1 })
}

/// A disk that fills up during the run causes misleading failures.
fn check_space() -> anyhow::Result<()> {
    for directory in [tree::target(), tree::scratch()?] {
        std::fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
        let stat = rustix::fs::statvfs(&directory).context("read the free space")?;
        let free = stat.f_bavail * stat.f_frsize;
        ensure!(
            free >= SPACE_MIN,
            "the tests need {} GiB in {}, but only {} GiB are free",
            SPACE_MIN >> 30,
            directory.display(),
            free >> 30
        );
    }
    Ok(())
}

/// Runs one suite, and appends what it prints to `output`.
fn run_suite(
    run: &Run<'_>,
    one: &Selected<'_>,
    tally: &mut Tally,
    output: &mut String,
) -> anyhow::Result<()> {
    match &one.entry.kind {
        Kind::Verify => {
            for (check, findings) in verify::run_checks(&one.tests)? {
                match findings.is_empty() {
                    true => tally.pass(check),
                    false => tally.fail_named(check, findings.join("\n")),
                }
            }
            Ok(())
        }
        Kind::Unit { .. } => unit::run(run, one, tally, output),
        Kind::DocTests => match dev_build::doc_tests()? {
            Some(mut command) => unit::run_program(&mut command, None, tally, output),
            None => Ok(()),
        },
        Kind::Simulation => simulation::run(run, one, tally, output),
        Kind::Arm64 => arm64::run(run, one, tally, output),
        Kind::System => system::run(run, one, tally, output),
    }
}

/// Prints the verdict. Failures come last, because CI shows only the end of a long output.
fn conclude(
    args: &Args,
    catalog: &[catalog::Entry],
    results: &[(catalog::Entry, Tally)],
    is_whole_tier: bool,
) -> anyhow::Result<()> {
    let failed: usize = results.iter().map(|(_, tally)| tally.failed()).sum();
    println!("{}", counts(results.iter().map(|(_, tally)| tally)));
    for (entry, tally) in results {
        tally
            .skipped
            .iter()
            .for_each(|(test, reason)| println!("SKIPPED {}: {test}: {reason}", entry.suite.name));
    }
    for (entry, tally) in results {
        print!("{}", tally.summary(&entry.suite.name, &args.flags()));
    }
    ensure!(failed == 0, "{failed} tests failed");
    let skipped: usize = results.iter().map(|(_, tally)| tally.skipped.len()).sum();
    ensure!(skipped == 0 || !args.no_skips, "{skipped} tests were skipped, which --no-skips refuses");
    if is_whole_tier {
        // The guards that the documentation names must have run, unless they belong to a later tier.
        let mut ran = BTreeSet::new();
        for (entry, tally) in results {
            // A whole tier runs as root, so a skipped guard needs another machine, such as an x86-64 one.
            ran.extend(entry.guards(tally.names.iter().chain(tally.skipped.keys())));
        }
        for later in catalog.iter().filter(|entry| entry.suite.tier > args.tier()) {
            ran.extend(later.guards(&later.suite.guards));
        }
        let findings = verify::unguarded(&ran)?;
        ensure!(findings.is_empty(), "guards did not run:\n{}", findings.join("\n"));
    }
    Ok(())
}

/// Wraps a command in a mount namespace of its own, if this process may create one.
///
/// A test that creates a mount namespace copies all mounts that it sees. Without this wrapper it would keep the mounts of
/// the suite beside it alive after they are unmounted.
fn isolated(command: std::process::Command) -> std::process::Command {
    if !rustix::process::geteuid().is_root() {
        return command;
    }
    let mut wrapper = shell::program("unshare");
    wrapper.args(["--mount", "--"]).arg(command.get_program()).args(command.get_args());
    wrapper.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    if let Some(directory) = command.get_current_dir() {
        wrapper.current_dir(directory);
    }
    wrapper
}

#[cfg(test)]
mod tests {
    use super::select::tests::args;

    #[test]
    fn a_failed_test_is_repeated_with_the_same_tier_and_seed() {
        assert_eq!(args("--seed 7").flags(), "--seed 7");
        assert_eq!(args("--full --seed 7").flags(), "--full --seed 7");
        assert_eq!(args("--shard 1/2 --seed 7").flags(), "--full --seed 7");
        assert_eq!(args("--long --full").flags(), "--long --seed 1");
    }

    #[test]
    fn a_commit_without_an_equals_sign_gets_a_hint() {
        let error = args("--changed main").check().expect_err("a name beside --changed");
        assert!(error.to_string().ends_with("--changed=main"), "{error}");
        assert!(args("--changed=main").check().is_ok());
    }
}
