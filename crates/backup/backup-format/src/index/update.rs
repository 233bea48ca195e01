//! Applies a batch of changes to the index.
//!
//! The update descends only into children that the batch touches, and drops a child whose keys are all removed without reading it.
//! The new items of adjacent changed children are joined, and cut into nodes of equal size. That splits full nodes and merges sparse
//! ones. An unchanged neighbor is never rewritten, so deletions can leave small nodes until the next full backup.
//!
//! A full backup needs no other builder: its entries arrive almost in the order of their keys, so each batch appends to the tree.

use std::pin::Pin;
use std::sync::Arc;

use super::Index;
use super::node::{Item, Link, Node};
use crate::key::KeySet;
use crate::{Changes, Error, Key, PackKind, PackWriter};

/// A batch with at most this many new entries first fetches all their paths together. A larger one has enough changed children
/// under each branch to fetch them in parallel there.
const SPARSE_MAX: usize = 1024;

impl Index {
    /// The index with these changes. It is durable on return, with everything else that the writer has received.
    pub async fn apply(&self, changes: Changes, writer: &mut PackWriter) -> Result<Index, Error> {
        let (new, removed) = changes.resolve(self).await?;
        if new.len() <= SPARSE_MAX {
            let keys: Vec<Key> = new.iter().map(|item| item.key.clone()).collect();
            self.ceilings(&keys).await?;
        }
        let mut update = Update { index: self, removed: &removed, writer };
        let (mut level, changed) = match self.root.map(Link::root) {
            None => (0, Some(new)),
            Some(link) => {
                let root = self.load(std::slice::from_ref(&link)).await?.remove(0)?;
                (root.level, update.rewrite(&link, &root, &new).await?)
            }
        };
        let mut root = self.root;
        if let Some(mut items) = changed {
            while items.len() > 1 || level == 0 {
                items = update.write(level, items).await?;
                level += 1;
            }
            root = items.first().map(Item::chunk);
        }
        writer.flush().await?;
        Ok(self.reader.index(root))
    }
}

/// The new items of a node, which may be none or more than fit one node. `None` if nothing has changed.
type Rewritten = Result<Option<Vec<Item>>, Error>;

/// What an update does to a child of a branch.
enum Fate<'a> {
    Keep,
    Drop,
    /// It may lose items, and gets these.
    Visit(&'a [Item]),
}

struct Update<'a> {
    index: &'a Index,
    removed: &'a KeySet,
    writer: &'a mut PackWriter,
}

impl Update<'_> {
    fn rewrite<'a>(
        &'a mut self,
        link: &'a Link,
        node: &'a Node,
        new: &'a [Item],
    ) -> Pin<Box<dyn Future<Output = Rewritten> + Send + 'a>> {
        Box::pin(async move {
            let items = match node.level {
                0 => self.rewrite_leaf(node, new),
                _ => self.rewrite_branch(link, node, new).await?,
            };
            Ok((items != node.items).then_some(items))
        })
    }

    fn rewrite_leaf(&self, leaf: &Node, new: &[Item]) -> Vec<Item> {
        let mut items = new.to_vec();
        items.extend(leaf.items.iter().filter(|item| !self.removed.contains(&item.key)).cloned());
        // The sort is stable, so a new item precedes the old one with its key, and stays.
        items.sort_by(|a, b| a.key.cmp(&b.key));
        items.dedup_by(|a, b| a.key == b.key);
        items
    }

    async fn rewrite_branch(
        &mut self,
        link: &Link,
        branch: &Node,
        mut new: &[Item],
    ) -> Result<Vec<Item>, Error> {
        let (mut fates, mut links) = (Vec::new(), Vec::new());
        for (slot, item) in branch.items.iter().enumerate() {
            // Keys beyond the end of the tree go to the last child.
            let is_last = slot + 1 == branch.items.len();
            let (own, later) = new.split_at(new.partition_point(|new| is_last || new.key <= item.key));
            new = later;
            let child = branch.child(link, slot);
            fates.push(if own.is_empty() && !self.removed.overlaps(&child.keys) {
                Fate::Keep
            } else if own.is_empty() && self.removed.covers(&child.keys) {
                Fate::Drop
            } else {
                links.push(child);
                Fate::Visit(own)
            });
        }
        let nodes = self.index.load(&links).await?;
        let mut visits = links.into_iter().zip(nodes);
        let (mut items, mut joined) = (Vec::new(), Vec::new());
        for (slot, fate) in fates.into_iter().enumerate() {
            let changed = match fate {
                Fate::Keep => None,
                Fate::Drop => Some(Vec::new()),
                Fate::Visit(own) => {
                    let (child, node) = visits.next().expect("each visited child was loaded");
                    self.rewrite(&child, &node?, own).await?
                }
            };
            match changed {
                Some(changed) => joined.extend(changed),
                None => {
                    items.extend(self.write(branch.level - 1, std::mem::take(&mut joined)).await?);
                    items.push(branch.items[slot].clone());
                }
            }
        }
        items.extend(self.write(branch.level - 1, joined).await?);
        Ok(items)
    }

    /// Stores items in nodes of this level, and returns the items for their parent.
    async fn write(&mut self, level: u8, items: Vec<Item>) -> Result<Vec<Item>, Error> {
        let total: usize = items.iter().map(Item::bytes).sum();
        let node_bytes = total.div_ceil(total.div_ceil(self.writer.node_bytes()).max(1));
        // With two children in each branch, every level is smaller than the one below.
        let items_min = if level == 0 { 1 } else { 2 };
        let (mut rest, mut parents) = (items.into_iter(), Vec::new());
        loop {
            let (mut node, mut bytes) = (Node { level, items: Vec::new() }, 0);
            while (bytes < node_bytes || node.items.len() < items_min)
                && let Some(item) = rest.next()
            {
                bytes += item.bytes();
                node.items.push(item);
            }
            let plain = node.encode();
            let Some(Item { key, .. }) = node.items.pop() else { return Ok(parents) };
            let chunk = self.writer.add(PackKind::Index, &plain).await?;
            self.index.reader.remember(chunk, Arc::new(plain));
            parents.push(Item { key, value: chunk.to_bytes() });
        }
    }
}
