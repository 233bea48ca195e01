//! The state that a cache's callers and threads share. No lock is ever held during I/O.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant, SystemTime};

use device::IoBuf;
use parking_lot::{Condvar, Mutex};
use types::{ExtentId, VolumeId};

use crate::directory::since_1970;
use crate::format::Key;
use crate::policy::{Admission, Millis, Policy};
use crate::reader::Reads;
use crate::relay::{CallId, Relay, Reply};
use crate::{Config, VolumeStats, WarmOutcome};

/// The disk counts as hung while one step of the writer takes longer than this.
const WRITER_HUNG: Duration = Duration::from_secs(5);

/// How long a caller waits for a writer that makes no progress. Loading or deleting terabytes can take longer as a whole.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) state: Mutex<State>,
    /// Wakes the writer.
    pub(crate) has_jobs: Condvar,
    pub(crate) reads: Reads,
    pub(crate) relay: Relay,
    /// The same moment by both clocks. Only the monotonic one is used afterward, so a jump of the other expires nothing.
    opened: (Instant, Millis),
}

pub(crate) struct State {
    pub(crate) policy: Policy,
    pub(crate) jobs: VecDeque<Job>,
    /// The fills among the jobs, and the one being written. They serve reads until they are on the disk.
    pub(crate) fills: HashMap<ExtentId, (Key, IoBuf)>,
    pub(crate) fill_bytes: u64,
    pub(crate) counters: BTreeMap<VolumeId, VolumeStats>,
    pub(crate) totals: VolumeStats,
    pub(crate) is_loading: bool,
    /// When the last [`Task::Verify`] began.
    pub(crate) verified: Option<Instant>,
    /// When the writer began its current step, unless it is idle.
    pub(crate) busy_since: Option<Instant>,
    /// The disk's last error, and when it occurred.
    pub(crate) error: Option<(String, Instant)>,
    /// What fills result in after an error, until the writer's next upkeep.
    pub(crate) paused: Option<WarmOutcome>,
    pub(crate) is_closed: bool,
}

/// Work for the writer, and the call that waits for it.
pub(crate) type Job = (Task, Option<CallId>);

pub(crate) enum Task {
    Fill(Fill),
    /// Deletes the segments of one volume, or all.
    Drop(Option<VolumeId>),
    /// Deletes the segments of a volume that are in the index, without scanning the directory for more.
    Clear(VolumeId),
    /// Makes sure that the directory has not been emptied by hand.
    Verify,
    /// Does nothing, after the earlier jobs.
    Barrier,
}

pub(crate) struct Fill {
    pub(crate) volume: VolumeId,
    pub(crate) key: Key,
    pub(crate) bytes: IoBuf,
    pub(crate) warming_since: Option<Millis>,
}

impl Shared {
    pub(crate) fn new(config: Config) -> Shared {
        let state = State {
            policy: Policy::new(&config),
            jobs: VecDeque::new(),
            fills: HashMap::new(),
            fill_bytes: 0,
            counters: BTreeMap::new(),
            totals: VolumeStats::default(),
            is_loading: true,
            verified: None,
            busy_since: Some(Instant::now()),
            error: None,
            paused: None,
            is_closed: false,
        };
        Shared {
            config,
            state: Mutex::new(state),
            has_jobs: Condvar::new(),
            reads: Reads::default(),
            relay: Relay::default(),
            opened: (Instant::now(), since_1970(SystemTime::now()).as_millis() as Millis),
        }
    }

    pub(crate) fn now(&self) -> Millis {
        self.time_of(Instant::now())
    }

    /// An instant by the cache's clock, rounded down.
    pub(crate) fn time_of(&self, instant: Instant) -> Millis {
        let (opened, millis) = self.opened;
        match instant.checked_duration_since(opened) {
            Some(since) => millis + since.as_millis() as Millis,
            None => millis.saturating_sub((opened - instant).as_millis() as Millis + 1),
        }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        let is_writer_hung = self.state.lock().is_writer_hung();
        is_writer_hung || self.reads.is_stalled()
    }

    pub(crate) fn submit(&self, task: Task, call: Option<CallId>) {
        let mut state = self.state.lock();
        if let Task::Fill(fill) = &task {
            state.fill_bytes += fill.key.cost();
            state.fills.insert(fill.key.id, (fill.key, fill.bytes.clone()));
        }
        state.jobs.push_back((task, call));
        drop(state);
        self.has_jobs.notify_one();
    }

    /// Has the writer do a task. Returns `None` if the disk hangs; the task may then still be done later.
    pub(crate) async fn call(&self, task: Task) -> Option<Reply> {
        if self.state.lock().is_writer_hung() {
            return None;
        }
        let (call, reply) = self.relay.call_writer(WRITER_TIMEOUT);
        self.submit(task, Some(call));
        reply.await.ok()
    }

    /// Tells the threads to end, without waiting for them.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.has_jobs.notify_one();
        self.reads.close();
        self.relay.close();
    }
}

impl State {
    pub(crate) fn count(&mut self, volume: VolumeId, add: impl Fn(&mut VolumeStats)) {
        add(self.counters.entry(volume).or_default());
        add(&mut self.totals);
    }

    pub(crate) fn stats_of(&self, volume: VolumeId) -> VolumeStats {
        let cached_bytes = self.policy.bytes_of(volume).unwrap_or(0);
        VolumeStats { cached_bytes, ..self.counters.get(&volume).copied().unwrap_or_default() }
    }

    pub(crate) fn is_writer_hung(&self) -> bool {
        self.busy_since.is_some_and(|since| since.elapsed() > WRITER_HUNG)
    }

    /// Whether the cache lacks an extent, and would admit it now.
    pub(crate) fn wants(&self, volume: VolumeId, key: &Key) -> bool {
        !self.fills.contains_key(&key.id)
            && self.policy.find(key).is_none()
            && self.policy.admission(volume, key, None) != Admission::Refused
    }
}
