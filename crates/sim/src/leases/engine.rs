//! A mount: the real engine under a simulated kernel, and the failover to another engine.

use std::fmt;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{bail, ensure};
use arena::{Arena, Owner};
use clock::Clock;
use extents::{Extents, FixedPlacement, Group, MetadataFeatures};
use meta_client::{ResumeError, SessionError, SharedSession, WriteBackClient, WriteBackOptions};
use rustix::fs::{MemfdFlags, memfd_create};
use shared_mount::{AskKernel, Notify, OpenFiles, PruneKernel, SharedMount};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use types::{Consistency, GroupId, Nanos, SessionId};
use vfs::{Filesystem, Vfs};

use super::kernel::Kernel;
use super::network::{Link, Node};
use super::service::{START, VOLUME};
use super::{World, lock};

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
    pub(super) node: Arc<Node>,
    pub(super) kernel: Arc<Kernel>,
    pub(super) session: SessionId,
    /// `Uncached` stands for a client that knows nothing of leases.
    pub(super) mode: Consistency,
    world: Arc<World>,
    clock: Arc<dyn Clock>,
    arena: OwnedFd,
    open_files: OwnedFd,
    engine: Mutex<Option<Engine>>,
}

struct Engine {
    vfs: Arc<Vfs>,
    link: Link,
    tasks: JoinSet<()>,
}

impl fmt::Display for Mount {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "session {} ({:?})", self.session, self.mode)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.kernel.connect(None);
    }
}

impl Mount {
    pub(super) async fn start(world: &Arc<World>, number: u64, mode: Consistency) -> anyhow::Result<Mount> {
        let node = Node::new(world, number);
        let skew = (node.dice.below(120_000) as i64 - 60_000) * 1_000_000;
        let clock: Arc<dyn Clock> = Arc::new(NodeClock { began: world.began, start: Nanos(START.0 + skew) });
        let link = Link::new(Arc::clone(&node), Arc::clone(&world.service));
        let session = SharedSession::open(Arc::new(link.clone()), VOLUME, number + 1, 1).await?;
        let info = session.session().info();
        let owner = Owner { volume: VOLUME, session: info.session, epoch: info.epoch };
        let arena =
            Arena::create(owner, arena::Options { capacity: Arena::LEAST, ..arena::Options::default() })?;
        let (options, journal) = (WriteBackOptions::default(), Arc::clone(arena.journal()));
        let client = WriteBackClient::new_shared(session, mode, Arc::clone(&clock), options, journal).await?;
        let mount = Mount {
            kernel: Kernel::new(Arc::clone(world), Arc::clone(&node)),
            node,
            session: info.session,
            mode,
            world: Arc::clone(world),
            clock,
            arena: arena.as_fd().try_clone_to_owned()?,
            open_files: memfd_create("open-files", MemfdFlags::CLOEXEC)?,
            engine: Mutex::default(),
        };
        let vfs = Vfs::start(mount.parts(client, arena)).await.map_err(anyhow::Error::msg)?;
        mount.serve(vfs, link, false)?;
        Ok(mount)
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.world.service.is_closed(self.session)
    }

    /// Whether the engine has acknowledged changes that the service lacks.
    pub(super) fn has_buffered_changes(&self) -> bool {
        let has = |vfs: &Vfs| vfs.has_unlogged_writes() || vfs.client().has_pending_changes();
        lock(&self.engine).as_ref().is_some_and(|engine| has(&engine.vfs))
    }

    /// Whether the engine has synced writes that only the intent log makes durable.
    pub(super) fn has_intents(&self) -> bool {
        let has = |vfs: &Vfs| vfs.figures().intent_bytes > 0 && !vfs.client().has_pending_changes();
        lock(&self.engine).as_ref().is_some_and(|engine| has(&engine.vfs))
    }

    /// Kills the engine, and starts the next one after `gap`.
    pub(super) async fn fail_over(&self, gap: Duration) -> anyhow::Result<()> {
        self.node.trace(format_args!("the engine of {self} dies"));
        self.kernel.connect(None);
        if let Some(engine) = lock(&self.engine).take() {
            engine.link.kill();
        }
        sleep(gap + Duration::from_millis(1)).await;
        match self.resume().await {
            Err(_) if self.is_fenced() => self.kernel.abort(),
            resumed => resumed?,
        }
        Ok(())
    }

    async fn resume(&self) -> anyhow::Result<()> {
        let (arena, recovery) = Arena::recover(self.arena.try_clone()?)?;
        ensure!(recovery.damaged.is_empty(), "damaged records: {:?}", recovery.damaged);
        let link = Link::new(Arc::clone(&self.node), Arc::clone(&self.world.service));
        let session = SharedSession::resume(Arc::new(link.clone()), VOLUME, self.session).await?;
        let (clock, left) = (Arc::clone(&self.clock), (Arc::clone(arena.journal()), recovery.journal));
        let client: Result<_, ResumeError> =
            WriteBackClient::resume_shared(session, self.mode, clock, WriteBackOptions::default(), left)
                .await;
        let vfs = Vfs::resume(self.parts(client?, arena)).await.map_err(anyhow::Error::msg)?;
        let shared = self.serve(vfs, link, true)?;
        // The kernel's requests are resent meanwhile.
        sleep(Duration::from_millis(1)).await;
        shared.resends_ended(&self.kernel.running());
        Ok(())
    }

    /// Makes everything durable. Only a fenced mount may fail to, and not because it has diverged.
    pub(super) async fn finish(&self) -> anyhow::Result<()> {
        let vfs = {
            let mut engine = lock(&self.engine);
            let Some(engine) = engine.as_mut() else { return Ok(()) };
            while let Some(ended) = engine.tasks.try_join_next() {
                ended?;
            }
            Arc::clone(&engine.vfs)
        };
        let flushed = vfs.flush_accepted().await;
        match vfs.client().sync().await {
            Err(error @ SessionError::Diverged(_)) => bail!(error),
            _ if self.is_fenced() => Ok(()),
            synced => Ok(synced.map(|()| flushed)??),
        }
    }

    fn parts(&self, client: WriteBackClient, arena: Arena) -> vfs::Parts {
        let groups = vec![Group::numbered(GroupId(1), vec![Arc::clone(&self.world.store) as Arc<_>])];
        let features = match self.mode {
            Consistency::Uncached => MetadataFeatures { level: 0, intents: false, extended_intents: false },
            _ => MetadataFeatures { level: 2, intents: true, extended_intents: true },
        };
        let (placement, first) =
            (FixedPlacement::with_features(groups, features), 1 + (arena.engines_before() << 32));
        vfs::Parts {
            extents: Arc::new(Extents::new(VOLUME, self.session, first, placement, None)),
            session: Arc::new(client),
            arena: Arc::new(arena),
            clock: Arc::clone(&self.clock),
            reservations: Arc::default(),
            memory: Arc::default(),
        }
    }

    /// Starts the tasks of an engine, and connects it to the kernel.
    fn serve(&self, vfs: Vfs, link: Link, is_resumed: bool) -> anyhow::Result<Arc<SharedMount>> {
        let (vfs, kernel, sender) = (Arc::new(vfs), Arc::clone(&self.kernel), link.clone());
        let notify: Notify = Arc::new(move |notices| {
            let sent = tokio::spawn(Arc::clone(&kernel).notify(sender.clone(), notices));
            Box::pin(async move { sent.await.expect("the kernel does not panic") })
        });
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
        let open_files = match self.mode {
            Consistency::Uncached => None,
            _ => Some(OpenFiles::open(File::from(self.open_files.try_clone()?), self.clock.elapsed())?),
        };
        let shared = Arc::new(SharedMount::new(shared_mount::Parts {
            vfs: Arc::clone(&vfs),
            clock: Arc::clone(&self.clock),
            before: is_resumed.then_some(before),
            prune_kernel,
            notify,
            expires_names: self.kernel.expires_names,
            open_files,
        }));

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
        *lock(&self.engine) = Some(Engine { vfs, link, tasks });
        self.kernel.connect(Some(Arc::clone(&shared)));
        Ok(shared)
    }
}
