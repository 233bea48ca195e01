//! A leader with its disk, and the calls of mounts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bucket::{Bucket, BucketSync, LocalMover, Parts, Settings, Writer};
use codec::RecoveryKey;
use extents::Extents;
use extents::memory::MemoryStore;
use namespace::{
    Answer, Command, Commit, Content, Cred, ExtentRow, NewKind, PlacementChange, Query, Reply, Segment,
    SetAttr, SlotRef,
};
use placement::{AbsenceTimeouts, Background, Driver, Pace};
use store::DiskId;
use types::{Dseq, ExtentId, Ino, Tier, VolumeId, VolumeOptions};
use uuid::Uuid;

use crate::metadata::Service;
use crate::objects::Objects;

pub(crate) const SETTINGS: Settings = Settings {
    rpo: Duration::from_secs(6),
    grace: Duration::from_secs(32),
    keep_deleted: Duration::ZERO,
    collect_every: Duration::from_secs(5),
    blob_bytes: 24 << 10,
};

pub(crate) const VOLUMES: [VolumeId; 3] = [VolumeId(1), VolumeId(2), VolumeId(3)];
const FILES: u8 = 6;

const NODE: u64 = 7;
const CRED: Cred = Cred { uid: 0, gid: 0 };

pub(crate) fn key() -> RecoveryKey {
    RecoveryKey::new(&"k".repeat(32)).expect("long enough")
}

pub(crate) fn bucket(objects: &Objects) -> Bucket {
    Bucket { store: Arc::new(objects.clone()), cluster: Uuid::from_u128(1) }
}

/// The bytes of an extent.
pub(crate) fn content(id: ExtentId, len: u32) -> Vec<u8> {
    random::content(u64::from(id.volume.0) << 56 ^ id.session.0 << 16 ^ id.counter, len as usize)
}

/// What runs on the leader. A deposed one goes on until it is dropped.
pub(crate) struct Leader {
    pub(crate) driver: Arc<Driver>,
    _background: Background,
    pub(crate) sync: BucketSync,
}

impl Leader {
    pub(crate) async fn start(
        service: &Service,
        disk: &(DiskId, Arc<MemoryStore>),
        objects: &Objects,
        writer: Writer,
    ) -> anyhow::Result<Leader> {
        Leader::start_with_key(service, disk, objects, writer, key()).await
    }

    pub(crate) async fn start_with_key(
        service: &Service,
        (disk, store): &(DiskId, Arc<MemoryStore>),
        objects: &Objects,
        writer: Writer,
        key: RecoveryKey,
    ) -> anyhow::Result<Leader> {
        let (shared, clock) = (Arc::new(service.clone()), Arc::new(service.clock));
        let patience = AbsenceTimeouts { cold: Duration::ZERO, ..AbsenceTimeouts::default() };
        let (driver, bad_copies) = Driver::without_disks(shared.clone(), clock.clone(), patience, 1).await?;
        driver.arrived(*disk, "node", store.clone()).await?;
        driver.reconcile().await?;
        let background =
            Background::start(driver.clone(), bad_copies, shared.clone(), clock.clone(), Pace::default());
        let sync = BucketSync::start(Parts {
            bucket: bucket(objects),
            key,
            driver: driver.clone(),
            mover: Some(Arc::new(LocalMover::new(bucket(objects), None, clock.clone()))),
            service: shared.clone(),
            source: shared,
            clock,
            settings: SETTINGS,
            writer,
        });
        Ok(Leader { driver, _background: background, sync })
    }
}

/// Creates the volumes with their empty files. Returns the files, which have the same numbers in each.
pub(crate) fn create_volumes(service: &Service, level: u32) -> anyhow::Result<Vec<Ino>> {
    service.run(None, Command::Placement(PlacementChange::RaiseLevel { level }))?;
    for tier in [Tier::Mirror, Tier::S3Only, Tier::Tier] {
        let options = VolumeOptions { tier, ..VolumeOptions::default() };
        let name = format!("v{}", tier as u8).into();
        service.run(
            None,
            Command::CreateWithOptions {
                options,
                name,
                limit: 1 << 30,
                hash_key: [3; 16],
                mode: 0o755,
                cred: CRED,
            },
        )?;
    }
    let mut files = Vec::new();
    for mut mount in Mount::open_all(service, 1)? {
        files.clear();
        for name in (b'a'..).take(FILES.into()) {
            let create = Command::Create {
                parent: Ino::ROOT,
                name: vec![name],
                kind: NewKind::File,
                mode: 0o600,
                umask: 0,
                cred: CRED,
            };
            let Reply::Attr(attr) = mount.run(service, create)? else { bail!("no file") };
            files.push(attr.ino);
        }
    }
    Ok(files)
}

/// An open session.
pub(crate) struct Mount {
    slot: SlotRef,
    extents: u64,
}

impl Mount {
    /// Ends all sessions, and opens one for each volume.
    pub(crate) fn open_all(service: &Service, incarnation: u64) -> anyhow::Result<Vec<Mount>> {
        service.run(None, Command::RegisterNode { node: NODE, incarnation })?;
        let open = |volume| {
            let Answer::NextSession(session) = service.ask(&Query::NextSession { volume })? else {
                bail!("no session number")
            };
            let open = Command::OpenNumbered { volume, node: NODE, incarnation, session, nonce: 1 };
            let Reply::Session(info) = service.run(None, open)? else {
                bail!("volume {volume} does not open")
            };
            Ok(Mount { slot: SlotRef { volume, session, epoch: info.epoch, slot: 0, seq: 0 }, extents: 0 })
        };
        VOLUMES.into_iter().map(open).collect()
    }

    fn run(&mut self, service: &Service, command: Command) -> anyhow::Result<Reply> {
        self.slot.seq += 1;
        service.run(Some(self.slot), command)
    }

    /// Reads and writes the extents of this mount.
    pub(crate) fn extents(&self, leader: &Leader) -> Extents {
        Extents::new(self.slot.volume, self.slot.session, self.extents + 1, leader.driver.clone(), None)
    }

    /// Stores the next extent on the disk.
    pub(crate) async fn seal(&mut self, leader: &Leader, len: u32) -> anyhow::Result<ExtentRow> {
        let extents = self.extents(leader);
        self.extents += 1;
        let id = ExtentId { volume: self.slot.volume, session: self.slot.session, counter: self.extents };
        extents.seal(&content(id, len)).await.context("seal an extent")
    }

    /// Makes an extent the whole content of a file.
    pub(crate) fn commit(&mut self, service: &Service, ino: Ino, row: ExtentRow) -> anyhow::Result<()> {
        let Reply::Granted(grant) = self.run(service, Command::GrantWrite { ino })? else {
            bail!("no grant")
        };
        let segments = vec![Segment { start: 0, len: row.plain_len, extent: row.id, offset: 0 }];
        let (content, size) = (Content::Segments { extents: vec![row], segments }, row.plain_len.into());
        let commit = Commit { ino, grant, applied: Dseq(1), content, size, mtime: None, kill_priv: false };
        self.run(service, Command::Commit(commit)).map(drop)
    }

    pub(crate) fn truncate(&mut self, service: &Service, ino: Ino) -> anyhow::Result<()> {
        let set = SetAttr { size: Some(0), ..SetAttr::default() };
        self.run(service, Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: CRED })
            .map(drop)
    }
}
