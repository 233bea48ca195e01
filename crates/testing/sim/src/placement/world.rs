//! The state that all tasks of one simulation share: nodes, disks, metadata rows, the model and the seeded generator.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use futures_util::future::{Either, select};
use namespace::MemoryRows;
use parking_lot::{Mutex, MutexGuard};
use placement::Driver;
use random::Random;
use tokio::task::JoinHandle;
use types::{DeviceClass, FragmentId, SessionId, VolumeId};

use super::controls::Controls;
use super::disk::Disk;
use super::model::{Cause, Model, UNNOTICED};
use super::time::VirtualClock;

/// The space that one copy of a file takes: a header block and a data block.
pub(super) const FRAGMENT: u64 = 2 * types::BLOCK;

/// One simulated cluster.
pub(super) struct World {
    pub(super) clock: VirtualClock,
    state: Mutex<State>,
}

/// A storage node.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) zone: String,
    pub(super) disks: Vec<usize>,
    /// The number of outages that are going on.
    pub(super) outages: u32,
    pub(super) is_destroyed: bool,
    /// The administrator is draining it.
    pub(super) is_leaving: bool,
    /// Counts the starts of its agent. Calls do not outlive an agent.
    pub(super) life: u64,
}

impl Node {
    pub(super) fn is_up(&self) -> bool {
        self.outages == 0 && !self.is_destroyed
    }
}

/// How unreliable calls are. Rates are in cases per thousand.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Noise {
    /// The call or its reply is lost.
    pub(super) lost: u64,
    /// The call takes effect seconds after its caller has given up.
    pub(super) late: u64,
    /// The call takes hundreds of milliseconds.
    pub(super) slow: u64,
    /// The most milliseconds that a leader's put takes in addition, as if its fragment were large.
    pub(super) copy_millis: u64,
}

/// The lock is never held while the driver is called, because the driver calls back.
pub(super) struct State {
    pub(super) random: Random,
    pub(super) noise: Noise,
    /// Volumes may be erasure-coded, and some files are large enough for that.
    pub(super) has_codes: bool,
    /// Volumes compress, encrypt and deduplicate.
    pub(super) has_reductions: bool,
    /// Whether files may use only a part of their extent, which leaves work for repacking.
    pub(super) has_waste: bool,
    /// Whether blocks go bad before the events, which then only move data.
    pub(super) has_bad_blocks: bool,
    pub(super) controls: Controls,
    /// The number of zones; 0 for none.
    pub(super) zones: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) disks: Vec<Disk>,
    pub(super) rows: MemoryRows,
    pub(super) changes: namespace::ChangeLog,
    pub(super) volumes: Vec<(VolumeId, String)>,
    pub(super) model: Model,
    /// The term of the current leader, or of the next one while there is none.
    pub(super) term: u64,
    pub(super) driver: Option<Arc<Driver>>,
    /// Counts restores, each of which ends all mounts.
    pub(super) restores: u64,
    /// Mounts start no more operations.
    pub(super) is_quiet: bool,
    /// Mounts write as fast as they can and delete nothing, for this many more files.
    pub(super) burst: u64,
    /// The session of each volume's mount.
    pub(super) sessions: BTreeMap<VolumeId, SessionId>,
    /// The tasks that write through the mounts.
    pub(super) writers: Vec<(VolumeId, JoinHandle<()>)>,
    pub(super) files_created: u64,
    /// When faults of nodes and disks began.
    faults: Vec<Duration>,
    /// When a drained node was last destroyed.
    pub(super) last_release: Option<Duration>,
    /// A fault has destroyed copies, so a read may fail although another copy exists.
    pub(super) is_harmed: bool,
    pub(super) counts: BTreeMap<&'static str, u64>,
    pub(super) trace: u64,
    pub(super) violation: Option<String>,
    clock: VirtualClock,
}

impl World {
    pub(super) fn new(seed: u64) -> Arc<World> {
        let clock = VirtualClock::default();
        let state = State {
            random: Random::new(seed),
            noise: Noise::default(),
            has_codes: false,
            has_reductions: false,
            has_waste: false,
            has_bad_blocks: false,
            controls: Controls::default(),
            zones: 0,
            nodes: Vec::new(),
            disks: Vec::new(),
            rows: MemoryRows::default(),
            changes: namespace::ChangeLog::default(),
            volumes: Vec::new(),
            model: Model::default(),
            term: 0,
            driver: None,
            restores: 0,
            is_quiet: false,
            burst: 0,
            sessions: BTreeMap::new(),
            writers: Vec::new(),
            files_created: 0,
            faults: Vec::new(),
            last_release: None,
            is_harmed: false,
            counts: BTreeMap::new(),
            trace: 0,
            violation: None,
            clock: clock.clone(),
        };
        Arc::new(World { clock, state: Mutex::new(state) })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Runs `work` with the state locked.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.state())
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.state().random.below(bound)
    }

    pub(super) fn percent(&self, percent: u64) -> bool {
        self.state().random.percent(percent)
    }

    /// Sleeps for a random number of milliseconds.
    pub(super) async fn pause(&self, millis: Range<u64>) {
        let span = self.state().span(millis);
        self.clock.sleep(span).await;
    }

    /// The result of `work`, unless it takes longer than `limit`.
    pub(super) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        match select(std::pin::pin!(work), self.clock.sleep(limit)).await {
            Either::Left((done, _)) => Some(done),
            Either::Right(_) => None,
        }
    }

    /// Waits until there is a leader.
    pub(super) async fn driver(&self) -> Arc<Driver> {
        loop {
            if let Some(driver) = self.with(|state| state.driver.clone()) {
                return driver;
            }
            self.pause(50..150).await;
        }
    }
}

impl State {
    pub(super) fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    pub(super) fn time_of_day(&self) -> types::Nanos {
        self.clock.now()
    }

    /// A random duration within so many milliseconds.
    pub(super) fn span(&mut self, millis: Range<u64>) -> Duration {
        Duration::from_micros(millis.start * 1000 + self.random.below((millis.end - millis.start) * 1000))
    }

    pub(super) fn per_mille(&mut self, cases: u64) -> bool {
        self.random.below(1000) < cases
    }

    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| self.random.pick(from))
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        for at in 1..items.len() {
            items.swap(at, self.random.below(at as u64 + 1) as usize);
        }
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Counts and logs an event.
    pub(super) fn event(&mut self, what: &'static str, target: impl std::fmt::Debug) {
        tracing::info!(at = ?self.now(), ?target, "{what}");
        self.count(what);
    }

    /// Counts and logs the beginning of a fault, and returns its number.
    pub(super) fn fault(&mut self, what: &'static str, target: impl std::fmt::Debug) -> usize {
        self.event(what, target);
        self.faults.push(self.now());
        self.faults.len() - 1
    }

    /// Who answers for the copies on a disk that the cluster declared dispensable at `declared`: the cluster, unless a
    /// fault other than `except` began too late for it to know.
    pub(super) fn cause_of_release(&self, declared: Duration, except: Option<usize>) -> Cause {
        let overlaps = |(at, began): (usize, &Duration)| Some(at) != except && *began + UNNOTICED > declared;
        if self.faults.iter().enumerate().any(overlaps) { Cause::Fault } else { Cause::Released }
    }

    /// Adds a step, with its time, to the fingerprint of the run.
    pub(super) fn trace(&mut self, step: u64) {
        self.trace = Random::new(self.trace ^ step ^ self.now().as_nanos() as u64).draw();
    }

    /// Keeps the first violation, which ends the run.
    pub(super) fn violated(&mut self, text: String) {
        tracing::error!(at = ?self.now(), "{text}");
        let now = self.now();
        self.violation.get_or_insert_with(|| format!("{text} (at {now:.1?})"));
    }

    /// Logs the disks and groups.
    pub(super) fn log(&self) {
        for (at, disk) in self.disks.iter().enumerate() {
            let (id, node, fragments) = (disk.id, disk.node, disk.fragments.len());
            let room = store::FragmentStore::space(&disk.store).free / FRAGMENT;
            tracing::info!(%id, node, class = ?disk.class, fragments, room, disk.is_destroyed, disk.is_leaving, "disk {at}");
        }
        let placement = self.placement();
        for group in &placement.groups {
            let slots: Vec<_> =
                group.slots.iter().map(|slot| (Disk::number(slot.disk), slot.state)).collect();
            let closed = placement.closed.iter().find(|(id, _)| *id == group.id);
            let successor = closed.and_then(|(_, successor)| *successor).map(|next| Disk::number(next.disk));
            tracing::info!(%group.epoch, ?slots, is_closed = closed.is_some(), successor, "group {}", group.id);
        }
    }

    /// Adds a node with disks that hold so many copies each.
    pub(super) fn add_node(&mut self, zone: String, disks: &[u64]) -> usize {
        let node = self.nodes.len();
        self.nodes.push(Node {
            name: format!("node-{node}"),
            zone,
            disks: Vec::new(),
            outages: 0,
            is_destroyed: false,
            is_leaving: false,
            life: 0,
        });
        disks.iter().for_each(|fragments| self.add_disk(node, *fragments, None));
        node
    }

    pub(super) fn add_disk(&mut self, node: usize, fragments: u64, class: Option<DeviceClass>) {
        let disk = self.disks.len();
        self.disks.push(Disk::new(disk, self.random.draw(), node, fragments * self.copy_bytes(), class));
        self.nodes[node].disks.push(disk);
    }

    /// About the space that a copy of a file takes.
    pub(super) fn copy_bytes(&self) -> u64 {
        if self.has_codes { 6 * FRAGMENT } else { FRAGMENT }
    }

    /// Removes a copy from the model.
    pub(super) fn forget(&mut self, disk: usize, id: FragmentId, cause: Cause) {
        let now = self.now();
        if self.disks[disk].fragments.remove(&id)
            && let Err(text) = self.model.removed(disk, id, cause, now)
        {
            self.violated(text);
        }
    }

    /// Destroys a disk with all its copies.
    pub(super) fn destroy_disk(&mut self, disk: usize, cause: Cause) {
        self.is_harmed |= matches!(cause, Cause::Fault);
        self.disks[disk].is_destroyed = true;
        for id in self.disks[disk].fragments.clone() {
            self.forget(disk, id, cause);
        }
    }

    pub(super) fn destroy_node(&mut self, node: usize, cause: Cause) {
        self.nodes[node].is_destroyed = true;
        for disk in self.nodes[node].disks.clone() {
            self.destroy_disk(disk, cause);
        }
    }
}
