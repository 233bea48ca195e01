//! `cargo xtask test`: all tests in stages, as CI runs them, from a bare machine to a verdict.

mod backup;
mod bad_input;
mod bench;
mod cluster;
mod filesystem;
mod flips;
pub mod fsx;
mod full;
mod lives;
mod memory;
mod nodes;
mod pjdfstest;
mod points;
mod postgres;
mod quota;
mod real_work;
mod released;
mod replicas;
mod semantics;
pub mod setup;
mod shared;
mod space;
mod tally;
mod tmpfile;
mod unit;
mod watchdog;
mod ways;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

pub use real_work::make_tree;
pub use tally::Tally;
use watchdog::Watchdog;

use crate::{crash, random, served, shell, sim, takeover, tests_list, tree, verify};

/// Free space that a run on a warm target folder needs; a cold one takes about 13 GiB.
const SPACE_MIN: u64 = 8 << 30;

/// Without `--long` a stage that takes longer than this hangs: three times what the slowest one takes on two cores.
const STAGE_MAX: Duration = Duration::from_secs(20 * 60);

/// These stages may have to build for as long again.
const BUILDING: [&str; 5] = ["verify", "unit", "cluster", "sim", "sim-bugs"];

/// Arguments of `test`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Only this stage, and what it needs; repeat it for more.
    #[arg(long, value_name = "STAGE")]
    pub only: Vec<String>,

    /// Of the stage `nodes` or `shared` only this part; repeat it for more.
    #[arg(long, requires = "only")]
    pub part: Vec<String>,

    /// The full counts instead of those that fit into a CI run.
    #[arg(long)]
    pub long: bool,

    /// Where random choices start from, or `new` for somewhere else each time.
    #[arg(long, value_name = "N|new", default_value = "1", value_parser = random::seed)]
    pub seed: u64,
}

/// What a stage needs to know, and what it leaves for later ones.
pub struct Run {
    /// Full counts.
    pub long: bool,
    /// Where random choices start from.
    pub seed: u64,
    /// The names of the tests and stages that ran and passed.
    pub passed: BTreeSet<String>,
    /// The parts that were asked for; none means all.
    parts: Vec<String>,
}

/// Tests of a stage that need nothing of its others, by the name that `--part` takes.
type Part = (&'static str, fn(&Run, &mut Tally) -> anyhow::Result<()>);

impl Run {
    /// An empty folder of the stage's own.
    pub fn scratch(&self, stage: &str) -> anyhow::Result<PathBuf> {
        empty_scratch(stage)
    }

    /// Runs those of a stage's parts that were asked for, up to the first that fails: its cluster runs on, for diagnosis.
    fn each_part(&self, parts: &[Part], tally: &mut Tally) -> anyhow::Result<()> {
        let names: Vec<&str> = parts.iter().map(|(name, _)| *name).collect();
        for name in &self.parts {
            ensure!(
                names.contains(&name.as_str()),
                "there is no part {name}; there are {}",
                names.join(", ")
            );
        }
        for (name, part) in parts {
            if tally.failed() == 0 && (self.parts.is_empty() || self.parts.iter().any(|one| one == name)) {
                part(self, tally).with_context(|| format!("part {name}"))?;
            }
        }
        Ok(())
    }

    /// `few` in CI, `many` in a long run.
    pub fn count<T>(&self, few: T, many: T) -> T {
        if self.long { many } else { few }
    }
}

/// An empty folder for `stage`, on a real disk; what an earlier run left in it, mounts included, is gone.
pub fn empty_scratch(stage: &str) -> anyhow::Result<PathBuf> {
    let folder = tree::scratch()?.join(stage);
    remove(&folder)?;
    std::fs::create_dir_all(&folder).with_context(|| format!("make {}", folder.display()))?;
    Ok(folder)
}

/// What lies in the scratch folder.
fn in_scratch() -> anyhow::Result<BTreeSet<PathBuf>> {
    let entries = std::fs::read_dir(tree::scratch()?).context("list the scratch folder")?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// Gives back the space of stages that passed, but not what failed ones left for diagnosis.
fn clear_scratch(kept: &BTreeSet<PathBuf>) -> anyhow::Result<()> {
    in_scratch()?.difference(kept).try_for_each(|entry| remove(entry))
}

fn remove(path: &Path) -> anyhow::Result<()> {
    served::clear_all(path)?;
    let removed = match path.is_dir() {
        true => std::fs::remove_dir_all(path),
        false if path.exists() => std::fs::remove_file(path),
        false => Ok(()),
    };
    removed.with_context(|| format!("clear {}", path.display()))
}

/// A disk that fills up midway fails in ways that say something else.
fn enough_space() -> anyhow::Result<()> {
    let target = tree::target();
    std::fs::create_dir_all(&target).with_context(|| format!("make {}", target.display()))?;
    let scratch = tree::scratch()?;
    std::fs::create_dir_all(&scratch).with_context(|| format!("make {}", scratch.display()))?;
    let is_apart = !scratch.starts_with(&target);
    for folder in std::iter::once(target).chain(is_apart.then_some(scratch)) {
        let stat = rustix::fs::statvfs(&folder).context("ask how much space is free")?;
        let free = stat.f_bavail * stat.f_frsize;
        println!("{} GiB free below {}", free >> 30, folder.display());
        ensure!(
            free >= SPACE_MIN,
            "the builds and the test disks need {} GiB in {}",
            SPACE_MIN >> 30,
            folder.display()
        );
    }
    Ok(())
}

/// One stage.
struct Stage {
    name: &'static str,
    /// It runs the program that users get.
    needs_release: bool,
    /// An error ends the stage: it counts as one more failed test.
    run: fn(&mut Run, &mut Tally) -> anyhow::Result<()>,
}

/// In order: what fails soon comes first.
const STAGES: &[Stage] = &[
    Stage { name: "verify", needs_release: false, run: verify_all },
    Stage { name: "unit", needs_release: false, run: unit::run },
    Stage { name: "bad-input", needs_release: true, run: bad_input::run },
    Stage { name: "bench", needs_release: true, run: bench::run },
    Stage { name: "pjdfstest", needs_release: true, run: pjdfstest::run },
    Stage { name: "semantics", needs_release: true, run: semantics::run },
    Stage { name: "shared", needs_release: true, run: shared::run },
    Stage { name: "fsx", needs_release: true, run: fsx::run },
    Stage { name: "backup", needs_release: true, run: backup::run },
    Stage { name: "released", needs_release: true, run: released::run },
    Stage { name: "quota", needs_release: true, run: quota::run },
    Stage { name: "real-work", needs_release: true, run: real_work::run },
    Stage { name: "memory", needs_release: true, run: memory::run },
    Stage { name: "postgres", needs_release: true, run: postgres::run },
    Stage { name: "replicas", needs_release: true, run: replicas::run },
    Stage { name: "full", needs_release: true, run: full::run },
    Stage { name: "space", needs_release: true, run: space::run },
    Stage { name: "crash", needs_release: true, run: power_cuts },
    Stage { name: "kill", needs_release: true, run: kills },
    Stage { name: "lives", needs_release: true, run: lives::run },
    Stage { name: "points", needs_release: true, run: points::run },
    Stage { name: "takeover", needs_release: true, run: takeovers },
    Stage { name: "nodes", needs_release: true, run: nodes::run },
    Stage { name: "cluster", needs_release: true, run: cluster::run },
    Stage { name: "flips", needs_release: true, run: flips::run },
    Stage { name: "sim", needs_release: false, run: simulation },
    Stage { name: "sim-bugs", needs_release: false, run: planted_bugs },
];

/// The names of all stages.
pub fn stage_names() -> impl Iterator<Item = &'static str> {
    STAGES.iter().map(|stage| stage.name)
}

/// What pages can name as a guard: `test STAGE`, and the single tests of stages that list theirs.
pub fn guards() -> impl Iterator<Item = String> {
    stage_names().map(|name| format!("test {name}")).chain(semantics::names())
}

/// Sets the machine up and runs the stages; a failed one does not keep the others from running.
pub fn run(args: &Args) -> anyhow::Result<()> {
    for name in &args.only {
        let names: Vec<&str> = stage_names().collect();
        ensure!(names.contains(&name.as_str()), "there is no stage {name}; there are {}", names.join(", "));
    }
    let chosen: Vec<&Stage> = STAGES
        .iter()
        .filter(|stage| args.only.is_empty() || args.only.iter().any(|name| name == stage.name))
        .collect();
    let began = Instant::now();
    let mut run = Run { long: args.long, seed: args.seed, passed: BTreeSet::new(), parts: args.part.clone() };
    println!("random choices start from seed {}", args.seed);
    enough_space()?;
    let mounts = chosen.iter().any(|stage| stage.needs_release);
    setup::run(&chosen.iter().map(|stage| stage.name).collect::<Vec<_>>(), mounts)?;
    if mounts {
        build_release()?;
    }
    let (mut results, mut kept) = (Results::default(), BTreeSet::new());
    for stage in chosen {
        println!("== {} (minute {})", stage.name, began.elapsed().as_secs() / 60);
        let stage_began = Instant::now();
        let again = again(Some(stage.name), args);
        let limit = if BUILDING.contains(&stage.name) { 2 * STAGE_MAX } else { STAGE_MAX };
        let _watchdog = (!args.long).then(|| Watchdog::start(stage.name, limit, again.clone()));
        let mut tally = Tally::default();
        if let Err(error) = (stage.run)(&mut run, &mut tally) {
            println!("{}: {error:#}", stage.name);
            tally.fail(stage.name, format!("{error:#}"));
        }
        if tally.failed() == 0 {
            run.passed.insert(format!("test {}", stage.name));
        } else {
            println!("{}: again: {again}", stage.name);
        }
        let seconds = stage_began.elapsed().as_secs();
        println!("== {}: {} passed, {} failed in {seconds} s", stage.name, tally.passed, tally.failed());
        results.add(stage.name, &again, &tally);
        match tally.failed() {
            0 => clear_scratch(&kept)?,
            _ => kept = in_scratch()?,
        }
    }
    if args.only.is_empty() && results.failed == 0 {
        results.add("guards", &again(None, args), &guards_ran(&run)?);
    }
    println!("{} passed, {} failed", results.passed, results.failed);
    if results.failed > 0 {
        print!("{}", results.summary);
        bail!("{} tests failed", results.failed);
    }
    Ok(())
}

/// The results of all stages so far.
#[derive(Default)]
struct Results {
    passed: u64,
    failed: usize,
    /// What failed, printed last: of a long output CI shows only the end.
    summary: String,
}

impl Results {
    /// Adds those of a stage, which the command `again` repeats.
    fn add(&mut self, stage: &str, again: &str, tally: &Tally) {
        self.passed += tally.passed;
        self.failed += tally.failed();
        self.summary.push_str(&tally.summary(stage, again));
    }
}

/// The command that repeats a stage, or without one the whole run, with the same random choices.
fn again(stage: Option<&str>, args: &Args) -> String {
    let only = stage.map(|stage| format!(" --only {stage}")).unwrap_or_default();
    let long = if args.long { " --long" } else { "" };
    format!("cargo xtask test{only}{long} --seed {}", args.seed)
}

/// The program as users get it, without planted bugs.
pub fn build_release() -> anyhow::Result<()> {
    println!("== build of target/release/holdfast");
    shell::run(shell::cargo().args(["build", "--release", "--quiet", "--package", "holdfast"]))?;
    ensure!(tree::holdfast().is_file(), "the build made no {}", tree::holdfast().display());
    Ok(())
}

/// The guards that pages name are among what ran, not only among what exists.
fn guards_ran(run: &Run) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    for finding in verify::unguarded(&run.passed)? {
        println!("not run: {finding}");
        tally.fail("not run", finding);
    }
    tally.passed += u64::from(tally.failed() == 0);
    Ok(tally)
}

fn verify_all(run: &mut Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (check, findings) in verify::run_checks(&verify::Args::default())? {
        if findings.is_empty() {
            tally.passed += 1;
            run.passed.insert(format!("verify {check}"));
        } else {
            tally.fail(check, findings.join("\n"));
        }
    }
    Ok(())
}

fn power_cuts(run: &mut Run, tally: &mut Tally) -> anyhow::Result<()> {
    let args = crash::Args {
        cycles: run.count(3, 25),
        first_start: run.count(2, 5),
        kill: 0,
        ..crash::Args::seeded(run.seed)
    };
    crash::run_built(&args, tally)
}

fn kills(run: &mut Run, tally: &mut Tally) -> anyhow::Result<()> {
    let args = crash::Args {
        kill: run.count(5, 100),
        files: run.count(5_000, 100_000),
        ..crash::Args::seeded(run.seed)
    };
    crash::run_built(&args, tally)
}

fn takeovers(run: &mut Run, tally: &mut Tally) -> anyhow::Result<()> {
    let args = takeover::Args {
        kills: run.count(20, 200),
        double_kills: run.count(3, 20),
        stops: run.count(0, 3),
        upgrades: run.count(5, 50),
        files: run.count(5_000, 100_000),
        seed: run.seed,
        only: Vec::new(),
        tuning: String::new(),
        record: false,
    };
    takeover::run_built(&args, tally)
}

fn simulation(run: &mut Run, tally: &mut Tally) -> anyhow::Result<()> {
    simulate(&sim::Args::points(run.count(20_000, 200_000), run.seed), tally)?;
    for (worlds, minutes) in run.count(vec![(20, 1)], vec![(2_000, 1), (50, 10)]) {
        simulate(&sim::Args::worlds(worlds, minutes, run.seed), tally)?;
    }
    Ok(())
}

fn planted_bugs(run: &mut Run, tally: &mut Tally) -> anyhow::Result<()> {
    simulate(&sim::Args { bugs: true, ..sim::Args::points(20_000, run.seed) }, tally)
}

/// With the program that the tests of `sim` use: built alone its dependencies would have other features, and be built anew.
fn simulate(args: &sim::Args, tally: &mut Tally) -> anyhow::Result<()> {
    tests_list::build()?;
    let output = shell::output(&mut sim::command(args))?;
    let text = shell::printed(&output);
    print!("{text}");
    if output.status.success() {
        tally.passed += 1;
        return Ok(());
    }
    // One line for each broken promise, or for each planted bug that was missed.
    let is_finding = |line: &&str| line.contains("VIOLATED") || line.contains("NOT CAUGHT");
    for finding in text.lines().filter(is_finding) {
        tally.fail("simulation", finding);
    }
    ensure!(tally.failed() > 0, "{}: {text}", output.status);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Args, again};

    #[test]
    fn a_failed_stage_says_how_to_repeat_it() {
        let args = |long| Args { only: Vec::new(), part: Vec::new(), long, seed: 7 };
        assert_eq!(again(Some("fsx"), &args(false)), "cargo xtask test --only fsx --seed 7");
        assert_eq!(again(Some("fsx"), &args(true)), "cargo xtask test --only fsx --long --seed 7");
        assert_eq!(again(None, &args(false)), "cargo xtask test --seed 7");
    }
}
