//! Tests of the server with the real state machine, in paused time. The mounts use the protocol of release 0.2, and can
//! be made to misbehave.

mod deadlines;
mod exclusive;
mod leaders;
mod marks;
mod pace;
mod snapshots;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leases::MOUNT_TERM;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, Command, Commit, Content, Cred, Downgrade, Entry, Envelope, Expected, ExtentRow, Journaled,
    Lease, LeaseAction, LeaseRequest, LeaseResponse, MemoryRows, PlacementChange, Query, Reply, SessionInfo,
    SlotRef,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};
use types::{Ino, Nanos, VolumeId};

use crate::LeaseServer;

const ROOT: Cred = Cred { uid: 0, gid: 0 };

/// The leases do not depend on whether these inodes exist.
const FILE: Ino = Ino(5_000);
const NEIGHBOR: Ino = Ino(5_001);
const OTHER: Ino = Ino(6_000);

/// The pause before a request is repeated.
const RETRY: Duration = Duration::from_millis(100);

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

/// The rows, and the number of the leadership that may use them.
#[derive(Default)]
struct Replicas {
    rows: Mutex<MemoryRows>,
    term: AtomicU64,
    /// No command is answered before this time.
    stalled_until: Mutex<Option<Instant>>,
}

impl Replicas {
    fn apply(&self, envelope: Envelope) -> Reply {
        let mut rows = self.rows.lock();
        let (batch, mut replies) =
            namespace::apply(&*rows, &Entry { time: Nanos(1), commands: vec![envelope] })
                .expect("sound rows");
        rows.commit(&batch);
        replies.remove(0)
    }

    fn order(&self, command: Command) -> Reply {
        self.apply(Envelope { slot: None, command })
    }

    fn ask(&self, query: &Query) -> Answer {
        namespace::query(&*self.rows.lock(), query).expect("sound rows")
    }

    fn elect(self: &Arc<Self>) -> Arc<LeaseServer> {
        LeaseServer::start(Arc::new(Leadership(
            Arc::clone(self),
            self.term.fetch_add(1, Ordering::Relaxed) + 1,
        )))
    }
}

struct Leadership(Arc<Replicas>, u64);

impl Leadership {
    fn run<T: Send + 'static>(&self, action: impl FnOnce(&Replicas) -> T) -> MetaFuture<T> {
        let leads = self.0.term.load(Ordering::Relaxed) == self.1;
        let result = leads.then(|| action(&self.0)).ok_or(CallError::Stopped("deposed".into()));
        Box::pin(async move {
            tokio::task::yield_now().await;
            result
        })
    }
}

impl MetaService for Leadership {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let reply = self.run(|replicas| replicas.apply(envelope));
        let stalled_until = *self.0.stalled_until.lock();
        Box::pin(async move {
            if let Some(until) = stalled_until {
                tokio::time::sleep_until(until).await;
            }
            reply.await
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.run(|replicas| replicas.ask(&query))
    }
}

struct World {
    replicas: Arc<Replicas>,
    leader: Mutex<Arc<LeaseServer>>,
    volume: VolumeId,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Health {
    Well,
    /// The mount polls, but neither returns leases nor joins.
    Stuck,
    /// The mount sends nothing.
    Away,
}

/// The holders whose leases end without their help.
const SICK: [(Health, Lease); 3] =
    [(Health::Stuck, Lease::Read), (Health::Away, Lease::Read), (Health::Away, Lease::Write)];

struct Mount {
    world: Arc<World>,
    info: SessionInfo,
    state: Mutex<MountState>,
}

struct MountState {
    health: Health,
    generation: u64,
    /// Until when it believes that its leases are valid.
    valid_until: Instant,
    /// All recalls that it has received, and those that it has not answered.
    recalled: Vec<Downgrade>,
    pending: Vec<Downgrade>,
    seq: u64,
}

impl World {
    fn at_level(level: u32) -> Arc<World> {
        let replicas = Arc::new(Replicas::default());
        assert_eq!(replicas.order(Command::Placement(PlacementChange::RaiseLevel { level })), Reply::Done);
        let (name, hash_key) = (b"v".to_vec(), [3; 16]);
        let create = Command::CreateVolume { name, limit: 1 << 40, hash_key, mode: 0o777, cred: ROOT };
        let Reply::Volume(volume) = replicas.order(create) else { panic!("no volume") };
        Arc::new(World { leader: Mutex::new(replicas.elect()), replicas, volume })
    }

    fn leader(&self) -> Arc<LeaseServer> {
        Arc::clone(&self.leader.lock())
    }

    /// An election takes a second and a half.
    async fn change_leader(&self) {
        self.replicas.term.fetch_add(1, Ordering::Relaxed);
        sleep(seconds(1.5)).await;
        *self.leader.lock() = self.replicas.elect();
    }

    /// Mounts on the nodes 1 to `N`, which have joined.
    async fn mounts<const N: usize>(self: &Arc<Self>) -> [Arc<Mount>; N] {
        let mounts = std::array::from_fn(|at| {
            let (volume, node) = (self.volume, at as u64 + 1);
            assert_eq!(self.replicas.order(Command::RegisterNode { node, incarnation: 1 }), Reply::Done);
            let Answer::NextSession(session) = self.replicas.ask(&Query::NextSession { volume }) else {
                panic!("no number")
            };
            let open = Command::OpenShared { volume, node, incarnation: 1, session, nonce: node };
            let Reply::Session(info) = self.replicas.order(open) else { panic!("no session") };
            let (recalled, pending, valid_until) = (Vec::new(), Vec::new(), Instant::now());
            let state =
                MountState { health: Health::Well, generation: 0, valid_until, recalled, pending, seq: 0 };
            let mount = Arc::new(Mount { world: Arc::clone(self), info, state: Mutex::new(state) });
            tokio::spawn(Arc::clone(&mount).run());
            mount
        });
        sleep(seconds(1.0)).await;
        mounts
    }
}

impl Mount {
    fn state(&self) -> MutexGuard<'_, MountState> {
        self.state.lock()
    }

    fn set(&self, health: Health) {
        self.state().health = health;
    }

    fn is_open(&self) -> bool {
        self.world.replicas.ask(&namespace::row_of_session(&self.info)) != Answer::Rows(Vec::new())
    }

    fn relies_on_leases(&self) -> bool {
        Instant::now() < self.state().valid_until
    }

    /// One attempt. Neither the request nor its response passes while the mount is away.
    async fn attempt<T>(&self, send: impl FnOnce(&LeaseServer) -> MetaFuture<T>) -> Option<T> {
        let is_connected = || self.state().health != Health::Away;
        let response = if is_connected() { send(&self.world.leader()).await.ok() } else { None };
        let response = response.filter(|_| is_connected());
        if response.is_none() {
            sleep(RETRY).await;
        }
        response
    }

    async fn ask(&self, action: LeaseAction) -> Option<LeaseResponse> {
        let (SessionInfo { volume, session, .. }, generation) = (self.info, self.state().generation);
        self.attempt(|leader| leader.lease(LeaseRequest { volume, session, generation, action })).await
    }

    async fn run(self: Arc<Self>) {
        let mut after = 0;
        loop {
            let (sent, is_well) = (Instant::now(), || self.state().health == Health::Well);
            // Once its leases have run out, a mount begins to rejoin, and its polls acknowledge no recall.
            let seen = if is_well() || self.relies_on_leases() { after } else { 0 };
            match self.ask(LeaseAction::Poll { after: seen, waits: true }).await {
                Some(LeaseResponse::Recalls(recalls)) => {
                    after = recalls.iter().map(|recall| recall.serial).fold(after, u64::max);
                    let mut state = self.state();
                    state.valid_until = sent + MOUNT_TERM;
                    state.recalled.extend(&recalls);
                    state.pending.extend(recalls);
                }
                Some(LeaseResponse::Reset { leader, .. }) if is_well() => {
                    (after, self.state().pending) = (0, Vec::new());
                    self.state().generation += 1;
                    self.ask(LeaseAction::Join { leader }).await;
                }
                Some(LeaseResponse::Fenced) => return,
                Some(_) => sleep(seconds(1.0)).await,
                None => {}
            }
            let pending = self.state().pending.clone();
            if is_well() && !pending.is_empty() && self.ask(LeaseAction::Release(pending)).await.is_some() {
                self.state().pending.clear();
            }
        }
    }

    async fn lease(&self, ino: Ino, lease: Lease) {
        let granted = self.ask(LeaseAction::Acquire { inos: vec![ino], lease, for_pages: true }).await;
        assert!(
            matches!(&granted, Some(LeaseResponse::Granted { inos, .. }) if *inos == [ino]),
            "{granted:?}"
        );
    }

    async fn call(&self, command: Command) -> Reply {
        let SessionInfo { volume, session, epoch, .. } = self.info;
        self.state().seq += 1;
        let slot = Some(SlotRef { volume, session, epoch, slot: 0, seq: self.state().seq });
        loop {
            if let Some(reply) =
                self.attempt(|leader| leader.call(Envelope { slot, command: command.clone() })).await
            {
                return reply;
            }
        }
    }

    /// Changes an inode. Returns how long that took.
    async fn change(&self, ino: Ino) -> Duration {
        let began = Instant::now();
        let changed = tokio::time::timeout(seconds(600.0), self.call(Command::Touch { ino, at: Nanos(0) }));
        changed.await.expect("the wait has no end");
        began.elapsed()
    }

    async fn journal(&self, expected: Expected, command: Command) {
        self.call(Command::Journal { commands: vec![Journaled { time: Nanos(1), expected, command }] }).await;
    }

    /// Sends a commit with an extent. The server does not look at whether it is applied.
    async fn commit_data(&self) {
        let extent = ExtentRow {
            id: types::ExtentId { volume: self.info.volume, session: self.info.session, counter: 1 },
            group: ExtentRow::NO_GROUP,
            layout: types::LayoutId(0),
            codec: types::Codec::PLAIN,
            plain_len: 1,
            stored_len: 1,
            content_crc: 0,
            blob: None,
            packed: None,
        };
        let content = Content::Segments { extents: vec![extent], segments: Vec::new() };
        let (grant, applied) = (types::Grant(1), types::Dseq(1));
        let commit = Commit { ino: FILE, grant, applied, content, size: 1, mtime: None, kill_priv: false };
        self.journal(Expected::Reply, Command::Commit(commit)).await;
    }
}
