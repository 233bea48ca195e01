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
        attributes_in(ino, self.get(Key::inode(ino)).await?)
    }

    /// Gives these files the sizes and modification times that they have after their logged writes.
    async fn show_logged(&self, files: &mut VecDeque<(Vec<u8>, Ino, Attributes)>) -> Result<(), Error> {
        let regular = files.iter().filter(|(_, _, attributes)| attributes.kind == NewKind::File);
        let keys: Vec<Keys> = regular.map(|(_, ino, _)| Keys::logged(*ino)).collect();
        let (mut scan, mut written) = (self.scan(keys), BTreeMap::<Ino, (u64, Nanos)>::new());
        while let Some(Entry::Logged { ino, offset, time, data, .. }) = scan.next().await? {
            let end = offset.saturating_add(data.len.into());
            let known = written.entry(ino).or_insert((end, time));
            *known = (end.max(known.0), time.max(known.1));
        }
        for (_, ino, attributes) in files.iter_mut() {
            if let Some(&(end, time)) = written.get(&*ino) {
                attributes.size = attributes.size.max(end);
                attributes.mtime = attributes.mtime.max(time);
            }
        }
        Ok(())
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

fn attributes_in(ino: Ino, entry: Option<Entry>) -> Result<Attributes, Error> {
    match entry {
        Some(Entry::Inode { attributes, .. }) => Ok(attributes),
        _ => Err(dangling(ino)),
    }
}

/// Lists the directory at a path, starting `after` one of its names. Any other file lists itself.
#[border::boxed]
pub async fn ls(index: &Index, path: &[u8], after: Option<&[u8]>) -> Result<Listing, Error> {
    let ino = index.resolve(path).await?;
    let attributes = index.attributes(ino).await?;
    if attributes.kind == NewKind::Directory {
        return Ok(index.list(ino, after));
    }
    let name = components(path)?.pop().filter(|name| after < Some(*name));
    let mut ready: VecDeque<_> = name.map(|name| (name.to_vec(), ino, attributes)).into_iter().collect();
    index.show_logged(&mut ready).await?;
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
            let (mut names, mut keys) = (Vec::new(), Vec::new());
            while names.len() < LISTED_AT_ONCE
                && let Some(Entry::Name { name, ino, .. }) = self.names.next().await?
            {
                names.push((name, ino));
                keys.push(Key::inode(ino));
            }
            let inodes = self.index.get_all(&keys).await?;
            for ((name, ino), entry) in names.into_iter().zip(inodes) {
                self.ready.push_back((name, ino, attributes_in(ino, entry)?));
            }
            self.index.show_logged(&mut self.ready).await?;
        }
        Ok(self.ready.pop_front())
    }
}
