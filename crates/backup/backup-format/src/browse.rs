//! Paths and directory listings in a backup. No function here follows a symbolic link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use namespace::NewKind;
use namespace::replication::Attributes;
use types::{Ino, Nanos, printable};

use crate::{Entry, Error, Index, Key, Keys, Scan};

/// How many names of a listing get their attributes at once.
const LISTED_AT_ONCE: usize = 1024;

/// The most components of a reported path. Each one costs a scan of all names.
const REPORTED_DEPTH_MAX: usize = 64;

/// The extended attribute that an unprivileged write removes.
pub const CAPABILITY: &[u8] = b"security.capability";

pub(crate) const SET_UID: u32 = 0o4000;
pub(crate) const SET_GID: u32 = 0o2000;
const GROUP_EXECUTE: u32 = 0o010;

/// An inode as it is after its logged writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stat {
    /// Its attributes.
    pub attributes: Attributes,
    /// Whether one of the writes has removed [`CAPABILITY`].
    pub has_lost_capability: bool,
}

/// Changes the times and the mode as a logged write does.
pub(crate) fn apply_write(attributes: &mut Attributes, time: Nanos, kill_priv: bool) {
    let Attributes { mode, mtime, ctime, .. } = attributes;
    (*mtime, *ctime) = (time.max(*mtime), time.max(*ctime));
    if kill_priv {
        *mode &= if *mode & GROUP_EXECUTE == 0 { !SET_UID } else { !(SET_UID | SET_GID) };
    }
}

/// The names in a path, which starts at the volume's root with or without a slash.
pub(crate) fn components(path: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let names: Vec<&[u8]> =
        path.split(|byte| *byte == b'/').filter(|name| !matches!(name, [] | [b'.'])).collect();
    if names.contains(&&b".."[..]) {
        let path = printable(path);
        return Err(Error::Invalid(format!(
            "the path {path} contains `..`; give it from the root of the volume"
        )));
    }
    Ok(names)
}

/// The error for an inode that has a name but no attributes.
pub(crate) fn dangling(ino: Ino) -> Error {
    Error::DamagedIndex { keys: Keys::inode(ino), why: format!("it lacks inode {ino}") }
}

impl Index {
    /// The attributes of an inode that has a name. They do not show its logged writes.
    pub async fn attributes(&self, ino: Ino) -> Result<Attributes, Error> {
        match self.get(Key::inode(ino)).await? {
            Some(Entry::Inode { attributes, .. }) => Ok(attributes),
            _ => Err(dangling(ino)),
        }
    }

    /// Each of these inodes, which have names. The outer error means that the store is unavailable, and an inner one is damage.
    #[border::boxed]
    pub async fn stat_all(&self, inodes: &[Ino]) -> Result<Vec<Result<Stat, Error>>, Error> {
        let keys_of = |ino: Ino| [Keys::only(Key::inode(ino)), Keys::logged(ino)];
        let mut scan = self.scan(inodes.iter().flat_map(|ino| keys_of(*ino)).collect());
        let mut found = BTreeMap::<Ino, Result<Stat, Error>>::new();
        loop {
            match scan.next().await {
                Ok(None) => break,
                Ok(Some(Entry::Inode { ino, attributes })) => {
                    found.entry(ino).or_insert(Ok(Stat { attributes, has_lost_capability: false }));
                }
                Ok(Some(Entry::Logged { ino, offset, time, kill_priv, data, .. })) => {
                    if let Some(Ok(Stat { attributes, has_lost_capability })) = found.get_mut(&ino)
                        && attributes.kind == NewKind::File
                    {
                        attributes.size = attributes.size.max(offset + u64::from(data.len));
                        apply_write(attributes, time, kill_priv);
                        *has_lost_capability |= kill_priv;
                    }
                }
                Ok(Some(_)) => {}
                Err(Error::DamagedIndex { keys, why }) => {
                    let is_lost = |wanted: &Keys| keys.start < wanted.end && wanted.start < keys.end;
                    for &ino in inodes {
                        let [own, logged] = keys_of(ino);
                        let is_file = matches!(found.get(&ino), Some(Ok(stat)) if stat.attributes.kind == NewKind::File);
                        if is_lost(&own) || (is_file && is_lost(&logged)) {
                            found.insert(
                                ino,
                                Err(Error::DamagedIndex { keys: keys.clone(), why: why.clone() }),
                            );
                        }
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(inodes.iter().map(|ino| found.get(ino).cloned().unwrap_or_else(|| Err(dangling(*ino)))).collect())
    }

    /// The same for one inode.
    #[border::boxed]
    pub async fn stat(&self, ino: Ino) -> Result<Stat, Error> {
        self.stat_all(&[ino]).await?.pop().unwrap_or_else(|| Err(dangling(ino)))
    }

    /// The first range of a file that ends after `offset`.
    #[border::boxed]
    pub async fn range_from(&self, ino: Ino, offset: u64) -> Result<Option<Entry>, Error> {
        let found = self.ceilings(&[Key::range(ino, offset)]).await?.pop().flatten();
        Ok(found.filter(|entry| Keys::ranges(ino).contains(&entry.key())))
    }

    /// The inode at a path.
    #[border::boxed]
    pub async fn resolve(&self, path: &[u8]) -> Result<Ino, Error> {
        let (names, mut at) = (components(path)?, Ino::ROOT);
        for depth in 0..names.len() {
            if let Some(Entry::Name { ino, .. }) = self.get(Key::name(at, names[depth])).await? {
                at = ino;
                continue;
            }
            let kind = self.attributes(at).await?.kind;
            let [parent, whole] = [&names[..depth], &names[..]].map(|names| printable(&names.join(&b'/')));
            return Err(Error::NotFound(match kind {
                NewKind::Directory => {
                    format!("the backup has no /{whole}; `holdfast backup ls` shows what /{parent} contains")
                }
                NewKind::Symlink(target) => format!(
                    "the backup has no /{whole}: /{parent} is a symbolic link to {}; use the path of its target",
                    printable(&target)
                ),
                _ => format!("the backup has no /{whole}: /{parent} is not a directory"),
            }));
        }
        Ok(at)
    }

    /// Lists the names in a directory, starting `after` one of them.
    pub fn list(&self, dir: Ino, after: Option<&[u8]>) -> Listing {
        let start = Key::name(dir, after.unwrap_or_default()).successor();
        Listing {
            index: self.clone(),
            names: self.scan(vec![Keys { start, ..Keys::names(dir) }]),
            ready: VecDeque::new(),
        }
    }

    /// One path for each inode, for a report. If the index is damaged, a path may begin with the number of an inode.
    #[border::boxed]
    pub async fn paths(&self, inodes: &BTreeSet<Ino>) -> Result<BTreeMap<Ino, String>, Error> {
        let mut parents: BTreeMap<Ino, (Ino, Vec<u8>)> = BTreeMap::new();
        let mut wanted = inodes.clone();
        for _ in 0..REPORTED_DEPTH_MAX {
            wanted.retain(|ino| *ino != Ino::ROOT && !parents.contains_key(ino));
            let (mut scan, mut dirs) = (self.scan(vec![Keys::all_names()]), BTreeSet::new());
            while !wanted.is_empty() {
                match scan.next().await {
                    Ok(Some(Entry::Name { dir, name, ino })) if wanted.remove(&ino) => {
                        parents.insert(ino, (dir, name));
                        dirs.insert(dir);
                    }
                    Ok(None) => break,
                    Err(error) if !error.is_damage() => return Err(error),
                    _ => {}
                }
            }
            wanted = dirs;
        }
        let path = |mut at: Ino| {
            let mut path = String::new();
            for _ in 0..REPORTED_DEPTH_MAX {
                let Some((dir, name)) = parents.get(&at) else { break };
                (at, path) = (*dir, format!("/{}{path}", printable(name)));
            }
            match at {
                Ino::ROOT if path.is_empty() => "/".to_owned(),
                Ino::ROOT => path,
                _ => format!("(inode {at}){path}"),
            }
        };
        Ok(inodes.iter().map(|ino| (*ino, path(*ino))).collect())
    }
}

/// Lists the directory at a path, starting `after` one of its names. Any other file lists itself.
#[border::boxed]
pub async fn ls(index: &Index, path: &[u8], after: Option<&[u8]>) -> Result<Listing, Error> {
    let ino = index.resolve(path).await?;
    let Stat { attributes, .. } = index.stat(ino).await?;
    if attributes.kind == NewKind::Directory {
        return Ok(index.list(ino, after));
    }
    let name = components(path)?.pop().filter(|name| after < Some(*name));
    let ready = name.map(|name| (name.to_vec(), ino, attributes)).into_iter().collect();
    Ok(Listing { index: index.clone(), names: index.scan(Vec::new()), ready })
}

/// The names of a directory, in the order of their bytes.
pub struct Listing {
    index: Index,
    names: Scan,
    ready: VecDeque<(Vec<u8>, Ino, Attributes)>,
}

impl Listing {
    /// The next name, with its inode and attributes. After an error, the listing is incomplete.
    pub async fn next(&mut self) -> Result<Option<(Vec<u8>, Ino, Attributes)>, Error> {
        if self.ready.is_empty() {
            let (mut names, mut inodes) = (Vec::new(), Vec::new());
            while names.len() < LISTED_AT_ONCE
                && let Some(Entry::Name { name, ino, .. }) = self.names.next().await?
            {
                names.push((name, ino));
                inodes.push(ino);
            }
            for ((name, ino), stat) in names.into_iter().zip(self.index.stat_all(&inodes).await?) {
                self.ready.push_back((name, ino, stat?.attributes));
            }
        }
        Ok(self.ready.pop_front())
    }
}
