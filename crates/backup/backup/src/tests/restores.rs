//! Restores into a second cluster. The random histories compare the content of many more.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup_format::{Entry, Keys, Manifest, PackId, PackKind};
use memory_store::Kind;
use namespace::{
    Answer, Command, Commit, Content, FallocateMode, LoggedWrite, MapSegment, NewKind, Query, Reply,
    XattrMode,
};
use parking_lot::Mutex;
use random::{Random, content};
use site_fixture::{Cluster, Faults, Mount, ROOT, SIZE, Tree, names};
use test_support::settings::{seed, vary};
use types::{Dseq, Errno, Ino, Nanos, Redundancy, SessionId, VolumeId, VolumeOptions};

use super::world::{World, options, site};
use crate::restore::{self, Job, Outcome, Progress, RestoreError};

const MIB: usize = 1 << 20;
const ID: u64 = 9;

/// A cluster with the volume of a restore.
struct Target {
    cluster: Arc<Cluster>,
    faults: Arc<Faults>,
    volume: VolumeId,
    is_partial: bool,
}

impl Target {
    fn create(options: VolumeOptions) -> Target {
        let faults = Arc::<Faults>::default();
        let cluster = Cluster::start(1, 0, Arc::clone(&faults));
        let volume = cluster.create_volume(&restore::temporary_name(ID), options);
        Target { cluster, faults, volume, is_partial: false }
    }

    async fn prepared(options: VolumeOptions) -> Target {
        let target = Target::create(options);
        target.prepare("new").await.unwrap();
        target
    }

    async fn prepare(&self, name: &str) -> Result<(), RestoreError> {
        restore::prepare(&*self.cluster, ID, self.volume, name).await
    }

    async fn run(
        &self,
        world: &World,
        manifest: &Manifest,
        report: &(dyn Fn(Progress) + Sync),
    ) -> Result<Outcome, RestoreError> {
        let (reader, job) = (
            world.repository.reader(manifest.series),
            Job { id: ID, is_partial: self.is_partial, ..Job::default() },
        );
        restore::run(&site(&self.cluster), &reader, &manifest.volumes[0], &job, report).await
    }

    async fn finish(&self) -> Result<(), RestoreError> {
        restore::finish(&*self.cluster, &*self.cluster, ID, self.volume).await
    }

    async fn restore(&self, world: &World, manifest: &Manifest) -> Outcome {
        let outcome = self.run(world, manifest, &|_| {}).await.unwrap();
        self.finish().await.unwrap();
        self.cluster.metadata().fsck();
        outcome
    }

    async fn assert_equals(&self, world: &World) {
        let (copy, original) = (
            Tree::of_head(&self.cluster, self.volume).await,
            Tree::of_head(&world.writer.cluster, world.volumes[0]).await,
        );
        copy.assert_shows(&original);
        assert_eq!(copy.quotas, original.quotas);
    }

    fn segments(&self, ino: Ino) -> Vec<MapSegment> {
        match self.cluster.metadata().ask(Query::Map {
            volume: self.volume,
            ino,
            start: 0,
            end: 1 << 40,
            max: 1_000,
        }) {
            Answer::Map { segments, .. } => segments,
            _ => Vec::new(),
        }
    }

    /// The offsets of the ranges of a file whose reads fail.
    async fn unreadable(&self, ino: Ino) -> Vec<u64> {
        let info = self.cluster.metadata().volume(self.volume);
        let (extents, mut offsets) = (self.cluster.open(&info, SessionId(0)), Vec::new());
        for segment in self.segments(ino) {
            let (row, at) = segment.data.unwrap();
            offsets.extend(
                extents.read(&row, at..at + segment.len as u32).await.is_err().then_some(segment.start),
            );
        }
        offsets
    }
}

fn write_inline(world: &World, name: &str) -> Ino {
    let mut mount = world.mount();
    let ino = mount.create(Ino::ROOT, name, NewKind::File);
    let (grant, content) = (attr(world, ino).grant, Content::Inline(content(ino.0, 100)));
    let commit = Commit { ino, grant, applied: Dseq(1), content, size: 100, mtime: None, kill_priv: false };
    assert!(!matches!(mount.call(Command::Commit(commit)), Reply::Failed(_)));
    ino
}

fn attr(world: &World, ino: Ino) -> namespace::Attr {
    let all = names(&world.writer.cluster.metadata(), world.volumes[0]);
    all.into_iter().map(|(.., attr)| attr).find(|attr| attr.ino == ino).unwrap()
}

/// Logs a write beyond the end of a file.
fn log(world: &World, ino: Ino, number: u64) {
    let (dseq, data) = (Dseq(attr(world, ino).applied.0 + 1 + number), content(number, 20_000));
    let write = LoggedWrite { dseq, offset: (number + 1) << 20, time: Nanos(1), kill_priv: false, data };
    assert_eq!(world.mount().log(ino, vec![write]), Reply::Done);
}

#[tokio::test]
async fn a_restore_resumes_after_crashes_and_is_unmountable_until_it_ends() {
    let mut world = World::simple().await;
    world.work(&mut Random::new(seed()), 40).await;
    // Pages end inside these ranges, and between attributes whose keys have a long common prefix.
    let ino = world.create_file("large", 4, 600 << 10).await;
    for number in 0..12 {
        let mut mount = world.mount();
        let other = mount.create(Ino::ROOT, &format!("file-{number}"), NewKind::File);
        for part in 0..6 {
            let (name, value) = (format!("user.{}{part}", "x".repeat(240)).into(), content(part, 9_000));
            let set = Command::SetXattr { ino: other, name, value, mode: XattrMode::Set, cred: ROOT };
            assert!(!matches!(mount.call(set), Reply::Failed(_)));
        }
    }
    write_inline(&world, "small");
    log(&world, ino, 3);
    let manifest = world.back_up().await.manifest;
    for is_encrypted in [false, true] {
        let (target, seen) = (Target::create(options(is_encrypted)), Mutex::new(Vec::new()));
        let mut is_imported = false;
        // Each attempt may take one step more than the last, until that is enough for the rest.
        for step in 0.. {
            target.faults.arm(step, true);
            let attempt = async {
                target.prepare("new").await?;
                if !is_imported {
                    target.run(&world, &manifest, &|progress| seen.lock().push(progress.bytes)).await?;
                    is_imported = true;
                }
                target.finish().await
            };
            let (result, fault) = (attempt.await, target.faults.disarm());
            target.cluster.metadata().fsck();
            let Err(error) = result else { break };
            assert!(error.is_transient() && fault.is_some(), "{error}");
            if !is_imported && target.cluster.metadata().volume(target.volume).name == b"new" {
                assert_eq!(Mount::open(&target.cluster, target.volume).err(), Some(Errno::EROFS));
            }
        }
        let seen = seen.into_inner();
        assert!(seen.is_sorted() && seen.iter().collect::<BTreeSet<_>>().len() > 3, "{seen:?}");
        assert_eq!(seen.last(), Some(&manifest.volumes[0].used));
        target.assert_equals(&world).await;
        target.prepare("new").await.unwrap();
        assert!(Mount::open(&target.cluster, target.volume).is_ok());
        assert_eq!(target.cluster.metadata().snapshots(target.volume), []);
    }
}

#[tokio::test]
async fn scattered_ranges_become_whole_extents_which_copies_share() {
    let (mut world, mut random) = (World::simple().await, Random::new(vary(2)));
    write_inline(&world, "small");
    world.create_file("short", 1, 5_000).await;
    let files = [world.create_file("a", 0, 0).await, world.create_file("b", 0, 0).await];
    for (ino, at) in files.into_iter().flat_map(|ino| [(ino, 0), (ino, MIB as u64)]) {
        world.mount().write(ino, at, &content(at, MIB), MIB).await;
    }
    world.back_up().await;
    for _ in 0..40 {
        let (offset, bytes) = (random.below(256) * 8_192, content(random.draw(), 8_192));
        for ino in files {
            world.mount().write(ino, offset, &bytes, 8_192).await;
        }
    }
    let manifest = world.back_up().await.manifest;
    let coded = VolumeOptions { redundancy: Redundancy::coded(2, 1), ..VolumeOptions::default() };
    let target = Target::prepared(coded).await;
    target.cluster.add_coded_groups();
    target.restore(&world, &manifest).await;
    target.assert_equals(&world).await;
    let [one, copy] = files.map(|ino| {
        let extent = |segment: MapSegment| (segment.len, segment.data.unwrap().0.id);
        target.segments(ino).into_iter().map(extent).collect::<Vec<_>>()
    });
    assert!(one.len() == 2 && one.iter().all(|(len, _)| *len == MIB as u64), "{one:?}");
    assert_eq!(one, copy);
    assert!(target.cluster.shards.iter().all(|disk| disk.fragments() >= 2), "the volume is erasure-coded");
}

#[tokio::test]
async fn a_restore_waits_for_a_larger_volume_and_for_free_disks() {
    let mut world = World::simple().await;
    world.create_file("file", 3, 100 << 10).await;
    let (manifest, target) = (world.back_up().await.manifest, Target::prepared(options(false)).await);
    let resize =
        |limit| target.cluster.metadata().send(None, Command::SetLimit { volume: target.volume, limit });
    resize(4_096);
    target.cluster.disk.set_longest(0);
    let waits = Mutex::new(Vec::new());
    let make_room = |progress: Progress| {
        let mut waits = waits.lock();
        waits.extend(progress.waiting);
        match waits.len() {
            2 => _ = resize(SIZE),
            4 => target.cluster.disk.set_longest(u32::MAX),
            _ => {}
        }
    };
    target.run(&world, &manifest, &make_room).await.unwrap();
    let waits = waits.into_inner();
    assert!(
        waits.len() == 4 && waits[1].contains("too small") && waits[3].contains("disks are full"),
        "{waits:?}"
    );
    target.finish().await.unwrap();
    target.assert_equals(&world).await;
}

#[tokio::test]
async fn a_restore_leaves_a_reserve_and_is_refused_if_it_cannot_fit() {
    let mut world = World::simple().await;
    world.create_file("file", 12, MIB).await;
    let (manifest, target) = (world.back_up().await.manifest, Target::prepared(options(false)).await);
    let (site, reader) = (site(&target.cluster), world.repository.reader(manifest.series));
    let check = async |free: u64, restoring: Vec<VolumeId>| {
        target.cluster.disk.set_used_by_others((1_024 - free) << 20);
        let job = Job { id: ID, ..Job::default() };
        job.reserve.set_restoring(restoring);
        restore::check_room(&site, &reader, &manifest.packs, &manifest.volumes[0], &job).await
    };
    assert_eq!(check(60, Vec::new()).await, Ok(()), "no application runs");

    // Applications with 448 MiB get the largest reserve, which is a tenth of the disk: 102.4 MiB.
    let others = Vec::from_iter(
        (0..8).map(|number| target.cluster.create_volume(&format!("app{number}"), options(false))),
    );
    let mut mounts = Vec::from_iter(others.iter().map(|other| Mount::open(&target.cluster, *other).unwrap()));
    for mount in &mut mounts {
        let (ino, mode) = (mount.create(Ino::ROOT, "file", NewKind::File), FallocateMode::Allocate);
        mount.call(Command::Fallocate { ino, mode, offset: 0, len: 56 << 20, kill_priv: false });
    }
    assert!(matches!(check(114, Vec::new()).await, Err(RestoreError::NoRoom { .. })));
    assert_eq!([check(116, Vec::new()).await, check(60, others).await], [Ok(()), Ok(())]);

    target.cluster.disk.set_used_by_others((1_024 - 110) << 20);
    let waits = Mutex::new(Vec::new());
    let make_room = |progress: Progress| {
        if let Some(why) = progress.waiting {
            waits.lock().push((why, target.cluster.disk.fragments()));
            target.cluster.disk.set_used_by_others(0);
        }
    };
    target.run(&world, &manifest, &make_room).await.unwrap();
    let waits = waits.into_inner();
    assert!(matches!(&waits[..], [(why, 0..12), ..] if why.contains("reserved")), "{waits:?}");
}

#[tokio::test]
async fn a_canceled_restore_leaves_nothing_and_spares_the_volume_that_has_its_name() {
    let mut world = World::simple().await;
    world.create_file("file", 2, 600 << 10).await;
    let manifest = world.back_up().await.manifest;
    for step in 0.. {
        let target = Target::create(options(false));
        let other = target.cluster.create_volume("taken", options(false));
        target.faults.arm(step, true);
        let attempt = async {
            let refused = target.prepare("taken").await.unwrap_err();
            assert!(
                refused.is_transient() || refused == RestoreError::NameTaken("taken".into()),
                "{refused}"
            );
            target.prepare("new").await?;
            assert!(target.finish().await.is_err());
            target.run(&world, &manifest, &|_| {}).await
        };
        let is_last = attempt.await.is_ok();
        target.faults.disarm();
        for _ in 0..2 {
            restore::cancel(&*target.cluster, ID).await.unwrap();
        }
        assert_eq!(target.run(&world, &manifest, &|_| {}).await, Err(RestoreError::Canceled));
        assert_eq!(target.finish().await, Err(RestoreError::Canceled));

        let mut metadata = target.cluster.metadata();
        metadata.settle();
        if let Answer::Extents(dead) = metadata.ask(Query::DeadExtents { volume: target.volume, max: 99 }) {
            metadata.send(None, Command::DropExtents { ids: dead.iter().map(|row| row.id).collect() });
        }
        metadata.fsck();
        let Answer::Volumes(left) = metadata.ask(Query::Volumes) else { panic!("no volumes") };
        assert_eq!(left.iter().map(|volume| volume.id).collect::<Vec<_>>(), [other], "step {step}");
        if is_last {
            break;
        }
    }
}

#[tokio::test]
async fn a_partial_restore_names_exactly_the_files_that_lack_data_and_their_reads_fail() {
    let mut world = World::simple().await;
    let (small, large) = (write_inline(&world, "small"), world.create_file("large", 3, 20 << 10).await);
    let logged = world.create_file("logged", 0, 0).await;
    (0..2).for_each(|number| log(&world, logged, number));
    world.writer.tuning.page_records = 1;
    let manifest = world.back_up().await.manifest;
    let mut scan =
        world.repository.reader(manifest.series).index(manifest.volumes[0].root).scan(vec![Keys::all()]);
    let mut entries = Vec::new();
    while let Some(entry) = scan.next().await.unwrap() {
        entries.extend(entry.slice().map(|slice| (slice.chunk.pack, entry)));
    }
    let original = Tree::of_head(&world.writer.cluster, world.volumes[0]).await;
    let files = [(small, "small"), (large, "large"), (logged, "logged")];
    let mut lost_logs = 0;
    for pack in entries.iter().map(|(pack, _)| *pack).collect::<BTreeSet<_>>() {
        let damaged = world.fork().await;
        damaged.writer.store.lose(&pack.object(manifest.series));
        let lost: Vec<&Entry> =
            entries.iter().filter(|(of, _)| *of == pack).map(|(_, entry)| entry).collect();
        let is_lost = |ino| lost.iter().any(|entry| entry.file_data().unwrap().0 == ino);
        let mut expected: Vec<String> =
            files.iter().filter(|(ino, _)| is_lost(*ino)).map(|(_, name)| format!("/{name}")).collect();
        expected.sort();

        let mut target = Target::prepared(options(false)).await;
        let refused = target.run(&damaged, &manifest, &|_| {}).await;
        assert!(
            matches!(&refused, Err(RestoreError::Incomplete(path)) if expected.contains(path)),
            "{refused:?}"
        );
        target.is_partial = true;
        let outcome = Outcome { damaged_files: expected.len() as u64, damaged: expected };
        assert_eq!(target.run(&damaged, &manifest, &|_| {}).await.as_ref(), Ok(&outcome));
        assert_eq!(target.restore(&damaged, &manifest).await, outcome, "a repeated call finds the same");

        for (ino, _) in files {
            let offset = |entry: &&Entry| match **entry {
                Entry::Inline { ino: file, .. } if file == ino => Some(0),
                Entry::Range { ino: file, offset, .. } if file == ino => Some(offset),
                _ => None,
            };
            assert_eq!(target.unreadable(ino).await, lost.iter().filter_map(offset).collect::<Vec<_>>());
        }
        if !is_lost(small) && !is_lost(large) {
            lost_logs += 1;
            let (copy, logs) = (Tree::of_head(&target.cluster, target.volume).await, |line: &str| {
                line.matches("logged").count()
            });
            assert_eq!(copy.lines["1/large"], original.lines["1/large"]);
            let is_first_lost = matches!(lost[0], Entry::Logged { offset, .. } if *offset == MIB as u64);
            assert_eq!(
                logs(&copy.lines["1/logged"]),
                usize::from(!is_first_lost),
                "no write follows a lost one"
            );
        }
    }
    assert_eq!(lost_logs, 2, "each logged write has a pack of its own");
}

#[tokio::test]
async fn what_the_source_could_not_read_needs_a_partial_restore() {
    let mut world = World::simple().await;
    let ino = world.create_file("bad", 3, 20 << 10).await;
    world.writer.cluster.flip(world.volumes[0], ino, 20 << 10);
    world.skip_hour(&Arc::clone(&world.writer.cluster));
    let (manifest, mut target) =
        (world.writer.take().await.unwrap().manifest, Target::prepared(options(true)).await);
    assert_eq!(target.run(&world, &manifest, &|_| {}).await, Err(RestoreError::Incomplete("/bad".into())));
    target.is_partial = true;
    assert_eq!(target.restore(&world, &manifest).await.damaged, ["/bad"]);
    assert_eq!(target.unreadable(ino).await, [20 << 10]);
}

#[tokio::test]
async fn encrypted_link_targets_and_attributes_are_restored_without_the_old_key() {
    let encrypted = VolumeOptions { encrypts_attributes: true, ..options(true) };
    let mut world = World::with_options(0, 1, &encrypted, Kind::Plain).await;
    world.mount().link_and_label("link", b"a secret that is longer than a salt and a tag");
    let manifest = world.back_up().await.manifest;
    for options in [options(false), encrypted] {
        let target = Target::prepared(options).await;
        target.restore(&world, &manifest).await;
        target.assert_equals(&world).await;
    }
}

#[tokio::test]
async fn a_backup_without_its_index_never_becomes_a_volume() {
    let mut world = World::simple().await;
    world.create_file("file", 1, 100).await;
    let (manifest, mut target) = (world.back_up().await.manifest, Target::prepared(options(false)).await);
    let pack = manifest.volumes[0].root.unwrap().pack;
    for kind in [PackKind::Index, PackKind::Copy] {
        world.writer.store.lose(&PackId { kind, ..pack }.object(manifest.series));
    }
    target.is_partial = true;
    let refused = target.run(&world, &manifest, &|_| {}).await;
    assert!(matches!(refused, Err(RestoreError::DamagedIndex(_))), "{refused:?}");
    assert!(matches!(target.finish().await, Err(RestoreError::Invalid(_))));
}

#[tokio::test]
async fn a_block_volume_is_restored_with_one_file_that_fills_the_new_volume() {
    let mut block = VolumeOptions::default();
    block.set_block();
    let mut world = World::simple().await;
    world.volumes = vec![world.writer.cluster.create_volume("device", block.clone())];
    world.writer.job.plan.home = world.volumes[0];
    world.writer.change(namespace::backup_plans::Action::Set(world.volumes.clone()));
    let ino = Ino(2);
    world.mount().write(ino, 5 << 20, &content(1, MIB), MIB).await;
    let manifest = world.back_up().await.manifest;

    let filesystem = Target::prepared(VolumeOptions::default()).await;
    assert!(matches!(filesystem.run(&world, &manifest, &|_| {}).await, Err(RestoreError::Invalid(_))));
    let target = Target::prepared(block).await;
    target.cluster.metadata().send(None, Command::SetLimit { volume: target.volume, limit: 2 * SIZE });
    target.restore(&world, &manifest).await;
    let mut files = names(&target.cluster.metadata(), target.volume);
    files.retain(|(.., attr)| attr.ino != Ino::ROOT);
    let found: Vec<_> = files.iter().map(|(_, name, attr)| (&name[..], attr.size, attr.allocated)).collect();
    assert_eq!(found, [(&b"disk.img"[..], 2 * SIZE, MIB as u64)]);
}
