//! `cargo xtask takeover`: failover tests. The processes that serve a mount are killed, stopped and upgraded under
//! applications of every kind. None of them may see an error, a wrong byte or a lost lock; how long they wait is
//! measured.

mod applications;
mod faults;
mod found;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use random::Random;
use tooling::tree;

use crate::harness::served::Up;
use crate::system::{Run, Tally};
use applications::{Applications, Pause, World};
use faults::{Bench, Fault};
use tooling::setup;

/// Arguments of `takeover`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The number of times to kill the engine while it has pending requests and unflushed writes.
    #[arg(long, default_value_t = 200)]
    pub kills: u64,

    /// The number of times to also kill the next engine before it serves.
    #[arg(long, default_value_t = 20)]
    pub double_kills: u64,

    /// The number of times to stop the engine for 20 s and then kill it.
    #[arg(long, default_value_t = 3)]
    pub stops: u64,

    /// The number of upgrades of the engine and the holder.
    #[arg(long, default_value_t = 50)]
    pub upgrades: u64,

    /// The number of entries in a directory that is listed throughout.
    #[arg(long, default_value_t = 100_000)]
    pub files: u64,

    /// The seed of all random choices, or `new` for a random seed.
    #[arg(long, value_name = "N|new", default_value = "1", value_parser = tooling::seed::parse)]
    pub seed: u64,

    /// Run only these applications, separated by commas.
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,

    /// The value of HOLDFAST_TEST_TUNING.
    #[arg(long, default_value = "")]
    pub tuning: String,

    /// Write the pauses to docs/reference/benchmarks.md.
    #[arg(long)]
    pub record: bool,
}

/// The disk file, which all applications share.
const CAPACITY: &str = "8GiB";

/// Applications have to make progress within this.
const ON_WITHIN: Duration = Duration::from_secs(60);

/// So many faults come between two checks that every application makes progress.
const LOOK_EVERY: usize = 10;

/// The longest time between two faults.
const MOMENT_MAX_MS: u64 = 600;

/// Builds the program and goes through all of it.
pub fn run(args: &Args) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "this needs mounts: run it as root");
    setup::run(&["takeover"])?;
    tooling::build::pinned_release()?;
    let _turn = tooling::turn::take(tooling::turn::Need::AllSuites, "takeover")?;
    let mut tally = Tally::default();
    run_built(args, &mut tally)?;
    println!("{} passed", tally.passed);
    Ok(())
}

/// The suite `takeover`.
pub fn suite(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let args = Args {
        kills: run.size(10, 20, 200),
        double_kills: run.size(2, 3, 20),
        stops: run.count(0, 3),
        upgrades: run.size(3, 5, 50),
        files: run.size(2_000, 5_000, 100_000),
        seed: run.seed,
        only: Vec::new(),
        tuning: String::new(),
        record: false,
    };
    run_built(&args, tally)
}

/// As [`run`], with the program that is built.
pub fn run_built(args: &Args, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = crate::harness::scratch::empty("takeover")?;
    let outside = scratch.join("outside");
    std::fs::create_dir(&outside).context("make a folder")?;
    let mut up = Up::in_folder(&scratch, CAPACITY);
    up.tuning = args.tuning.clone();
    let bench = Bench::new(up.start()?, programs(&scratch)?)?;
    let world = World::new(&up.mount, &outside, args.seed, args.files);
    let wanted = |kind: &str| args.only.is_empty() || args.only.iter().any(|only| only == kind);
    let applications = applications::start_only(&world, wanted)?;
    let injected = inject_all(args, &world, &applications, &bench);
    let finished = applications.finish();
    let pauses = match (injected, finished) {
        (Ok(pauses), Ok(finished)) => Ok((pauses, finished)),
        // What an application saw says more than when.
        (Err(when), Err(seen)) => Err(seen.context(when)),
        (Err(error), _) | (_, Err(error)) => Err(error),
    };
    let (pauses, (lines, left)) = pauses.with_context(|| bench.last_words())?;
    lines.iter().for_each(|line| println!("takeover: {line}"));
    bench.stop()?;
    up.fsck().context("after all faults")?;
    let served = up.start()?;
    left.check_again().context("after a stop and another start")?;
    served.stop()?;
    let lines = pauses.iter().map(|(fault, pauses)| faults::summary(*fault, pauses)).collect::<Vec<_>>();
    lines.iter().for_each(|line| println!("takeover: {line}"));
    if args.record {
        faults::record(&lines)?;
    }
    let faults: usize = pauses.iter().map(|(_, pauses)| pauses.len()).sum();
    tally.passed += faults as u64 + 1;
    Ok(())
}

type Pauses = Vec<(Fault, Vec<Pause>)>;

/// Injects all faults, one kind after the other, and answers how long the longest system call took at each.
fn inject_all(
    args: &Args,
    world: &World,
    applications: &Applications,
    bench: &Bench,
) -> anyhow::Result<Pauses> {
    let mut random = Random::new(args.seed);
    get_on(world, applications)?;
    let mut all = Pauses::new();
    for (fault, wanted) in [
        (Fault::Kill, args.kills),
        (Fault::DoubleKill, args.double_kills),
        (Fault::Upgrade, args.upgrades),
        (Fault::Stop, args.stops),
        // The baseline for the others.
        (Fault::Nothing, args.upgrades),
    ] {
        let (mut pauses, mut void) = (Vec::new(), 0);
        while (pauses.len() as u64) < wanted {
            std::thread::sleep(Duration::from_millis(random.below(MOMENT_MAX_MS)));
            world.take_pause();
            let at_risk = bench.inject(fault, || world.killed()).with_context(|| format!("{fault:?}"))?;
            let pause = world.take_pause();
            if world.failed() {
                bail!("an application failed at {fault:?} {}", pauses.len() + 1);
            }
            // A fault with nothing in flight is void.
            if at_risk {
                pauses.push(pause);
            } else {
                void += 1;
                ensure!(void <= 2 * wanted + 10, "{void} times {fault:?} met nothing that could be lost");
            }
            if pauses.len().is_multiple_of(LOOK_EVERY) {
                get_on(world, applications)?;
                println!("takeover: {fault:?} {}/{wanted}, {void} void, last pause {pause:?}", pauses.len());
            }
        }
        if wanted > 0 {
            all.push((fault, pauses));
        }
    }
    get_on(world, applications)?;
    Ok(all)
}

/// Waits until every application has begun and finished something.
fn get_on(world: &World, applications: &Applications) -> anyhow::Result<()> {
    let (before, began) = (applications.rounds(), Instant::now());
    loop {
        let now = applications.rounds();
        let behind: Vec<&str> = before
            .iter()
            .zip(&now)
            .filter(|((_, before), (_, now))| *now < before + 2)
            .map(|((name, _), _)| *name)
            .collect();
        if behind.is_empty() || world.failed() {
            return Ok(());
        }
        ensure!(began.elapsed() < ON_WITHIN, "these make no progress: {}", behind.join(", "));
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Two copies of the program, for upgrades from one to the other.
fn programs(scratch: &Path) -> anyhow::Result<[PathBuf; 2]> {
    let paths = ["one", "other"].map(|name| scratch.join(format!("holdfast-{name}")));
    for path in &paths {
        std::fs::copy(tree::holdfast(), path).context("copy the program")?;
    }
    Ok(paths)
}
