//! One volume of one backup, and the attributes of its files.
//!
//! A backup stores neither link counts nor block counts. Both are computed as long as that is cheap. Beyond that they are estimates
//! with which `cp -a`, `tar` and `rsync` still keep all hard links and holes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use backup_format::{
    CAPABILITY, Content, Entry, Error, Index, Key, Keys, Manifest, Reader, Repository, SeriesId, Stat,
    VolumeManifest,
};
use fuser::{FileAttr, FileType, INodeNo};
use futures_util::future::try_join_all;
use namespace::NewKind;
use namespace::replication::Attributes;
use tokio::sync::OnceCell;
use types::{Ino, Nanos};

use crate::chunks::Chunks;
use crate::error::RequestError;
use crate::read_ahead::Credit;

/// Links are counted in volumes with at most this many inodes. That reads all names.
pub(crate) const COUNTED_INODES_MAX: u64 = 100_000;
const COUNTED_NAMES_MAX: u64 = 4 * COUNTED_INODES_MAX;

/// The most files with several names that a mount remembers.
const LINKED_FILES_MAX: usize = 1 << 20;

/// The link count of every file whose links are not counted. Programs compare inode numbers only if it is above 1.
const UNKNOWN_LINKS: u32 = 2;

/// The ranges of the files up to this size are read in one scan, and those of each larger file in its own.
const SMALL_FILE_MAX: u64 = 32 << 20;

/// The most ranges that a scan reads for each of its files, and the scans that run at once.
const COUNTED_RANGES_MAX: usize = 1024;
const PARALLEL: usize = 32;

const PAGE: u64 = 4096;

/// The size of reads that `st_blksize` suggests.
pub(crate) const READ_BYTES: u32 = 128 << 10;

/// What all volumes of a mount share.
pub(crate) struct Shared {
    /// The owner of the caches of all readers.
    reader: Reader,
    pub(crate) chunks: Chunks,
    pub(crate) open_files: AtomicU64,
    volumes: AtomicU64,
    linked_files: AtomicUsize,
}

impl Shared {
    pub(crate) fn new(repository: &Repository) -> Shared {
        Shared {
            reader: repository.reader(SeriesId::default()),
            chunks: Chunks::new(),
            open_files: AtomicU64::new(0),
            volumes: AtomicU64::new(0),
            linked_files: AtomicUsize::new(0),
        }
    }
}

/// The link counts above 1; `None` if they are unknown.
type Links = Option<BTreeMap<Ino, u32>>;

pub(crate) struct Volume {
    /// Tells it from the other volumes of the mount.
    pub(crate) number: u64,
    /// Names it in warnings.
    pub(crate) title: String,
    pub(crate) shared: Arc<Shared>,
    pub(crate) reader: Reader,
    pub(crate) index: Index,
    pub(crate) credit: Credit,
    used: u64,
    inodes: u64,
    links: OnceCell<Links>,
}

impl Volume {
    pub(crate) fn new(shared: &Arc<Shared>, backup: &Manifest, saved: &VolumeManifest) -> Volume {
        let reader = shared.reader.for_series(backup.series);
        Volume {
            number: shared.volumes.fetch_add(1, Relaxed),
            title: format!("volume {} of backup {}", saved.name, backup.id()),
            shared: shared.clone(),
            index: reader.index(saved.root),
            reader,
            credit: Credit::default(),
            used: saved.used,
            inodes: saved.inodes,
            links: OnceCell::new(),
        }
    }

    /// The attributes of each inode, with its number in the volume. An inner error is damage.
    pub(crate) async fn attributes(&self, inodes: &[Ino]) -> Result<Vec<Result<FileAttr, Error>>, Error> {
        let stats = self.index.stat_all(inodes).await?;
        let (mut files, mut needs_links) = (BTreeMap::new(), false);
        for (ino, stat) in inodes.iter().zip(&stats) {
            let Ok(Stat { attributes, .. }) = stat else { continue };
            needs_links |= attributes.kind != NewKind::Directory;
            if attributes.kind == NewKind::File && attributes.size > PAGE {
                files.insert(*ino, attributes.size);
            }
        }
        let links = match needs_links {
            true => self.links.get_or_try_init(|| self.count_links()).await?.as_ref(),
            false => None,
        };
        let stored = self.stored_bytes(&files).await?;
        let describe = |(ino, stat): (&Ino, Result<Stat, Error>)| {
            let Stat { attributes, .. } = stat?;
            let links = links.map_or(UNKNOWN_LINKS, |links| links.get(ino).copied().unwrap_or(1));
            // A file that takes less than its size makes programs look for its holes.
            let estimate = self.used.min(attributes.size.saturating_sub(PAGE));
            Ok(file_attr(*ino, &attributes, links, stored.get(ino).copied().unwrap_or(estimate)))
        };
        Ok(inodes.iter().zip(stats).map(describe).collect())
    }

    pub(crate) async fn lookup(&self, dir: Ino, name: &[u8]) -> Result<Ino, RequestError> {
        match self.index.get(Key::name(dir, name)).await? {
            Some(Entry::Name { ino, .. }) => Ok(ino),
            _ => Err(RequestError::NotFound),
        }
    }

    pub(crate) async fn link_target(&self, ino: Ino) -> Result<Vec<u8>, RequestError> {
        match self.index.attributes(ino).await?.kind {
            NewKind::Symlink(target) => Ok(target),
            _ => Err(RequestError::WrongType),
        }
    }

    pub(crate) async fn xattr(&self, ino: Ino, name: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        match self.index.get(Key::xattr(ino, name)).await? {
            Some(Entry::Xattr { value, .. }) => Ok((!self.has_lost(ino, name).await?).then_some(value)),
            _ => Ok(None),
        }
    }

    pub(crate) async fn xattr_names(&self, ino: Ino) -> Result<Vec<Vec<u8>>, Error> {
        let (mut scan, mut names) = (self.index.scan(vec![Keys::inode(ino)]), Vec::new());
        while let Some(entry) = scan.next().await? {
            if let Entry::Xattr { name, .. } = entry
                && !self.has_lost(ino, &name).await?
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Whether a logged write has removed this extended attribute.
    async fn has_lost(&self, ino: Ino, name: &[u8]) -> Result<bool, Error> {
        Ok(name == CAPABILITY && self.index.stat(ino).await?.has_lost_capability)
    }

    async fn count_links(&self) -> Result<Links, Error> {
        if self.inodes > COUNTED_INODES_MAX {
            return Ok(None);
        }
        let (mut scan, mut counts) = (self.index.scan(vec![Keys::all_names()]), BTreeMap::<Ino, u32>::new());
        for _ in 0..COUNTED_NAMES_MAX {
            match scan.next().await {
                Ok(Some(Entry::Name { ino, .. })) => *counts.entry(ino).or_default() += 1,
                Ok(_) => {
                    counts.retain(|_, count| *count > 1);
                    let add =
                        |known: usize| Some(known + counts.len()).filter(|sum| *sum <= LINKED_FILES_MAX);
                    let has_room = self.shared.linked_files.fetch_update(Relaxed, Relaxed, add).is_ok();
                    return Ok(has_room.then_some(counts));
                }
                Err(error) if error.is_damage() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The data of the files with these sizes, without holes. Those with too many ranges are left out.
    async fn stored_bytes(&self, files: &BTreeMap<Ino, u64>) -> Result<BTreeMap<Ino, u64>, Error> {
        let mut groups: Vec<Vec<Ino>> = vec![Vec::new()];
        for (ino, size) in files {
            match *size <= SMALL_FILE_MAX {
                true => groups[0].push(*ino),
                false => groups.push(vec![*ino]),
            }
        }
        let mut stored = BTreeMap::new();
        for batch in groups.chunks(PARALLEL) {
            let mut scans = Vec::new();
            for group in batch {
                scans.push(self.sum_ranges(group));
            }
            for sums in try_join_all(scans).await? {
                stored.extend(sums);
            }
        }
        Ok(stored)
    }

    /// Empty if the ranges are too many or damaged.
    async fn sum_ranges(&self, files: &[Ino]) -> Result<BTreeMap<Ino, u64>, Error> {
        let mut scan = self.index.scan(files.iter().map(|ino| Keys::ranges(*ino)).collect());
        let mut sums: BTreeMap<Ino, u64> = files.iter().map(|ino| (*ino, 0)).collect();
        for _ in 0..=COUNTED_RANGES_MAX * files.len() {
            match scan.next().await {
                Ok(Some(Entry::Range { content: Content::Allocated, .. })) => {}
                Ok(Some(Entry::Range { ino, len, .. })) => {
                    let sum = sums.entry(ino).or_default();
                    *sum = sum.saturating_add(len);
                }
                Ok(_) => return Ok(sums),
                Err(error) if error.is_damage() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(BTreeMap::new())
    }
}

fn file_attr(ino: Ino, attributes: &Attributes, links: u32, stored_bytes: u64) -> FileAttr {
    let (kind, size, rdev) = match &attributes.kind {
        NewKind::File => (FileType::RegularFile, attributes.size, 0),
        NewKind::Directory => (FileType::Directory, PAGE, 0),
        NewKind::Symlink(target) => (FileType::Symlink, target.len() as u64, 0),
        NewKind::Fifo => (FileType::NamedPipe, 0, 0),
        NewKind::Socket => (FileType::Socket, 0, 0),
        NewKind::CharDevice(device) => (FileType::CharDevice, 0, *device),
        NewKind::BlockDevice(device) => (FileType::BlockDevice, 0, *device),
    };
    FileAttr {
        ino: INodeNo(ino.0),
        size,
        // Some programs do not read a file without blocks, and inline and logged bytes are not counted.
        blocks: if kind == FileType::RegularFile {
            stored_bytes.max(PAGE).min(size).div_ceil(512)
        } else {
            0
        },
        atime: system_time(attributes.atime),
        mtime: system_time(attributes.mtime),
        ctime: system_time(attributes.ctime),
        crtime: system_time(attributes.btime),
        kind,
        perm: attributes.mode as u16,
        // For a directory, 1 tells `find` that the number of subdirectories is unknown.
        nlink: if kind == FileType::Directory { 1 } else { links },
        uid: attributes.uid,
        gid: attributes.gid,
        rdev,
        blksize: READ_BYTES,
        flags: 0,
    }
}

pub(crate) fn system_time(time: Nanos) -> SystemTime {
    let span = Duration::from_nanos(time.0.unsigned_abs());
    if time.0 < 0 { UNIX_EPOCH - span } else { UNIX_EPOCH + span }
}
