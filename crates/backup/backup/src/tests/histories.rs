//! Random histories of calls, backups, faults and second writers; and a fault at each request of a backup and its expiry.

use std::collections::BTreeMap;
use std::time::Duration;

use backup_format::PackKind;
use memory_store::{Fault, Kind};
use namespace::backup_plans::Action;
use namespace::{NewKind, Reply, SnapshotChange};
use random::Random;
use site_fixture::Mount;
use test_support::settings::histories;
use types::Ino;

use super::world::World;
use super::writer::{Stepped, Writer};
use crate::{Error, ErrorKind, Taken, Warning};

const EVENTS_PER_HISTORY: usize = 30;

const EVENTS: [&str; 14] = [
    "incremental",
    "synthetic full",
    "fault in the bucket",
    "fault in the metadata",
    "kill",
    "resumed",
    "fenced worker",
    "foreign writer",
    "lost pack",
    "archived pack",
    "delete markers",
    "outage",
    "reset",
    "rollback",
];

struct History {
    world: World,
    random: Random,
    /// They stay open across backups, with their nameless files.
    mounts: Vec<Mount>,
    events: Vec<&'static str>,
}

impl History {
    async fn start(seed: u64) -> History {
        let kind = if seed % 4 < 2 { Kind::Plain } else { Kind::Versioned };
        let (world, mut random) =
            (World::new(seed, 1 + seed % 2, seed % 3 == 2, kind).await, Random::new(seed));
        world.work(&mut random, 30).await;
        History { world, random, mounts: Vec::new(), events: Vec::new() }
    }

    /// Each event has its own seed. Object names are random, so the number of requests in a race differs between runs.
    async fn event(&mut self, seed: u64) {
        self.random = Random::new(seed);
        self.work().await;
        let Writer { tuning, job, kept, .. } = &mut self.world.writer;
        tuning.page_records = self.random.pick(&[3, 20, 1_024]);
        tuning.batch_bytes = self.random.pick(&[2 << 10, 1 << 20]);
        tuning.rebuild_min_bytes = self.random.pick(&[0, 1 << 30]);
        tuning.checkpoint_interval = Duration::from_secs(self.random.pick(&[0, 300, 300]));
        (job.is_manual, *kept) = (self.random.percent(5), self.random.pick(&[1, 3]));
        match self.random.below(26) {
            0..4 => self.back_up().await,
            4..11 => self.fault().await,
            11..13 => self.two_workers().await,
            13..15 => self.two_clusters().await,
            15 => self.lose_pack(false).await,
            20..22 => self.lose_pack(true).await,
            22..24 => self.delete_objects().await,
            24.. => self.outage().await,
            16 => {
                self.world.writer.change(Action::Reset);
                self.events.push("reset");
            }
            _ => self.snapshot_or_roll_back(),
        }
        self.world.check().await;
    }

    async fn work(&mut self) {
        if self.mounts.is_empty() {
            let open = |volume| Mount::open(&self.world.writer.cluster, volume).unwrap();
            self.mounts = self.world.volumes.iter().copied().map(open).collect();
        }
        for mount in &mut self.mounts {
            let calls = self.random.below(12);
            mount.work(&mut self.random, calls).await;
        }
    }

    /// Accepts a backup, or an error of an expected kind.
    fn note(&mut self, result: Result<Taken, Error>, expected: &[ErrorKind]) {
        let taken = match result {
            Ok(taken) => taken,
            Err(error) => {
                assert!(expected.contains(&error.kind), "{error:?}");
                return self.events.extend((error.kind == ErrorKind::Fenced).then_some("fenced worker"));
            }
        };
        self.world.acknowledge(&taken);
        let (is_first, is_full) = (taken.manifest.number == 1, taken.manifest.full == taken.manifest.number);
        self.events.extend((!is_first).then_some(if is_full { "synthetic full" } else { "incremental" }));
        self.events.extend(taken.is_resumed.then_some("resumed"));
        let is_foreign = taken.warnings.iter().any(|warning| matches!(warning, Warning::ForeignWriter(_)));
        self.events.extend(is_foreign.then_some("foreign writer"));
    }

    async fn back_up(&mut self) {
        let taken = self.world.back_up().await;
        self.note(Ok(taken), &[]);
    }

    async fn fault(&mut self) {
        self.world.next_hour().await;
        let (writer, step) = (self.world.writer.clone(), self.random.below(60));
        let (fault, is_final) = (self.random.pick(&[Fault::Before, Fault::After]), self.random.percent(50));
        let mut round = Stepped::new(writer.round());
        writer.store.take_counts();
        match self.random.below(5) {
            0 if !round.advance(step).await => return self.events.push("kill"),
            0 => {}
            1 => self.world.faults.arm(step, is_final),
            2 => writer.store.fail_randomly(self.random.draw(), 5),
            _ if is_final => writer.store.fail_from(step, fault),
            _ => writer.store.fail_at(step, fault),
        }
        let result = round.finish().await;
        writer.store.heal();
        let failed = [self.world.faults.disarm().is_some(), writer.store.counts().faults > 0];
        let events = ["fault in the metadata", "fault in the bucket"].into_iter().zip(failed);
        self.events.extend(events.filter_map(|(event, has_failed)| has_failed.then_some(event)));
        self.note(result, if failed.contains(&true) { &[ErrorKind::Unavailable] } else { &[] });
    }

    /// Runs a round of the plan's worker and one of `other` in random turns.
    async fn race(&mut self, other: &Writer, expected: &[ErrorKind]) {
        let own = self.world.writer.clone();
        let (mut first, mut second) = (Stepped::new(own.round()), Stepped::new(other.round()));
        let longest = self.random.pick(&[3, 30]);
        while !first.advance(self.random.below(longest)).await
            && !second.advance(self.random.below(longest)).await
        {}
        for result in [first.finish().await, second.finish().await] {
            self.note(result, expected);
        }
    }

    async fn two_workers(&mut self) {
        self.world.next_hour().await;
        let series = self.world.writer.plan().series;
        // The backup of the slower worker may have expired when it returns.
        self.race(&self.world.writer.successor().await, &[ErrorKind::Fenced, ErrorKind::Damaged]).await;
        self.back_up().await;
        assert!(
            series.is_empty() || self.world.writer.plan().series == series,
            "a worker was taken for a stranger"
        );
    }

    /// Copies the cluster, maybe in the middle of a backup. Both write, and then one of them is switched off.
    async fn two_clusters(&mut self) {
        self.mounts.clear();
        let does_twin_stay = self.random.percent(50);
        if self.random.percent(50) {
            self.fault().await;
        }
        let mut twin = self.world.writer.twin().await;
        let name = format!("twin-{}", self.world.hour);
        Mount::open(&twin.cluster, self.world.volumes[0]).unwrap().create(Ino::ROOT, &name, NewKind::Fifo);
        for _ in 0..2 {
            self.world.next_hour().await;
            self.world.next_hour_of(&twin.cluster).await;
            self.race(&twin, &[ErrorKind::Damaged]).await;
        }
        if does_twin_stay {
            std::mem::swap(&mut twin, &mut self.world.writer);
        }
        self.back_up().await;
    }

    async fn lose_pack(&mut self, is_archived: bool) {
        let manifest = self.world.back_up().await.manifest;
        let (repository, series) = (&self.world.repository, manifest.series);
        let packs = repository.reader(series).pack_list(&manifest.packs).await.unwrap();
        let data: Vec<_> =
            packs.iter().map(|(pack, _)| pack).filter(|pack| pack.kind == PackKind::Data).collect();
        if data.is_empty() {
            return;
        }
        let damaged = self.world.listed().await.into_iter().filter(|name| name.id.series == series);
        self.world.writer.damaged.extend(damaged);
        let (store, object) = (&self.world.writer.store, self.random.pick(&data).object(series));
        if is_archived {
            store.set_archived(&object, true);
        } else {
            store.lose(&object);
        }
        self.world.writer.verify(None).await;
        self.world.check_sound(series).await;
        self.work().await;
        assert_eq!(self.world.back_up().await.warnings, [Warning::Repaired]);
        self.events.push(if is_archived { "archived pack" } else { "lost pack" });
    }

    /// Somebody deletes or overwrites objects in a versioned bucket, and a lifecycle rule acts after the next verification.
    async fn delete_objects(&mut self) {
        let series = self.world.back_up().await.manifest.series;
        let (store, share) = (self.world.writer.store.client(), self.random.pick(&[20, 100]));
        if store.shared().behavior("").await.unwrap().is_versioned != Some(true) {
            return;
        }
        let before = self.world.listed().await;
        for object in store.names().into_iter().filter(|object| object.contains(&format!("/{series}/"))) {
            if !object.starts_with("marks/") && self.random.percent(share / 5) {
                store.shared().put(&object, b"overwritten".to_vec()).await.unwrap();
            }
            if self.random.percent(share) {
                store.shared().delete(&object).await.unwrap();
            }
        }
        let mut hidden = 0;
        if self.random.percent(50) {
            self.work().await;
            self.world.next_hour().await;
            let taken = self.world.writer.take().await.unwrap();
            assert_eq!((taken.manifest.series, &taken.warnings[..]), (series, &[][..]));
            hidden += taken.hidden_packs;
            self.note(Ok(taken), &[]);
        }
        hidden += self.world.writer.verify(None).await.hidden_objects;
        store.expire_noncurrent();
        let after = self.world.listed().await;
        assert!(before.iter().all(|name| after.contains(name)), "{before:?} {after:?}");
        self.world.writer.verify(None).await;
        assert!(self.world.check_sound(series).await > 0);
        self.events.extend((hidden > 0).then_some("delete markers"));
    }

    async fn outage(&mut self) {
        self.world.next_hour().await;
        let span = Duration::from_secs(60 + self.random.below(540));
        let writer = self.world.writer.with_outage(self.random.below(30), span);
        writer.store.take_counts();
        let result = writer.round().await;
        writer.store.before_request(|_| {});
        writer.store.heal();
        self.events.extend((writer.store.counts().faults > 0).then_some("outage"));
        self.note(result, &[]);
    }

    fn snapshot_or_roll_back(&mut self) {
        self.mounts.clear();
        let (volume, name) =
            (self.random.pick(&self.world.volumes), format!("s{}", self.random.draw()).into_bytes());
        let mut metadata = self.world.writer.cluster.metadata();
        let existing: Vec<_> = metadata.snapshots(volume).into_iter().map(|(_, id)| id).collect();
        metadata.settle();
        if existing.is_empty() || self.random.percent(40) {
            metadata.change(SnapshotChange::Create { name, volumes: vec![(volume, true)] });
        } else if metadata
            .change(SnapshotChange::Rollback { to: self.random.pick(&existing), saved_as: name })
            == Reply::Done
        {
            self.events.push("rollback");
        }
        metadata.settle();
    }

    async fn finish(mut self) -> Vec<&'static str> {
        self.back_up().await;
        self.world.check().await;
        self.world.check_leaks().await;
        self.world.writer.change(Action::Delete);
        self.world.writer.cluster.metadata().settle();
        self.world.writer.cluster.metadata().fsck();
        assert!(self.world.held_snapshots().iter().all(|count| *count == 0));
        self.events
    }
}

#[tokio::test]
async fn every_kept_backup_equals_its_snapshot_and_nothing_leaks() {
    let mut counts = BTreeMap::<&str, u32>::new();
    for seed in histories(0..4) {
        let (mut history, mut event_seeds) = (History::start(seed).await, Random::new(!seed));
        for _ in 0..EVENTS_PER_HISTORY {
            history.event(event_seeds.draw()).await;
        }
        history.finish().await.into_iter().for_each(|event| *counts.entry(event).or_default() += 1);
    }
    println!("{counts:?}");
    assert!(EVENTS.iter().all(|event| counts.contains_key(event)), "some event never happened");
}

/// The kinds of backups.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Scene {
    First,
    Incremental,
    /// Its expiry deletes the packs that it has emptied.
    SyntheticFull,
    /// Its manifest meets a foreign one, and is withdrawn.
    Conflict,
}

/// A world just before such a backup.
async fn before(scene: Scene, seed: u64) -> World {
    let (mut world, mut random) =
        (World::new(seed, 1, seed % 2 == 1, Kind::Versioned).await, Random::new(seed));
    world.writer.kept = 1;
    world.create_file("file", 2, 9_000).await;
    world.work(&mut random, 8).await;
    if scene != Scene::First {
        world.back_up().await;
        world.work(&mut random, 8).await;
    }
    if scene == Scene::SyntheticFull {
        world.hour += 30 * 24;
    }
    world.next_hour().await;
    if scene == Scene::Conflict {
        let (twin, writer) = (world.writer.twin().await, world.writer.clone());
        // Both list the series before either uploads its manifest, and both are killed after that.
        let (mut own, mut foreign) = (Stepped::new(writer.take()), Stepped::new(twin.take()));
        while !writer.is_publishing() {
            assert!(!own.advance(1).await);
        }
        while !twin.is_publishing() {
            assert!(!foreign.advance(1).await);
        }
        while world.listed().await.len() < 3 {
            assert!(!own.advance(1).await && !foreign.advance(1).await);
        }
    }
    world.writer.tuning.checkpoint_interval =
        Duration::from_secs(if scene == Scene::Incremental { 0 } else { 300 });
    world.check().await;
    world
}

#[tokio::test]
async fn a_backup_and_its_expiry_survive_a_fault_at_each_request() {
    for seed in histories(0..1) {
        for scene in [Scene::First, Scene::Incremental, Scene::SyntheticFull, Scene::Conflict] {
            let start = before(scene, seed).await;
            for is_in_bucket in [true, false] {
                let mut step = 0;
                while survives(start.fork().await, is_in_bucket, step, step + seed).await {
                    step += 1;
                }
                println!("{scene:?}: {step} faults, in the bucket: {is_in_bucket}");
                assert!(step > 10);
            }
        }
    }
}

/// Fails one step of a round in the way that `variant` selects. Returns `false` if the round has fewer steps.
async fn survives(mut world: World, is_in_bucket: bool, step: u64, variant: u64) -> bool {
    let (writer, is_final) = (world.writer.clone(), !variant.is_multiple_of(3));
    let fault = if variant.is_multiple_of(2) { Fault::After } else { Fault::Before };
    let is_conflict = writer.is_publishing();
    writer.store.take_counts();
    match (is_in_bucket, is_final) {
        (true, true) => writer.store.fail_from(step, fault),
        (true, false) => writer.store.fail_at(step, fault),
        (false, _) => world.faults.arm(step, is_final),
    }
    let result = writer.round().await;
    writer.store.heal();
    let has_failed = world.faults.disarm().is_some() || writer.store.counts().faults > 0;
    assert!(
        result.as_ref().err().is_none_or(|error| has_failed && error.kind == ErrorKind::Unavailable),
        "{result:?}"
    );
    world.check().await;
    let series = writer.plan().series;
    let taken = world.back_up().await;
    assert!(
        is_conflict || series.is_empty() || writer.plan().series == series,
        "step {step}: {:?}",
        taken.warnings
    );
    world.check().await;
    world.check_leaks().await;
    has_failed
}
