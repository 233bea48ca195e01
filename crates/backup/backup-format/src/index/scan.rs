//! Reads the entries of key ranges in order, and fetches their nodes in growing batches.

use std::collections::{BTreeSet, VecDeque};

use super::Index;
use super::node::{Item, Link};
use crate::key::KeySet;
use crate::{Entry, Error, Keys, PackId};

/// The plaintext of the nodes in the first batch, and in the largest one. A scan that is abandoned early wastes little.
const BATCH_BYTES_FIRST: u64 = 128 << 10;
const BATCH_BYTES_MAX: u64 = 4 << 20;

/// A scan of an index.
pub struct Scan {
    pub(super) index: Index,
    wanted: KeySet,
    /// What remains, in the order of the keys.
    steps: VecDeque<Step>,
    batch_bytes: u64,
    /// The packs of the nodes that it has visited.
    pub(crate) packs: BTreeSet<PackId>,
}

enum Step {
    Visit(Link),
    Yield(Item),
    Report(Error),
}

impl Index {
    /// Scans the entries with these keys, in ascending order.
    pub fn scan(&self, keys: Vec<Keys>) -> Scan {
        let wanted = KeySet::new(keys);
        let root = self.root.map(Link::root).filter(|root| wanted.overlaps(&root.keys));
        let steps = root.into_iter().map(Step::Visit).collect();
        Scan { index: self.clone(), wanted, steps, batch_bytes: BATCH_BYTES_FIRST, packs: BTreeSet::new() }
    }
}

impl Scan {
    /// The next entry. After [`Error::DamagedIndex`] the scan continues behind the damage, and after another error it tries again.
    pub async fn next(&mut self) -> Result<Option<Entry>, Error> {
        loop {
            match self.steps.pop_front() {
                None => return Ok(None),
                Some(Step::Yield(item)) => return item.entry().map(Some),
                Some(Step::Report(error)) => return Err(error),
                Some(Step::Visit(link)) => {
                    let level = link.level;
                    self.steps.push_front(Step::Visit(link));
                    self.visit(level).await?;
                }
            }
        }
    }

    /// Replaces the leading nodes of this level by their wanted children or items.
    async fn visit(&mut self, level: Option<u8>) -> Result<(), Error> {
        let (mut links, mut bytes) = (Vec::new(), 0);
        while let Some(Step::Visit(link)) = self.steps.get(links.len())
            && link.level == level
            && bytes < self.batch_bytes
        {
            bytes += u64::from(link.chunk.plain_len);
            links.push(link.clone());
        }
        let nodes = self.index.load(&links).await?;
        self.batch_bytes = BATCH_BYTES_MAX.min(2 * self.batch_bytes);
        self.steps.drain(..links.len());
        let mut steps = Vec::new();
        for (link, node) in links.iter().zip(nodes) {
            self.packs.insert(link.chunk.pack);
            match node {
                Err(error) => steps.push(Step::Report(error)),
                Ok(node) if node.level == 0 => {
                    let items = node.items.into_iter().filter(|item| self.wanted.contains(&item.key));
                    steps.extend(items.map(Step::Yield));
                }
                Ok(node) => {
                    let children = (0..node.items.len()).map(|slot| node.child(link, slot));
                    steps.extend(children.filter(|child| self.wanted.overlaps(&child.keys)).map(Step::Visit));
                }
            }
        }
        steps.into_iter().rev().for_each(|step| self.steps.push_front(step));
        Ok(())
    }
}
