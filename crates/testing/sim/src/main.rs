//! `sim [--points N] [--seed S] [--component NAME] [--bugs]`: crashes every component, then prints what was seen.
//!
//! `sim --seeds N [--minutes M] [--seed S]`: so many worlds of metadata replicas instead, each for M minutes of its time.
//!
//! `sim --component moves --seeds N [--minutes M] [--seed S]`: the same for groups that move to other machines.
//! `sim --component leases --seeds N [--seed S]`: so many worlds of shared mounts.
//! `sim --component placement [--seeds N] [--seed S]`: so many clusters with overlapping faults.
//! `sim --component placement-scale [--nodes N] [--seed S]`: one large cluster.
//! `sim --component placement-narrow [--seed S]`: one large cluster with many narrow volumes.

mod clusters;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use planted_bugs::Bug;
use sim::replicas::{Seen, moves};
use sim::{COMPONENTS, Component, Report, replicas};

/// After so many worlds a line says how far it is.
const TOLD_EACH: u64 = 100;

/// The component whose worlds can be counted by seeds.
const REPLICAS: &str = "replicas";

/// The component whose replicas move to other machines.
const MOVES: &str = "moves";

/// The component that runs a mount.
const INTENTS: &str = "intents";

/// The component that runs shared mounts.
const LEASES: &str = "leases";

/// So many worlds of shared mounts or moves include every kind of event.
const COVERING_WORLDS: u64 = 24;

/// The options of the command line.
struct Options {
    points: u64,
    seed: u64,
    component: Option<String>,
    bugs: bool,
    /// Worlds of replicas, in the place of points.
    seeds: Option<u64>,
    minutes: u64,
    /// The size of the large cluster.
    nodes: u64,
}

impl Options {
    fn parse(mut args: impl Iterator<Item = String>) -> anyhow::Result<Options> {
        let mut options = Options {
            points: 100_000,
            seed: 1,
            component: None,
            bugs: false,
            seeds: None,
            minutes: 1,
            nodes: 50,
        };
        while let Some(arg) = args.next() {
            let mut value = || args.next().with_context(|| format!("{arg} needs a value"));
            match arg.as_str() {
                "--points" => options.points = value()?.parse().context("read --points")?,
                "--seed" => options.seed = value()?.parse().context("read --seed")?,
                "--component" => options.component = Some(value()?),
                "--bugs" => options.bugs = true,
                "--seeds" => options.seeds = Some(value()?.parse().context("read --seeds")?),
                "--minutes" => options.minutes = value()?.parse().context("read --minutes")?,
                "--nodes" => options.nodes = value()?.parse().context("read --nodes")?,
                _ => bail!(
                    "unknown argument {arg}; there are --points N, --seed S, --component NAME, --bugs, --seeds N, --minutes M, --nodes N"
                ),
            }
        }
        let has_seeds = [REPLICAS, MOVES, LEASES, clusters::FAULTS].iter().any(|name| options.includes(name));
        ensure!(
            options.seeds.is_none() || has_seeds && !options.bugs,
            "--seeds is for the components {REPLICAS}, {MOVES}, {LEASES} and {}, without --bugs",
            clusters::FAULTS
        );
        ensure!(options.nodes >= 4, "--nodes must be at least 4, so that three copies fit after a loss");
        Ok(options)
    }

    fn includes(&self, component: &str) -> bool {
        self.component.as_deref().is_none_or(|name| name == component)
    }

    fn components(&self) -> anyhow::Result<Vec<Component>> {
        let chosen: Vec<Component> =
            COMPONENTS.iter().copied().filter(|component| self.includes(component.name)).collect();
        ensure!(!chosen.is_empty() || self.includes(clusters::FAULTS), "no such component");
        Ok(chosen)
    }
}

fn main() -> ExitCode {
    // Logs of the simulated processes are shown only if `HOLDFAST_LOG` asks for them, as `info`.
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_env("HOLDFAST_LOG") {
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    }
    let done = Options::parse(std::env::args().skip(1)).and_then(|options| {
        match (options.component.as_deref(), options.seeds) {
            _ if options.bugs => find_bugs(&options, &options.components()?),
            (Some(clusters::FAULTS), seeds) => Ok(clusters::run_faults(options.seed, seeds.unwrap_or(100))),
            (Some(clusters::SCALE), _) => Ok(clusters::run_scale(options.seed, options.nodes)),
            (Some(clusters::NARROW), _) => Ok(clusters::run_narrow(options.seed)),
            (Some(LEASES), Some(seeds)) => Ok(run_shared_mounts(options.seed, seeds)),
            (Some(MOVES), Some(seeds)) => Ok(run_worlds(&options, seeds, MOVES, moves::one, &moves::EVENTS)),
            (_, Some(seeds)) => Ok(run_worlds(&options, seeds, REPLICAS, replicas::one, &[])),
            (_, None) => crash(&options, &options.components()?),
        }
    });
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("sim: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs each component as it is; true if no promise was broken and each reached its share of the points.
fn crash(options: &Options, components: &[Component]) -> anyhow::Result<bool> {
    planted_bugs::plant(None);
    let share = options.points.div_ceil(components.len() as u64);
    let (mut points, mut violations, mut starved) = (0, 0, 0);
    println!("seed {}, {share} points wanted of each component", options.seed);
    let run = |component: &Component| {
        let started = Instant::now();
        ((component.run)(options.seed, share), started.elapsed())
    };
    let reports: Vec<_> = std::thread::scope(|scope| {
        let running: Vec<_> =
            components.iter().map(|component| scope.spawn(move || run(component))).collect();
        running.into_iter().map(|run| run.join()).collect()
    });
    for (component, report) in components.iter().zip(reports) {
        let (report, took) = report.map_err(|_| anyhow!("{} panicked", component.name))?;
        print_report(component, &report, took);
        points += report.points();
        violations += report.violations_seen();
        starved += u64::from(report.points() < share);
    }
    println!("sim: {points} distinct (operation, prefix) pairs, {violations} violations");
    if starved > 0 {
        println!("sim: {starved} components stopped before they had seen their share");
    }
    Ok(violations == 0 && starved == 0)
}

fn print_report(component: &Component, report: &Report, took: Duration) {
    for (operation, prefixes) in report.pairs() {
        println!("  {operation:<24} {prefixes:>9} pairs");
    }
    for (event, count) in report.events() {
        println!("  {event:<28} {count:>5}");
    }
    println!(
        "  {}: {} pairs, {} crashes, {} violations, {:.1} s",
        component.name,
        report.points(),
        report.crashes(),
        report.violations_seen(),
        took.as_secs_f64()
    );
    for violation in report.violations() {
        println!(
            "  VIOLATED seed {} {} after step {}: {}",
            violation.seed, violation.operation, violation.prefix, violation.text
        );
        println!(
            "    again: cargo xtask sim --component {} --seed {} --points {}",
            component.name,
            violation.seed,
            report.points().max(1)
        );
    }
}

/// Runs worlds of replicas, one for each seed; true if no promise was broken, and enough worlds had all `events`.
fn run_worlds(
    options: &Options,
    seeds: u64,
    name: &str,
    one: fn(u64, Duration) -> Seen,
    events: &[&str],
) -> bool {
    let Options { seed: first, minutes, .. } = *options;
    let (began, mut wrong, mut fates) = (Instant::now(), 0, BTreeMap::new());
    println!("{seeds} worlds of {name} from seed {first}, {minutes} minutes each");
    for number in 1..=seeds {
        let seed = first.wrapping_add(number - 1);
        let seen = one(seed, Duration::from_secs(60 * minutes));
        for (fate, times) in seen.fates {
            *fates.entry(fate).or_insert(0) += times;
        }
        if let Some(text) = seen.wrong {
            wrong += 1;
            println!("  VIOLATED seed {seed}, {} machines: {text}", seen.machines);
            println!(
                "    again: cargo xtask sim --component {name} --seeds 1 --minutes {minutes} --seed {seed}"
            );
        }
        if number % TOLD_EACH == 0 || number == seeds {
            let each = began.elapsed().as_millis() / u128::from((number * minutes).max(1));
            println!("  {number} worlds, {wrong} violations, {each} ms for each simulated minute");
        }
    }
    for event in
        events.iter().filter(|event| seeds >= COVERING_WORLDS && !fates.keys().any(|fate| fate == *event))
    {
        wrong += 1;
        println!("  VIOLATED: no world had a {event}");
    }
    for (fate, times) in fates {
        println!("  {fate:<28} {times:>9}");
    }
    println!("sim: {seeds} worlds of {minutes} simulated minutes, {wrong} violations");
    wrong == 0
}

/// Runs worlds of shared mounts, one for each seed; true if no promise was broken.
fn run_shared_mounts(first: u64, seeds: u64) -> bool {
    let (began, mut wrong, mut counts) = (Instant::now(), 0, BTreeMap::new());
    println!("{seeds} worlds of shared mounts from seed {first}");
    for seed in (0..seeds).map(|number| first.wrapping_add(number)) {
        let seen = sim::leases::one(seed);
        for (name, count) in seen.calls.into_iter().chain(seen.events) {
            *counts.entry(name).or_insert(0) += count;
        }
        if let Some(text) = seen.wrong {
            wrong += 1;
            println!("  VIOLATED seed {seed}: {text}");
            println!("    again: cargo xtask sim --component {LEASES} --seeds 1 --seed {seed}");
        }
    }
    for (name, count) in &counts {
        println!("  {name:<28} {count:>9}");
    }
    for event in sim::leases::EVENTS {
        if seeds >= COVERING_WORLDS && counts.get(event).is_none_or(|count| *count == 0) {
            wrong += 1;
            println!("  VIOLATED: no world had any {event}");
        }
    }
    println!(
        "sim: {seeds} worlds of shared mounts, {wrong} violations, {:.1} s",
        began.elapsed().as_secs_f64()
    );
    wrong == 0
}

/// Plants each bug in turn; true if every one was caught by some component. Each has a short look first: no component sees
/// all bugs.
fn find_bugs(options: &Options, components: &[Component]) -> anyhow::Result<bool> {
    let (mut missed, mut sought) = (0, 0);
    for bug in Bug::ALL
        .into_iter()
        .filter(|bug| !bug.is_in_snapshots() && !bug.is_in_bucket() && !bug.is_in_two_way())
    {
        if bug.is_in_placement() {
            let is_asked_for = options.component.is_some() || !clusters::SLOW_BUGS.contains(&bug);
            if options.includes(clusters::FAULTS) && is_asked_for {
                sought += 1;
                missed += u32::from(!clusters::catch(bug, options.seed));
            }
            continue;
        }
        let fits = |component: &&Component| {
            (!bug.needs_replicas() || component.name == REPLICAS)
                && bug.is_in_moves() == (component.name == MOVES)
                && bug.is_in_intent_log() == (component.name == INTENTS)
                && bug.is_in_leases() == (component.name == LEASES)
        };
        let components: Vec<&Component> = components.iter().filter(fits).collect();
        if components.is_empty() {
            continue;
        }
        sought += 1;
        planted_bugs::plant(Some(bug));
        let looks = [options.points / 20, options.points];
        // With one component, the long look would only repeat the short one.
        let looks = &looks[usize::from(components.len() == 1)..];
        let mut looks =
            looks.iter().flat_map(|points| components.iter().map(move |component| (*component, *points)));
        let caught = looks.find_map(|(component, points)| {
            let report = (component.run)(options.seed, points);
            let first = report.violations().first()?.clone();
            Some((component.name, report.points(), first))
        });
        planted_bugs::plant(None);
        match caught {
            Some((name, points, violation)) => println!(
                "{bug:?}: caught by {name} within {points} pairs: {} after step {}: {}",
                violation.operation, violation.prefix, violation.text
            ),
            None => {
                missed += 1;
                println!("{bug:?}: NOT CAUGHT within {} pairs", options.points);
            }
        }
    }
    println!("sim: {} of {sought} planted bugs caught", sought - missed);
    Ok(missed == 0)
}

#[cfg(test)]
mod tests {
    use super::Options;

    #[test]
    fn arguments_are_read_and_others_refused() {
        let args = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>().into_iter();
        let options = Options::parse(args("--points 7 --seed 9 --bugs")).expect("good arguments");
        assert_eq!((options.points, options.seed, options.bugs), (7, 9, true));
        let options = Options::parse(args("--component replicas --seeds 3 --minutes 2")).expect("worlds");
        assert_eq!((options.seeds, options.minutes), (Some(3), 2));
        for bad in ["--points", "--points x", "--speed", "--seeds 3 --component store", "--seeds 3 --bugs"] {
            assert!(Options::parse(args(bad)).is_err(), "{bad}");
        }
    }
}
