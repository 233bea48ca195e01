//! The real placement driver, its background tasks and real writers, through sequences of faults in virtual time.
//!
//! One seed is one cluster, and always runs the same way. A model knows where every copy lies. A file may lose its last
//! copy only to an injected fault, and once the faults stop, the cluster must become whole and hold nothing else.
//!
//! | module | has |
//! |---|---|
//! | `scenario`, `scale` | a small cluster with overlapping events; a large one with many leader changes |
//! | `narrow` | a large cluster with many narrow volumes |
//! | `upkeep` | a small cluster through rolling drains, a rename, a failed SSD, the shutdown of a site and a clone |
//! | `faults`, `operations` | the events: what breaks, and what an administrator does |
//! | `controls`, `changes`, `sites` | volumes with classes and localities; the events that change them; stretch mode |
//! | `location`, `promises` | the checks of where copies lie; what must hold while nothing fails |
//! | `contents`, `corruption` | what files contain; flipped bits and their repair |
//! | `blocks` | bad blocks beyond the redundancy, while data moves |
//! | `model`, `verdict` | the checks during a run, and those at its end |
//! | `world`, `setup`, `time` | the shared state; building a cluster; the virtual clock |
//! | `leader`, `mount`, `disk`, `meta` | the processes, and the unreliable calls between them |

mod blocks;
mod changes;
mod contents;
mod controls;
mod corruption;
mod disk;
mod faults;
mod leader;
mod location;
mod meta;
mod model;
mod mount;
mod narrow;
mod operations;
mod promises;
mod scale;
mod scenario;
mod setup;
mod sites;
mod time;
mod upkeep;
mod verdict;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use clock::Clock;
use planted_bugs::Bug;

use self::world::World;

/// A cluster must be whole this long after the faults have stopped. Some of the driver's retries wait for ten minutes.
const RECOVERY: Duration = Duration::from_secs(900);

/// Enough for most clusters, and much quicker to wait for.
const SHORT_RECOVERY: Duration = Duration::from_secs(25);

/// No run takes this much virtual time.
const LIMIT: Duration = Duration::from_secs(3_600);

/// Events that are all but certain to happen within so many seeds.
const EXPECTED: [(u64, &[&str]); 2] = [
    (
        20,
        &[
            "files written",
            "files read",
            "files deleted",
            "slots filled",
            "late disk calls",
            "lost disk calls",
            "files compressed",
            "files encrypted",
            "files deduplicated",
            "bits flipped",
            "extents repacked",
            "bad sectors",
            "passing read errors",
            "extents with lost blocks",
            "corrupt fragments replaced",
            "classes kept through a drain and a rebalance",
            "extents moved to the cold class and back",
            "volumes that followed their pod",
            "rounds of rolling drains",
            "nodes renamed",
            "volumes created without an SSD",
            "extents moved to the class of a clone",
        ],
    ),
    (
        300,
        &[
            "files in ec:4+2 with all three reductions",
            "carriers repacked",
            "node outages",
            "nodes lost",
            "disks failed",
            "disks swapped",
            "disks rolled back",
            "leader changes",
            "full disks",
            "puts refused by a full disk",
            "puts refused by a fence",
            "writes without space",
            "restores",
            "nodes added",
            "disk drains",
            "disk undrains",
            "disk removals",
            "disks given up",
            "disks given up with their data",
            "retired disks pulled",
            "drained nodes destroyed",
            "drained nodes rebooted",
            "pools replaced at once",
            "pools replaced in turn",
            "redundancy changes",
            "rebalances",
            "jobs paused",
            "jobs canceled",
            "slots taken over",
            "slots moved",
            "relocations",
            "groups salvaged",
            "groups removed",
            "losses accepted",
            "files lost to faults",
            "placement changes",
            "placement changes refused",
            "disks reclassified",
            "pods moved",
            "temperature changes",
            "disks added for a strict volume",
            "lost strict volumes deleted",
            "site outages",
            "sites lost",
            "sites returned",
            "sites shut down",
        ],
    ),
];

thread_local! {
    /// The first panic of this thread's run. Tokio catches those of tasks, which would otherwise go unnoticed.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The result of one seed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// How often each event happened, and what was measured.
    pub counts: BTreeMap<&'static str, u64>,
    /// A fingerprint of all calls and their times.
    pub trace: u64,
    /// The virtual time that the run took.
    pub elapsed: Duration,
    /// The first check that failed.
    pub violation: Option<String>,
}

/// Runs a cluster of 3 to 12 nodes through two to four overlapping events. With every fourth seed it has `ec:2+1` and `ec:4+2`.
/// With every eighth, its volumes also compress, encrypt and deduplicate, and bits flip after the events. Half of those with
/// erasure codes have waste to repack.
///
/// About a fifth of the seeds have device classes and volumes that control their placement. Some of these have two sites, or erasure codes.
pub fn faults(seed: u64) -> Outcome {
    simulate(seed, |world| {
        world.state().has_codes = seed.is_multiple_of(4);
        world.state().has_reductions = seed.is_multiple_of(8);
        world.state().has_waste = matches!(seed % 32, 4 | 12 | 16 | 20);
        world.state().controls.are_used = matches!(seed % 32, 3 | 9 | 17 | 19 | 25 | 28);
        world.state().controls.has_sites = seed % 16 == 3;
        scenario::run(world, None, RECOVERY)
    })
}

/// With every sixteenth seed, runs a small cluster through planned work, beginning with ten rounds of rolling drains. Every second of these
/// has two sites.
pub fn upkeep(seed: u64) -> Option<Outcome> {
    (seed % 16 == 3).then(|| {
        simulate(seed, |world| {
            world.state().controls.has_sites = seed % 32 == 19;
            upkeep::run(world)
        })
    })
}

/// With every eighth seed, moves data that has rotten blocks, bad sectors and passing read errors, while one leader follows another.
/// Every second of these has waste to repack.
pub fn bad_blocks(seed: u64) -> Option<Outcome> {
    (seed % 8 == 2).then(|| {
        simulate(seed, |world| {
            world.with(|state| (state.has_codes, state.has_bad_blocks) = (true, true));
            world.state().has_waste = seed % 16 == 2;
            scenario::run(world, None, RECOVERY)
        })
    })
}

/// Runs the events that reach the code in which `bug` can be planted, with the checks of [`faults`]. Returns the violation
/// if it is the one that this bug causes.
pub fn provoke(seed: u64, bug: Bug) -> Option<String> {
    let provocation = scenario::provocation(bug)?;
    let symptom = provocation.symptom;
    let outcome = simulate(seed, |world| {
        let has_bad_blocks = bug == Bug::DamagedStrayDeleted;
        world.with(|state| (state.has_codes, state.has_bad_blocks) = (has_bad_blocks, has_bad_blocks));
        scenario::run(world, Some(provocation), if has_bad_blocks { RECOVERY } else { SHORT_RECOVERY })
    });
    outcome.violation.filter(|text| text.contains(symptom))
}

/// The events that so many runs of [`faults`], [`upkeep()`] and [`bad_blocks`] should have had, and that their summed `counts` lack.
pub fn missing_events(counts: &BTreeMap<&str, u64>, seeds: u64) -> Vec<&'static str> {
    let expected = EXPECTED.iter().filter(|(within, _)| seeds >= *within).flat_map(|(_, events)| *events);
    expected.copied().filter(|event| !counts.contains_key(event)).collect()
}

/// Runs a cluster of so many nodes with eight disks each through leader changes and the loss of a node.
pub fn scale(seed: u64, nodes: u64, leader_changes: u64) -> Outcome {
    simulate(seed, |world| scale::run(world, nodes, leader_changes))
}

/// Fills 100 disks with 200 narrow volumes, rebalances them, and adds nodes.
pub fn narrow(seed: u64) -> Outcome {
    simulate(seed, narrow::run)
}

fn simulate<F, E>(seed: u64, scenario: impl FnOnce(Arc<World>) -> F) -> Outcome
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: std::fmt::Display + Send + 'static,
{
    record_panics();
    let world = World::new(seed);
    let runtime = world.clock.runtime();
    let run = runtime.spawn(scenario(Arc::clone(&world)));
    let violation = runtime.block_on(async {
        loop {
            world.clock.sleep(Duration::from_millis(500)).await;
            if let Some(violation) = PANIC.take().or_else(|| world.state().violation.take()) {
                return Some(violation);
            } else if run.is_finished() {
                return match run.await {
                    Ok(outcome) => outcome.err().map(|error| format!("{error:#}")),
                    Err(panic) => Some(panic.to_string()),
                };
            } else if world.clock.elapsed() > LIMIT {
                return Some("dead end: a request is never answered".into());
            }
        }
    });
    if violation.is_some() {
        let driver = world.with(|state| state.driver.clone());
        tracing::info!(report = ?driver.map(|driver| driver.report()), "the last report");
        world.state().log();
    }
    drop(runtime);
    // The driver refers to the world, which would never be freed.
    let (_driver, counts, trace) =
        world.with(|state| (state.driver.take(), state.counts.clone(), state.trace));
    Outcome { counts, trace, elapsed: world.clock.elapsed(), violation }
}

fn record_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANIC.with_borrow_mut(|first| _ = first.get_or_insert_with(|| panic.to_string()));
            previous(panic);
        }));
    });
    PANIC.take();
}
