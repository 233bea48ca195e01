//! The index of a volume: a copy-on-write B-tree whose nodes are chunks.
//!
//! A branch has one item for each child, with the greatest key below that child. So one descent finds the first entry at or after any
//! key. A node is never changed: an update writes new nodes along the changed paths, and shares all others with the old index.
//!
//! The store is far away, so every operation takes many keys, and fetches the nodes that they need together.

mod contents;
mod node;
mod scan;
mod update;

use std::ops::Range;

use types::Ino;

pub use self::contents::{Contents, Loaded};
use self::node::Link;
pub(crate) use self::node::{Item, Node};
pub use self::scan::Scan;
use crate::{ChunkRef, Entry, Error, Key, Keys, Reader};

/// The most nodes that a lookup fetches at once.
const LOOKUP_NODES: usize = 256;

/// The entries of one volume in one backup.
#[derive(Clone)]
pub struct Index {
    pub(crate) reader: Reader,
    pub(crate) root: Option<ChunkRef>,
}

impl Index {
    /// Its root node; `None` if it has no entries.
    pub fn root(&self) -> Option<ChunkRef> {
        self.root
    }

    /// The entry with this key.
    #[border::boxed]
    pub async fn get(&self, key: Key) -> Result<Option<Entry>, Error> {
        Ok(self.get_all(&[key]).await?.pop().flatten())
    }

    /// The entry of each key.
    #[border::boxed]
    pub async fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Entry>>, Error> {
        let found = self.ceilings(keys).await?;
        Ok(found
            .into_iter()
            .zip(keys)
            .map(|(entry, key)| entry.filter(|entry| entry.key() == *key))
            .collect())
    }

    /// For each part of a file, its ranges in order, cut to fit.
    #[border::boxed]
    pub async fn ranges(&self, wanted: &[(Ino, Range<u64>)]) -> Result<Vec<Vec<Entry>>, Error> {
        let ends: Vec<Key> =
            wanted.iter().map(|(ino, range)| Key::range(*ino, range.end.saturating_sub(1))).collect();
        let lasts = self.ceilings(&ends).await?;
        let mut keys = Vec::new();
        for (((ino, range), end), last) in wanted.iter().zip(ends).zip(lasts) {
            let last = last.map_or(end, |entry| entry.key());
            keys.push(Keys { start: Key::range(*ino, range.start), end: last.successor() });
        }
        let (mut scan, mut found) = (self.scan(keys), Vec::new());
        while let Some(entry) = scan.next().await? {
            found.push((entry.key(), entry));
        }
        let cut = |(ino, range): &(Ino, Range<u64>)| {
            let start = Key::range(*ino, range.start);
            let later = &found[found.partition_point(|(key, _)| *key < start)..];
            later.iter().map_while(|(_, entry)| entry.clip(*ino, range.clone())).collect()
        };
        Ok(wanted.iter().map(cut).collect())
    }

    /// For each key, the first entry at or after it.
    pub(crate) async fn ceilings(&self, keys: &[Key]) -> Result<Vec<Option<Entry>>, Error> {
        let mut found = vec![None; keys.len()];
        // The nodes to visit, each with the positions of the keys that lead to it.
        let mut stack: Vec<(Link, Vec<usize>)> = Vec::new();
        if let Some(root) = self.root.filter(|_| !keys.is_empty()) {
            let mut positions: Vec<usize> = (0..keys.len()).collect();
            positions.sort_by_key(|at| &keys[*at]);
            stack.push((Link::root(root), positions));
        }
        while !stack.is_empty() {
            let (links, positions): (Vec<Link>, Vec<Vec<usize>>) =
                stack.drain(stack.len().saturating_sub(LOOKUP_NODES)..).unzip();
            let nodes = self.load(&links).await?;
            for ((link, positions), node) in links.iter().zip(positions).zip(nodes) {
                let node = node?;
                let mut rest = positions.as_slice();
                while let Some(&first) = rest.first() {
                    let slot = node.items.partition_point(|item| item.key < keys[first]);
                    let Some(item) = node.items.get(slot) else { break };
                    let (here, later) = rest.split_at(rest.partition_point(|at| keys[*at] <= item.key));
                    rest = later;
                    if node.level > 0 {
                        stack.push((node.child(link, slot), here.to_vec()));
                    } else {
                        let entry = item.entry()?;
                        here.iter().for_each(|at| found[*at] = Some(entry.clone()));
                    }
                }
            }
        }
        Ok(found)
    }

    /// Reads and validates nodes. An inner error is a [`Error::DamagedIndex`].
    async fn load(&self, links: &[Link]) -> Result<Vec<Result<Node, Error>>, Error> {
        let chunks: Vec<ChunkRef> = links.iter().map(|link| link.chunk).collect();
        let read = self.reader.read_chunks(&chunks).await?;
        let nodes = links.iter().zip(read).map(|(link, plain)| {
            let node = plain.and_then(|plain| {
                Node::decode(&plain).filter(|node| link.admits(node)).ok_or_else(|| {
                    Error::damaged(
                        link.chunk.pack.object(self.reader.series()),
                        "it has an invalid index node",
                    )
                })
            });
            node.map_err(|error| Error::DamagedIndex { keys: link.keys.clone(), why: error.to_string() })
        });
        Ok(nodes.collect())
    }
}
