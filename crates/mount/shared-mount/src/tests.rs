//! Several mounts of one volume, over the real state machine and extents, in memory.

mod atimes;
mod block;
mod coherence;
mod compact;
mod datasets;
mod files;
mod intents;
mod kernel;
mod leases;
mod lock_leases;
mod locks;
mod log_first;
mod mapped_writes;
mod memory_cache;
mod names;
mod pages;
mod privileges;
mod races;
mod recent;
mod renames;
mod resume;
mod round_trips;
mod short_fills;
mod stalls;
mod takeover;
mod tally;
mod watchers;

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arena::{Arena, Owner};
use clock::SimClock;
use extents::memory::MemoryStore;
use extents::{Extents, FixedPlacement, Group, MetadataFeatures};
use lease_server::LeaseServer;
use meta_client::{CallError, MetaFuture, MetaService, SharedSession, WriteBackClient, WriteBackOptions};
use namespace::{Answer, Attr, Command, Cred, Entry, Envelope, MemoryRows, NewKind, Query, Reply};
use parking_lot::Mutex;
use test_support::pattern;
use types::{Consistency, Errno, GroupId, Ino, Nanos, VolumeId};
use vfs::{Ctx, Filesystem, Handle, Op, OpenFlags, Outcome, ReadFlags, Vfs, WriteFlags};

use crate::{
    AskKernel, Call, EntryName, InodesLater, Notify, OpenFiles, Parts, PruneKernel, SharedMount, ThreadState,
    Threads,
};

const ROOT: Cred = Cred { uid: 0, gid: 0 };

/// A caller that is visible, with a number that Linux gives to no thread.
const THREAD: u32 = 1 << 23;

const READ_WRITE: OpenFlags = OpenFlags {
    read: true,
    write: true,
    append: false,
    truncate: false,
    exclusive: true,
    direct: false,
    sync: false,
    keeps_atime: false,
};

const APPEND: WriteFlags =
    WriteFlags { kill_priv: false, sync: false, direct: false, append: true, write_back: false };

/// The metadata service: the real state machine over rows in memory. It yields to other tasks before each reply.
#[derive(Default)]
struct Service {
    state: Mutex<(MemoryRows, i64)>,
    /// How many lookups it has answered.
    lookups: AtomicU64,
}

impl Service {
    fn apply(&self, envelope: Envelope) -> Reply {
        let mut state = self.state.lock();
        state.1 += 1_000;
        let entry = Entry { time: Nanos(state.1), commands: vec![envelope] };
        let (batch, mut replies) = namespace::apply(&state.0, &entry).expect("sound rows");
        state.0.commit(&batch);
        replies.remove(0)
    }

    fn order(&self, command: Command) -> Reply {
        self.apply(Envelope { slot: None, command })
    }
}

impl MetaService for Service {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let reply = self.apply(envelope);
        Box::pin(async move {
            tokio::task::yield_now().await;
            Ok(reply)
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.lookups.fetch_add(matches!(query, Query::Lookup { .. }).into(), Ordering::Relaxed);
        let state = self.state.lock();
        let answer =
            namespace::query(&state.0, &query).map_err(|error| CallError::Stopped(error.to_string()));
        Box::pin(async move {
            tokio::task::yield_now().await;
            answer
        })
    }
}

/// Threads that all sleep in the same call.
struct InCall(Mutex<Call>);

impl InCall {
    fn new(call: Call) -> Arc<InCall> {
        Arc::new(InCall(Mutex::new(call)))
    }
}

impl Threads for InCall {
    fn state(&self, _: u32) -> Option<ThreadState> {
        Some(ThreadState { is_runnable: false, cpu: Duration::ZERO })
    }

    fn call(&self, _: u32) -> Option<Call> {
        Some(*self.0.lock())
    }
}

/// Inodes that the kernel was asked to forget, with a name of each.
type Pruned = Vec<(Ino, Option<EntryName>)>;

/// A volume on one disk.
struct World {
    service: Arc<Service>,
    /// In front of `service`.
    leases: Option<Arc<LeaseServer>>,
    /// The feature level that comes with it. Mounts use the intent log at level 2.
    level: u32,
    store: Arc<MemoryStore>,
    group: GroupId,
    volume: VolumeId,
    clock: SimClock,
    processes: AtomicU64,
    /// What kernels were told to drop.
    pruned: Arc<Mutex<Pruned>>,
    /// If set, the next mount has a page cache, and its notices go here.
    page_cache: Mutex<Option<Notify>>,
    /// If set, that mount has this table of open files instead of an empty one.
    open_files: Mutex<Option<File>>,
}

/// One of its mounts, with a fake kernel that numbers all requests.
struct Mount {
    shared: Arc<SharedMount>,
    extents: Arc<Extents>,
    arena: OwnedFd,
    unique: AtomicU64,
    /// The task that polls for recalls.
    polls: Option<tokio::task::JoinHandle<()>>,
}

impl World {
    fn new() -> World {
        World::of_size(1 << 30)
    }

    fn of_size(bytes: u64) -> World {
        let service = Arc::new(Service::default());
        assert_eq!(service.order(Command::RegisterNode { node: 7, incarnation: 1 }), Reply::Done);
        assert_eq!(service.order(Command::AddDisk { disk: [0; 16], bytes }), Reply::Done);
        let Reply::Group(group) = service.order(Command::AddGroup { disks: vec![[0; 16]] }) else {
            panic!("no group")
        };
        let (name, hash_key) = (b"v".to_vec(), [3; 16]);
        let create = Command::CreateVolume { name, limit: bytes, hash_key, mode: 0o777, cred: ROOT };
        let Reply::Volume(volume) = service.order(create) else { panic!("no volume") };
        let store = Arc::new(MemoryStore::new(1 << 30));
        let (clock, processes, pruned) = (SimClock::new(Nanos(0)), AtomicU64::new(0), Arc::default());
        World {
            service,
            leases: None,
            level: 1,
            store,
            group,
            volume,
            clock,
            processes,
            pruned,
            page_cache: Mutex::default(),
            open_files: Mutex::default(),
        }
    }

    fn with_leases(mut self) -> World {
        let raise = Command::Placement(namespace::PlacementChange::RaiseLevel { level: self.level });
        assert_eq!(self.service.order(raise), Reply::Done);
        self.leases = Some(LeaseServer::start(self.service.clone()));
        self
    }

    async fn mount(&self) -> Mount {
        self.mount_as(Consistency::Strict).await
    }

    async fn mount_as(&self, consistency: Consistency) -> Mount {
        self.joined(self.over(self.session().await, consistency, None).await).await
    }

    async fn session(&self) -> SharedSession {
        let service: Arc<dyn MetaService> = match self.leases.clone() {
            Some(leases) => leases,
            None => self.service.clone(),
        };
        SharedSession::open(service, self.volume, 7, 1).await.expect("a session")
    }

    /// A mount that can see its callers.
    async fn mount_with(&self, consistency: Consistency, threads: Arc<dyn Threads>) -> Mount {
        let mount = self.over(self.session().await, consistency, None).await;
        let shared = Arc::into_inner(mount.shared).expect("nothing runs yet").with_threads(threads);
        self.joined(Mount { shared: Arc::new(shared), ..mount }).await
    }

    /// Lets a mount take leases, if the service grants any.
    async fn joined(&self, mut mount: Mount) -> Mount {
        if self.leases.is_some() {
            mount.polls = Some(tokio::spawn(Arc::clone(&mount.shared).run_leases()));
            while mount.shared.leases().position().0 as u32 == 0 {
                tokio::task::yield_now().await;
            }
            mount
                .shared
                .leases()
                .acquire_for_pages(Ino::ROOT, namespace::Lease::Read)
                .await
                .expect("it has joined");
        }
        mount
    }

    /// `left` is the arena of the process that served the mount before.
    async fn over(&self, session: SharedSession, consistency: Consistency, left: Option<OwnedFd>) -> Mount {
        // Each process numbers its extents anew.
        let first = self.processes.fetch_add(1, Ordering::Relaxed) << 32 | 1;
        let info = session.session().info();
        let level = if self.leases.is_some() { self.level } else { 0 };
        let features = MetadataFeatures { level, intents: level >= 2, extended_intents: level >= 2 };
        let placement = FixedPlacement::with_features(
            vec![Group::numbered(self.group, vec![self.store.clone()])],
            features,
        );
        let extents = Arc::new(Extents::new(info.volume, info.session, first, placement, None));
        let volume = namespace::query(&self.service.state.lock().0, &Query::Volume { volume: info.volume });
        if let Ok(Answer::Volume(volume)) = volume {
            extents.follow(&volume.options);
        }
        let clock = Arc::new(self.clock.clone());
        // A kernel that has forgotten everything.
        let before = left.is_some().then(|| kernel(|_| Vec::new()));
        let pruned = Arc::clone(&self.pruned);
        let prune_kernel: PruneKernel = Arc::new(move |some| {
            pruned.lock().extend(some);
            Box::pin(std::future::ready(()))
        });
        let owner = Owner { volume: info.volume, session: info.session, epoch: info.epoch };
        let arena = Arc::new(match left {
            Some(left) => Arena::recover(left).expect("the arena").0,
            None => Arena::create(owner, arena::Options::default()).expect("an arena"),
        });
        let kept = arena.as_fd().try_clone_to_owned().expect("a descriptor");
        let (options, journal) = (WriteBackOptions::default(), Arc::clone(arena.journal()));
        let client = WriteBackClient::new_shared(session, consistency, clock.clone(), options, journal).await;
        let session = Arc::new(client.expect("a client"));
        let (reservations, memory) = Default::default();
        let parts = vfs::Parts {
            session,
            arena,
            extents: Arc::clone(&extents),
            clock: clock.clone(),
            reservations,
            memory,
        };
        let vfs = if before.is_some() && self.level >= 2 {
            Vfs::resume(parts).await
        } else {
            Vfs::start(parts).await
        };
        let vfs = Arc::new(vfs.expect("a filesystem"));
        let page_cache = self.page_cache.lock().take();
        let open_files = page_cache.is_some().then(|| {
            let memory = self.open_files.lock().take();
            let memory = memory.unwrap_or_else(|| tempfile::tempfile().expect("a file"));
            OpenFiles::open(memory, Duration::ZERO).expect("a table")
        });
        let notify = page_cache.unwrap_or_else(|| Arc::new(|_| Box::pin(std::future::ready(Vec::new()))));

        let parts = Parts { vfs, clock, before, prune_kernel, notify, expires_names: true, open_files };
        Mount {
            shared: Arc::new(SharedMount::new(parts)),
            extents,
            arena: kept,
            unique: AtomicU64::new(2),
            polls: None,
        }
    }

    /// Failover: the process that served a mount has died, and another one resumes.
    async fn taken_over(&self, mount: Mount) -> Mount {
        let consistency = mount.shared.leases().consistency();
        let (info, next) = (mount.shared.session().info(), mount.unique.load(Ordering::Relaxed));
        // Recovering buffered writes needs the lease server.
        let service: Arc<dyn MetaService> = match self.leases.clone().filter(|_| self.level >= 2) {
            Some(leases) => leases,
            None => self.service.clone(),
        };
        let left = mount.arena.try_clone().expect("a descriptor");
        drop(mount);
        let session = SharedSession::resume(service, info.volume, info.session).await.expect("it goes on");
        let mount = self.over(session, consistency, Some(left)).await;
        mount.unique.store(next, Ordering::Relaxed);
        mount
    }

    /// The rows are sound, also when all is reclaimed that can be.
    fn check(&self) {
        let reclaim = Command::Reclaim { volume: self.volume, steps: 1_000 };
        while self.service.order(reclaim.clone()) != Reply::Left(0) {}
        let state = self.service.state.lock();
        assert_eq!(namespace::check(&state.0, self.volume, &mut |_| {}), Ok(vec![]));
    }
}

impl Mount {
    fn fall_silent(&self) {
        self.polls.as_ref().expect("it takes leases").abort();
    }

    fn ctx(&self, uid: u32) -> Ctx {
        let unique = self.unique.fetch_add(2, Ordering::Relaxed);
        Ctx { cred: Cred { uid, gid: uid }, pid: 0, unique, resent: false }
    }

    async fn run(&self, op: Op) -> Result<Outcome, Errno> {
        // The adapter moves the future between threads.
        fn send<T: Send>(future: T) -> T {
            future
        }
        let ctx = self.ctx(0);
        let outcome = send(self.shared.serve(op, ctx)).await;
        self.shared.answered(ctx.unique);
        outcome
    }

    async fn create(&self, name: &str) -> (Ino, Handle) {
        match self.run(create(name)).await {
            Ok(Outcome::Created { attr, handle, direct: true, keep_cache: false, .. }) => (attr.ino, handle),
            other => panic!("create {name}: {other:?}"),
        }
    }

    async fn lookup(&self, parent: Ino, name: &str) -> Result<Attr, Errno> {
        match self.run(Op::Lookup { parent, name: name.into() }).await? {
            Outcome::Entry { attr, ttl, .. } => {
                assert!(ttl.entry.is_zero() && ttl.attr.is_zero());
                Ok(attr)
            }
            Outcome::NoEntry { ttl } if ttl.is_zero() => Err(Errno::ENOENT),
            other => panic!("lookup {name}: {other:?}"),
        }
    }

    async fn attr(&self, ino: Ino) -> Result<Attr, Errno> {
        match self.run(Op::GetAttr { ino }).await? {
            Outcome::Attr { attr, ttl } if ttl.is_zero() => Ok(attr),
            other => panic!("{other:?}"),
        }
    }

    async fn write(&self, ino: Ino, offset: u64, data: &[u8]) -> Result<u32, Errno> {
        self.write_as(ino, offset, data, WriteFlags::default()).await
    }

    async fn append(&self, ino: Ino, data: &[u8]) -> Result<u32, Errno> {
        self.write_as(ino, 0, data, APPEND).await
    }

    async fn write_as(&self, ino: Ino, offset: u64, data: &[u8], flags: WriteFlags) -> Result<u32, Errno> {
        let handle = Handle::new(READ_WRITE, 0, 0);
        match self.run(Op::Write { ino, handle, offset, data: data.to_vec(), flags }).await? {
            Outcome::Written(bytes) => Ok(bytes),
            other => panic!("{other:?}"),
        }
    }

    async fn read(&self, ino: Ino, offset: u64, len: u32) -> Result<Vec<u8>, Errno> {
        let handle = Handle::new(READ_WRITE, 0, 0);
        match self.run(Op::Read { ino, handle, offset, len, flags: ReadFlags::default() }).await? {
            Outcome::Bytes(bytes) => Ok(bytes),
            other => panic!("{other:?}"),
        }
    }

    async fn names(&self, ino: Ino) -> Result<Vec<(String, Ino)>, Errno> {
        let handle = Handle::new(READ_WRITE, 0, 0);
        let mut names = Vec::new();
        let mut after = 0;
        loop {
            let entries = match self.run(Op::ReadDir { ino, handle, after, max: 7, plus: false }).await? {
                Outcome::Entries(entries) => entries,
                other => panic!("{other:?}"),
            };
            let Some(last) = entries.last() else { break };
            after = last.entry.cookie;
            let named = entries.into_iter().map(|listed| (listed.entry.name, listed.entry.ino));
            names.extend(named.map(|(name, ino)| (String::from_utf8(name).expect("a name of ours"), ino)));
        }
        names.retain(|(name, _)| name != "." && name != "..");
        names.sort();
        Ok(names)
    }

    /// The number of a file's map rows.
    async fn map_rows(&self, ino: Ino) -> usize {
        let query = Query::Map { volume: self.shared.volume(), ino, start: 0, end: u64::MAX, max: 10_000 };
        match self.shared.ask(query).await {
            Ok(Answer::Map { segments, .. }) => segments.len(),
            other => panic!("{other:?}"),
        }
    }

    /// The kernel refers to an inode no more.
    async fn forget(&self, ino: Ino) {
        assert_eq!(self.run(Op::Forget { ino, count: u64::MAX }).await, Ok(Outcome::Done));
    }
}

/// The kernel's answer about inodes from replies of an earlier process.
fn kernel(knows: fn(Vec<Ino>) -> Vec<Ino>) -> AskKernel {
    Arc::new(move |inos| -> InodesLater { Box::pin(std::future::ready(knows(inos))) })
}

fn create(name: &str) -> Op {
    let (parent, name, open) = (Ino::ROOT, name.into(), Some(READ_WRITE));
    Op::Create { parent, name, kind: NewKind::File, mode: 0o644, umask: 0, open }
}

/// Draws numbers below a bound, the same ones for a seed.
fn random(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    move |below| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    }
}
