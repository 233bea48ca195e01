//! Copies a file or a tree from a backup to a local directory.
//!
//! Everything is created in a private staging directory inside the destination, and moved into place when all of it is complete and
//! durable. So a failure leaves nothing that looks whole, and no other user can interfere. Directories are opened by descriptor and
//! one name at a time, and every name is created exclusively, so no backup can lead a write through a symbolic link.
//!
//! 1. The directories are walked level by level, and created.
//! 2. The other files are written in the order of their inode numbers, which is the order of their data in the packs. All names of
//!    an inode are then together, and become hard links. The list of names takes about 100 bytes of memory for each.
//! 3. The directories get their attributes, children first.

mod files;
mod metadata;
mod staging;

use std::collections::BTreeMap;
use std::path::Path;

use namespace::NewKind;
use serde::Serialize;
use types::Ino;

use self::metadata::{Metadata, Omissions, Target};
use self::staging::{Staging, TOP};
use crate::browse::{components, dangling};
use crate::{Entry, Error, Index, Keys, NAMED_MAX, Progress};

/// The most inodes that one scan looks for.
const BATCH: usize = 65_536;

/// How to extract.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExtractOptions {
    /// Whether to continue after damage. A damaged file then has zeros in place of its lost data, and the name `NAME.INODE.partial`.
    pub is_partial: bool,
}

/// What an extraction has created.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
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
/// It blocks on file I/O. On a runtime with several threads, the next data is fetched meanwhile.
#[border::boxed]
pub async fn extract(
    index: &Index,
    path: &[u8],
    to: &Path,
    options: &ExtractOptions,
    progress: &Progress,
) -> Result<Extracted, Error> {
    let (ino, mut names) = (index.resolve(path).await?, components(path)?);
    let last = names.pop();
    let mut extraction = Extraction {
        index,
        options,
        progress,
        staging: Staging::create(to, &names)?,
        directories: BTreeMap::new(),
        files: Vec::new(),
        omissions: Omissions::default(),
        result: Extracted::default(),
    };
    let level = match last {
        Some(name) => vec![Name { ino, dir: TOP, name: name.into(), size: 0 }],
        None => extraction.enter_root().await?,
    };
    extraction.walk(level).await?;
    extraction.write_files().await?;
    extraction.finish()
}

/// A name to create.
struct Name {
    ino: Ino,
    /// The number that the staging directory has given its parent.
    dir: usize,
    name: Box<[u8]>,
    /// The size of a regular file, once its attributes are read.
    size: u64,
}

struct Extraction<'a> {
    index: &'a Index,
    options: &'a ExtractOptions,
    progress: &'a Progress,
    staging: Staging,
    /// The created directories, each with its number in `staging`.
    directories: BTreeMap<Ino, (usize, Metadata)>,
    /// The names of all other inodes.
    files: Vec<Name>,
    omissions: Omissions,
    result: Extracted,
}

impl Extraction<'_> {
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
                let dir = self.staging.make_directory(name.dir, &name.name)?;
                self.directories.insert(name.ino, (dir, metadata.clone()));
                self.result.directories += 1;
                return Ok(Some(dir));
            }
        };
        self.note_damaged_file(&name, why).map(|()| None)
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
        let (mut scan, mut names) = (self.index.scan(keys), Vec::new());
        loop {
            match scan.next().await {
                Ok(None) => return Ok(names),
                Ok(Some(Entry::Name { dir, name, ino })) => {
                    names.extend(dirs.get(&dir).map(|dir| Name {
                        ino,
                        dir: *dir,
                        name: name.into(),
                        size: 0,
                    }));
                }
                other => self.note_damage(other.map(drop))?,
            }
        }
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

    /// Gives the directories their attributes, and moves everything into place.
    fn finish(mut self) -> Result<Extracted, Error> {
        let mut directories: Vec<(usize, Metadata)> = self.directories.into_values().collect();
        directories.sort_by_key(|(dir, _)| std::cmp::Reverse(*dir));
        // Moving a directory needs write permission for it, so those at the top get their modes afterward.
        let (outer, inner): (Vec<_>, Vec<_>) =
            directories.into_iter().partition(|(dir, _)| self.staging.is_outer(*dir));
        for (dirs, are_published) in [(inner, false), (outer, true)] {
            if are_published {
                self.staging.publish()?;
            }
            for (dir, metadata) in dirs {
                if dir != TOP || self.staging.has_created_destination() {
                    let fd = self.staging.open(dir)?;
                    metadata.apply(
                        Target::Open(&fd),
                        &|| self.staging.local_path(dir, b""),
                        &mut self.omissions,
                    );
                }
            }
        }
        self.staging.sync()?;
        Ok(Extracted { warnings: self.omissions.into_warnings(), ..self.result })
    }
}
