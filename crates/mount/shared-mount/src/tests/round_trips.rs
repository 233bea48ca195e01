//! Counts what a call costs a mount that works alone in a shared volume.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use meta_client::{CallError, MetaFuture, MetaService, SharedSession};
use namespace::{
    Answer, Envelope, LeaseAction, LeaseRequest, LeaseResponse, Query, Reply, SetAttr, SetTime, XattrMode,
};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use types::{Consistency, Errno, Ino, Nanos};
use vfs::{Call, Ctx, Filesystem, Handle, Op, OpenFlags, Outcome, RenameFlags, ThreadState, Threads};

use super::{Mount, READ_WRITE, THREAD, World, create};

/// A mount's connection to the service.
pub(super) struct Link {
    service: Arc<dyn MetaService>,
    commits: AtomicU64,
    /// All other requests, except polls.
    queries: AtomicU64,
    /// Commands wait while it is locked.
    gate: Arc<RwLock<()>>,
    loses_reply: AtomicBool,
    /// Queries take a second.
    pub(super) delays_queries: AtomicBool,
}

impl MetaService for Link {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.commits.fetch_add(1, Ordering::Relaxed);
        let (service, gate) = (Arc::clone(&self.service), Arc::clone(&self.gate));
        let loses_reply = self.loses_reply.swap(false, Ordering::Relaxed);
        Box::pin(async move {
            if loses_reply {
                service.call(envelope).await?;
                drop(gate.read().await);
                return Err(CallError::Lost("the test has dropped the reply".into()));
            }
            drop(gate.read().await);
            service.call(envelope).await
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.queries.fetch_add(1, Ordering::Relaxed);
        let (is_delayed, answer) = (self.delays_queries.load(Ordering::Relaxed), self.service.read(query));
        Box::pin(async move {
            if is_delayed {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            answer.await
        })
    }

    fn lease(&self, request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        let is_poll = matches!(request.action, LeaseAction::Poll { .. });
        self.queries.fetch_add((!is_poll).into(), Ordering::Relaxed);
        self.service.lease(request)
    }
}

impl Link {
    /// Holds commands back until the guard is dropped. If `applies_one`, the next is applied, and its reply is lost.
    pub(super) async fn hold_commands(&self, applies_one: bool) -> OwnedRwLockWriteGuard<()> {
        self.loses_reply.store(applies_one, Ordering::Relaxed);
        Arc::clone(&self.gate).write_owned().await
    }

    /// The commits and the queries since the last call.
    pub(super) fn take_counts(&self) -> (u64, u64) {
        (self.commits.swap(0, Ordering::Relaxed), self.queries.swap(0, Ordering::Relaxed))
    }
}

impl World {
    pub(super) fn at_newest_level() -> World {
        World { level: types::FEATURE_LEVEL, ..World::new() }.with_leases()
    }

    pub(super) async fn linked_mount(&self, consistency: Consistency) -> (Mount, Arc<Link>) {
        let (mount, link) = self.unjoined_mount(consistency).await;
        (self.joined(mount).await, link)
    }

    async fn unjoined_mount(&self, consistency: Consistency) -> (Mount, Arc<Link>) {
        let service: Arc<dyn MetaService> = self.leases.clone().expect("a lease server");
        let (commits, queries, gate, loses_reply, delays_queries) = Default::default();
        let link = Arc::new(Link { service, commits, queries, gate, loses_reply, delays_queries });
        let session = SharedSession::open(link.clone(), self.volume, 7, 1).await.expect("a session");
        (self.over(session, consistency, None).await, link)
    }
}

impl Mount {
    /// The inode that has a name in the root, after the requests with which the kernel finds it.
    async fn walk_to(&self, name: &str) -> Option<Ino> {
        assert!(self.run(Op::GetAttr { ino: Ino::ROOT }).await.is_ok());
        match self.run(Op::Lookup { parent: Ino::ROOT, name: name.into() }).await {
            Ok(Outcome::Entry { attr, .. }) => Some(attr.ino),
            Ok(Outcome::NoEntry { .. }) => None,
            other => panic!("lookup {name}: {other:?}"),
        }
    }

    async fn run_in(&self, pid: u32, op: Op) -> Outcome {
        let ctx = Ctx { pid, ..self.ctx(0) };
        let outcome = self.shared.serve(op, ctx).await;
        self.shared.answered(ctx.unique);
        outcome.expect("it succeeds")
    }

    async fn create_in_thread(&self, name: &str) -> (Ino, Handle) {
        match self.run_in(THREAD, create(name)).await {
            Outcome::Created { attr, handle, .. } => (attr.ino, handle),
            other => panic!("create {name}: {other:?}"),
        }
    }

    async fn size_in_thread(&self, pid: u32, ino: Ino) -> u64 {
        match self.run_in(pid, Op::GetAttr { ino }).await {
            Outcome::Attr { attr, .. } => attr.size,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the requests of open(2) with `O_CREAT`, and of close(2).
    async fn walk_and_create(&self, name: &str) {
        assert_eq!(self.walk_to(name).await, None);
        let (ino, handle) = self.create_in_thread(name).await;
        assert_eq!(self.size_in_thread(THREAD, ino).await, 0);
        for op in [Op::Flush { ino, handle, owner: 1 }, Op::Release { ino, handle }] {
            assert_eq!(self.run(op).await, Ok(Outcome::Done));
        }
    }

    async fn root_attr(&self) -> Result<namespace::Attr, Errno> {
        self.shared.attr(Ino::ROOT).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_name_costs_one_commit_and_no_query_in_the_mode_strict() {
    let world = World::at_newest_level();
    let other = world.mount_as(Consistency::Uncached).await;
    let (mount, link) = world.linked_mount(Consistency::Strict).await;
    mount.walk_and_create("first").await;
    link.take_counts();
    for number in 0..40 {
        mount.walk_and_create(&format!("{number}")).await;
    }
    assert_eq!(link.take_counts(), (40, 0));

    for number in 0..40 {
        assert!(mount.walk_to(&format!("{number}")).await.is_some());
    }
    link.take_counts();
    for number in 0..20 {
        let (parent, name, new_name) = (Ino::ROOT, format!("{number}"), format!("new {number}"));
        assert_eq!(mount.walk_to(&new_name).await, None);
        let (name, new_name, flags) = (name.into(), new_name.into(), RenameFlags::default());
        let rename = Op::Rename { parent, name, new_parent: parent, new_name, flags };
        for op in [rename, Op::Unlink { parent, name: format!("{}", number + 20).into() }] {
            assert_eq!(mount.run(op).await, Ok(Outcome::Done));
        }
    }
    // An empty file costs a rename one query, for the marks of lost writers.
    assert_eq!(link.take_counts(), (40, 20));
    assert_eq!(mount.names(Ino::ROOT).await, other.names(Ino::ROOT).await);
    assert_eq!(mount.root_attr().await, other.root_attr().await);
    assert_eq!(link.take_counts(), (0, 0));
    world.check();
}

/// Threads that sleep. [`THREAD`] does so in fchown(2).
struct InChown;

impl Threads for InChown {
    fn state(&self, _: u32) -> Option<ThreadState> {
        Some(ThreadState { is_runnable: false, cpu: std::time::Duration::ZERO })
    }

    fn call(&self, tid: u32) -> Option<Call> {
        Some(if tid == THREAD { Call::SetOwner } else { Call::Other })
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_tar_extracts_costs_one_commit_for_each_change_and_one_query() {
    let world = World::at_newest_level();
    let other = world.mount_as(Consistency::Uncached).await;
    let (mount, link) = world.unjoined_mount(Consistency::Strict).await;
    let shared = Arc::into_inner(mount.shared).expect("nothing runs yet").with_threads(Arc::new(InChown));
    let mount = world.joined(Mount { shared: Arc::new(shared), ..mount }).await;
    let (none, name) = (SetAttr::default(), || b"security.capability".to_vec());
    let mut counts = Vec::new();
    for number in 0..=20 {
        let file = format!("{number}");
        assert_eq!(mount.walk_to(&file).await, None);
        let (ino, handle) = mount.create_in_thread(&file).await;
        assert_eq!(mount.size_in_thread(THREAD, ino).await, 0);
        assert_eq!(mount.write(ino, 0, &vec![1; 1 + 500 * number]).await, Ok(1 + 500 * number as u32));
        let set = |set, kill_priv| Op::SetAttr { ino, set, kill_priv };
        mount.run_in(THREAD, set(SetAttr { mtime: Some(SetTime::To(Nanos(5))), ..none }, false)).await;
        let grant = Op::SetXattr { ino, name: name(), value: vec![1], mode: XattrMode::Set, in_group: None };
        assert_eq!(other.run(grant).await, Ok(Outcome::Done));
        let get = || Op::GetXattr { ino, name: name() };
        if number == 0 {
            assert_eq!(
                mount.run_in(THREAD + 1, get()).await,
                Outcome::Bytes(vec![1]),
                "any other call sees it"
            );
        } else {
            assert_eq!(
                mount.shared.serve(get(), Ctx { pid: THREAD, ..mount.ctx(0) }).await,
                Err(Errno::ENODATA)
            );
        }
        mount.run_in(THREAD, set(SetAttr { uid: Some(5), gid: Some(5), ..none }, true)).await;
        assert_eq!(other.run(get()).await, Err(Errno::ENODATA), "the change of the owner removes it");
        mount.run_in(THREAD, set(SetAttr { mode: Some(0o600), ..none }, false)).await;
        for op in [Op::Flush { ino, handle, owner: 1 }, Op::Release { ino, handle }] {
            assert_eq!(mount.run(op).await, Ok(Outcome::Done));
        }
        counts.push(link.take_counts());
    }
    // The first file also fetches the directory.
    assert_eq!(counts[1..], [(5, 0); 20]);
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_sync_of_every_file_of_a_directory_costs_no_round_trip_for_each_file() {
    let world = World::at_newest_level();
    let other = world.mount_as(Consistency::Uncached).await;
    for number in 0..400 {
        other.create(&format!("{number}")).await;
    }
    let (mount, link) = world.linked_mount(Consistency::Strict).await;
    link.take_counts();
    // PostgreSQL does this before it recovers from a crash.
    for (name, _) in mount.names(Ino::ROOT).await.expect("a listing") {
        let ino = mount.walk_to(&name).await.expect("a listed file");
        let flags = OpenFlags { exclusive: false, ..READ_WRITE };
        let Ok(Outcome::Opened { handle, .. }) = mount.run(Op::Open { ino, flags }).await else {
            panic!("open {name}")
        };
        let sync = Op::Fsync { ino, handle, data_only: false };
        for op in [sync, Op::Flush { ino, handle, owner: 1 }, Op::Release { ino, handle }] {
            assert_eq!(mount.run(op).await, Ok(Outcome::Done));
        }
    }
    let (commits, queries) = link.take_counts();
    assert!(commits == 0 && queries <= 20, "{commits} commits, {queries} queries");
}

#[tokio::test(start_paused = true)]
async fn a_directory_follows_no_command_that_another_change_has_overlapped() {
    let world = World::at_newest_level();
    let (other, mount) = (world.mount_as(Consistency::Uncached).await, world.mount().await);
    for round in 0..60 {
        // Lets the contention of the last round pass.
        tokio::time::sleep(std::time::Duration::from_secs(7)).await;
        assert_eq!(mount.walk_to("absent").await, None);
        let (rival, names) =
            (if round % 2 == 0 { &other } else { &mount }, [0, 1].map(|n| format!("{round}.{n}")));
        let later = async {
            for _ in 0..round / 2 {
                tokio::task::yield_now().await;
            }
            mount.create(&names[1]).await
        };
        tokio::join!(rival.create(&names[0]), later);
        assert_eq!(mount.names(Ino::ROOT).await, other.names(Ino::ROOT).await, "round {round}");
        assert_eq!(mount.root_attr().await, other.root_attr().await, "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_call_that_creates_a_file_gets_the_attributes_of_its_creation() {
    let world = World::at_newest_level();
    let (other, mount) = (world.mount_as(Consistency::Uncached).await, world.mount().await);
    for case in ["asked", "another thread", "found", "late"] {
        let (ino, _) = mount.create_in_thread(case).await;
        match case {
            "asked" => assert_eq!(mount.size_in_thread(THREAD, ino).await, 0),
            "found" => assert_eq!(mount.walk_to(case).await, Some(ino)),
            "late" => world.clock.advance(std::time::Duration::from_secs(1)),
            _ => {}
        }
        assert_eq!(other.write(ino, 0, b"data").await, Ok(4));
        let pid = THREAD + u32::from(case == "another thread");
        assert_eq!(mount.size_in_thread(pid, ino).await, 4, "{case}");
    }
}
