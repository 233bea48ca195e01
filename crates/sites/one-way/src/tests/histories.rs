//! Random histories of calls, rounds, faults and failovers; and a death at each step of a round.

use std::collections::{BTreeMap, BTreeSet};

use namespace::replication::Action;
use namespace::{Reply, SnapshotChange};
use site_fixture::Mount;
use types::{Compression, Encryption, VolumeOptions};

use super::seeds;
use super::world::{EAST, WEST, World};
use crate::Role;

const EVENTS_PER_HISTORY: usize = 50;

const EVENTS: [&str; 9] = [
    "round",
    "fault",
    "planned failover",
    "forced failover",
    "forced failover during a transfer",
    "snapshot",
    "snapshot deleted",
    "rollback",
    "full resync",
];

struct History {
    world: World,
    primary: usize,
    /// They stay open across rounds, with their nameless files.
    mounts: Vec<Mount>,
}

impl History {
    async fn start(seed: u64) -> History {
        let encryption = if seed % 5 == 4 { Encryption::Aes256Gcm } else { Encryption::None };
        let options = [Compression::None, Compression::Lz4].map(|compression| VolumeOptions {
            encryption,
            compression,
            ..VolumeOptions::default()
        });
        let mut world = World::new(seed, 1 + seed % 2, options);
        world.work(EAST, 30).await;
        if seed.is_multiple_of(3) {
            let (mut metadata, volume) = (world.clusters[EAST].metadata(), &mut world.volumes[EAST][0]);
            metadata.change(SnapshotChange::Create { name: "source".into(), volumes: vec![(*volume, true)] });
            let source = metadata.snapshots(*volume)[0].1;
            *volume = metadata.clone_of(source, "clone");
        }
        world.create().await;
        History { world, primary: EAST, mounts: Vec::new() }
    }

    async fn event(&mut self) -> Option<&'static str> {
        self.work().await;
        match self.world.random.below(20) {
            0..5 => {
                self.world.round(self.primary).await;
                Some("round")
            }
            5..10 => self.faulty_step(self.primary).await.then_some("fault"),
            10 => Some(self.planned_failover().await),
            11..13 => self.forced_failover().await,
            13 => self.full_resync().await,
            _ => self.change_snapshots(),
        }
    }

    async fn work(&mut self) {
        let World { clusters, volumes, random, .. } = &mut self.world;
        if self.mounts.is_empty() {
            let open = |volume| Mount::open(&clusters[self.primary], volume).unwrap();
            self.mounts = volumes[self.primary].iter().copied().map(open).collect();
        }
        for mount in &mut self.mounts {
            let calls = random.below(12);
            mount.work(random, calls).await;
        }
    }

    async fn faulty_step(&mut self, site: usize) -> bool {
        let page_size = self.world.random.pick(&[1, 3, 20, 1_024]);
        self.world.restart(page_size);
        let (step, is_crash) =
            (self.world.random.below(30 + 150 / u64::from(page_size)), self.world.random.percent(50));
        self.world.step_with_fault(site, step, is_crash).await.is_some()
    }

    async fn planned_failover(&mut self) -> &'static str {
        self.mounts.clear();
        let (old, new, heads) = (self.primary, 1 - self.primary, self.world.heads(self.primary).await);
        self.world.change(old, Action::Demote).await.unwrap();
        while self.world.change(new, Action::Promote(None)).await.is_err() {
            self.faulty_step(old).await;
        }
        assert_eq!(self.world.heads(new).await, heads, "a planned failover loses nothing");
        assert!(self.world.change(old, Action::Promote(None)).await.is_err(), "there are two primaries");
        self.primary = new;
        "planned failover"
    }

    async fn forced_failover(&mut self) -> Option<&'static str> {
        self.faulty_step(self.primary).await;
        let (other, before) = (1 - self.primary, self.world.state(1 - self.primary).await);
        if before.base.is_none() || before.is_resyncing || before.role != Role::Secondary {
            return None;
        }
        self.mounts.clear();
        self.world.force(other).await;
        for site in [other, self.primary] {
            self.world.work(site, 10).await;
            self.faulty_step(site).await;
        }
        self.primary = self.world.random.pick(&[EAST, WEST]);
        self.world.resync(1 - self.primary).await;
        Some(if before.incoming.is_some() { "forced failover during a transfer" } else { "forced failover" })
    }

    /// The primary forgets the common point.
    async fn full_resync(&mut self) -> Option<&'static str> {
        let other = self.world.state(WEST).await;
        if self.primary != EAST || other.role != Role::Secondary {
            return None;
        }
        self.world.change(EAST, Action::Delete).await.unwrap();
        self.world.create().await;
        other.base?;
        self.world.resync(WEST).await;
        Some("full resync")
    }

    fn change_snapshots(&mut self) -> Option<&'static str> {
        let World { clusters, volumes, random, .. } = &mut self.world;
        let site = random.pick(&[self.primary, self.primary, 1 - self.primary]);
        let (volume, name) = (random.pick(&volumes[site]), format!("s{}", random.draw()).into_bytes());
        let existing: Vec<_> =
            clusters[site].metadata().snapshots(volume).into_iter().map(|(_, id)| id).collect();
        let (event, change) = match random.below(if existing.is_empty() { 1 } else { 9 }) {
            0..2 => ("snapshot", SnapshotChange::Create { name, volumes: vec![(volume, true)] }),
            2..6 => ("snapshot deleted", SnapshotChange::Delete(random.pick(&existing))),
            6 => ("flattening", SnapshotChange::Flatten(volume)),
            _ => {
                self.mounts.clear();
                let mut metadata = clusters[site].metadata();
                metadata.settle();
                let reply =
                    metadata.change(SnapshotChange::Rollback { to: random.pick(&existing), saved_as: name });
                metadata.settle();
                return (reply == Reply::Done).then_some("rollback");
            }
        };
        (clusters[site].metadata().change(change) == Reply::Done).then_some(event)
    }

    async fn finish(mut self) {
        let world = &mut self.world;
        world.round(self.primary).await;
        assert_eq!(world.replicators[WEST].verify().await.unwrap().differing, [""; 0]);
        for site in [EAST, WEST] {
            world.change(site, Action::Delete).await.unwrap();
            world.clusters[site].metadata().settle();
            let left = world.clusters[site].metadata().snapshots(world.volumes[site][0]);
            assert!(left.iter().all(|(name, _)| !name.starts_with("replication-")), "{left:?}");
        }
        assert_eq!(world.heads(WEST).await, world.heads(EAST).await);
        world.check().await;
    }
}

#[tokio::test]
async fn random_histories_show_only_complete_snapshots_and_converge() {
    let mut counts = BTreeMap::<&str, u32>::new();
    let mut seeds = seeds(6);
    while let Some(seed) = seeds.next_until(EVENTS.iter().all(|event| counts.contains_key(event))) {
        let mut history = History::start(seed).await;
        for _ in 0..EVENTS_PER_HISTORY {
            *counts.entry(history.event().await.unwrap_or("nothing")).or_default() += 1;
        }
        history.finish().await;
    }
    println!("{counts:?}");
    assert!(EVENTS.iter().all(|event| counts.contains_key(event)), "some event never happened");
}

/// The kinds of rounds.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Scene {
    First,
    Incremental,
    Final,
    Resync,
}

/// Two sites just before east starts such a round.
async fn before(scene: Scene, seed: u64) -> World {
    let mut world = World::new(seed, 2, Default::default());
    world.create().await;
    world.work(EAST, 15).await;
    if scene != Scene::First {
        world.round(EAST).await;
        world.work(EAST, 15).await;
    }
    if scene == Scene::Final {
        world.change(EAST, Action::Demote).await.unwrap();
    }
    if scene == Scene::Resync {
        world.force(WEST).await;
        world.work(WEST, 10).await;
        world.resync(WEST).await;
    }
    world.restart(8);
    world
}

#[tokio::test]
async fn a_round_resumes_after_a_death_at_each_step() {
    let (mut places, mut deaths) = (BTreeSet::new(), 0);
    for seed in seeds(1) {
        for scene in [Scene::First, Scene::Incremental, Scene::Final, Scene::Resync] {
            for (step, is_crash) in (0..).flat_map(|step| [(step, false), (step, true)]) {
                let mut world = before(scene, seed).await;
                let Some(place) = world.step_with_fault(EAST, step, is_crash).await else { break };
                places.insert(place);
                deaths += 1;
                if world.state(EAST).await.role != Role::Secondary {
                    world.round(EAST).await;
                }
                let promoted = world.change(WEST, Action::Promote(None)).await;
                assert_eq!(promoted.is_ok(), scene == Scene::Final, "{scene:?}, step {step}");
            }
        }
    }
    println!("{deaths} deaths");
    assert_eq!(places.len(), 5, "{places:?}");
}
