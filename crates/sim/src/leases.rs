//! Shared mounts under leases, through leader changes, pauses, partitions and engine failovers.
//!
//! Each seed is one world: the real lease server and state machine, and up to four real mounts under simulated kernels, in virtual
//! time. Every call must see every change that completed before it began, and must end. No mount may diverge from the service, or
//! be fenced unless it was silent.
//!
//! | module | has |
//! |---|---|
//! | `service` | the rows, and the leaders that serve them in turn |
//! | `network` | a node's connection, which delays, loses and duplicates messages; pauses and partitions |
//! | `engine` | the real mount, and its failover |
//! | `kernel`, `syscalls` | the kernel's caches and the notices that invalidate them; system calls over those caches |
//! | `workload` | the calls that applications make, and what each one shows or changes |
//! | `history` | the check of all results against all changes |

mod engine;
mod history;
mod kernel;
mod network;
mod service;
mod syscalls;
mod workload;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
use extents::memory::MemoryStore;
use random::Random;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use types::Consistency;

use self::engine::Mount;
use self::history::History;
use self::network::Outage;
use self::service::Service;
use self::workload::{Application, Habits};
use crate::report::{Report, Violation};

/// For how long applications begin calls and faults are injected.
const DURATION: Duration = Duration::from_secs(40);

/// How long the calls that are under way by then may take to end.
const PATIENCE: Duration = Duration::from_secs(90);

/// An outage shorter than this is no reason to fence a mount.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// The calls that count as one point. A point of the other components takes about as long.
const CALLS_PER_POINT: u64 = 10;

/// The events that a run of many worlds must include, or it proves little.
pub const EVENTS: [&str; 13] = [
    "leader changes",
    "pauses",
    "partitions",
    "failovers",
    "read leases",
    "write leases",
    "recalls",
    "expired readers",
    "fenced writers",
    "replays",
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
    for seed in (0..).map(|number| seed.wrapping_add(number)) {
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
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O needs nothing of the system").block_on(async {
        let world = World::new(seed);
        let ended = world.live().await;
        // A stale read explains more than the errors that follow from it.
        let checked = lock(&world.history).check(&world.service.closed());
        let wrong = checked.and(ended).err().map(|error| format!("{error:#}"));
        let mut events = lock(&world.events).clone();
        events.extend(world.service.figures());
        world.service.stop();
        Seen { calls: lock(&world.history).calls().clone(), events, wrong }
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A random stream that several tasks draw from.
struct Dice(Mutex<Random>);

impl Dice {
    fn new(seed: u64) -> Dice {
        Dice(Mutex::new(Random::new(seed)))
    }

    fn draw(&self) -> u64 {
        lock(&self.0).draw()
    }

    fn below(&self, bound: u64) -> u64 {
        lock(&self.0).below(bound)
    }

    fn percent(&self, percent: u64) -> bool {
        lock(&self.0).percent(percent)
    }

    fn pick<T: Copy>(&self, from: &[T]) -> T {
        lock(&self.0).pick(from)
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
    dice: Dice,
    began: Instant,
    service: Arc<Service>,
    store: Arc<MemoryStore>,
    habits: Habits,
    history: Mutex<History>,
    events: Mutex<BTreeMap<&'static str, u64>>,
}

impl World {
    fn new(seed: u64) -> Arc<World> {
        let dice = Dice::new(seed);
        Arc::new(World {
            began: Instant::now(),
            service: Service::start(dice.draw()),
            store: Arc::new(MemoryStore::new(1 << 30)),
            habits: Habits::draw(&dice),
            history: Mutex::new(History::new()),
            events: Mutex::default(),
            dice,
        })
    }

    fn saw(&self, event: &'static str) {
        *lock(&self.events).entry(event).or_default() += 1;
    }

    fn is_ending(&self) -> bool {
        self.began.elapsed() >= DURATION
    }

    async fn live(self: &Arc<Self>) -> anyhow::Result<()> {
        let mut tasks = JoinSet::new();
        // A mount that begins alone gets the volume lease, and the others take it away.
        let begins_alone = self.dice.percent(30);
        for node in 0..3 + self.dice.below(2) {
            let mode = match node {
                0 => Consistency::Cached,
                3 => Consistency::Uncached,
                _ => self.dice.pick(&[Consistency::Strict, Consistency::Cached]),
            };
            let wait = match begins_alone && node > 0 {
                true => DURATION / 8 + self.dice.millis(20_000),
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
        let ended = timeout(DURATION + PATIENCE, all).await;
        ended.with_context(|| format!("calls never ended: {}", lock(&self.history).unfinished()))??;
        self.service.check()
    }

    /// Mounts the volume once more at the end, and reads every file. This mount also replays what the others cannot.
    async fn read_all_files(self: Arc<Self>) -> anyhow::Result<()> {
        sleep(DURATION).await;
        let mount = Mount::start(&self, 4, Consistency::Strict).await.context("the last mount")?;
        Application::new(&self, &mount, 0, 0).read_all().await?;
        tokio::spawn(async move {
            let _mount = mount;
            std::future::pending::<()>().await
        });
        Ok(())
    }

    async fn change_leaders(self: Arc<Self>) -> anyhow::Result<()> {
        let most = self.dice.pick(&[8_000, 30_000, 80_000]);
        loop {
            sleep(self.dice.millis(most)).await;
            if self.is_ending() {
                return Ok(());
            }
            self.saw("leader changes");
            self.service.change_leader(self.dice.millis(self.dice.pick(&[10, 1_500]))).await;
        }
    }

    /// Mounts the volume after `wait`, and again each time the mount is fenced.
    async fn run_node(self: Arc<Self>, node: u64, mode: Consistency, wait: Duration) -> anyhow::Result<()> {
        sleep(wait).await;
        while !self.is_ending() {
            let mount = Mount::start(&self, node, mode).await.context("mount")?;
            let application = |thread| Application::new(&self, &mount, node, thread);
            let (first, second, third) = (application(0).run(), application(1).run(), application(2).watch());
            let (.., longest) = tokio::try_join!(biased; first, second, third, self.disturb(&mount))?;
            mount.finish().await.with_context(|| format!("{mount} at its end"))?;
            if mount.is_fenced() {
                ensure!(longest >= SILENCE_MIN, "{mount} was fenced although it was not silent");
            } else {
                // It stays mounted, and answers recalls, until the world ends.
                tokio::spawn(async move {
                    let _mount = mount;
                    std::future::pending::<()>().await
                });
            }
        }
        Ok(())
    }

    /// Injects the faults of one mount. Returns its longest outage.
    async fn disturb(&self, mount: &Mount) -> anyhow::Result<Duration> {
        let mut longest = Duration::ZERO;
        loop {
            sleep(self.dice.millis(25_000)).await;
            // Such a moment is short, and a fault then does the most harm.
            let (tries, is_moment): (_, fn(&Mount) -> bool) = match self.dice.below(3) {
                0 => (0, |_| true),
                1 => (1_000, Mount::has_buffered_changes),
                _ => (3_000, Mount::has_intents),
            };
            for _ in 0..tries {
                if mount.mode != Consistency::Cached || self.is_ending() || is_moment(mount) {
                    break;
                }
                sleep(Duration::from_millis(5)).await;
            }
            if self.is_ending() || mount.is_fenced() {
                return Ok(longest);
            }
            let span = match self.dice.percent(50) {
                true => self.dice.millis(3_000),
                false => Duration::from_secs(8) + self.dice.millis(6_000),
            };
            let (event, outage) = match self.dice.below(3) {
                0 => ("pauses", Outage::Pause),
                1 => ("partitions", Outage::Partition),
                _ => {
                    self.saw("failovers");
                    mount
                        .fail_over(self.dice.millis(300))
                        .await
                        .with_context(|| format!("failover of {mount}"))?;
                    continue;
                }
            };
            self.saw(event);
            mount.node.suffer(outage, span).await;
            // A mount that wakes up without a network has only the old responses that were waiting for it.
            let cut_off = if outage == Outage::Pause { self.dice.millis(4_000) } else { Duration::ZERO };
            let cut_off = cut_off.saturating_sub(Duration::from_secs(1));
            if !cut_off.is_zero() {
                mount.node.suffer(Outage::Partition, cut_off).await;
            }
            longest = longest.max(span + cut_off);
        }
    }
}
