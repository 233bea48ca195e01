//! Shared mounts under leases, through leader changes, pauses, partitions and engine failovers.
//!
//! Each seed is one world: the real lease server and state machine, and up to four real mounts under simulated kernels, in virtual
//! time. Every call must see every change that completed before it began, and must end. Nothing synced may be lost, and a lost
//! write must be reported. No mount may diverge from the service, or be fenced unless it was silent. Every mount must serve again
//! after its faults. No request gets `ESTALE` unless its inode was removed, and no read returns a zero that nobody wrote.
//!
//! | module | has |
//! |---|---|
//! | `scenario` | the faults of a world, and how long its calls may wait |
//! | `service` | the rows, and the leaders that serve them in turn |
//! | `network` | a node's connection, which delays, loses and duplicates messages; pauses and partitions |
//! | `agents` | the storage agents, which a node may fail to reach |
//! | `engine` | the real mount, its failover, and its new session after a fence |
//! | `kernel`, `syscalls` | the kernel's caches and the notices that invalidate them; system calls over those caches |
//! | `threads` | the states of the kernel's threads, as the engine sees them |
//! | `workload` | the calls that applications make, and what each one shows or changes |
//! | `locks` | programs that take file locks, and the check that those exclude each other |
//! | `history` | the check of all results against all changes |

mod agents;
mod engine;
mod history;
mod kernel;
mod locks;
mod network;
mod scenario;
mod service;
mod syscalls;
mod threads;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use extents::memory::MemoryStore;
use parking_lot::Mutex;
use random::Random;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use types::{Consistency, SessionId};

use self::engine::Mount;
use self::history::{History, Loss};
use self::scenario::{BYSTANDER, Scenario};
use self::service::Service;
use self::workload::{Application, Habits};
use crate::entropy;
use crate::report::{Report, Violation};

/// How long the calls that are under way at the end of a scenario may take to end.
const PATIENCE: Duration = Duration::from_secs(90);

/// After its last fault, a mount has this long to notice that it was fenced.
const RECOVERY: Duration = Duration::from_secs(3);

/// The calls that count as one point. A point of the other components takes about as long.
const CALLS_PER_POINT: u64 = 10;

/// The events that a run of many worlds must include, or it proves little.
pub const EVENTS: [&str; 29] = [
    "leader changes",
    "pauses",
    "partitions",
    "partitions from the agents",
    "calls to unreachable agents",
    "outages of all agents",
    "waits for stalled data",
    "waits for a sick holder",
    "writers in an outage of all",
    "waits through an outage of all",
    "late callers",
    "refreshed sizes",
    "resumed mounts",
    "reported losses",
    "failovers",
    "read leases",
    "write leases",
    "recalls",
    "expired readers",
    "fenced writers",
    "replays",
    "batches that came early",
    "journaled locks",
    "refused locks",
    "lost locks",
    "writes that were logged first",
    "names from the kernel",
    "attributes from the kernel",
    "pages from the kernel",
];

/// What happened in one world.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// How often each system call was made.
    pub calls: BTreeMap<&'static str, u64>,
    /// How often each fault was injected, and each cache or lease was used.
    pub events: BTreeMap<&'static str, u64>,
    /// The promise that was broken.
    pub wrong: Option<String>,
}

/// Runs worlds from `seed` on until they have made the calls for `points`, or a promise was broken.
pub fn run(seed: u64, points: u64) -> Report {
    let mut report = Report::new();
    let seeds = (0..).map(|number| seed.wrapping_add(number));
    for seed in seeds.filter(|seed| Scenario::of(*seed, &Dice::new(*seed)).suits_planted_bug()) {
        let Seen { calls, events, wrong } = one(seed);
        for (call, count) in calls {
            report.crashed(call, count.div_ceil(CALLS_PER_POINT), 0);
        }
        events.into_iter().for_each(|(event, count)| report.saw(event, count));
        if let Some(text) = wrong {
            report.violated(Violation { seed, operation: "shared mounts".into(), prefix: 0, text });
        }
        if report.points() >= points || report.violations_seen() > 0 {
            break;
        }
    }
    report
}

/// Runs the world of one seed.
pub fn one(seed: u64) -> Seen {
    entropy::with_seed(seed, || play(seed))
}

fn play(seed: u64) -> Seen {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O needs nothing of the system").block_on(async {
        let world = World::new(seed);
        let ended = world.live().await;
        let ended = world.failure.lock().take().map_or(ended, Err);
        // A stale read explains more than the errors that follow from it.
        let checked = world.history.lock().check(&world.fences());
        let waits = world.check_waits(&world.history.lock());
        let wrong =
            checked.and(ended).and(waits).err().map(|error| format!("{:?}: {error:#}", world.scenario));
        let mut events = world.events.lock().clone();
        events.extend(world.service.stats());
        world.service.stop();
        Seen { calls: world.history.lock().calls().clone(), events, wrong }
    })
}

/// A random stream that several tasks draw from.
struct Dice(Mutex<Random>);

impl Dice {
    fn new(seed: u64) -> Dice {
        Dice(Mutex::new(Random::new(seed)))
    }

    fn draw(&self) -> u64 {
        self.0.lock().draw()
    }

    fn below(&self, bound: u64) -> u64 {
        self.0.lock().below(bound)
    }

    fn percent(&self, percent: u64) -> bool {
        self.0.lock().percent(percent)
    }

    fn pick<T: Copy>(&self, from: &[T]) -> T {
        self.0.lock().pick(from)
    }

    /// Up to so many milliseconds.
    fn millis(&self, most: u64) -> Duration {
        Duration::from_millis(self.below(most + 1))
    }

    /// Waits for up to `usual` milliseconds, and now and then for up to `rare`.
    async fn delay(&self, usual: u64, rare: u64) {
        match self.millis(if self.percent(4) { rare } else { usual }) {
            Duration::ZERO => tokio::task::yield_now().await,
            span => sleep(span).await,
        }
    }
}

/// What all mounts of a world share.
struct World {
    scenario: Scenario,
    dice: Dice,
    began: Instant,
    service: Arc<Service>,
    store: Arc<MemoryStore>,
    habits: Habits,
    history: Mutex<History>,
    holds: Mutex<Vec<locks::Hold>>,
    events: Mutex<BTreeMap<&'static str, u64>>,
    /// Each session with its mount and the time at which it began to serve, in that order.
    sessions: Mutex<Vec<(SessionId, u64, Instant)>>,
    /// The first error of a background task.
    failure: Mutex<Option<anyhow::Error>>,
}

impl World {
    fn new(seed: u64) -> Arc<World> {
        let dice = Dice::new(seed);
        Arc::new(World {
            scenario: Scenario::of(seed, &dice),
            began: Instant::now(),
            service: Service::start(dice.draw()),
            store: Arc::new(MemoryStore::new(1 << 30)),
            habits: Habits::draw(&dice),
            history: Mutex::new(History::new()),
            holds: Mutex::default(),
            events: Mutex::default(),
            sessions: Mutex::default(),
            failure: Mutex::default(),
            dice,
        })
    }

    fn saw(&self, event: &'static str) {
        *self.events.lock().entry(event).or_default() += 1;
    }

    fn is_ending(&self) -> bool {
        self.began.elapsed() >= self.scenario.duration()
    }

    /// For each fenced session, the time until its mount had the next one.
    fn fences(&self) -> Vec<Loss> {
        let (sessions, closed) = (self.sessions.lock(), self.service.closed());
        let fence = |(at, (session, mount, _)): (usize, &(SessionId, u64, Instant))| {
            let next = sessions[at + 1..].iter().find(|(other, of, _)| of == mount && other != session);
            Some(Loss { mount: *mount, from: *closed.get(session)?, until: next.map(|(.., began)| *began) })
        };
        sessions.iter().enumerate().filter_map(fence).collect()
    }

    async fn live(self: &Arc<Self>) -> anyhow::Result<()> {
        let mut tasks = JoinSet::new();
        tokio::spawn(Arc::clone(&self.service).keep_reclaiming());
        // A mount that begins alone gets the volume lease, and the others take it away.
        let begins_alone = self.scenario.is_random() && self.dice.percent(30);
        let has_bystander = self.scenario.has_bystander();
        for node in 0..if has_bystander { 4 } else { 3 + self.dice.below(2) } {
            let mode = match node {
                0 => Consistency::Cached,
                3 if !has_bystander => Consistency::Uncached,
                _ => self.dice.pick(&[Consistency::Strict, Consistency::Cached]),
            };
            let wait = match begins_alone && node > 0 {
                true => Duration::from_secs(5) + self.dice.millis(20_000),
                false => Duration::ZERO,
            };
            tasks.spawn(Arc::clone(self).run_node(node, mode, wait));
        }
        tasks.spawn(Arc::clone(self).change_leaders());
        tasks.spawn(Arc::clone(self).read_all_files());
        let all = async {
            while let Some(ended) = tasks.join_next().await {
                ended??;
            }
            anyhow::Ok(())
        };
        let ended = timeout(self.scenario.duration() + PATIENCE, all).await;
        ended.with_context(|| format!("calls never ended: {}", self.history.lock().unfinished()))??;
        self.service.check()
    }

    /// Mounts the volume once more at the end, and reads every file. This mount also replays what the others cannot.
    async fn read_all_files(self: Arc<Self>) -> anyhow::Result<()> {
        sleep(self.scenario.duration()).await;
        let mount = Mount::start(&self, 4, Consistency::Strict).await.context("the last mount")?;
        Application::new(&self, &mount, 0).read_all().await
    }

    /// Mounts the volume after `wait`, and uses it through the node's faults.
    async fn run_node(self: Arc<Self>, node: u64, mode: Consistency, wait: Duration) -> anyhow::Result<()> {
        sleep(wait).await;
        let mount = Mount::start(&self, node, mode).await.context("mount")?;
        let application = |thread| Application::new(&self, &mount, thread);
        let (first, second, third) = (application(0).run(), application(1).run(), application(2).watch());
        let stands_by = node == BYSTANDER && self.scenario.has_bystander();
        let ordinary = async {
            if stands_by {
                return Ok(());
            }
            tokio::try_join!(biased; first, second, third, application(5).write_series(), locks::keep_locking(&self, &mount)).map(drop)
        };
        let (.., was_silent) =
            tokio::try_join!(biased; ordinary, application(3).play_part(), self.disturb(&mount))?;
        sleep(RECOVERY).await;
        let is_fenced = self.fences().iter().any(|fence| fence.mount == node);
        ensure!(was_silent || !is_fenced, "{mount} was fenced although it was not silent");
        application(4).serve_again().await.with_context(|| format!("{mount} does not serve again"))?;
        mount.finish().await.with_context(|| format!("{mount} at its end"))?;
        Ok(())
    }
}
