//! The test fixture: a mount with the real state machine, arena and extent code, all in memory.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arena::{Arena, Options, Owner, Recovery};
use clock::{Clock, SimClock};
use extents::memory::MemoryStore;
use extents::{Extents, FixedPlacement, Group, MetadataFeatures};
use meta_client::{CallError, MetaFuture, MetaService, Session, WriteBackClient, WriteBackOptions};
use namespace::{
    Answer, Attr, Command, Cred, Entry, Envelope, MemoryRows, NewKind, Query, Reply, RowsError, SetAttr,
};
use parking_lot::Mutex;
use types::{Errno, GroupId, Ino, Nanos, VolumeId};

use crate::{Ctx, Handle, Op, OpenFlags, Outcome, Parts, ReadFlags, Vfs, WriteFlags};

pub(crate) const READ_WRITE: OpenFlags = OpenFlags {
    read: true,
    write: true,
    append: false,
    truncate: false,
    exclusive: false,
    direct: false,
    sync: false,
    keeps_atime: false,
};

/// The initial time of the test clocks.
pub(crate) const BEGIN: Nanos = Nanos(1_000_000_000_000_000_000);

/// The flags of a write by a caller who may not keep set-id bits.
pub(crate) const KILL_PRIV: WriteFlags =
    WriteFlags { kill_priv: true, sync: false, direct: false, append: false, write_back: false };

/// The fake service's rows, call counters and injected errors.
#[derive(Default)]
struct Rigging {
    rows: MemoryRows,
    /// How many commands were applied, by kind.
    calls: BTreeMap<&'static str, u64>,
    refuse: Option<CallError>,
    /// How many commands and queries got the injected error.
    refused: u64,
}

/// The metadata service: the real state machine over rows in memory.
pub(crate) struct Service {
    /// The service's own clock, which may differ from the mount's.
    pub(crate) clock: SimClock,
    rigging: Mutex<Rigging>,
    /// The features that the service offers to mounts that start from now on.
    features: Mutex<MetadataFeatures>,
    /// If there are any, mounts that start from now on use these groups instead of the fixture's.
    pub(crate) groups: Mutex<Vec<Group>>,
    /// The read cache of mounts that start from now on.
    pub(crate) cache: Mutex<Option<extents::ExtentCache>>,
    /// If set, replies arrive only on the second poll, so that other tasks run in between.
    pub(crate) slow: AtomicBool,
    /// The time that a query takes. A command takes twice as long, as with three replicas.
    pub(crate) round_trip: Mutex<Duration>,
    /// While set, commands are applied but their replies are held back.
    pub(crate) silent: tokio::sync::watch::Sender<bool>,
    /// While set, the answers to queries are held back.
    pub(crate) thinks: tokio::sync::watch::Sender<bool>,
}

impl Service {
    fn apply(&self, envelope: Envelope) -> Result<Reply, CallError> {
        let mut rigging = self.rigging.lock();
        if let Some(error) = rigging.refuse.clone() {
            rigging.refused += 1;
            return Err(error);
        }
        match &envelope.command {
            Command::Journal { commands } => {
                *rigging.calls.entry("Journal").or_default() += 1;
                for item in commands {
                    *rigging.calls.entry(kind_of(&item.command)).or_default() += 1;
                }
            }
            command => *rigging.calls.entry(kind_of(command)).or_default() += 1,
        }
        self.clock.advance(Duration::from_micros(10));
        let entry = Entry { time: self.clock.now(), commands: vec![envelope] };
        let (batch, mut replies) = namespace::apply(&rigging.rows, &entry).map_err(stopped)?;
        rigging.rows.commit(&batch);
        Ok(replies.pop().expect("one command has one reply"))
    }

    /// Makes all further commands fail with this error, or succeed again with `None`. Queries are affected
    /// only by a lost reply.
    pub(crate) fn refuse(&self, error: Option<CallError>) {
        self.rigging.lock().refuse = error;
    }

    /// How many commands and queries were refused so far.
    pub(crate) fn refused(&self) -> u64 {
        self.rigging.lock().refused
    }

    /// How many commands of a kind were applied, failed ones included.
    pub(crate) fn calls(&self, kind: &str) -> u64 {
        self.rigging.lock().calls.get(kind).copied().unwrap_or(0)
    }

    pub(crate) fn query(&self, query: &Query) -> Answer {
        namespace::query(&self.rigging.lock().rows, query).expect("sound rows")
    }

    /// Changes the stored value of a row.
    pub(crate) fn corrupt(&self, key: &[u8], change: fn(&mut Vec<u8>)) {
        let rows = &mut self.rigging.lock().rows;
        let mut value = namespace::Rows::get(&*rows, key).expect("sound rows").expect("the row exists");
        change(&mut value);
        rows.commit(&vec![(key.to_vec(), namespace::Write::Put(value))]);
    }

    /// Asserts that the volume's rows are consistent.
    pub(crate) fn check(&self, volume: VolumeId) {
        let problems = namespace::check(&self.rigging.lock().rows, volume, &mut |_| {}).expect("sound rows");
        assert_eq!(problems, []);
    }

    /// Applies a command without a slot.
    pub(crate) fn order(&self, command: Command) -> Reply {
        self.apply(Envelope { slot: None, command }).expect("a service that answers")
    }

    fn later<T>(&self, round_trips: u32, answer: T) -> impl Future<Output = T> + use<T> {
        let (slow, delay) = (self.slow.load(Ordering::Relaxed), *self.round_trip.lock() * round_trips);
        async move {
            if slow {
                tokio::task::yield_now().await;
            }
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            answer
        }
    }
}

fn kind_of(command: &Command) -> &'static str {
    match command {
        Command::GrantWrite { .. } => "GrantWrite",
        Command::Commit(_) => "Commit",
        Command::Fallocate { .. } => "Fallocate",
        Command::Intent(_) => "Intent",
        Command::OwnerQuota(..) => "OwnerQuota",
        Command::SetAttr { .. } => "SetAttr",
        Command::Unpin { .. } => "Unpin",
        Command::UnpinAll { .. } => "UnpinAll",
        Command::Touch { .. } => "Touch",
        _ => "other",
    }
}

fn stopped(error: RowsError) -> CallError {
    CallError::Stopped(error.to_string())
}

impl MetaService for Service {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let mut silent = self.silent.subscribe();
        let answer = self.later(2, self.apply(envelope));
        Box::pin(async move {
            drop(silent.wait_for(|silent| !silent).await);
            answer.await
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let mut rigging = self.rigging.lock();
        let answer = match rigging.refuse.clone() {
            Some(error @ CallError::Lost(_)) => {
                rigging.refused += 1;
                Err(error)
            }
            _ => namespace::query(&rigging.rows, &query).map_err(stopped),
        };
        let mut thinks = self.thinks.subscribe();
        let answer = self.later(1, answer);
        Box::pin(async move {
            drop(thinks.wait_for(|thinks| !thinks).await);
            answer.await
        })
    }
}

/// The sizes of the fixture's parts, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) limit: u64,
    pub(crate) disk: u64,
    pub(crate) arena: u64,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes { limit: 1 << 30, disk: 1 << 30, arena: 64 << 20 }
    }
}

/// A mount together with its service, disk and arena.
pub(crate) struct Bench {
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) service: Arc<Service>,
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) arena: Arc<Arena>,
    pub(crate) clock: SimClock,
    pub(crate) volume: VolumeId,
    pub(crate) sizes: Sizes,
    group: GroupId,
    incarnation: u64,
    unique: AtomicU64,
}

impl Bench {
    pub(crate) async fn new() -> Bench {
        Bench::sized(Sizes::default()).await
    }

    pub(crate) async fn sized(sizes: Sizes) -> Bench {
        let clock = SimClock::new(BEGIN);
        Bench::over(sizes, MemoryStore::new(sizes.disk), clock.clone(), clock).await
    }

    /// A mount of a service at feature level 1, with the intent log.
    pub(crate) async fn with_intents() -> Bench {
        let mut bench = Bench::new().await;
        bench.service.order(Command::Placement(namespace::PlacementChange::RaiseLevel { level: 1 }));
        *bench.service.features.lock() =
            MetadataFeatures { level: 1, intents: true, extended_intents: false };
        bench.power_cut().await;
        bench
    }

    /// A mount of an encrypted volume at feature level 2, with the intent log.
    pub(crate) async fn encrypted(extended_intents: bool) -> Bench {
        Bench::encrypted_at(2, extended_intents).await
    }

    /// A mount of an encrypted volume that was created at this feature level.
    pub(crate) async fn encrypted_at(level: u32, extended_intents: bool) -> Bench {
        let mut bench = Bench::new().await;
        bench.service.order(Command::Placement(namespace::PlacementChange::RaiseLevel { level }));
        *bench.service.features.lock() = MetadataFeatures { level: 2, intents: true, extended_intents };
        let mut options =
            types::VolumeOptions { encryption: types::Encryption::Aes256Gcm, ..Default::default() };
        options.encrypts_attributes = types::Feature::EncryptedAttributes.is_in(level);
        let (name, limit, cred) = (b"secret".to_vec(), bench.sizes.limit, Cred { uid: 0, gid: 0 });
        let create =
            Command::CreateWithOptions { options, name, limit, hash_key: [3; 16], mode: 0o755, cred };
        let Reply::Volume(volume) = bench.service.order(create) else { panic!("no volume") };
        bench.volume = volume;
        bench.power_cut().await;
        bench
    }

    /// A mount of a block volume, without the intent log.
    pub(crate) async fn block(sizes: Sizes) -> Bench {
        let mut bench = Bench::sized(sizes).await;
        bench.service.order(Command::Placement(namespace::PlacementChange::RaiseLevel { level: 2 }));
        let mut options = types::VolumeOptions::default();
        options.set_block();
        let (name, limit, cred) = (b"disk".to_vec(), sizes.limit, Cred { uid: 0, gid: 0 });
        let create =
            Command::CreateWithOptions { options, name, limit, hash_key: [3; 16], mode: 0o755, cred };
        let Reply::Volume(volume) = bench.service.order(create) else { panic!("no volume") };
        bench.volume = volume;
        bench.power_cut().await;
        bench
    }

    /// A mount on a disk that grows from nothing to its size.
    pub(crate) async fn growing(sizes: Sizes) -> Bench {
        let clock = SimClock::new(BEGIN);
        Bench::over(sizes, MemoryStore::growing(0, sizes.disk), clock.clone(), clock).await
    }

    /// The service and the mount each have a clock of their own.
    pub(crate) async fn with_clocks(sizes: Sizes, of_service: SimClock, clock: SimClock) -> Bench {
        Bench::over(sizes, MemoryStore::new(sizes.disk), of_service, clock).await
    }

    async fn over(sizes: Sizes, store: MemoryStore, of_service: SimClock, clock: SimClock) -> Bench {
        let slow = AtomicBool::new(false);
        let [silent, thinks] = [false; 2].map(tokio::sync::watch::Sender::new);
        let service = Arc::new(Service {
            clock: of_service,
            rigging: Mutex::default(),
            features: Mutex::default(),
            groups: Mutex::default(),
            cache: Mutex::default(),
            slow,
            round_trip: Mutex::default(),
            silent,
            thinks,
        });
        service.order(Command::AddDisk { disk: [7; 16], bytes: sizes.disk });
        let Reply::Group(group) = service.order(Command::AddGroup { disks: vec![[7; 16]] }) else {
            panic!("no group");
        };
        let command = Command::CreateVolume {
            name: b"bench".to_vec(),
            limit: sizes.limit,
            hash_key: [3; 16],
            mode: 0o755,
            cred: Cred { uid: 0, gid: 0 },
        };
        let Reply::Volume(volume) = service.order(command) else { panic!("no volume") };
        let store = Arc::new(store);
        let (vfs, arena) = mount(&service, &store, &clock, sizes, group, volume, 1).await;
        let unique = AtomicU64::new(2);
        Bench { vfs, service, store, arena, clock, volume, sizes, group, incarnation: 1, unique }
    }

    /// Simulates a power cut: all writes that were only buffered are lost, and the volume is mounted again.
    pub(crate) async fn power_cut(&mut self) {
        self.incarnation += 1;
        let (service, store, clock) = (&self.service, &self.store, &self.clock);
        let (group, volume) = (self.group, self.volume);
        let mounted = mount(service, store, clock, self.sizes, group, volume, self.incarnation).await;
        (self.vfs, self.arena) = mounted;
    }

    /// Kills the engine, and starts another with the same arena and session. Also returns what the recovery
    /// of the arena found.
    pub(crate) async fn taken_over(self) -> (Bench, Recovery) {
        let Bench { vfs, service, store, arena, clock, volume, sizes, group, incarnation, unique } = self;
        let info = vfs.volume.session.info();
        let fd = arena.as_fd().try_clone_to_owned().expect("another descriptor");
        drop((Arc::into_inner(vfs).expect("no other reference is left"), arena));
        let (arena, recovery) = Arena::recover(fd).expect("an arena");
        let arena = Arc::new(arena);
        let meta: Arc<dyn MetaService> = Arc::clone(&service) as Arc<dyn MetaService>;
        let time: Arc<dyn Clock> = Arc::new(clock.clone());
        let journal = (Arc::clone(arena.journal()), recovery.journal.clone());
        let exclusive = WriteBackClient::resume(meta, info, time, WriteBackOptions::default(), journal).await;
        let parts =
            parts(exclusive.expect("a service that answers"), &service, &arena, &store, &clock, group);
        let vfs = Arc::new(Vfs::resume(parts).await.expect("a service that answers"));
        count(&vfs).await;
        (Bench { vfs, service, store, arena, clock, volume, sizes, group, incarnation, unique }, recovery)
    }

    pub(crate) fn ctx(&self, uid: u32) -> Ctx {
        let unique = self.unique.fetch_add(2, Ordering::Relaxed);
        Ctx { cred: Cred { uid, gid: uid }, pid: 0, unique, resent: false }
    }

    pub(crate) async fn run(&self, op: Op) -> Result<Outcome, Errno> {
        self.run_as(op, 0).await
    }

    pub(crate) async fn run_as(&self, op: Op, uid: u32) -> Result<Outcome, Errno> {
        // Assert that the future is `Send`, because the adapter moves it between threads.
        fn send<T: Send>(future: T) -> T {
            future
        }
        let ctx = self.ctx(uid);
        let outcome = send(self.vfs.handle(op, ctx)).await;
        self.vfs.answered(ctx.unique);
        // Release orphans, as the flusher would.
        self.vfs.release_orphans().await;
        outcome
    }

    pub(crate) async fn create(&self, name: &str) -> (Ino, Handle) {
        let op = Op::Create {
            parent: Ino::ROOT,
            name: name.as_bytes().to_vec(),
            kind: NewKind::File,
            mode: 0o644,
            umask: 0,
            open: Some(READ_WRITE),
        };
        match self.run(op).await {
            Ok(Outcome::Created { attr, handle, .. }) => (attr.ino, handle),
            other => panic!("create {name}: {other:?}"),
        }
    }

    /// Creates an open `O_TMPFILE` file.
    pub(crate) async fn nameless(&self) -> (Ino, Handle) {
        let op = Op::CreateNameless { parent: Ino::ROOT, mode: 0o600, umask: 0, open: READ_WRITE };
        match self.run(op).await {
            Ok(Outcome::Created { attr, handle, .. }) => (attr.ino, handle),
            other => panic!("create without a name: {other:?}"),
        }
    }

    pub(crate) async fn link(&self, ino: Ino, name: &str) -> Result<Outcome, Errno> {
        self.run(Op::Link { ino, parent: Ino::ROOT, name: name.into() }).await
    }

    pub(crate) async fn make(&self, parent: Ino, name: &str, kind: NewKind) -> Ino {
        let name = name.as_bytes().to_vec();
        match self.run(Op::Create { parent, name, kind, mode: 0o755, umask: 0, open: None }).await {
            Ok(Outcome::Entry { attr, .. }) => attr.ino,
            other => panic!("make: {other:?}"),
        }
    }

    pub(crate) async fn open(&self, ino: Ino) -> Handle {
        self.open_as(ino, READ_WRITE).await
    }

    pub(crate) async fn open_as(&self, ino: Ino, flags: OpenFlags) -> Handle {
        match self.run(Op::Open { ino, flags }).await {
            Ok(Outcome::Opened { handle, .. }) => handle,
            other => panic!("open: {other:?}"),
        }
    }

    pub(crate) async fn write(
        &self,
        ino: Ino,
        handle: Handle,
        offset: u64,
        data: &[u8],
    ) -> Result<u32, Errno> {
        let op = Op::Write { ino, handle, offset, data: data.to_vec(), flags: WriteFlags::default() };
        match self.run(op).await? {
            Outcome::Written(bytes) => Ok(bytes),
            other => panic!("write: {other:?}"),
        }
    }

    pub(crate) async fn read(
        &self,
        ino: Ino,
        handle: Handle,
        offset: u64,
        len: u32,
    ) -> Result<Vec<u8>, Errno> {
        match self.run(Op::Read { ino, handle, offset, len, flags: ReadFlags::default() }).await? {
            Outcome::Bytes(bytes) => Ok(bytes),
            other => panic!("read: {other:?}"),
        }
    }

    pub(crate) async fn fsync(&self, ino: Ino, handle: Handle) -> Result<(), Errno> {
        self.run(Op::Fsync { ino, handle, data_only: false }).await.map(drop)
    }

    pub(crate) async fn release(&self, ino: Ino, handle: Handle) {
        self.run(Op::Release { ino, handle }).await.expect("release");
    }

    pub(crate) async fn forget(&self, ino: Ino, count: u64) {
        self.run(Op::Forget { ino, count }).await.expect("forget");
    }

    pub(crate) async fn attr(&self, ino: Ino) -> Attr {
        self.attr_ttl(ino).await.expect("attributes").0
    }

    pub(crate) async fn attr_ttl(&self, ino: Ino) -> Result<(Attr, Duration), Errno> {
        match self.run(Op::GetAttr { ino }).await? {
            Outcome::Attr { attr, ttl } => Ok((attr, ttl)),
            other => panic!("getattr: {other:?}"),
        }
    }

    pub(crate) async fn set(&self, ino: Ino, set: SetAttr) -> Result<Attr, Errno> {
        match self.run(Op::SetAttr { ino, set, kill_priv: false }).await? {
            Outcome::Attr { attr, .. } => Ok(attr),
            other => panic!("setattr: {other:?}"),
        }
    }

    pub(crate) async fn truncate(&self, ino: Ino, size: u64) -> Result<Attr, Errno> {
        self.set(ino, SetAttr { size: Some(size), ..SetAttr::default() }).await
    }

    /// Looks up a name. Each successful lookup counts a kernel reference.
    pub(crate) async fn lookup(&self, parent: Ino, name: &str) -> Option<Attr> {
        match self.run(Op::Lookup { parent, name: name.as_bytes().to_vec() }).await {
            Ok(Outcome::Entry { attr, .. }) => Some(attr),
            Ok(Outcome::NoEntry { .. }) => None,
            other => panic!("lookup {name}: {other:?}"),
        }
    }

    pub(crate) async fn unlink(&self, parent: Ino, name: &str) -> Result<(), Errno> {
        self.run(Op::Unlink { parent, name: name.as_bytes().to_vec() }).await.map(drop)
    }

    pub(crate) fn nodes(&self) -> u64 {
        self.vfs.stats().nodes
    }

    /// The inode's attributes at the service, after all journaled commands have become durable.
    pub(crate) async fn row(&self, ino: Ino) -> Answer {
        self.vfs.wait_durable().await.expect("a service that answers");
        self.service.query(&Query::GetAttr { volume: self.volume, ino })
    }
}

/// Starts a first engine, with a new session and a new arena.
async fn mount(
    service: &Arc<Service>,
    store: &Arc<MemoryStore>,
    clock: &SimClock,
    sizes: Sizes,
    group: GroupId,
    volume: VolumeId,
    incarnation: u64,
) -> (Arc<Vfs>, Arc<Arena>) {
    service.order(Command::RegisterNode { node: 1, incarnation });
    let meta: Arc<dyn MetaService> = Arc::clone(service) as Arc<dyn MetaService>;
    let session = Session::open(meta, volume, 1, incarnation).await.expect("a session");
    let info = session.info();
    let time: Arc<dyn Clock> = Arc::new(clock.clone());
    let owner = Owner { volume, session: info.session, epoch: info.epoch };
    let options = Options { capacity: sizes.arena, chunk_bytes: (sizes.arena / 8).min(1 << 20) as u32 };
    let arena = Arc::new(Arena::create(owner, options).expect("an arena"));
    let (options, journal) = (WriteBackOptions::default(), Arc::clone(arena.journal()));
    let exclusive = WriteBackClient::new(Arc::new(session), time, options, journal).await;
    let parts = parts(exclusive.expect("a service that answers"), service, &arena, store, clock, group);
    let vfs = Arc::new(Vfs::start(parts).await.expect("a service that answers"));
    count(&vfs).await;
    (vfs, arena)
}

/// Finishes any quota count, as the background task does when a mount starts. That flushes all files, so it
/// is skipped if a test examines a replay.
async fn count(vfs: &Vfs) {
    if vfs.stats().intent_bytes == 0 {
        vfs.count_to_the_end().await.expect("no quota is left to count");
    }
}

fn parts(
    session: WriteBackClient,
    service: &Service,
    arena: &Arc<Arena>,
    store: &Arc<MemoryStore>,
    clock: &SimClock,
    group: GroupId,
) -> Parts {
    let (info, group) = (session.info(), Group::numbered(group, vec![Arc::clone(store) as Arc<_>]));
    let first = 1 + (arena.engines_before() << 32);
    let groups = Some(service.groups.lock().clone()).filter(|groups| !groups.is_empty());
    let placement =
        FixedPlacement::with_features(groups.unwrap_or_else(|| vec![group]), *service.features.lock());
    let extents = Extents::new(info.volume, info.session, first, placement, None)
        .with_cache(service.cache.lock().as_ref());
    if let Answer::Volume(volume) = service.query(&Query::Volume { volume: info.volume })
        && (volume.options.is_encrypted() || volume.options.is_block())
    {
        extents.follow(&volume.options);
        if volume.options.is_encrypted() {
            extents.unlock(extents::VolumeKey::from_bytes(&[9; 32]).expect("the length of a key"));
        }
    }
    let (arena, clock) = (Arc::clone(arena), Arc::new(clock.clone()));
    let (session, extents) = (Arc::new(session), Arc::new(extents));
    Parts { session, arena, extents, clock, reservations: Arc::default(), memory: Arc::default() }
}
