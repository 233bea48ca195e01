//! A mount with the intent log, through power cuts and engine failovers.
//!
//! The real `Vfs`, arena and state machine run a seeded mix of writes, syncs, truncates, hole punches, attribute changes and
//! renames, with flushes and syncs in the background. Each life of the mount ends after a random number of steps of the metadata service,
//! often in the middle of its own recovery. The next life compares the files with what was acknowledged.
//! After a few lives the feature level is raised, and the mount has several batches in flight.

mod model;
mod service;
mod workload;

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use anyhow::Context;
use arena::{Arena, Owner};
use clock::Clock;
use extents::memory::MemoryStore;
use extents::{Extents, FixedPlacement, Group, MetadataFeatures};
use meta_client::{MetaService, Session, WriteBackClient, WriteBackOptions};
use namespace::{Command, PlacementChange, SessionInfo};
use random::Random;
use types::{FEATURE_LEVEL, GroupId};
use vfs::{Parts, Vfs};

use self::service::{NODE, Service, VOLUME};
use self::workload::Workload;
use crate::report::{Report, Violation};

/// Lives of the mount in one world.
const LIVES: u64 = 40;

/// So many of them come before the feature level is raised.
const LIVES_AT_LEVEL_1: u64 = 8;

/// Runs worlds from `seed` on until `points` lives have ended, or a promise was broken.
pub fn run(seed: u64, points: u64) -> Report {
    let mut report = Report::new();
    for seed in (0..).map(|number| seed.wrapping_add(number)) {
        let mut world = World::new(seed);
        for life in 0..LIVES {
            if life == LIVES_AT_LEVEL_1 {
                world
                    .service
                    .apply_now(Command::Placement(PlacementChange::RaiseLevel { level: FEATURE_LEVEL }));
            }
            let ended = world.live();
            world.service.take_events().into_iter().for_each(|(event, count)| report.saw(event, count));
            let operation = world.workload.operation;
            report.crashed(operation, 1, 1);
            if let Err(error) = ended {
                let (operation, text) = (operation.to_owned(), format!("{error:#}"));
                report.violated(Violation { seed, operation, prefix: life, text });
                return report;
            }
        }
        if report.points() >= points {
            break;
        }
    }
    report
}

/// What outlives an engine.
struct World {
    random: Random,
    service: Service,
    store: Arc<MemoryStore>,
    workload: Workload,
    incarnation: u64,
    /// The arena, as the holder keeps it.
    kept: Option<OwnedFd>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        let (service, workload) = (Service::new(random.draw()), Workload::new(random.draw()));
        World {
            random,
            service,
            store: Arc::new(MemoryStore::new(1 << 30)),
            workload,
            incarnation: 0,
            kept: None,
        }
    }

    /// Runs one engine until it is cut off.
    fn live(&mut self) -> anyhow::Result<()> {
        if self.random.below(3) > 0 {
            self.kept = None;
        }
        let most = [30, 100, 250][self.random.below(3) as usize];
        let cut = self.service.cut_after(1 + self.random.below(most));
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = cut => Ok(()),
                failed = self.serve() => failed,
            }
        })?;
        drop(runtime);
        self.service.check()
    }

    /// Returns only with a violation.
    async fn serve(&mut self) -> anyhow::Result<()> {
        self.workload.operation = "recovery";
        let vfs = match &self.kept {
            Some(arena) => self.resume(arena.try_clone()?).await.context("resume")?,
            None => self.mount().await.context("mount")?,
        };
        self.workload.run(Arc::new(vfs), &self.service.clock).await
    }

    /// Mounts the volume after a power cut.
    async fn mount(&mut self) -> anyhow::Result<Vfs> {
        self.workload.lose_memory();
        self.incarnation += 1;
        self.service.apply_now(Command::RegisterNode { node: NODE, incarnation: self.incarnation });
        if self.random.below(2) == 0 {
            self.service.apply_now(Command::Reclaim { volume: VOLUME, steps: 1_000 });
        }
        let session = Arc::new(Session::open(self.meta(), VOLUME, NODE, self.incarnation).await?);
        let SessionInfo { volume, session: id, epoch, .. } = session.info();
        let sizes = arena::Options { capacity: Arena::LEAST, ..arena::Options::default() };
        let arena = Arena::create(Owner { volume, session: id, epoch }, sizes)?;
        self.kept = Some(arena.as_fd().try_clone_to_owned()?);
        let journal = Arc::clone(arena.journal());
        let session =
            WriteBackClient::new(session, self.clock(), WriteBackOptions::default(), journal).await?;
        Vfs::start(self.parts(session, arena).await).await.map_err(anyhow::Error::msg)
    }

    /// Takes over from an engine that died.
    async fn resume(&self, arena: OwnedFd) -> anyhow::Result<Vfs> {
        let (arena, recovery) = Arena::recover(arena)?;
        anyhow::ensure!(recovery.damaged.is_empty(), "damaged records: {:?}", recovery.damaged);
        if recovery.journal.busy.len() > 1 {
            self.service.saw("takeovers of several batches");
        }
        let Owner { volume, session, epoch } = arena.owner();
        let info = SessionInfo { volume, session, epoch, node: NODE };
        let (options, journal) =
            (WriteBackOptions::default(), (Arc::clone(arena.journal()), recovery.journal));
        let session = WriteBackClient::resume(self.meta(), info, self.clock(), options, journal).await?;
        Vfs::resume(self.parts(session, arena).await).await.map_err(anyhow::Error::msg)
    }

    async fn parts(&self, session: WriteBackClient, arena: Arena) -> Parts {
        let arena = Arc::new(arena);
        session.allow_pipelining(&arena).await;
        let groups = vec![Group::numbered(GroupId(1), vec![Arc::clone(&self.store) as Arc<_>])];
        let placement = FixedPlacement::with_features(
            groups,
            MetadataFeatures { level: 1, intents: true, extended_intents: false },
        );
        let first = 1 + (arena.engines_before() << 32);
        Parts {
            extents: Arc::new(Extents::new(VOLUME, session.info().session, first, placement, None)),
            session: Arc::new(session),
            arena,
            clock: self.clock(),
            reservations: Arc::default(),
            memory: Arc::default(),
        }
    }

    fn meta(&self) -> Arc<dyn MetaService> {
        Arc::new(self.service.clone())
    }

    fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(self.service.clock.clone())
    }
}
