//! A mount: the real engine under a simulated kernel, the failover to another engine, and the new session after a fence.

use std::fmt;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use arena::{Arena, Owner};
use clock::Clock;
use extents::{Extents, FixedPlacement, Group, MetadataFeatures};
use meta_client::{SessionError, SharedSession, WriteBackClient, WriteBackOptions, find_fence_record};
use namespace::SessionInfo;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use shared_mount::{AskKernel, Notify, OpenFiles, PruneKernel, Resumable, SharedMount};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use types::{Consistency, GroupId, Nanos};
use vfs::{Filesystem, Loss, Vfs};

use super::World;
use super::agents::Agents;
use super::kernel::Kernel;
use super::network::{Link, Node};
use super::service::{START, VOLUME};
use super::threads::Proc;

/// Virtual time, with a time of day that differs from the service's by up to a minute.
struct NodeClock {
    began: Instant,
    start: Nanos,
}

impl Clock for NodeClock {
    fn now(&self) -> Nanos {
        Nanos(self.start.0 + self.elapsed().as_nanos() as i64)
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(sleep(span))
    }
}

/// What outlives an engine.
pub(super) struct Mount {
    pub(super) number: u64,
    pub(super) node: Arc<Node>,
    pub(super) kernel: Arc<Kernel>,
    /// `Uncached` stands for a client that knows nothing of leases.
    pub(super) mode: Consistency,
    world: Arc<World>,
    clock: Arc<dyn Clock>,
    /// The present session and its arena.
    kept: Mutex<Option<(SessionInfo, OwnedFd)>>,
    open_files: OwnedFd,
    engine: Mutex<Option<Engine>>,
}

struct Engine {
    link: Link,
    /// The filesystem and the tasks of its present session.
    vfs: Option<Arc<Vfs>>,
    tasks: JoinSet<()>,
    /// The task that replaces a fenced session.
    recovery: JoinSet<()>,
}

/// A session that is not served yet.
struct Opened {
    vfs: Vfs,
    info: SessionInfo,
    arena: OwnedFd,
}

impl fmt::Display for Mount {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "node {} ({:?})", self.number, self.mode)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.kernel.connect(None);
    }
}

impl Mount {
    /// Mounts the volume. The mount answers recalls until the world ends.
    pub(super) async fn start(
        world: &Arc<World>,
        number: u64,
        mode: Consistency,
    ) -> anyhow::Result<Arc<Mount>> {
        let node = Node::new(world, number);
        let skew = (node.dice.below(120_000) as i64 - 60_000) * 1_000_000;
        // In this mode, only a node with the right time logs its writes.
        let skew = if mode == Consistency::Strict && node.dice.percent(80) { 0 } else { skew };
        let mount = Arc::new(Mount {
            number,
            kernel: Kernel::new(Arc::clone(world), Arc::clone(&node)),
            node,
            mode,
            world: Arc::clone(world),
            clock: Arc::new(NodeClock { began: world.began, start: Nanos(START.0 + skew) }),
            kept: Mutex::default(),
            open_files: memfd_create("open-files", MemfdFlags::CLOEXEC)?,
            engine: Mutex::default(),
        });
        let link = mount.start_engine();
        let shared = mount.serve(mount.open(&link, None).await?, &link, false)?;
        let filesystem = Arc::new(Resumable::new(shared));
        mount.kernel.connect(Some(Arc::clone(&filesystem)));
        mount.resume_when_fenced(filesystem, link);
        Ok(mount)
    }

    /// Whether the engine has acknowledged changes that the service lacks.
    pub(super) fn has_buffered_changes(&self) -> bool {
        let has = |vfs: &Vfs| vfs.has_unlogged_writes() || vfs.client().has_pending_changes();
        self.engine.lock().as_ref().is_some_and(|engine| engine.vfs.as_deref().is_some_and(has))
    }

    /// Whether the engine has synced writes that only the intent log makes durable.
    pub(super) fn has_intents(&self) -> bool {
        let has = |vfs: &Vfs| vfs.stats().intent_bytes > 0 && !vfs.client().has_pending_changes();
        self.engine.lock().as_ref().is_some_and(|engine| engine.vfs.as_deref().is_some_and(has))
    }

    /// Kills the engine, and starts the next one after `gap`.
    pub(super) async fn fail_over(self: &Arc<Self>, gap: Duration) -> anyhow::Result<()> {
        self.node.trace(format_args!("the engine of {self} dies"));
        self.kernel.connect(None);
        if let Some(engine) = self.engine.lock().take() {
            engine.link.kill();
        }
        sleep(gap + Duration::from_millis(1)).await;
        let (link, (info, arena)) = (self.start_engine(), self.kept()?);
        let filesystem = match self.take_over(&link, info, arena.try_clone()?).await {
            Ok(opened) => {
                let filesystem = Arc::new(Resumable::new(self.serve(opened, &link, true)?));
                self.kernel.connect(Some(Arc::clone(&filesystem)));
                filesystem
            }
            Err(error) => {
                let loss = Loss::of_arena(arena.as_fd(), find_fence_record(&link, info).await.ok_or(error)?)?;
                let filesystem = Arc::new(Resumable::without_session());
                self.kernel.connect(Some(Arc::clone(&filesystem)));
                self.resume(&filesystem, &link, loss).await?;
                filesystem
            }
        };
        self.resume_when_fenced(Arc::clone(&filesystem), link);
        // The kernel's requests are resent meanwhile.
        sleep(Duration::from_millis(1)).await;
        filesystem.resends_ended(&self.kernel.running());
        Ok(())
    }

    fn start_engine(&self) -> Link {
        let link = Link::new(Arc::clone(&self.node), Arc::clone(&self.world.service));
        let (tasks, recovery) = Default::default();
        *self.engine.lock() = Some(Engine { link: link.clone(), vfs: None, tasks, recovery });
        link
    }

    fn kept(&self) -> anyhow::Result<(SessionInfo, OwnedFd)> {
        let kept = self.kept.lock();
        let (info, arena) = kept.as_ref().context("the mount has had no session")?;
        Ok((*info, arena.try_clone()?))
    }

    /// Opens the first session, or the one that follows a `loss`.
    async fn open(&self, link: &Link, loss: Option<&Loss>) -> anyhow::Result<Opened> {
        let service = Arc::new(link.clone());
        let session = SharedSession::open(service, VOLUME, self.number + 1, 1).await?;
        let info = session.session().info();
        let arena = match loss {
            Some(loss) => {
                session.inherit_replies(loss.replies());
                loss.next_arena(info)?
            }
            None => {
                let owner = Owner { volume: VOLUME, session: info.session, epoch: info.epoch };
                Arena::create(owner, arena::Options { capacity: Arena::LEAST, ..arena::Options::default() })?
            }
        };
        let (clock, journal) = (Arc::clone(&self.clock), Arc::clone(arena.journal()));
        let client =
            WriteBackClient::new_shared(session, self.mode, clock, WriteBackOptions::default(), journal)
                .await?;
        let kept = arena.as_fd().try_clone_to_owned()?;
        let vfs = Vfs::start(self.parts(client, arena).await).await.map_err(anyhow::Error::msg)?;
        Ok(Opened { vfs, info, arena: kept })
    }

    /// Continues the session of an engine that has died.
    async fn take_over(&self, link: &Link, info: SessionInfo, kept: OwnedFd) -> anyhow::Result<Opened> {
        let (arena, recovery) = Arena::recover(kept.try_clone()?)?;
        ensure!(recovery.damaged.is_empty(), "damaged records: {:?}", recovery.damaged);
        let session = SharedSession::resume(Arc::new(link.clone()), VOLUME, info.session).await?;
        let (clock, left) = (Arc::clone(&self.clock), (Arc::clone(arena.journal()), recovery.journal));
        let client =
            WriteBackClient::resume_shared(session, self.mode, clock, WriteBackOptions::default(), left)
                .await?;
        let vfs = Vfs::resume(self.parts(client, arena).await).await.map_err(anyhow::Error::msg)?;
        Ok(Opened { vfs, info, arena: kept })
    }

    /// Starts the task that replaces each fenced session, in the steps of the client's `recovery`.
    fn resume_when_fenced(self: &Arc<Self>, filesystem: Arc<Resumable>, link: Link) {
        let mount = Arc::clone(self);
        let recover = async move {
            let error = loop {
                if let Err(error) = mount.node.run(mount.replace_session(&filesystem, &link)).await {
                    break error.context(format!("{mount} cannot resume"));
                }
            };
            mount.world.failure.lock().get_or_insert(error);
            filesystem.stop_resuming();
        };
        if let Some(engine) = self.engine.lock().as_mut() {
            engine.recovery.spawn(recover);
        }
    }

    async fn replace_session(&self, filesystem: &Resumable, link: &Link) -> anyhow::Result<()> {
        filesystem.until_over().await;
        let mut record =
            find_fence_record(link, self.kept()?.0).await.context("its session ended without a fence")?;
        filesystem.drain().await;
        filesystem.mount().context("it has no mount")?.retain_known_locks(&mut record.locks);
        let old = self
            .engine
            .lock()
            .as_mut()
            .and_then(|engine| Some((engine.vfs.take()?, std::mem::take(&mut engine.tasks))));
        let (vfs, mut tasks) = old.context("it has no session")?;
        tasks.abort_all();
        while let Some(ended) = tasks.join_next().await {
            ensure!(!ended.is_err_and(|error| error.is_panic()), "a task has panicked");
        }
        self.resume(filesystem, link, Loss::of_mount(&vfs, record)?).await
    }

    async fn resume(&self, filesystem: &Resumable, link: &Link, mut loss: Loss) -> anyhow::Result<()> {
        *self.node.stopped_until.lock() = Some(Instant::now());
        if let Some(mut table) = self.open_files()? {
            filesystem.drop_pages(&mut table, &self.notify(link)).await;
        }
        let opened = self.open(link, Some(&loss)).await?;
        let shared = self.serve(opened, link, true)?;
        filesystem.restore_locks(&shared, &mut loss).await;
        // Calls that began before this moment belong to the old session.
        if let Some((.., began)) =
            self.world.sessions.lock().iter_mut().rfind(|(_, mount, _)| *mount == self.number)
        {
            *began = Instant::now();
        }
        filesystem.resume(shared, loss);
        self.node.trace(format_args!("{self} resumes"));
        self.world.saw("resumed mounts");
        Ok(())
    }

    /// Makes everything durable. The mount must not have diverged from the service.
    pub(super) async fn finish(&self) -> anyhow::Result<()> {
        let vfs = {
            let mut engine = self.engine.lock();
            let engine = engine.as_mut().context("it has no engine")?;
            while let Some(ended) = engine.tasks.try_join_next() {
                ended?;
            }
            engine.vfs.clone().context("it has no session")?
        };
        let flushed = vfs.flush_accepted().await;
        match vfs.client().sync().await {
            Err(error @ SessionError::Diverged(_)) => bail!(error),
            // It may be the first to hear of an earlier loss.
            Ok(()) if self.world.fences().iter().any(|loss| loss.mount == self.number) => Ok(()),
            synced => Ok(synced.map(|()| flushed)??),
        }
    }

    async fn parts(&self, client: WriteBackClient, arena: Arena) -> vfs::Parts {
        let arena = Arc::new(arena);
        client.allow_pipelining(&arena).await;
        let agents = Agents { world: Arc::clone(&self.world), node: Arc::clone(&self.node) };
        let groups = vec![Group::numbered(GroupId(1), vec![Arc::new(agents) as Arc<_>])];
        let features = match self.mode {
            Consistency::Uncached => MetadataFeatures { level: 0, intents: false, extended_intents: false },
            _ => MetadataFeatures { level: types::FEATURE_LEVEL, intents: true, extended_intents: true },
        };
        let (placement, first) =
            (FixedPlacement::with_features(groups, features), 1 + (arena.engines_before() << 32));
        vfs::Parts {
            extents: Arc::new(Extents::new(VOLUME, arena.owner().session, first, placement, None)),
            session: Arc::new(client),
            arena,
            clock: Arc::clone(&self.clock),
            reservations: Arc::default(),
            memory: Arc::default(),
        }
    }

    fn notify(&self, link: &Link) -> Notify {
        let (kernel, link) = (Arc::clone(&self.kernel), link.clone());
        Arc::new(move |notices| {
            let sent = tokio::spawn(Arc::clone(&kernel).notify(link.clone(), notices));
            Box::pin(async move { sent.await.expect("the kernel does not panic") })
        })
    }

    fn open_files(&self) -> anyhow::Result<Option<OpenFiles>> {
        Ok(match self.mode {
            Consistency::Uncached => None,
            _ => Some(OpenFiles::open(File::from(self.open_files.try_clone()?), self.clock.elapsed())?),
        })
    }

    /// Builds the mount of a session, and starts its tasks.
    fn serve(
        &self,
        Opened { vfs, info, arena }: Opened,
        link: &Link,
        is_resumed: bool,
    ) -> anyhow::Result<Arc<SharedMount>> {
        let vfs = Arc::new(vfs);
        *self.kept.lock() = Some((info, arena));
        self.world.sessions.lock().push((info.session, self.number, Instant::now()));
        let kernel = Arc::clone(&self.kernel);
        let prune_kernel: PruneKernel = Arc::new(move |orphans| {
            orphans.into_iter().for_each(|(id, _)| kernel.prune(id));
            Box::pin(std::future::ready(()))
        });
        let kernel = Arc::clone(&self.kernel);
        let before: AskKernel = Arc::new(move |mut ids| {
            ids.retain(|id| kernel.inode(*id).is_some());
            Box::pin(std::future::ready(ids))
        });
        let shared = SharedMount::new(shared_mount::Parts {
            vfs: Arc::clone(&vfs),
            clock: Arc::clone(&self.clock),
            before: is_resumed.then_some(before),
            prune_kernel,
            notify: self.notify(link),
            expires_names: self.kernel.expires_names,
            open_files: self.open_files()?,
        });
        let threads = Arc::new(Proc {
            kernel: Arc::downgrade(&self.kernel),
            table: Arc::clone(&self.kernel.threads),
            shows_stacks: self.kernel.shows_stacks,
        });
        let shared = Arc::new(if self.kernel.shows_threads { shared.with_threads(threads) } else { shared });

        let mut tasks = JoinSet::new();
        let mut spawn = |work: Pin<Box<dyn Future<Output = ()> + Send>>| {
            let node = Arc::clone(&self.node);
            tasks.spawn(async move { node.run(work).await });
        };
        let (flushed, tidied) = (Arc::clone(&vfs), Arc::clone(&shared));
        spawn(Box::pin(Arc::clone(&shared).run_leases()));
        spawn(Box::pin(async move { flushed.run_flusher(std::future::pending()).await }));
        spawn(Box::pin(async move {
            loop {
                sleep(Duration::from_secs(1)).await;
                tidied.tidy().await;
            }
        }));
        if let Some(engine) = self.engine.lock().as_mut() {
            (engine.vfs, engine.tasks) = (Some(vfs), tasks);
        }
        Ok(shared)
    }
}
