//! Stage `mixed`: seeded histories of file operations, administrative commands and faults, also beyond the redundancy.
//!
//! A model knows the content of every volume and snapshot. Each phase ends with an audit that reads all of them. It requires that no
//! byte is wrong, that a fault explains each unreadable file, and that the tools name exactly those files and their snapshots.
//!
//! The seed decides the order of the actions and their arguments. It does not decide where the cluster places data, so a replay can
//! lose other files. Each step has its own random numbers, which keeps such a difference from spreading.
//!
//! | module | has |
//! |---|---|
//! | `actions` | the table of actions, where a new feature is added |
//! | `files`, `volumes`, `placement`, `locations`, `upkeep`, `stretch`, `servers`, `faults`, `rot`, `outage`, `backups`, `block`, `cache` | the actions |
//! | `world`, `model` | the cluster; what it must contain |
//! | `audit`, `reports` | reading everything; judging the output of the tools |
//! | `planted` | false reports that the audit must catch |

mod actions;
mod audit;
mod backups;
mod block;
mod cache;
mod faults;
mod files;
mod locations;
mod model;
mod outage;
mod placement;
mod planted;
mod reports;
mod rot;
mod servers;
mod stretch;
mod upkeep;
mod volumes;
mod world;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::Random;

use self::actions::{ACTIONS, Action, Outcome};
use self::world::World;
use super::{Run, Tally};
use crate::harness::watchdog::Watchdog;

/// The long tier starts new seeds for this long.
const LONG: Duration = Duration::from_secs(15 * 60);

/// A step that takes longer than this hangs, for example in a read.
const STEP_MAX: Duration = Duration::from_secs(5 * 60);

/// An action that lacks what it needs is tried again this many steps later, a few times.
const RETRY_AFTER: usize = 12;
const RETRIES: usize = 3;

/// The gate's history. Nothing in it moves the first files off the first disk before that is destroyed, so every seed loses data.
const SHORT: &[&str] = &[
    "copy",
    "link",
    "punch a hole",
    "clone",
    "create a volume",
    "overwrite",
    "commit small writes",
    "set a quota",
    "rename",
    "take a snapshot",
    "remove",
    "back up the metadata",
    "create a file",
    "restore the metadata",
    "roll back",
    "crash the client",
    "take a snapshot",
    "delete a volume",
    "warm the read cache",
    "repack",
    "destroy the oldest disk",
];

/// A history in stretch mode, which allows no erasure codes and has no single metadata replica to restore.
const STRETCHED: &[&str] = &[
    "stretch the cluster",
    "take a snapshot",
    "clone",
    "reboot the nodes of one-copy volumes",
    "overwrite",
    "shut down a data center",
    "commit small writes",
    "clone into another class",
    "rename a node",
    "lose a disk of a small class",
    "audit",
];

/// What a history on two sets of metadata servers has in addition.
const WITH_SETS: [&str; 4] = ["move a partition", "move a partition", "crash a set", "crash a set"];

/// Runs the guard and the short history, and beyond the gate one with bad blocks and one in stretch mode.
pub fn short(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("mixed", "every command is mixed in or excluded", actions::guard);
    with_totals(|totals| {
        tally.test("mixed", "a loss is reported exactly, and false reports are caught", || {
            let mut history = History::start(run, "short", run.seed, false, 1)?;
            history.play(SHORT)?;
            planted::catch_all(&history.world)?;
            history.end(totals)
        });
        if run.full {
            tally.test("mixed", "bad blocks in only copies and in an index", || {
                let mut history = History::start(run, "corrupt", run.seed, false, 1)?;
                history.play(&[
                    "move a corrupt only copy",
                    "move past a passing read error",
                    "move past a bad sector",
                    "corrupt an index",
                    "scrub",
                ])?;
                history.end(totals)
            });
            tally.test("mixed", "upkeep in stretch mode", || {
                let mut history = History::start(run, "stretched", run.seed, false, 5)?;
                history.play(STRETCHED)?;
                history.end(totals)
            });
        }
    })
}

/// Plays a history with every action, and in the long tier those of further seeds.
pub fn whole(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    with_totals(|totals| {
        // One test, so that its name repeats a failure with any seed.
        tally.test("mixed", "whole histories", || {
            let (began, mut seeds) = (Instant::now(), 0);
            while run.count(seeds < 1, began.elapsed() < LONG) {
                let seed = run.seed.wrapping_add(seeds);
                let again = || format!("to repeat it: cargo xtask test mixed::whole --full --seed {seed}");
                whole_history(run, seed, false, totals).with_context(again)?;
                seeds += 1;
            }
            Ok(())
        });
    })
}

/// Plays a history with every action on two sets of metadata servers.
pub fn on_sets(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    with_totals(|totals| {
        tally.test("mixed", "a history on six metadata servers", || {
            whole_history(run, run.seed, true, totals)
        });
    })
}

/// Prints how often the histories of `play` have reached each state.
fn with_totals(play: impl FnOnce(&mut BTreeMap<&'static str, u64>)) -> anyhow::Result<()> {
    let mut totals = BTreeMap::new();
    play(&mut totals);
    println!("mixed: in total: {totals:?}");
    Ok(())
}

/// Plays every action as often as the table says, in the order of the seed. Odd seeds have a bucket.
fn whole_history(
    run: &Run,
    seed: u64,
    has_sets: bool,
    totals: &mut BTreeMap<&'static str, u64>,
) -> anyhow::Result<()> {
    let (name, replicas) = if has_sets { ("servers", 3) } else { ("whole", 1) };
    let mut history = History::start(run, name, seed, seed % 2 == 1, replicas)?;
    let mut random = Random::new(seed);
    let mut deck: Vec<&Action> = ACTIONS.iter().flat_map(|action| vec![action; action.times]).collect();
    if has_sets {
        servers::spread(&mut history.world)?;
        for title in WITH_SETS {
            deck.push(actions::find(title)?);
        }
    }
    deck.sort_by_cached_key(|_| random.draw());
    let mut deck: VecDeque<(&Action, usize)> = deck.into_iter().map(|action| (action, 0)).collect();
    history.step(actions::find("create a volume")?)?;
    while let Some((action, retries)) = deck.pop_front() {
        if history.step(action)? == Outcome::Skipped && retries < RETRIES {
            deck.insert(RETRY_AFTER.min(deck.len()), (action, retries + 1));
        }
    }
    history.step(actions::find("audit")?)?;
    history.end(totals)
}

struct History {
    world: World,
    seed: u64,
    /// The source of each step's random numbers.
    seeds: Random,
    steps: usize,
}

impl History {
    /// Starts a cluster whose first disk has the only copy of some files: present ones, and one that only a snapshot holds.
    fn start(run: &Run, name: &str, seed: u64, has_bucket: bool, replicas: u8) -> anyhow::Result<History> {
        let world = World::start(&run.scratch(name)?, has_bucket, replicas)?;
        let mut history = History { world, seed, seeds: Random::new(!seed), steps: 0 };
        let play = |world: &mut World| {
            let volume = volumes::create_with(world, "replica:1", "")?;
            let doomed = files::create_sized(world, &volume, 70_000)?;
            volumes::snapshot_of(world, &volume)?;
            files::remove_at(world, &doomed)?;
            world.add_first_nodes().map(|()| Outcome::Done)
        };
        history.step(&Action { title: "begin", times: 1, commands: &[], play }).map(|_| history)
    }

    /// Plays these actions, none of which may be skipped.
    fn play(&mut self, titles: &[&str]) -> anyhow::Result<()> {
        titles.iter().try_for_each(|title| {
            ensure!(self.step(actions::find(title)?)? == Outcome::Done, "this history cannot {title}");
            Ok(())
        })
    }

    fn step(&mut self, action: &Action) -> anyhow::Result<Outcome> {
        let world = &mut self.world;
        self.steps += 1;
        world.step = format!("seed {}, step {}", self.seed, self.steps);
        world.random = Random::new(self.seeds.draw());
        world.commands.clear();
        let title = format!("{} ({})", world.step, action.title);
        let _watchdog = Watchdog::start(format!("mixed: {title}"), STEP_MAX);
        let outcome = (action.play)(world).with_context(|| title.clone())?;
        for command in action.commands.iter().filter(|_| outcome == Outcome::Done) {
            let has_run = world.commands.iter().any(|line| line.starts_with(command));
            ensure!(has_run, "{title} has not run `{command}`, although its row says so");
        }
        if let Some(backup) = &mut world.backup {
            backup.expose_changes(&world.model);
        }
        world.count(action.title, usize::from(outcome == Outcome::Done));
        Ok(outcome)
    }

    fn end(self, totals: &mut BTreeMap<&'static str, u64>) -> anyhow::Result<()> {
        println!("mixed: seed {}: passed {} steps", self.seed, self.steps);
        self.world.seen.iter().for_each(|(what, times)| *totals.entry(*what).or_default() += times);
        self.world.lab.down()
    }
}
