//! A site's files as applications see them, read with the queries of a mount.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use namespace::two_way::Name;
use namespace::{Answer, Attr, DirEntry, FileKind, Query};
use types::{Ino, Nanos};

use crate::cluster::{Cluster, VOLUME};

pub(crate) const XATTR: &[u8] = b"user.owner";

/// All that must be equal at both sites, by path.
pub(crate) type Tree = BTreeMap<String, File>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct File {
    kind: FileKind,
    /// The first of its paths, which shows which names are links to one file.
    first_path: String,
    mode: u32,
    pub(crate) uid: u32,
    gid: u32,
    mtime: Nanos,
    xattr: Answer,
    /// The hash of its content; `None` if that is empty, or a conflict's report.
    pub(crate) content: Option<u64>,
}

impl Cluster {
    pub(crate) fn list(&self, ino: Ino) -> Vec<DirEntry> {
        match self.ask(&Query::ReadDir { volume: VOLUME, ino, after: 0, max: u32::MAX, attrs: true }) {
            Answer::Entries(entries) => entries,
            _ => Vec::new(),
        }
    }

    /// The name that a path ends in, if its directory exists.
    pub(crate) fn locate(&self, path: &str) -> Option<Name> {
        match path.rsplit_once('/') {
            Some((dir, name)) => Some(Name { parent: self.stat(dir)?.ino, name: name.into() }),
            None => Some(Name { parent: Ino::ROOT, name: path.into() }),
        }
    }

    pub(crate) fn stat(&self, path: &str) -> Option<Attr> {
        let Name { parent, name } = self.locate(path)?;
        let Answer::Attr(attr) = self.ask(&Query::Lookup { volume: VOLUME, parent, name }) else {
            return None;
        };
        Some(attr)
    }

    /// The bytes of a file, or the target of a link.
    pub(crate) fn read(&self, attr: &Attr) -> Vec<u8> {
        match self.ask(&match attr.kind {
            FileKind::Symlink => Query::ReadLink { volume: VOLUME, ino: attr.ino },
            _ => Query::Map { volume: VOLUME, ino: attr.ino, start: 0, end: u64::MAX, max: u32::MAX },
        }) {
            Answer::Inline { bytes, .. } | Answer::Bytes(bytes) => bytes,
            Answer::Map { prefix, segments, .. } => {
                let mut bytes = vec![0; attr.size as usize];
                bytes[..prefix.len()].copy_from_slice(&prefix);
                for segment in segments {
                    if let (Some((row, offset)), len) = (segment.data, segment.len as usize) {
                        bytes[segment.start as usize..][..len]
                            .copy_from_slice(&self.extents[&row.id][offset as usize..][..len]);
                    }
                }
                bytes
            }
            _ => Vec::new(),
        }
    }

    pub(crate) fn file(&self, attr: &Attr) -> File {
        let (bytes, mut hasher) = (self.read(attr), DefaultHasher::new());
        hasher.write(&bytes);
        let Attr { ino, kind, mode, uid, gid, mtime, .. } = *attr;
        let xattr = self.ask(&Query::GetXattr { volume: VOLUME, ino, name: XATTR.into() });
        let content = (!bytes.is_empty() && !bytes.starts_with(b"Kind:")).then(|| hasher.finish());
        File { kind, first_path: String::new(), mode, uid, gid, mtime, xattr, content }
    }

    /// The attributes of all paths.
    pub(crate) fn attrs(&self) -> BTreeMap<String, Attr> {
        let (mut attrs, mut open) = (BTreeMap::new(), vec![(String::new(), Ino::ROOT)]);
        while let Some((prefix, dir)) = open.pop() {
            for entry in self.list(dir) {
                let path = format!("{prefix}{}", entry.name.escape_ascii());
                open.extend((entry.kind == FileKind::Directory).then(|| (format!("{path}/"), entry.ino)));
                attrs.extend(entry.attr.map(|attr| (path, attr)));
            }
        }
        attrs
    }

    pub(crate) fn tree(&self) -> Tree {
        let mut first_paths = BTreeMap::new();
        let file = |(path, attr): (String, Attr)| {
            let first_path = first_paths.entry(attr.ino).or_insert(path.clone()).clone();
            (path, File { first_path, ..self.file(&attr) })
        };
        self.attrs().into_iter().map(file).collect()
    }
}
