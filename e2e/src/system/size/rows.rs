//! Adds synthetic files to the row store of a stopped replica.
//!
//! The product's state machine makes the rows from ordinary commands, so they are as `fsck` wants them. It runs on a copy of the
//! few rows that it needs, in memory, and only its output goes to the store.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, bail, ensure};
use meta_raft::{LsmRows, RowStore};
use namespace::{
    Answer, Command, Commit, Content, Cred, Entry, Envelope, Expected, ExtentRow, FallocateMode, GroupRow,
    Journaled, MemoryRows, NewKind, Query, Reply, Segment, SlotRef, SnapshotChange,
};
use types::{Dseq, ExtentId, Grant, Ino, Nanos};

use super::fragments::Fragments;

/// The size of each file that has data.
pub const FILE_BYTES: u32 = 16 << 10;

/// The files of each directory. Their commands fit one journal.
const PER_DIRECTORY: u64 = 500;

/// The bytes that each row of a fragmented file maps.
const PAGE: u32 = 8 << 10;

/// The map rows that one command adds or removes.
const ROWS_AT_ONCE: u64 = 4_000;

/// The store is synced when this many bytes are in memory.
const UNSYNCED: u64 = 16 << 20;

/// The node that owns the session of the synthetic commands.
const NODE: u64 = 0x5123;

const ROOT: Cred = Cred { uid: 0, gid: 0 };

/// What to add to a volume.
#[derive(Clone, Copy, Default)]
pub struct Synthetic {
    /// Files with an extent each. They have no payload, so they must not be read or scrubbed.
    pub files: u64,
    pub empty_files: u64,
    /// Map rows of one file, as random writes of pages leave them.
    pub map_rows: u64,
    /// Map rows that only a snapshot holds.
    pub old_map_rows: u64,
}

/// The path of a file with data in its volume.
pub fn file(number: u64) -> PathBuf {
    path("files", number)
}

/// The path of an empty file in its volume.
pub fn empty_file(number: u64) -> PathBuf {
    path("empty", number)
}

fn path(kind: &str, number: u64) -> PathBuf {
    Path::new(&directory_name(kind, number)).join(file_name(number))
}

fn directory_name(kind: &str, number: u64) -> String {
    format!("{kind}-{}", number / PER_DIRECTORY)
}

fn file_name(number: u64) -> String {
    format!("file-{number:011}")
}

/// Divides `0..count` into ranges of at most `step`.
fn ranges(count: u64, step: u64) -> impl Iterator<Item = Range<u64>> {
    (0..count.div_ceil(step)).map(move |index| index * step..count.min((index + 1) * step))
}

/// Adds rows to a volume that has one real file of [`FILE_BYTES`]. Returns the fragments that the disks must list.
pub fn add(data: &Path, volume: &str, wanted: Synthetic) -> anyhow::Result<Fragments> {
    let mut writer = Writer::open(data, volume)?;
    if wanted.old_map_rows > 0 {
        writer.add_old_map_rows(wanted.old_map_rows)?;
    }
    if wanted.map_rows > 0 {
        writer.add_fragmented_file("fragmented", wanted.map_rows)?;
    }
    writer.add_files("empty", wanted.empty_files, false)?;
    writer.add_files("files", wanted.files, true)?;
    let SlotRef { volume, session, .. } = writer.slot;
    writer.machine.apply(None, Command::CloseSession { volume, session })?;
    writer.machine.store.sync()?;
    let first = writer.extent(0);
    Ok(Fragments { group: writer.machine.group(&first)?, first, count: wanted.files })
}

/// The state machine on the store.
struct Machine {
    store: LsmRows,
    /// The rows that commands can see.
    memory: MemoryRows,
    /// The keys that the last commands have added to `memory`.
    added: Vec<Vec<u8>>,
}

impl Machine {
    fn open(data: &Path) -> anyhow::Result<Machine> {
        // The ID is in the log's header: see docs/FORMATS/raft-log.md.
        let mut log = [0; 16];
        File::open(data.join("meta/raft.log"))?.read_exact_at(&mut log, 16)?;
        let store = LsmRows::open(&data.join("meta/rows"), log)?;
        let memory = MemoryRows(store.freeze()?.1.collect::<Result<_, _>>()?);
        Ok(Machine { store, memory, added: Vec::new() })
    }

    /// Applies a command, which must succeed.
    fn apply(&mut self, slot: Option<SlotRef>, command: Command) -> anyhow::Result<Reply> {
        let entry = Entry { time: now()?, commands: vec![Envelope { slot, command }] };
        let (batch, mut replies) = namespace::apply(&self.memory, &entry)?;
        let reply = replies.pop().context("a command has no reply")?;
        ensure!(!matches!(reply, Reply::Failed(_)), "{:?} has replied {reply:?}", entry.commands);
        let keys = batch.iter().map(|(key, _)| key);
        self.added.extend(keys.filter(|key| !self.memory.0.contains_key(*key)).cloned());
        self.memory.commit(&batch);
        self.store.commit(batch, self.store.applied())?;
        if self.store.unsynced_bytes() >= UNSYNCED {
            self.store.sync()?;
        }
        Ok(reply)
    }

    fn group(&self, extent: &ExtentRow) -> anyhow::Result<GroupRow> {
        let Answer::Groups(groups) = namespace::query(&self.memory, &Query::Groups)? else {
            bail!("the placement groups are not listed")
        };
        groups.into_iter().find(|group| group.id == extent.group).context("the extent has no group")
    }
}

/// A session on a volume.
struct Writer {
    machine: Machine,
    slot: SlotRef,
    /// The extent of the real file.
    model: ExtentRow,
}

impl Writer {
    fn open(data: &Path, name: &str) -> anyhow::Result<Writer> {
        let mut machine = Machine::open(data)?;
        let volume = match namespace::query(&machine.memory, &Query::VolumeByName { name: name.into() })? {
            Answer::Volume(volume) => volume.id,
            other => bail!("the volume {name} is {other:?}"),
        };
        let mut model = None;
        namespace::extents(&machine.memory, volume, &mut |extent, is_live| {
            model = (is_live && extent.plain_len == FILE_BYTES).then_some(extent);
            model.is_none()
        })?;
        let (node, incarnation) = (NODE, 1);
        machine.apply(None, Command::RegisterNode { node, incarnation })?;
        let reply = machine.apply(None, Command::OpenSession { volume, node, incarnation })?;
        let Reply::Session(info) = reply else { bail!("no session has opened: {reply:?}") };
        let slot = SlotRef { volume, session: info.session, epoch: info.epoch, slot: 0, seq: 0 };
        Ok(Writer { machine, slot, model: model.context("the volume has no real file")? })
    }

    /// Sends commands as an exclusive mount does. All must succeed.
    fn run(&mut self, commands: impl IntoIterator<Item = Command>) -> anyhow::Result<Vec<Reply>> {
        let (time, expected) = (now()?, Expected::Reply);
        let commands = commands.into_iter().map(|command| Journaled { time, expected, command }).collect();
        self.slot.seq += 1;
        let reply = self.machine.apply(Some(self.slot), Command::Journal { commands })?;
        let Reply::Journaled { replies, .. } = reply else { bail!("a journal has replied {reply:?}") };
        let replies = Vec::from_iter(replies.into_iter().map(|reply| *reply.0));
        match replies.iter().find(|reply| !matches!(reply, Reply::Attr(_))) {
            Some(refusal) => bail!("a command on a file has replied {refusal:?}"),
            None => Ok(replies),
        }
    }

    fn create(
        &mut self,
        parent: Ino,
        kind: &NewKind,
        names: impl IntoIterator<Item = String>,
    ) -> anyhow::Result<Vec<Ino>> {
        let create = |name: String| {
            let (name, kind) = (name.into(), kind.clone());
            Command::Create { parent, name, kind, mode: 0o755, umask: 0, cred: ROOT }
        };
        let ino = |reply| match reply {
            Reply::Attr(attr) => Ok(attr.ino),
            other => bail!("a creation has replied {other:?}"),
        };
        self.run(names.into_iter().map(create))?.into_iter().map(ino).collect()
    }

    /// The extent of the file with this number.
    fn extent(&self, number: u64) -> ExtentRow {
        let id = ExtentId { volume: self.slot.volume, session: self.slot.session, counter: number + 1 };
        ExtentRow { id, ..self.model }
    }

    fn add_files(&mut self, kind: &str, count: u64, have_data: bool) -> anyhow::Result<()> {
        for numbers in ranges(count, PER_DIRECTORY) {
            let directory =
                self.create(Ino::ROOT, &NewKind::Directory, [directory_name(kind, numbers.start)])?[0];
            self.machine.added.clear();
            let files = self.create(directory, &NewKind::File, numbers.clone().map(file_name))?;
            if have_data {
                let write = |(ino, number)| {
                    let extent = self.extent(number);
                    let segment = Segment { start: 0, len: FILE_BYTES, extent: extent.id, offset: 0 };
                    commit(ino, FILE_BYTES.into(), vec![extent], vec![segment])
                };
                self.run(Vec::from_iter(files.into_iter().zip(numbers).map(write)))?;
            }
            // No later command concerns these files.
            for key in self.machine.added.drain(..) {
                self.machine.memory.0.remove(&key);
            }
        }
        Ok(())
    }

    /// Creates a file whose pages all refer to the start of the real file's extent.
    fn add_fragmented_file(&mut self, name: &str, rows: u64) -> anyhow::Result<Ino> {
        let ino = self.create(Ino::ROOT, &NewKind::File, [name.to_owned()])?[0];
        let extent = self.model.id;
        for pages in ranges(rows, ROWS_AT_ONCE) {
            let size = pages.end * u64::from(PAGE);
            let segment = |page| Segment { start: page * u64::from(PAGE), len: PAGE, extent, offset: 0 };
            self.run([commit(ino, size, Vec::new(), pages.map(segment).collect())])?;
        }
        Ok(ino)
    }

    fn add_old_map_rows(&mut self, rows: u64) -> anyhow::Result<()> {
        let ino = self.add_fragmented_file("punched", rows)?;
        let snapshot = SnapshotChange::Create { name: "old".into(), volumes: vec![(self.slot.volume, true)] };
        self.machine.apply(None, Command::Snapshot(snapshot))?;
        for pages in ranges(rows, ROWS_AT_ONCE) {
            let [offset, len] = [pages.start, pages.end - pages.start].map(|pages| pages * u64::from(PAGE));
            self.run([Command::Fallocate {
                ino,
                mode: FallocateMode::PunchHole,
                offset,
                len,
                kill_priv: false,
            }])?;
        }
        Ok(())
    }
}

fn now() -> anyhow::Result<Nanos> {
    Ok(Nanos(SystemTime::UNIX_EPOCH.elapsed()?.as_nanos().try_into()?))
}

/// Commits data that extends a file to `size`, which therefore serves as the sequence number too.
fn commit(ino: Ino, size: u64, extents: Vec<ExtentRow>, segments: Vec<Segment>) -> Command {
    let content = Content::Segments { extents, segments };
    let (grant, applied) = (Grant(0), Dseq(size));
    Command::Commit(Commit { ino, grant, applied, content, size, mtime: None, kill_priv: false })
}
