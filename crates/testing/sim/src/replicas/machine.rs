//! A machine with a replica: its disk, its rows, its clock, and what runs on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use clock::{Clock, SimClock};
use device::{Keep, SimDisk};
use journal::{Log, LogGeometry};
use meta_raft::{
    CheckpointPolicy, Group, Host, JournalLog, LogBackend, LogError, Members, Namespace, RowStore, Setup,
    SimRows, draw, open, sleep,
};
use parking_lot::Mutex;
use planted_bugs::Bug;
use types::{ByteOffset, Nanos};

use super::net::{Net, Seen};

/// The log: small, so that it is purged, and a replica that was away needs the backlog or a snapshot.
const SHAPE: LogGeometry = LogGeometry {
    at: ByteOffset(0),
    bytes: 24 * (64 << 10),
    uuid: *b"a simulated log.",
    segment_bytes: 64 << 10,
};

/// What went wrong on any machine.
pub type Trouble = Arc<Mutex<Option<String>>>;

/// A clock that shows another time of day than others.
pub struct Skewed {
    clock: SimClock,
    ahead_ms: AtomicI64,
}

impl Clock for Skewed {
    fn now(&self) -> Nanos {
        Nanos(self.clock.now().0 + self.ahead_ms.load(Ordering::Relaxed) * 1_000_000)
    }

    fn elapsed(&self) -> Duration {
        self.clock.elapsed()
    }

    fn sleep(&self, span: Duration) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(sleep(span))
    }
}

/// When a disk has done what others want of it, in ns of the simulation's time.
type BusyUntil = Arc<AtomicU64>;

/// A log whose disk takes its time: entries are on their way when the power goes.
struct Slow {
    log: JournalLog,
    clock: SimClock,
    busy_until: BusyUntil,
}

impl LogBackend for Slow {
    async fn append(&mut self, records: Vec<(u16, Vec<u8>)>) -> Result<u64, LogError> {
        let draws = draw();
        let micros = if draws.is_multiple_of(50) { (draws >> 32) % 150_000 } else { (draws >> 32) % 3_000 };
        let busy = Duration::from_nanos(self.busy_until.load(Ordering::Relaxed));
        sleep(Duration::from_micros(micros).max(busy.saturating_sub(self.clock.elapsed()))).await;
        self.log.append(records).await
    }

    async fn free_before(&mut self, lsn: u64) -> Result<(), LogError> {
        self.log.free_before(lsn).await
    }

    async fn stamp(&mut self) -> Result<(), LogError> {
        self.log.stamp().await
    }

    fn used(&self) -> u64 {
        self.log.used()
    }

    fn capacity(&self) -> u64 {
        self.log.capacity()
    }

    fn record_max(&self) -> usize {
        self.log.record_max()
    }
}

/// A machine.
pub struct Machine {
    /// Where it is reached.
    pub address: String,
    /// The number of its replica.
    pub id: u64,
    /// Whether its replica had seen itself in a membership before the last crash.
    was_named: bool,
    disk: SimDisk,
    rows: SimRows,
    clock: Arc<Skewed>,
    busy_until: BusyUntil,
    host: Option<Host>,
    net: Net,
    trouble: Trouble,
}

impl Machine {
    /// A blank one that is off.
    pub async fn new(address: String, clock: &SimClock, net: &Net, trouble: &Trouble) -> Machine {
        let (disk, rows) = (SimDisk::new(SHAPE.bytes), SimRows::new());
        Log::format(&disk, &SHAPE).await.expect("a simulated disk takes a log");
        let clock = Arc::new(Skewed { clock: clock.clone(), ahead_ms: AtomicI64::new(0) });
        let (net, trouble) = (net.clone(), Arc::clone(trouble));
        let (id, busy_until) = (draw() | 2, BusyUntil::default());
        // No backlog, one that overflows, or one that always suffices.
        rows.set_free([0, 8 << 10, 1 << 30][(id >> 8) as usize % 3]);
        Machine { address, id, was_named: false, disk, rows, clock, busy_until, host: None, net, trouble }
    }

    /// Whether it is on.
    pub fn is_on(&self) -> bool {
        self.host.is_some()
    }

    /// Whether its replica has ever received a membership that names it.
    pub fn has_joined(&self) -> bool {
        let is_named = |members: Members| members.nodes.contains_key(&self.id);
        self.was_named
            || is_named(self.applied_members())
            || self.net.at(&self.address).is_some_and(|partition| is_named(partition.replicas().0))
    }

    /// The last membership that it has applied.
    pub fn applied_members(&self) -> Members {
        self.rows.applied().members
    }

    /// Switches it on. `others`: where it asks for the group.
    pub fn start(&mut self, others: Vec<String>) {
        let (disk, rows, clock) = (self.disk.clone(), self.rows.clone(), Arc::clone(&self.clock));
        let (id, address, net) = (self.id, self.address.clone(), self.net.clone());
        let peers = Arc::new(Seen { net: net.clone(), from: address.clone() });
        let group = Group { peers, address: address.clone(), others, may_begin: true };
        let (trouble, busy_until) = (Arc::clone(&self.trouble), Arc::clone(&self.busy_until));
        let host = Host::start();
        host.spawn(async move {
            let run = async {
                let (log, records) =
                    JournalLog::open(Arc::new(disk), SHAPE).await.map_err(|error| error.to_string())?;
                let log = Slow { log, clock: clock.clock.clone(), busy_until };
                let setup = Setup {
                    group: 0,
                    id,
                    others: Some(group),
                    rows: Arc::new(rows),
                    machine: Arc::new(Namespace),
                    log,
                    records,
                    clock,
                    checkpoint_policy: CheckpointPolicy {
                        bytes: u64::MAX,
                        commands: 6,
                        span: Duration::from_millis(700),
                    },
                    on_failure: Arc::new(|_| ()),
                };
                let partition = open(setup).await.map_err(|error| error.to_string())?;
                net.comes(&address, partition.clone());
                Err::<(), String>(partition.wait_stopped().await.to_string())
            };
            if let Err(why) = run.await {
                let mut trouble = trouble.lock();
                trouble.get_or_insert(format!("{address} has stopped: {why}"));
            }
        });
        self.host = Some(host);
    }

    /// Its tasks stand still for a while, or go on. What it had read before can still be asked for.
    pub fn freeze(&self, is_frozen: bool) {
        match &self.host {
            Some(host) if is_frozen => host.freeze(),
            Some(host) => host.thaw(),
            None => {}
        }
    }

    /// Its disk is busy with something else: what is written now is durable only after `span`, if the power stays.
    pub fn keep_busy(&self, span: Duration) {
        let until = self.clock.elapsed() + span;
        self.busy_until.store(until.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The power goes: what was not flushed is gone, or torn.
    pub fn crash(&mut self) {
        self.was_named = self.has_joined();
        self.net.goes(&self.address);
        self.host = None;
        self.busy_until.store(0, Ordering::Relaxed);
        let keep = [Keep::Nothing, Keep::Everything, Keep::Any][draw() as usize % 3];
        self.disk = self.disk.after_power_cut(draw(), keep);
        self.rows = self.rows.crash().0;
    }

    /// All that it had is gone. What starts there now is another replica.
    pub async fn wipe(&mut self, clock: &SimClock) {
        let mut blank = Machine::new(self.address.clone(), clock, &self.net, &self.trouble).await;
        if planted_bugs::is(Bug::SameReplicaId) {
            blank.id = self.id;
        }
        *self = blank;
    }

    /// Sets its time of day.
    pub fn set_clock(&self, ahead_ms: i64) {
        self.clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }
}
