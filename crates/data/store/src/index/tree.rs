//! The index entries of one slot: a B+ tree whose nodes know the digest of their subtree.
//!
//! The digest of any prefix, and the key of any rank, therefore take one descent. A leaf allocates little more than its entries
//! need, so half-full leaves waste no memory.

use std::sync::atomic::{AtomicU32, Ordering};

use heat::Heat;
use types::Epoch;

use super::Entry;
use crate::digest::{Digest, ExtentKey};

/// The most entries of a leaf, which fill a page of memory, and the most children of another node.
const LEAF_MAX: usize = 92;
const CHILDREN_MAX: usize = 64;

/// A leaf's allocation grows by this many entries, and shrinks when twice as many are unused.
const LEAF_STEP: usize = 4;

/// A key and its entry, without padding.
struct Item {
    key: ExtentKey,
    block: [u8; 8],
    stored_len: u32,
    header_crc: u32,
    epoch: Epoch,
    /// Atomic, so that reads need no exclusive lock.
    heat: AtomicU32,
}

impl Item {
    fn new(key: ExtentKey, Entry { block, stored_len, header_crc, epoch, heat }: Entry) -> Item {
        Item { key, block: block.to_ne_bytes(), stored_len, header_crc, epoch, heat: heat.into() }
    }

    fn entry(&self) -> Entry {
        let (block, heat) = (u64::from_ne_bytes(self.block), self.heat.load(Ordering::Relaxed));
        Entry { block, stored_len: self.stored_len, header_crc: self.header_crc, epoch: self.epoch, heat }
    }
}

/// A tree or a subtree. Only a root is ever empty.
pub(super) struct Tree {
    /// At most its first key, and greater than all keys of the subtrees before it.
    lowest: ExtentKey,
    digest: Digest,
    node: Node,
}

enum Node {
    Leaf(Vec<Item>),
    Inner(Vec<Tree>),
}

/// The position of the child that holds a key, or would hold it.
fn child_for(children: &[Tree], key: ExtentKey) -> usize {
    children.partition_point(|child| child.lowest <= key).saturating_sub(1)
}

fn position(items: &[Item], key: ExtentKey) -> Result<usize, usize> {
    items.binary_search_by(|item| item.key.cmp(&key))
}

fn digest_of(items: &[Item]) -> Digest {
    items.iter().map(|item| Digest::of(item.key)).sum()
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::of(Node::Leaf(Vec::new()))
    }
}

impl Tree {
    fn of(node: Node) -> Tree {
        let (lowest, digest) = match &node {
            Node::Leaf(items) => (items.first().map_or(ExtentKey::MAX, |item| item.key), digest_of(items)),
            Node::Inner(children) => (children[0].lowest, children.iter().map(|child| child.digest).sum()),
        };
        Tree { lowest, digest, node }
    }

    /// The number of entries.
    pub(super) fn count(&self) -> u64 {
        self.digest.count
    }

    fn item(&self, key: ExtentKey) -> Option<&Item> {
        match &self.node {
            Node::Leaf(items) => position(items, key).ok().map(|at| &items[at]),
            Node::Inner(children) => children[child_for(children, key)].item(key),
        }
    }

    pub(super) fn get(&self, key: ExtentKey) -> Option<Entry> {
        self.item(key).map(Item::entry)
    }

    /// Changes the heat of an entry, and returns the new one.
    pub(super) fn update_heat(&self, key: ExtentKey, update: impl Fn(Heat) -> Heat) -> Option<Heat> {
        let heat = &self.item(key)?.heat;
        let old = heat.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |old| Some(update(Heat(old)).0));
        old.ok().map(|old| update(Heat(old)))
    }

    /// The digest of all keys up to and including `last`.
    pub(super) fn prefix(&self, last: ExtentKey) -> Digest {
        match &self.node {
            Node::Leaf(items) => digest_of(&items[..items.partition_point(|item| item.key <= last)]),
            Node::Inner(children) => {
                let at = child_for(children, last);
                children[..at].iter().map(|child| child.digest).sum::<Digest>() + children[at].prefix(last)
            }
        }
    }

    /// The key that has `rank` keys before it. The tree must have more keys than that.
    pub(super) fn select(&self, mut rank: u64) -> ExtentKey {
        match &self.node {
            Node::Leaf(items) => items[rank as usize].key,
            Node::Inner(children) => {
                let mut at = 0;
                while rank >= children[at].count() {
                    rank -= children[at].count();
                    at += 1;
                }
                children[at].select(rank)
            }
        }
    }

    /// Appends the entries after a key to `page`, in order, until that has `max` of them.
    pub(super) fn read(&self, after: Option<ExtentKey>, max: usize, page: &mut Vec<(ExtentKey, Entry)>) {
        match &self.node {
            Node::Leaf(items) => {
                let rest = &items[items.partition_point(|item| Some(item.key) <= after)..];
                let room = max.saturating_sub(page.len());
                page.extend(rest.iter().take(room).map(|item| (item.key, item.entry())));
            }
            Node::Inner(children) => {
                for child in &children[after.map_or(0, |after| child_for(children, after))..] {
                    if page.len() >= max {
                        return;
                    }
                    child.read(after, max, page);
                }
            }
        }
    }

    /// Inserts or replaces an entry, and returns the replaced one.
    pub(super) fn insert(&mut self, key: ExtentKey, entry: Entry) -> Option<Entry> {
        let old = self.insert_below(Item::new(key, entry), Digest::of(key));
        if let Some(right) = self.split() {
            *self = Tree::of(Node::Inner(vec![std::mem::take(self), right]));
        }
        old
    }

    /// May leave this node too wide, which its parent corrects.
    fn insert_below(&mut self, item: Item, digest: Digest) -> Option<Entry> {
        let key = item.key;
        let old = match &mut self.node {
            Node::Leaf(items) => match position(items, key) {
                Ok(at) => Some(std::mem::replace(&mut items[at], item).entry()),
                Err(at) => {
                    if items.len() == items.capacity() {
                        items.reserve_exact(LEAF_STEP);
                    }
                    items.insert(at, item);
                    None
                }
            },
            Node::Inner(children) => {
                let at = child_for(children, key);
                let old = children[at].insert_below(item, digest);
                if let Some(right) = children[at].split() {
                    children.insert(at + 1, right);
                }
                old
            }
        };
        if old.is_none() {
            (self.lowest, self.digest) = (self.lowest.min(key), self.digest + digest);
        }
        old
    }

    /// The number of this node's entries or children, and their limit.
    fn width(&self) -> (usize, usize) {
        match &self.node {
            Node::Leaf(items) => (items.len(), LEAF_MAX),
            Node::Inner(children) => (children.len(), CHILDREN_MAX),
        }
    }

    /// Takes the upper half out of a node that is too wide.
    fn split(&mut self) -> Option<Tree> {
        fn upper_half<T>(all: &mut Vec<T>) -> Vec<T> {
            let upper = all.split_off(all.len() / 2);
            all.shrink_to_fit();
            upper
        }
        let (width, most) = self.width();
        if width <= most {
            return None;
        }
        let right = Tree::of(match &mut self.node {
            Node::Leaf(items) => Node::Leaf(upper_half(items)),
            Node::Inner(children) => Node::Inner(upper_half(children)),
        });
        self.digest = self.digest - right.digest;
        Some(right)
    }

    /// Removes an entry, and returns it.
    pub(super) fn remove(&mut self, key: ExtentKey) -> Option<Entry> {
        let old = self.remove_below(key, Digest::of(key));
        while let Node::Inner(children) = &mut self.node
            && children.len() == 1
        {
            *self = children.remove(0);
        }
        old
    }

    fn remove_below(&mut self, key: ExtentKey, digest: Digest) -> Option<Entry> {
        let old = match &mut self.node {
            Node::Leaf(items) => {
                let old = items.remove(position(items, key).ok()?).entry();
                if items.capacity() - items.len() >= 2 * LEAF_STEP {
                    items.shrink_to_fit();
                }
                old
            }
            Node::Inner(children) => {
                let at = child_for(children, key);
                let old = children[at].remove_below(key, digest)?;
                if children[at].count() == 0 {
                    children.remove(at);
                } else {
                    merge_if_narrow(children, at + 1);
                    merge_if_narrow(children, at);
                }
                old
            }
        };
        self.digest = self.digest - digest;
        Some(old)
    }

    /// The bytes that it has allocated.
    #[cfg(test)]
    pub(super) fn allocated(&self) -> usize {
        match &self.node {
            Node::Leaf(items) => items.capacity() * size_of::<Item>(),
            Node::Inner(children) => {
                children.capacity() * size_of::<Tree>() + children.iter().map(Tree::allocated).sum::<usize>()
            }
        }
    }
}

/// Merges the child at `at` into the one before it, if both exist and together fill at most half of a node.
fn merge_if_narrow(children: &mut Vec<Tree>, at: usize) {
    let Some([left, right]) = at.checked_sub(1).and_then(|before| children.get(before..=at)) else { return };
    if left.width().0 + right.width().0 > left.width().1 / 2 {
        return;
    }
    let right = children.remove(at);
    let left = &mut children[at - 1];
    left.digest = left.digest + right.digest;
    match (&mut left.node, right.node) {
        (Node::Leaf(items), Node::Leaf(more)) => {
            items.reserve_exact(more.len());
            items.extend(more);
        }
        (Node::Inner(children), Node::Inner(more)) => children.extend(more),
        _ => unreachable!("all leaves are at the same depth"),
    }
}
