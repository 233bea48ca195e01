//! Backups that a test writes by hand, and the calls that a kernel would make.

use std::sync::Arc;

use backup_format::{
    Changes, Content, Entry, Manifest, ManifestName, PackWriter, Repository, SeriesId, Slice, VolumeManifest,
    WriteOptions,
};
use clock::SimClock;
use codec::RecoveryKey;
use fuser::FileAttr;
use memory_store::{Kind, MemoryStore};
use namespace::NewKind;
use namespace::replication::Attributes;
use parking_lot::Mutex;
use types::{Ino, Nanos};

use crate::Scope;
use crate::directory::OpenDirectory;
use crate::error::RequestError;
use crate::file::OpenFile;
use crate::tree::{Node, ROOT, Tree};

/// 2023-11-14 22:13:20 UTC.
pub(super) const TIME: u64 = 1_700_000_000;
pub(super) const MTIME: Nanos = Nanos(1_700_000_000_123_456_789);

/// What the kernel reads at once.
const READ: u32 = 128 << 10;

pub(super) fn attributes(kind: NewKind, size: u64) -> Attributes {
    Attributes {
        kind,
        mode: 0o640,
        uid: 7,
        gid: 8,
        size,
        atime: MTIME,
        mtime: MTIME,
        ctime: MTIME,
        btime: MTIME,
    }
}

pub(super) struct Target {
    pub(super) store: MemoryStore,
    pub(super) repository: Repository,
}

impl Target {
    pub(super) async fn new() -> Target {
        let store = MemoryStore::new(Kind::Plain, SimClock::new(MTIME));
        let key = RecoveryKey::new("the key of the backups of these tests, which is no secret").unwrap();
        Target { repository: Repository::create(store.shared(), key, None).await.unwrap(), store }
    }

    /// A volume with a root directory, in the series 1.
    pub(super) fn draft(&self, options: WriteOptions) -> Draft {
        let writer = PackWriter::new(&self.repository, SeriesId(1), 1, Default::default(), options);
        let mut changes = Changes::default();
        changes.put(Entry::Inode { ino: Ino::ROOT, attributes: attributes(NewKind::Directory, 0) });
        Draft { repository: self.repository.clone(), writer, changes }
    }

    pub(super) async fn publish(&self, manifest: &Manifest) -> ManifestName {
        let sealed = self.repository.seal_manifest(manifest);
        self.repository.label(&sealed, &[]).await.unwrap();
        self.repository.put_manifest(&sealed).await.unwrap();
        sealed.name
    }

    pub(super) async fn mount(&self, scope: Scope) -> Mounted {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let received = warnings.clone();
        let warn = Box::new(move |warning: String| received.lock().push(warning));
        Mounted { tree: Tree::new(self.repository.clone(), scope, warn).await.unwrap(), warnings }
    }

    /// Mounts only this volume.
    pub(super) async fn mount_volume(&self, volume: &VolumeManifest) -> Mounted {
        let manifest = backup("plan", 1, 1, vec![volume.clone()]);
        self.mount(Scope::Volume(Box::new(manifest), volume.name.clone())).await
    }

    /// The names of the objects with this ending.
    pub(super) fn objects(&self, ending: &str) -> Vec<String> {
        self.store.names().into_iter().filter(|name| name.ends_with(ending)).collect()
    }
}

pub(super) fn backup(plan: &str, series: u64, number: u64, volumes: Vec<VolumeManifest>) -> Manifest {
    let (series, plan) = (SeriesId(series), plan.to_owned());
    Manifest { series, number, time: TIME + number, plan, volumes, ..Manifest::default() }
}

pub(super) struct Draft {
    repository: Repository,
    pub(super) writer: PackWriter,
    pub(super) changes: Changes,
}

impl Draft {
    pub(super) fn name(&mut self, dir: u64, name: &str, ino: u64) {
        self.changes.put(Entry::Name { dir: Ino(dir), name: name.into(), ino: Ino(ino) });
    }

    /// An inode in the root directory.
    pub(super) fn inode(&mut self, name: &str, ino: u64, attributes: Attributes) {
        self.changes.put(Entry::Inode { ino: Ino(ino), attributes });
        self.name(1, name, ino);
    }

    pub(super) async fn file(&mut self, name: &str, ino: u64, bytes: &[u8]) {
        self.inode(name, ino, attributes(NewKind::File, bytes.len() as u64));
        for (number, piece) in (0_u64..).zip(bytes.chunks(1 << 20)) {
            self.write(ino, number << 20, piece).await;
        }
    }

    pub(super) async fn write(&mut self, ino: u64, offset: u64, bytes: &[u8]) {
        let content = Content::Data(self.slice(bytes).await);
        self.changes.put(Entry::Range { ino: Ino(ino), offset, len: bytes.len() as u64, content });
    }

    pub(super) async fn slice(&mut self, bytes: &[u8]) -> Slice {
        self.writer.write(&[bytes]).await.unwrap()[0]
    }

    pub(super) async fn finish(mut self) -> VolumeManifest {
        let empty = self.repository.reader(SeriesId(1)).index(None);
        let root = empty.apply(self.changes, &mut self.writer).await.unwrap().root();
        self.writer.flush().await.unwrap();
        VolumeManifest { name: "data".to_owned(), root, used: 1 << 40, ..VolumeManifest::default() }
    }
}

pub(super) struct Mounted {
    pub(super) tree: Tree,
    pub(super) warnings: Arc<Mutex<Vec<String>>>,
}

impl Mounted {
    pub(super) async fn stat(&self, path: &str) -> Result<FileAttr, RequestError> {
        let mut found = self.tree.attributes(ROOT).await?;
        for name in path.split('/').filter(|name| !name.is_empty()) {
            found = self.tree.lookup(found.ino.0, name.as_bytes()).await?;
        }
        Ok(found)
    }

    pub(super) async fn number(&self, path: &str) -> u64 {
        self.stat(path).await.unwrap().ino.0
    }

    pub(super) async fn link(&self, path: &str) -> String {
        String::from_utf8(self.tree.link_target(self.number(path).await).await.unwrap()).unwrap()
    }

    /// The names in a directory without the dots, and how the listing has ended. It takes a few of the offered entries at a time.
    pub(super) async fn try_list(&self, path: &str) -> (Vec<String>, Result<(), RequestError>) {
        let mut directory = OpenDirectory::new(&self.tree, self.number(path).await);
        let mut names: Vec<String> = Vec::new();
        loop {
            match directory.read(&self.tree, names.len() as u64).await {
                Ok([]) => return (names.split_off(2), Ok(())),
                Ok(items) => {
                    names.extend(
                        items.iter().take(100).map(|item| String::from_utf8(item.name.clone()).unwrap()),
                    );
                }
                Err(error) => return (names.split_off(2), Err(error)),
            }
        }
    }

    pub(super) async fn list(&self, path: &str) -> Vec<String> {
        let (names, ended) = self.try_list(path).await;
        ended.unwrap();
        names
    }

    pub(super) async fn open(&self, path: &str) -> Result<OpenFile, RequestError> {
        let Node::Inode(volume, ino) = self.tree.node(self.stat(path).await?.ino.0)? else {
            return Err(RequestError::WrongType);
        };
        OpenFile::open(volume, ino).await
    }

    pub(super) async fn read(&self, path: &str) -> Result<Vec<u8>, RequestError> {
        let (file, mut all) = (self.open(path).await?, Vec::new());
        loop {
            let bytes = file.read(all.len() as u64, READ).await?;
            all.extend_from_slice(&bytes);
            if bytes.len() < READ as usize {
                return Ok(all);
            }
        }
    }
}
