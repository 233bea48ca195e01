//! A plan that writes small backups of three files, and the checks that all tests share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use backup_calendar::MIDNIGHT_UTC;
use backup_format::{
    Changes, Depth, Entry, MARKER, Manifest, ManifestName, PackList, PackWriter, Progress, Repository,
    SeriesId, Slice, Standing, VolumeManifest, WriteOptions,
};
use clock::{Clock, SimClock};
use codec::RecoveryKey;
use memory_store::{Kind, MemoryStore};
use types::{Ino, Nanos, Schedule};

use crate::Error;
use crate::upkeep::{Live, Swept, Upkeep};

pub(super) const HOUR: Duration = Duration::from_secs(3600);
pub(super) const SERIES: SeriesId = SeriesId(7);

/// The lock of a target whose bucket has Object Lock.
pub(super) const LOCK: Duration = Duration::from_secs(6 * 3600);

pub(super) const KINDS: [Kind; 4] = [Kind::Plain, Kind::NoVersionListing, Kind::Versioned, Kind::Locking];

pub(super) fn key() -> RecoveryKey {
    RecoveryKey::new(&"k".repeat(32)).unwrap()
}

pub(super) fn clock() -> SimClock {
    SimClock::new(Nanos::from_parts(20_000 * 86_400, 0))
}

#[derive(Clone)]
pub(super) struct Rig {
    pub(super) clock: SimClock,
    pub(super) store: MemoryStore,
    pub(super) upkeep: Upkeep,
    pub(super) schedule: Schedule,
    /// All backups that it has taken.
    pub(super) taken: Vec<ManifestName>,
    /// Every so many backups, one is a synthetic full.
    pub(super) full_interval: u64,
    files: BTreeMap<u64, Slice>,
    packs: PackList,
    full: u64,
}

impl Rig {
    /// A target that is locked if the bucket allows that.
    pub(super) async fn new(kind: Kind, schedule: &str) -> Rig {
        let (clock, lock) = (clock(), (kind == Kind::Locking).then_some(LOCK));
        let store = MemoryStore::new(kind, clock.clone());
        let repository = Repository::create(store.shared(), key(), None).await.unwrap();
        let upkeep = Upkeep::new(repository, lock, Arc::new(clock.clone()));
        upkeep.renew_marker().await.unwrap();
        let (taken, files, packs) = Default::default();
        Rig {
            clock,
            store,
            upkeep,
            schedule: schedule.parse().unwrap(),
            taken,
            full_interval: 3,
            files,
            packs,
            full: 0,
        }
    }

    /// The same with some backups, none of which has expired.
    pub(super) async fn with_backups(kind: Kind, schedule: &str, count: u64) -> Rig {
        let mut rig = Rig::new(kind, schedule).await;
        for _ in 0..count {
            rig.back_up().await;
        }
        rig
    }

    async fn with_store(&self, store: MemoryStore) -> Rig {
        let repository = Repository::open(store.shared(), key()).await.unwrap();
        store.take_counts();
        Rig {
            upkeep: Upkeep::new(repository, self.upkeep.lock, Arc::new(self.clock.clone())),
            store,
            ..self.clone()
        }
    }

    /// A copy of the cluster, with the same bucket.
    pub(super) async fn twin(&self) -> Rig {
        self.with_store(self.store.client()).await
    }

    /// A copy of the cluster and of the bucket. The clock is shared.
    pub(super) async fn fork(&self) -> Rig {
        self.with_store(self.store.copy()).await
    }

    pub(super) fn name(&self, number: usize) -> ManifestName {
        self.taken[number - 1]
    }

    pub(super) fn live(&self) -> Live<'_> {
        Live {
            newest: self.taken.last().unwrap(),
            schedule: &self.schedule,
            calendar: &MIDNIGHT_UTC,
            in_use: &[],
            damaged: &[],
        }
    }

    pub(super) async fn expire(&self) -> Result<Swept, Error> {
        self.upkeep.expire(&self.live()).await
    }

    /// Takes a scheduled backup an hour after the last.
    pub(super) async fn back_up(&mut self) {
        self.clock.advance(HOUR);
        let manifest = self.upload().await;
        self.publish(manifest).await;
    }

    /// Uploads the packs of the next backup, in which one file has changed.
    pub(super) async fn upload(&mut self) -> Manifest {
        let (repository, number) = (&self.upkeep.repository, self.taken.len() as u64 + 1);
        let is_full = (number - 1).is_multiple_of(self.full_interval);
        let inherited = if is_full { PackList::default() } else { self.packs.clone() };
        let mut writer = PackWriter::new(repository, SERIES, number, inherited, WriteOptions::default());
        self.files.insert(number % 3 + 2, writer.write(&[&random::content(number, 100)]).await.unwrap()[0]);
        let mut changes = Changes::default();
        for (&ino, &data) in &self.files {
            changes.put(Entry::Inline { ino: Ino(ino), data });
            if let Some(info) = self.packs.get(data.chunk.pack) {
                writer.adopt(data.chunk.pack, info);
            }
        }
        let root = repository.reader(SERIES).index(None).apply(changes, &mut writer).await.unwrap().root();
        let packs = writer.save_list().await.unwrap();
        (self.packs, self.full) = (writer.packs().clone(), if is_full { number } else { self.full });
        let (listed, time) = (self.listed().await, self.clock.now().secs() as u64);
        let kept = self.taken.iter().copied().filter(|name| listed.contains(name)).collect();
        let volumes = vec![VolumeManifest { root, ..VolumeManifest::default() }];
        Manifest {
            series: SERIES,
            number,
            full: self.full,
            time,
            kept,
            packs,
            volumes,
            ..Manifest::default()
        }
    }

    pub(super) async fn publish(&mut self, manifest: Manifest) {
        let sealed = self.upkeep.repository.seal_manifest(&manifest);
        self.upkeep.repository.put_manifest(&sealed).await.unwrap();
        self.taken.push(sealed.name);
    }

    /// A reader without this cluster's faults.
    async fn checker(&self) -> Repository {
        Repository::open(self.store.client().shared(), key()).await.unwrap()
    }

    pub(super) async fn listed(&self) -> Vec<ManifestName> {
        self.checker().await.manifests(None).await.unwrap().iter().map(|listed| listed.name).collect()
    }

    /// The numbers of the listed backups.
    pub(super) async fn numbers(&self) -> Vec<u64> {
        self.listed().await.iter().map(|name| name.id.number).collect()
    }

    pub(super) async fn standing(&self, number: usize) -> Standing {
        self.checker().await.marks(SERIES).await.unwrap().standing(&self.name(number))
    }

    /// The objects of the listed backups.
    pub(super) async fn needed(&self) -> BTreeSet<String> {
        let (repository, mut needed) = (self.checker().await, BTreeSet::from([MARKER.to_owned()]));
        for name in self.listed().await {
            let segments = repository.manifest(&name).await.unwrap().packs;
            let packs = repository.reader(SERIES).pack_list(&segments).await.unwrap();
            needed.extend(packs.iter().map(|(pack, _)| pack.object(SERIES)).chain(name.objects()));
        }
        needed
    }

    /// Checks that every listed backup can be read in full.
    pub(super) async fn check(&self, case: &str) {
        self.check_backups(&self.listed().await, case).await;
    }

    pub(super) async fn check_backups(&self, backups: &[ManifestName], case: &str) {
        let (repository, progress) = (self.checker().await, Progress::default());
        let found = backup_format::verify(&repository, backups, Depth::Full, &progress).await.unwrap();
        assert!(found.is_clean(), "{case}: {found:?}");
    }

    /// Checks that exactly these backups exist, and that the bucket has nothing else but the marks of those that the newest one names.
    pub(super) async fn check_only(&self, numbers: &[u64], case: &str) {
        assert_eq!(self.numbers().await, numbers, "{case}");
        self.check(case).await;
        let (needed, listed) = (self.needed().await, self.listed().await);
        let mut named = listed.clone();
        if let Some(newest) = listed.last() {
            named.extend(self.checker().await.manifest(newest).await.unwrap().kept);
        }
        let is_mark = |object: &String| {
            let is_of_named = named.iter().any(|name| object.contains(&name.to_string()));
            let is_of_series =
                object.ends_with("series.deleted") && named.iter().any(|one| !listed.contains(one));
            object.starts_with("marks/") && (is_of_named || is_of_series)
        };
        let mut leaked = self.store.names();
        leaked.retain(|object| !needed.contains(object) && !is_mark(object));
        assert!(leaked.is_empty(), "{case}: {leaked:?}");
    }
}
