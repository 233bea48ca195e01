//! A series of backups that a test writes by hand.

use std::path::Path;

use clock::SimClock;
use codec::RecoveryKey;
use memory_store::{Kind, MemoryStore};
use namespace::NewKind;
use namespace::replication::Attributes;
use types::{Ino, Nanos};

use crate::{
    Changes, Content, Depth, Entry, Error, ExtractOptions, Extracted, Index, Manifest, ManifestName,
    PackWriter, Progress, Repository, SeriesId, Slice, Verification, VolumeManifest, WriteOptions, extract,
    verify,
};

pub(super) const SERIES: SeriesId = SeriesId(0x3f9a_1c07_b2d4_e6f8);
pub(super) const KEY: &str = "the key of the sample backups, which is no secret";
pub(super) const MTIME: Nanos = Nanos(1_700_000_000_123_456_789);

/// Sizes with which a few files make a deep tree and many packs.
pub(super) const TINY: WriteOptions = WriteOptions { pack_bytes: 4096, node_bytes: 300 };

pub(super) fn key() -> RecoveryKey {
    RecoveryKey::new(KEY).unwrap()
}

pub(super) fn store(kind: Kind) -> MemoryStore {
    MemoryStore::new(kind, SimClock::new(MTIME))
}

/// Attributes with this process as the owner, so that any user can extract them.
pub(super) fn attributes(kind: NewKind, size: u64) -> Attributes {
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let mode = if kind == NewKind::Directory { 0o755 } else { 0o644 };
    Attributes { kind, mode, uid, gid, size, atime: MTIME, mtime: MTIME, ctime: MTIME, btime: MTIME }
}

pub(super) struct Series {
    pub(super) store: MemoryStore,
    pub(super) repository: Repository,
    /// The changes and the writer of the next backup.
    pub(super) changes: Changes,
    pub(super) writer: PackWriter,
    options: WriteOptions,
    pub(super) backups: Vec<(ManifestName, Manifest)>,
}

impl Series {
    /// Its first backup has a root directory.
    pub(super) async fn new(kind: Kind, options: WriteOptions) -> Series {
        let store = store(kind);
        let repository = Repository::create(store.shared(), key(), None).await.unwrap();
        let (writer, mut changes) =
            (PackWriter::new(&repository, SERIES, 1, Default::default(), options), Changes::default());
        changes.put(Entry::Inode { ino: Ino::ROOT, attributes: attributes(NewKind::Directory, 0) });
        Series { store, repository, changes, writer, options, backups: Vec::new() }
    }

    pub(super) fn name(&mut self, dir: u64, name: impl AsRef<[u8]>, ino: u64) {
        self.changes.put(Entry::Name { dir: Ino(dir), name: name.as_ref().to_vec(), ino: Ino(ino) });
    }

    pub(super) fn inode(&mut self, dir: u64, name: impl AsRef<[u8]>, ino: u64, attributes: Attributes) {
        self.changes.put(Entry::Inode { ino: Ino(ino), attributes });
        self.name(dir, name, ino);
    }

    pub(super) fn directory(&mut self, dir: u64, name: &str, ino: u64) {
        self.inode(dir, name, ino, attributes(NewKind::Directory, 0));
    }

    pub(super) async fn file(&mut self, dir: u64, name: impl AsRef<[u8]>, ino: u64, bytes: &[u8]) {
        self.inode(dir, name, ino, attributes(NewKind::File, bytes.len() as u64));
        self.write(ino, 0, bytes).await;
    }

    pub(super) async fn write(&mut self, ino: u64, offset: u64, bytes: &[u8]) {
        let data = self.slice(bytes).await;
        self.changes.put(range(ino, offset, data));
    }

    pub(super) async fn slice(&mut self, bytes: &[u8]) -> Slice {
        self.writer.write(&[bytes]).await.unwrap()[0]
    }

    /// The newest index, with empty caches.
    pub(super) fn index(&self) -> Index {
        self.repository.reader(SERIES).index(self.backups.last().and_then(|(_, last)| last.volumes[0].root))
    }

    /// Completes a backup, and begins the next one from what is stored.
    pub(super) async fn commit(&mut self) {
        let root =
            self.index().apply(std::mem::take(&mut self.changes), &mut self.writer).await.unwrap().root();
        let number = self.backups.len() as u64 + 1;
        let manifest = Manifest {
            series: SERIES,
            number,
            full: 1,
            time: 1_700_000_000 + number,
            plan: "plan".to_owned(),
            kept: self.backups.iter().map(|(name, _)| *name).collect(),
            packs: self.writer.save_list().await.unwrap(),
            volumes: vec![VolumeManifest { name: "data".to_owned(), root, ..Default::default() }],
            ..Default::default()
        };
        let sealed = self.repository.seal_manifest(&manifest);
        self.repository.put_manifest(&sealed).await.unwrap();
        let list = self.repository.reader(SERIES).pack_list(&manifest.packs).await.unwrap();
        self.writer = PackWriter::new(&self.repository, SERIES, number + 1, list, self.options);
        self.backups.push((sealed.name, manifest));
    }

    pub(super) async fn extract(&self, path: &str, to: &Path, is_partial: bool) -> Result<Extracted, Error> {
        let (index, path, to) = (self.index(), path.to_owned(), to.to_owned());
        let options = ExtractOptions { is_partial, ..ExtractOptions::default() };
        // As a task, which also shows that the future can be sent between threads.
        let task = async move { extract(&index, path.as_bytes(), &to, &options, &Progress::default()).await };
        tokio::spawn(task).await.unwrap()
    }

    pub(super) async fn verify(&self, depth: Depth) -> Verification {
        let (repository, names) =
            (self.repository.clone(), self.backups.iter().map(|(name, _)| *name).collect::<Vec<_>>());
        let task = async move { verify(&repository, &names, depth, &Progress::default()).await };
        tokio::spawn(task).await.unwrap().unwrap()
    }

    /// The names of the objects with this ending.
    pub(super) fn objects(&self, ending: &str) -> Vec<String> {
        self.store.names().into_iter().filter(|name| name.ends_with(ending)).collect()
    }
}

pub(super) fn range(ino: u64, offset: u64, data: Slice) -> Entry {
    Entry::Range { ino: Ino(ino), offset, len: data.len.into(), content: Content::Data(data) }
}

/// The paths below a local directory, in order.
pub(super) fn paths_in(dir: &Path) -> Vec<std::path::PathBuf> {
    let (mut paths, mut dirs) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(next) = dirs.pop() {
        for entry in std::fs::read_dir(next).unwrap().map(Result::unwrap) {
            dirs.extend(entry.file_type().unwrap().is_dir().then(|| entry.path()));
            paths.push(entry.path().strip_prefix(dir).unwrap().to_owned());
        }
    }
    paths.sort();
    paths
}
