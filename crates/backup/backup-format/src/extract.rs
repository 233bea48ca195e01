//! Copies a file or a tree from a backup to a local directory.
//!
//! Everything is created in a private workspace inside the destination, and moved into place when all of it is complete and durable.
//! So a failure leaves nothing that looks whole, and no other user can interfere. Directories are opened by descriptor and one name at
//! a time, and every name is created exclusively, so no backup can lead a write through a symbolic link.
//!
//! 1. The directories are walked level by level, and created.
//! 2. The other files are written in the order of their inode numbers, which is the order of their data in the packs. All names of
//!    an inode are then together, and become hard links. The list of names takes about 100 bytes of memory for each.
//! 3. The directories get their attributes, children first.
//!
//! During step 2, checkpoints record how far the files are durable. The workspace outlives a failure, and the next attempt walks the
//! directories again and continues at the checkpoint.
//!
//! | module | has |
//! |---|---|
//! | `workspace`, `staging` | the private directory; the tree of finished files in it |
//! | `files`, `metadata` | the content of files; their owners, modes and attributes |
//! | `checkpoint`, `resume` | what is recorded for the next attempt; what that attempt keeps |

mod checkpoint;
mod files;
mod metadata;
mod resume;
mod staging;
mod workspace;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use namespace::NewKind;
use namespace::limits::NAME_MAX;
use serde::{Deserialize, Serialize};
use types::Ino;

use self::checkpoint::{Checkpoint, Pace, Publishing};
use self::metadata::{Metadata, Target};
use self::staging::{Staging, TOP};
pub use self::workspace::{Unfinished, unfinished};
use crate::browse::{components, dangling};
use crate::{Entry, Error, Index, Keys, NAMED_MAX, Progress};

/// The most inodes that one scan looks for.
const BATCH: usize = 65_536;

/// How to extract.
#[derive(Clone, Debug, Default)]
pub struct ExtractOptions {
    /// Whether to continue after damage. A damaged file then has zeros in place of its lost data, and the name `NAME.INODE.partial`.
    pub is_partial: bool,
    /// What the user has asked for, in any words. It is only recorded, for [`unfinished`].
    pub request: String,
    /// The backup that the request has led to, which is recorded likewise.
    pub backup: String,
}

/// What an extraction has created.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Extracted {
    /// The names of everything but directories.
    pub files: u64,
    /// The directories.
    pub directories: u64,
    /// The bytes of file data, without holes.
    pub bytes: u64,
    /// The number of files that are incomplete or missing because of damage.
    pub damaged_files: u64,
    /// The paths of the first 100 of them in the volume.
    pub damaged: Vec<String>,
    /// Whether a part of the index is lost, so that files may be missing whose names are unknown.
    pub is_index_damaged: bool,
    /// The owners, attributes and special files that the destination has refused.
    pub warnings: Vec<String>,
}

impl Extracted {
    /// Whether it has met no damage.
    pub fn is_complete(&self) -> bool {
        self.damaged_files == 0 && !self.is_index_damaged
    }
}

/// Extracts the file or directory at `path` into the directory `to`, which is created if necessary. For the root, its entries are
/// extracted. Nothing is overwritten, and everything is durable on return.
///
/// After an error, a cancellation or a crash, another call for the same index, path and directory continues. Its result also counts
/// what the earlier ones have finished.
///
/// It blocks on file I/O, also when it is dropped. On a runtime with several threads, the next data is fetched meanwhile.
#[border::boxed]
pub async fn extract(
    index: &Index,
    path: &[u8],
    to: &Path,
    options: &ExtractOptions,
    progress: &Progress,
) -> Result<Extracted, Error> {
    let (ino, mut names) = (index.resolve(path).await?, components(path)?);
    let workspace = workspace::name_for(index.root(), &names);
    let last = names.pop();
    let staging = Staging::open_in(to, &workspace, &names)?;
    let mut extraction = Extraction {
        index,
        options,
        progress,
        checkpoint: staging.workspace.load()?.unwrap_or_default(),
        staging,
        partial: None,
        pace: Pace::new(),
        has_saved: false,
        has_failed_to_write: false,
        directories: BTreeMap::new(),
        files: Vec::new(),
        result: Extracted::default(),
    };
    let result = extraction.run(last.map(|name| Name::new(ino, TOP, name.into()))).await;
    extraction.has_failed_to_write = matches!(result, Err(Error::Local { .. }));
    result
}

/// A name to create.
struct Name {
    ino: Ino,
    /// The number that the staging directory has given its parent.
    dir: usize,
    name: Box<[u8]>,
    /// The size of a regular file, once its attributes are read.
    size: u64,
    /// How an earlier attempt has created it.
    staged: Option<Spelling>,
}

/// How a name appears in the destination.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    Own,
    /// The file lacks some of its data or attributes.
    Partial,
}

impl Name {
    fn new(ino: Ino, dir: usize, name: Box<[u8]>) -> Name {
        Name { ino, dir, name, size: 0, staged: None }
    }

    fn spelled(&self, spelling: Spelling) -> Vec<u8> {
        // With the inode number, the name differs from that of an intact file that ends in `.partial`.
        let suffix = match spelling {
            Spelling::Own => return self.name.to_vec(),
            Spelling::Partial => format!(".{}.partial", self.ino),
        };
        [&self.name[..self.name.len().min(NAME_MAX - suffix.len())], suffix.as_bytes()].concat()
    }
}

struct Extraction<'a> {
    index: &'a Index,
    options: &'a ExtractOptions,
    progress: &'a Progress,
    staging: Staging,
    /// The next checkpoint. It is valid whenever the extraction can be dropped.
    checkpoint: Checkpoint,
    /// The file that its position is in.
    partial: Option<Arc<OwnedFd>>,
    pace: Pace,
    /// Whether a stored checkpoint records finished work.
    has_saved: bool,
    /// A failed write or sync may have lost earlier data, which no later sync would report.
    has_failed_to_write: bool,
    /// The created directories, each with its number in `staging`.
    directories: BTreeMap<Ino, (usize, Metadata)>,
    /// The names of all other inodes.
    files: Vec<Name>,
    result: Extracted,
}

impl Drop for Extraction<'_> {
    fn drop(&mut self) {
        if self.pace.has_unsaved_work() && !self.has_failed_to_write {
            // If this fails, the next attempt continues at the previous checkpoint.
            let _ = self.save();
        }
        if !self.has_saved {
            self.partial = None;
            self.staging.discard(self.checkpoint.has_created_destination);
        }
    }
}

impl Extraction<'_> {
    /// Extracts one name, or else the entries of the root.
    async fn run(&mut self, name: Option<Name>) -> Result<Extracted, Error> {
        let checkpoint = &mut self.checkpoint;
        self.has_saved = checkpoint.position.ino > 0 || checkpoint.publishing.is_some();
        checkpoint.has_created_destination |= self.staging.is_destination_new;
        checkpoint.request.clone_from(&self.options.request);
        checkpoint.backup.clone_from(&self.options.backup);
        self.check_publishing();
        self.staging.workspace.store(&self.checkpoint, self.has_saved)?;
        let level = match name {
            Some(name) => {
                let mut level = vec![name];
                self.match_staged(TOP, &mut level)?;
                level
            }
            None => self.enter_root().await?,
        };
        if self.checkpoint.publishing.is_some() {
            self.recall_outer(level).await?;
        } else {
            self.walk(level).await?;
            self.write_files().await?;
            self.begin_publishing()?;
        }
        self.publish()
    }

    /// Makes all work durable, and stores the checkpoint.
    fn save(&mut self) -> Result<(), Error> {
        let synced = self.partial.iter().try_for_each(rustix::fs::fsync);
        synced.map_err(|error| self.staging.error(TOP, b"", error))?;
        self.staging.sync()?;
        self.staging.workspace.store(&self.checkpoint, true)?;
        self.has_saved = true;
        self.pace.note_saved();
        Ok(())
    }

    /// Stores the checkpoint if it is due after this many more bytes.
    async fn count_work(&mut self, bytes: u64) -> Result<(), Error> {
        if self.pace.add(bytes) {
            self.save()?;
        }
        // If the store is faster than the destination, nothing else waits, and the caller could not cancel.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Makes the destination stand for the volume's root, and returns its names.
    async fn enter_root(&mut self) -> Result<Vec<Name>, Error> {
        let metadata = self.read_metadata(&[Ino::ROOT]).await?.remove(&Ino::ROOT);
        let metadata = metadata.filter(|metadata| metadata.attributes.kind == NewKind::Directory);
        match metadata {
            Some(metadata) => drop(self.directories.insert(Ino::ROOT, (TOP, metadata))),
            None => self.note_damage(Err(dangling(Ino::ROOT)))?,
        }
        self.read_names(&BTreeMap::from([(Ino::ROOT, TOP)])).await
    }

    /// Creates the directories among these names and below them, and collects the other names.
    async fn walk(&mut self, mut level: Vec<Name>) -> Result<(), Error> {
        while !level.is_empty() {
            level.sort_by_key(|name| name.ino);
            let (mut names, mut next) = (level.into_iter(), Vec::new());
            while names.len() > 0 {
                let batch: Vec<Name> = names.by_ref().take(BATCH).collect();
                let inodes: Vec<Ino> = batch.iter().map(|name| name.ino).collect();
                let (found, mut created) = (self.read_metadata(&inodes).await?, BTreeMap::new());
                for name in batch {
                    let ino = name.ino;
                    created.extend(self.place(name, found.get(&ino))?.map(|dir| (ino, dir)));
                }
                next.extend(self.read_names(&created).await?);
            }
            level = next;
        }
        Ok(())
    }

    /// Creates a directory and returns its number, or keeps another file for later.
    fn place(&mut self, name: Name, metadata: Option<&Metadata>) -> Result<Option<usize>, Error> {
        if name.dir == TOP {
            self.staging.check_free(&name.name)?;
        }
        let why = match metadata {
            None => dangling(name.ino).to_string(),
            Some(metadata) if metadata.attributes.kind != NewKind::Directory => {
                let size =
                    if metadata.attributes.kind == NewKind::File { metadata.attributes.size } else { 0 };
                self.files.push(Name { size, ..name });
                return Ok(None);
            }
            Some(_) if name.ino == Ino::ROOT || self.directories.contains_key(&name.ino) => {
                "the index gives this directory two names".to_owned()
            }
            Some(metadata) => {
                let dir = self.staging.make_directory(name.dir, &name.name, name.staged.is_some())?;
                self.directories.insert(name.ino, (dir, metadata.clone()));
                self.result.directories += 1;
                return Ok(Some(dir));
            }
        };
        self.note_damaged_file(&name, why)?;
        self.unstage(&name).map(|()| None)
    }

    /// The attributes of these inodes, and the extended attributes of the directories among them.
    async fn read_metadata(&mut self, inodes: &[Ino]) -> Result<BTreeMap<Ino, Metadata>, Error> {
        let keys = inodes.iter().map(|ino| Keys::inode(*ino)).collect();
        let (mut scan, mut found) = (self.index.scan(keys), BTreeMap::new());
        loop {
            match scan.next().await {
                Ok(None) => return Ok(found),
                Ok(Some(Entry::Inode { ino, attributes })) => {
                    drop(found.insert(ino, Metadata::of(attributes)))
                }
                Ok(Some(Entry::Xattr { ino, name, value })) => {
                    if let Some(metadata) = found.get_mut(&ino)
                        && metadata.attributes.kind == NewKind::Directory
                    {
                        metadata.xattrs.push((name, value));
                    }
                }
                other => self.note_damage(other.map(drop))?,
            }
        }
    }

    /// The names in these directories, which are given with their numbers in `staging`.
    async fn read_names(&mut self, dirs: &BTreeMap<Ino, usize>) -> Result<Vec<Name>, Error> {
        let keys = dirs.keys().map(|dir| Keys::names(*dir)).collect();
        let (mut scan, mut names) = (self.index.scan(keys), Vec::<Name>::new());
        loop {
            match scan.next().await {
                Ok(None) => break,
                Ok(Some(Entry::Name { dir, name, ino })) => {
                    names.extend(dirs.get(&dir).map(|dir| Name::new(ino, *dir, name.into())));
                }
                other => self.note_damage(other.map(drop))?,
            }
        }
        let mut start = 0;
        for &dir in dirs.values() {
            let end = start + names[start..].iter().take_while(|name| name.dir == dir).count();
            self.match_staged(dir, &mut names[start..end])?;
            start = end;
        }
        Ok(names)
    }

    /// Passes an error on, unless it is damage of the index and the extraction may be partial.
    fn note_damage(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        match result {
            Err(error) if error.is_damage() && self.options.is_partial => {
                self.result.is_index_damaged = true;
                Ok(())
            }
            Err(error) if error.is_damage() => {
                Err(Error::DamagedFile { path: "all files".to_owned(), why: error.to_string() })
            }
            other => other,
        }
    }

    /// Fails unless the extraction may be partial.
    fn note_damaged_file(&mut self, name: &Name, why: String) -> Result<(), Error> {
        let path = self.staging.path_in_volume(name.dir, &name.name);
        if !self.options.is_partial {
            return Err(Error::DamagedFile { path, why });
        }
        self.result.damaged_files += 1;
        if self.result.damaged.len() < NAMED_MAX {
            self.result.damaged.push(path);
        }
        Ok(())
    }

    /// Gives the inner directories their attributes, and records that only publishing remains.
    fn begin_publishing(&mut self) -> Result<(), Error> {
        // Moving a directory needs write permission for it, so those at the top get their modes afterward.
        self.finish_directories(&|staging, dir| !staging.is_outer(dir))?;
        let result = Extracted { bytes: self.checkpoint.bytes, ..std::mem::take(&mut self.result) };
        self.checkpoint.publishing = Some(Publishing { names: self.staging.take_outer_names()?, result });
        self.save()
    }

    /// Moves everything into place, and removes the workspace.
    fn publish(&mut self) -> Result<Extracted, Error> {
        self.staging.publish()?;
        self.finish_directories(&|_, dir| dir != TOP)?;
        self.partial = None;
        self.staging.workspace.remove()?;
        if self.checkpoint.has_created_destination {
            self.finish_directories(&|_, _| true)?;
        }
        self.staging.sync()?;
        let Checkpoint { publishing, omissions, .. } = std::mem::take(&mut self.checkpoint);
        let result = publishing.map(|publishing| publishing.result).unwrap_or_default();
        Ok(Extracted { warnings: omissions.into_warnings(), ..result })
    }

    /// Gives the chosen directories their attributes, children first, and forgets them.
    fn finish_directories(&mut self, is_chosen: &dyn Fn(&Staging, usize) -> bool) -> Result<(), Error> {
        let (chosen, others): (BTreeMap<_, _>, _) = std::mem::take(&mut self.directories)
            .into_iter()
            .partition(|(_, (dir, _))| is_chosen(&self.staging, *dir));
        self.directories = others;
        let mut chosen: Vec<(usize, Metadata)> = chosen.into_values().collect();
        chosen.sort_by_key(|(dir, _)| std::cmp::Reverse(*dir));
        for (dir, metadata) in chosen {
            let (fd, omissions) = (self.staging.open(dir)?, &mut self.checkpoint.omissions);
            metadata.apply(Target::Open(&fd), &|| self.staging.local_path(dir, b""), omissions);
        }
        Ok(())
    }
}
