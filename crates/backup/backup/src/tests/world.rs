//! A cluster with a plan, its bucket, and a model of what each backup must contain.
//!
//! Each backup starts in an hour of its own, and the model has the content of the volumes in that hour. It is read with the
//! queries of a mount, and so is a restored volume.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use backup_format::{Depth, MARKER, Manifest, ManifestName, Repository, SeriesId, VolumeManifest, verify};
use clock::SimClock;
use extents::Extents;
use memory_store::{Kind, MemoryStore};
use namespace::backup_plans::{Action, PlanId, SNAPSHOT_PREFIX};
use namespace::{NewKind, SessionInfo, VolumeInfo};
use one_way::{BoxFuture, Site, Storage};
use random::{Random, content};
use site_fixture::{Cluster, Faults, Mount, NODE, Tree};
use types::{Encryption, Ino, Nanos, SessionId, VolumeId, VolumeOptions};

use super::writer::{SMALL, Writer, open};
use crate::{Job, Taken, Warning, restore};

const FIRST_HOUR: u64 = 500_000;

struct Disks(Arc<Cluster>);

impl Storage for Disks {
    fn extents<'a>(
        &'a self,
        volume: &'a VolumeInfo,
        session: Option<SessionInfo>,
    ) -> BoxFuture<'a, Result<Arc<Extents>, String>> {
        Box::pin(ready(Ok(Arc::new(self.0.open(volume, session.map_or(SessionId(0), |info| info.session))))))
    }
}

pub(crate) fn site(cluster: &Arc<Cluster>) -> Site {
    let storage = Arc::new(Disks(Arc::clone(cluster)));
    Site { service: cluster.clone(), storage, clock: cluster.clone(), node: NODE, incarnation: 1 }
}

pub(super) fn options(is_encrypted: bool) -> VolumeOptions {
    let encryption = if is_encrypted { Encryption::Aes256Gcm } else { Encryption::None };
    VolumeOptions { encryption, ..VolumeOptions::default() }
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) writer: Writer,
    pub(super) volumes: Vec<VolumeId>,
    /// The faults of the metadata service.
    pub(super) faults: Arc<Faults>,
    /// The bucket without faults.
    pub(super) repository: Repository,
    pub(super) hour: u64,
    /// The content of the volumes, by hour and name.
    model: BTreeMap<(u64, String), Arc<Tree>>,
    /// The backups that were restored. Their manifests name all their content by hash, so a verification suffices from then on.
    restored: BTreeSet<ManifestName>,
    /// The manual backups that were acknowledged.
    manual: BTreeSet<ManifestName>,
}

impl World {
    /// One empty volume without encryption.
    pub(super) async fn simple() -> World {
        World::new(0, 1, false, Kind::Plain).await
    }

    pub(super) async fn new(seed: u64, volumes: u64, is_encrypted: bool, kind: Kind) -> World {
        World::with_options(seed, volumes, &options(is_encrypted), kind).await
    }

    pub(super) async fn with_options(seed: u64, volumes: u64, options: &VolumeOptions, kind: Kind) -> World {
        let faults = Arc::<Faults>::default();
        let cluster = Cluster::start(0, seed, Arc::clone(&faults));
        let volumes: Vec<_> =
            (0..volumes).map(|at| cluster.create_volume(&format!("v{at}"), options.clone())).collect();
        let clock = SimClock::new(Nanos::from_parts(FIRST_HOUR as i64 * 3_600, 0));
        let store = MemoryStore::new(kind, clock.clone());
        let job = Job {
            plan: PlanId { home: volumes[0], name: "plan".into() },
            cluster: "test".into(),
            is_manual: false,
            claims: BTreeMap::new(),
            damaged_packs: BTreeSet::new(),
        };
        let (repository, own) = (open(&store.client()).await, open(&store).await);
        let writer = Writer {
            cluster,
            store,
            repository: own,
            clock,
            job,
            tuning: SMALL,
            kept: 3,
            damaged: Vec::new(),
        };
        writer.change(Action::Set(volumes.clone()));
        let (model, restored, manual) = Default::default();
        World { writer, volumes, faults, repository, hour: FIRST_HOUR, model, restored, manual }
    }

    /// An independent world in the same state. Only one of the two may write file data, because they share the disks.
    pub(super) async fn fork(&self) -> World {
        let store = self.writer.store.copy();
        let repository = open(&store.client()).await;
        let writer = Writer { cluster: self.writer.cluster.copy(), ..self.writer.with_store(store).await };
        World { writer, repository, ..self.clone() }
    }

    pub(super) fn mount(&self) -> Mount {
        Mount::open(&self.writer.cluster, self.volumes[0]).unwrap()
    }

    /// Makes random calls on each volume.
    pub(super) async fn work(&self, random: &mut Random, calls: u64) {
        for volume in &self.volumes {
            Mount::open(&self.writer.cluster, *volume).unwrap().work(random, calls).await;
        }
    }

    /// Creates a file in the first volume, with extents of `extent_len` random bytes.
    pub(super) async fn create_file(&self, name: &str, extents: u64, extent_len: usize) -> Ino {
        let mut mount = self.mount();
        let ino = mount.create(Ino::ROOT, name, NewKind::File);
        for at in 0..extents {
            mount
                .write(ino, at * extent_len as u64, &content(ino.0 << 32 | at, extent_len), extent_len)
                .await;
        }
        ino
    }

    /// Moves a cluster to the next hour, without a model of its volumes.
    pub(super) fn skip_hour(&mut self, cluster: &Cluster) {
        self.hour += 1;
        cluster.metadata().time = Nanos::from_parts(self.hour as i64 * 3_600, 0).0;
    }

    /// Moves a cluster to the next hour. Its volumes must not change until its worker has returned.
    pub(super) async fn next_hour_of(&mut self, cluster: &Cluster) {
        self.skip_hour(cluster);
        for &volume in &self.volumes {
            let name = String::from_utf8(cluster.metadata().volume(volume).name).unwrap();
            self.model.insert((self.hour, name), Arc::new(Tree::of_head(cluster, volume).await));
        }
    }

    pub(super) async fn next_hour(&mut self) {
        self.next_hour_of(&Arc::clone(&self.writer.cluster)).await;
    }

    /// Takes a backup of the present content and expires others, which must succeed.
    pub(super) async fn back_up(&mut self) -> Taken {
        self.next_hour().await;
        let mut taken = self.writer.take().await.unwrap();
        if taken.is_resumed {
            self.acknowledge(&taken);
            taken = self.writer.take().await.unwrap();
        }
        assert_eq!((taken.manifest.time / 3_600, taken.is_resumed), (self.hour, false));
        self.acknowledge(&taken);
        self.writer.expire().await.unwrap();
        taken
    }

    pub(super) fn acknowledge(&mut self, taken: &Taken) {
        self.manual.extend(taken.manifest.is_manual.then_some(taken.name));
        assert!(
            !taken.warnings.iter().any(|warning| matches!(warning, Warning::IndexDiffered(_))),
            "{taken:?}"
        );
    }

    pub(super) async fn listed(&self) -> Vec<ManifestName> {
        self.repository.manifests(None).await.unwrap().into_iter().map(|one| one.name).collect()
    }

    /// Checks that every listed backup is whole and equals the model, and that no acknowledged one is missing.
    pub(super) async fn check(&mut self) {
        let mut listed = self.listed().await;
        for name in self.manual.iter().chain(&self.writer.newest().await.unwrap()) {
            assert!(listed.contains(name), "the acknowledged backup {name} is gone");
        }
        listed.retain(|name| !self.writer.damaged.contains(name));
        let found = verify(&self.repository, &listed, Depth::Full, &Default::default()).await.unwrap();
        assert!(
            found.damaged_packs.is_empty() && found.backups.iter().all(|one| !one.is_damaged),
            "{found:?}"
        );
        for name in listed {
            if self.restored.insert(name) {
                self.check_restore(&name).await;
            }
        }
        self.writer.cluster.metadata().fsck();
        assert!(self.held_snapshots().iter().all(|count| *count <= 2));
    }

    async fn check_restore(&self, name: &ManifestName) {
        let manifest = self.repository.manifest(name).await.unwrap();
        for volume in &manifest.volumes {
            let expected = &self.model[&(manifest.time / 3_600, volume.name.clone())];
            let restored = restore(&self.repository, &manifest, volume).await;
            restored.assert_shows(expected);
            assert_eq!(restored.quotas, expected.quotas);
        }
    }

    /// Restores every backup of a series that a list without a cluster would show as sound, and returns their number.
    pub(super) async fn check_sound(&self, series: SeriesId) -> usize {
        let (marks, mut sound) = (self.repository.marks(series).await.unwrap(), self.listed().await);
        sound.retain(|name| {
            name.id.series == series && !marks.standing(name).is_ended() && !marks.is_damaged(name)
        });
        for name in &sound {
            self.check_restore(name).await;
        }
        sound.len()
    }

    /// For each volume, the number of the plan's snapshots.
    pub(super) fn held_snapshots(&self) -> Vec<usize> {
        let metadata = self.writer.cluster.metadata();
        let count = |volume| {
            metadata.snapshots(volume).iter().filter(|(name, _)| name.starts_with(SNAPSHOT_PREFIX)).count()
        };
        self.volumes.iter().copied().map(count).collect()
    }

    /// Lets so much time pass in the bucket that no series counts as being written.
    pub(super) fn silence(&self) {
        self.writer.clock.advance(Duration::from_secs(86_400));
    }

    /// After [`World::back_up`]: deletes the series that the plan has left, and checks that only the kept backups remain.
    pub(super) async fn check_leaks(&mut self) {
        let (upkeep, live) = (self.writer.upkeep(), self.writer.newest().await.unwrap().unwrap().id.series);
        self.silence();
        let has_damage = !self.writer.verify(None).await.damaged_backups.is_empty();
        // The mark of a withdrawal stays for an hour.
        if self.writer.store.names().iter().any(|object| object.ends_with(".withdrawn")) {
            self.writer.expire().await.unwrap();
        }
        for series in upkeep.series().await.unwrap().into_iter().filter(|series| *series != live) {
            assert!(upkeep.delete_series(series).await.unwrap().is_gone);
            self.manual.retain(|name| name.id.series != series);
        }
        let (mut needed, mut scheduled) = (BTreeSet::from([MARKER.to_owned()]), 0);
        for name in self.listed().await {
            let manifest = self.repository.manifest(&name).await.unwrap();
            let packs = self.repository.reader(live).pack_list(&manifest.packs).await.unwrap();
            needed.extend(packs.iter().map(|(pack, _)| pack.object(live)).chain(name.objects()));
            scheduled += usize::from(!manifest.is_manual && !self.writer.damaged.contains(&name));
        }
        let named = self.repository.manifest(self.listed().await.last().unwrap()).await.unwrap().kept;
        let is_mark =
            |object: &String| named.iter().any(|name| object.starts_with(&format!("marks/{live}/{name}.")));
        let mut leaked = self.writer.store.names();
        leaked.retain(|object| !needed.contains(object) && !is_mark(object));
        leaked.retain(|object| !object.starts_with(&format!("{}{live}/", backup_format::LABELS)));
        leaked.retain(|object| !(has_damage && object.contains("/damage-")));
        assert_eq!(self.repository.missing(live).await.unwrap(), []);
        assert_eq!(leaked, [""; 0]);
        // The newest backup stays even if an earlier one of its hour is kept.
        assert!(scheduled <= self.writer.kept + 1, "{scheduled} backups are kept");
        assert!(self.held_snapshots().iter().all(|count| *count == 1));
    }
}

/// Restores a volume in a new cluster with another key, and reads it.
pub(super) async fn restore(repository: &Repository, manifest: &Manifest, saved: &VolumeManifest) -> Tree {
    let (cluster, job) =
        (Cluster::start(1, 0, Arc::default()), restore::Job { id: 1, ..restore::Job::default() });
    let volume = cluster.create_volume(&restore::temporary_name(job.id), options(saved.is_encrypted));
    restore::prepare(&*cluster, job.id, volume, "restored").await.unwrap();
    restore::run(&site(&cluster), &repository.reader(manifest.series), saved, &job, &|_| {}).await.unwrap();
    restore::finish(&*cluster, &*cluster, job.id, volume).await.unwrap();
    cluster.metadata().fsck();
    Tree::of_head(&cluster, volume).await
}
