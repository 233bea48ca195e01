//! One site in memory: its rows, its extents, and the background work that changes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{bail, ensure};
use namespace::{
    Answer, Command, Cred, Entry, Envelope, ExtentRow, MemoryRows, PlacementChange, Query, Reply, Segment,
    SessionInfo, SlotRef, SnapshotAnswer, SnapshotChange, SnapshotId, SnapshotInfo, SnapshotQuery,
};
use types::{Codec, ExtentId, GroupId, Ino, LayoutId, Nanos, SessionId, VolumeId};

pub(crate) const VOLUME: VolumeId = VolumeId(1);
pub(crate) const ROOT: Cred = Cred { uid: 0, gid: 0 };

/// Applications and the merge share one session.
const SESSION: SessionId = SessionId(1);

#[derive(Clone, Default)]
pub(crate) struct Cluster {
    rows: MemoryRows,
    pub(crate) extents: BTreeMap<ExtentId, Arc<[u8]>>,
    pub(crate) clock: Nanos,
    slot: Option<SlotRef>,
    sealed: u64,
}

impl Cluster {
    pub(crate) fn start(hash_key: u8) -> Cluster {
        let mut cluster = Cluster::default();
        for command in [
            Command::Placement(PlacementChange::RaiseLevel { level: 1 }),
            Command::AddDisk { disk: [1; 16], bytes: 1 << 40 },
            Command::AddGroup { disks: vec![[1; 16]] },
            Command::RegisterNode { node: 1, incarnation: 1 },
            Command::CreateVolume {
                name: b"v".into(),
                limit: 1 << 30,
                hash_key: [hash_key; 16],
                mode: 0o755,
                cred: ROOT,
            },
            Command::OpenShared { volume: VOLUME, node: 1, incarnation: 1, session: SESSION, nonce: 1 },
        ] {
            if let Reply::Session(SessionInfo { volume, session, epoch, .. }) = cluster.run(command) {
                cluster.slot = Some(SlotRef { volume, session, epoch, slot: 0, seq: 0 });
            }
        }
        cluster
    }

    fn apply(&mut self, slot: Option<SlotRef>, command: Command) -> Reply {
        let entry = Entry { time: self.clock, commands: vec![Envelope { slot, command }] };
        let (batch, mut replies) =
            namespace::apply(&self.rows, &entry).unwrap_or_else(|error| panic!("{entry:?}: {error}"));
        self.rows.commit(&batch);
        replies.remove(0)
    }

    /// Runs a command of the leader.
    pub(crate) fn run(&mut self, command: Command) -> Reply {
        self.apply(None, command)
    }

    /// Runs a command of the session.
    pub(crate) fn call(&mut self, command: Command) -> Reply {
        self.slot.as_mut().expect("the session is open").seq += 1;
        self.apply(self.slot, command)
    }

    pub(crate) fn ask(&self, query: &Query) -> Answer {
        namespace::query(&self.rows, query).unwrap_or_else(|error| panic!("{query:?}: {error}"))
    }

    pub(crate) fn seal(&mut self, bytes: &[u8]) -> ExtentRow {
        self.sealed += 1;
        let (id, len) =
            (ExtentId { volume: VOLUME, session: SESSION, counter: self.sealed }, bytes.len() as u32);
        self.extents.insert(id, bytes.into());
        ExtentRow {
            id,
            group: GroupId(1),
            layout: LayoutId(0),
            codec: Codec::PLAIN,
            plain_len: len,
            stored_len: len,
            content_crc: 0,
            blob: None,
            packed: None,
        }
    }

    /// Frees some of what is no longer used. Returns whether more is left.
    pub(crate) fn reclaim(&mut self, steps: u32) -> bool {
        if let Answer::Inodes(inos) =
            self.ask(&Query::Pinned { volume: VOLUME, session: SESSION, after: Ino(0), max: 1_000 })
        {
            self.call(Command::UnpinAll { inos });
        }
        let left = self.run(Command::Reclaim { volume: VOLUME, steps });
        if let Answer::Extents(dead) = self.ask(&Query::DeadExtents { volume: VOLUME, max: 1_000 }) {
            dead.iter().for_each(|extent| _ = self.extents.remove(&extent.id));
            self.run(Command::DropExtents { ids: dead.iter().map(|extent| extent.id).collect() });
        }
        left != Reply::Left(0)
    }

    /// Moves the first range of a file to a new extent, as compaction does.
    pub(crate) fn compact(&mut self, ino: Ino) {
        if let Answer::Map { segments, .. } =
            self.ask(&Query::Map { volume: VOLUME, ino, start: 0, end: u64::MAX, max: 1 })
            && let [first] = segments[..]
            && let Some((old, offset)) = first.data
        {
            let from = Segment { start: first.start, len: first.len as u32, extent: old.id, offset };
            let new = self.seal(&Arc::clone(&self.extents[&old.id])[offset as usize..][..first.len as usize]);
            let to = vec![Segment { extent: new.id, offset: 0, ..from }];
            self.call(Command::Rewrite { ino, from: vec![from], extents: vec![new], to });
        }
    }

    pub(crate) fn snapshots(&self) -> Vec<SnapshotInfo> {
        match self.ask(&Query::Snapshots(SnapshotQuery::Catalog(VOLUME))) {
            Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) => catalog.snapshots,
            other => panic!("no catalog: {other:?}"),
        }
    }

    /// Takes a user's snapshot, or deletes it.
    pub(crate) fn toggle_snapshot(&mut self) {
        let name = b"daily".to_vec();
        self.run(Command::Snapshot(match self.snapshots().iter().find(|snapshot| snapshot.name == name) {
            Some(snapshot) => SnapshotChange::Delete(SnapshotId { volume: VOLUME, number: snapshot.number }),
            None => SnapshotChange::Create { name, volumes: vec![(VOLUME, true)] },
        }));
    }

    pub(crate) fn fsck(&self) -> anyhow::Result<()> {
        match namespace::check(&self.rows, VOLUME, &mut |_| {})?.first() {
            Some(problem) => bail!("fsck: {problem}"),
            None => Ok(()),
        }
    }

    /// Fails if the ledger has more than so many entries.
    pub(crate) fn check_ledger(&self, max: usize) -> anyhow::Result<()> {
        let prefix = [&[namespace::NAMESPACE_TABLE][..], &VOLUME.0.to_be_bytes(), b"m"].concat();
        let count = self.rows.0.keys().filter(|key| key.starts_with(&prefix)).count();
        ensure!(count <= max, "the ledger has {count} entries, and at most {max} are needed");
        Ok(())
    }
}
