//! The inode cache: a table from inode number to [`Node`], the in-memory state of an inode.
//!
//! A node is removed as soon as it is not in use, has no unfinished work, and has no kernel references. But
//! the kernel may refer to millions of inodes, so nodes with references are evicted too, oldest first, if all
//! their state can be fetched again. Their reference counts are lost. So after its first eviction, a shard
//! marks each new node as possibly referenced, and such an inode is not deleted until the kernel forgets it.
//!
//! The hard part is to never cache stale attributes. An answer can arrive after a newer change. If the node
//! has attributes, their change counter shows which are newer. But the node may have none, because it was
//! evicted meanwhile, or because a change did not return them (creating a file changes its directory). The
//! table therefore keeps a logical clock, [`AttrEpoch`]:
//!
//! - A caller reads the clock with [`Table::asked`] before it requests attributes.
//! - Each such change and each removal of a node advances the clock.
//! - Each node has the earliest time from which answers are trusted. A new node inherits that from the table:
//!   it is later than the last use of any removed node.
//!
//! An answer that is too old is still returned to its caller, but is not cached.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use namespace::Attr;
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use types::{Dseq, Ino};

use crate::node::{AttrEpoch, Node, NodeState};

const SHARDS: usize = 16;

/// About how many evictable nodes are kept. The kernel may refer to millions of inodes, and forgets them only
/// when it is short of memory itself.
const NODES_MAX: usize = 16 * 1024;

/// How many of a shard's oldest nodes are considered for eviction when a node is added.
const LOOKS: usize = 4;

/// The nodes of all inodes that are in use or have unfinished work, and of some that the kernel only refers
/// to.
pub(crate) struct Table {
    shards: [Mutex<Shard>; SHARDS],
    /// How many nodes a shard holds before it starts to evict.
    shard_max: usize,
    /// The current [`AttrEpoch`]. It advances when a [`NodeRef::change`] ends, and when a node is removed.
    changes: AtomicU64,
    /// Attributes that were requested before this epoch may be older than those of a removed node.
    forgotten: AtomicU64,
}

#[derive(Default)]
struct Shard {
    nodes: FxHashMap<Ino, Remembered>,
    /// The eviction order. An entry is obsolete if its sequence number differs from that of the inode's
    /// current node.
    order: VecDeque<(u64, Ino)>,
    /// The last sequence number in `order`.
    last: u64,
    /// The kernel may hold references that no node counts, because nodes were evicted or belonged to a
    /// previous engine.
    dropped: bool,
}

struct Remembered {
    node: Arc<Node>,
    /// The sequence number of the node's entry in the eviction order.
    number: u64,
    /// The epoch when the node's last use ended. Its cached attributes are not newer than that.
    used: AttrEpoch,
}

/// A reference to a node in use. When the last one is dropped, an idle node is removed from the table.
pub(crate) struct NodeRef<'a> {
    table: &'a Table,
    node: Option<Arc<Node>>,
}

impl Table {
    pub(crate) fn new() -> Table {
        Table::of(NODES_MAX)
    }

    /// A table that keeps about `nodes_max` nodes of inodes that are not in use.
    pub(crate) fn of(nodes_max: usize) -> Table {
        Table {
            shards: std::array::from_fn(|_| Mutex::default()),
            shard_max: nodes_max.div_ceil(SHARDS),
            changes: AtomicU64::new(0),
            forgotten: AtomicU64::new(0),
        }
    }

    /// Records that a previous engine served this mount, so the kernel may refer to any inode.
    pub(crate) fn was_before(&self) {
        self.shards.iter().for_each(|shard| shard.lock().dropped = true);
    }

    /// The node of an inode, which is created if it is not cached.
    pub(crate) fn node(&self, ino: Ino) -> NodeRef<'_> {
        let mut shard = self.shard(ino);
        if let Some(found) = shard.nodes.get(&ino) {
            return NodeRef { table: self, node: Some(Arc::clone(&found.node)) };
        }
        self.evict(&mut shard);
        let node = Node::new(ino);
        {
            let mut state = node.state();
            state.unsure = AttrEpoch(self.forgotten.load(Ordering::SeqCst));
            state.may_be_referred_to = shard.dropped;
        }
        let node = Arc::new(node);
        shard.put(ino, Arc::clone(&node), self.asked());
        NodeRef { table: self, node: Some(node) }
    }

    /// If a shard is full, evicts those of its oldest nodes whose state can be fetched again.
    fn evict(&self, shard: &mut Shard) {
        // Try several nodes per insertion, or a shard that was once filled with busy nodes would never
        // shrink.
        for _ in 0..LOOKS {
            if shard.nodes.len() < self.shard_max {
                return;
            }
            let Some((number, ino)) = shard.order.pop_front() else { return };
            let Some(oldest) = shard.nodes.get(&ino).filter(|found| found.number == number) else {
                continue;
            };
            if Arc::strong_count(&oldest.node) > 1 || !oldest.node.state().is_unused() {
                shard.order.push_back((number, ino));
                continue;
            }
            self.was_forgotten(oldest.used);
            shard.nodes.remove(&ino);
            shard.dropped = true;
        }
    }

    /// Records the removal of a node, after which only attributes requested after its last use (`used`) may
    /// be cached. The limit is not the current epoch, because a walk over many inodes evicts old nodes
    /// constantly, and fresh answers must still be cached.
    fn was_forgotten(&self, used: AttrEpoch) {
        self.next_moment();
        self.forgotten.fetch_max(used.0 + 1, Ordering::SeqCst);
    }

    /// Caches the attributes that a change returned for a node that was not held during the change. If they
    /// cannot be cached, no attributes requested earlier may be cached either.
    pub(crate) fn store_change(&self, node: &Node, asked: AttrEpoch, attr: Attr) {
        let mut state = node.state();
        if !state.store(asked, attr) {
            state.forget_attr(self.next_moment());
        }
    }

    /// Handles an early reply: the kernel believes that a change is done while it is still in progress. Drops
    /// the cached attributes, so that the old state is not reported again. `gone` is the last buffered write
    /// that the change truncates.
    pub(crate) fn is_changing(&self, node: &Node, gone: Option<Dseq>) {
        let mut state = node.state();
        state.forget_attr(self.next_moment());
        state.gone_through = gone;
    }

    /// Drops the cached attributes of all nodes, because some of them are no longer valid.
    pub(crate) fn forget_attrs(&self) {
        for shard in &self.shards {
            let shard = shard.lock();
            // As at the end of a change, attributes that were requested before now may be stale.
            let now = self.next_moment();
            self.forgotten.fetch_max(now.0, Ordering::SeqCst);
            shard.nodes.values().for_each(|found| found.node.state().forget_attr(now));
        }
    }

    /// The node of an inode, if it is cached.
    pub(crate) fn find(&self, ino: Ino) -> Option<NodeRef<'_>> {
        let node = Arc::clone(&self.shard(ino).nodes.get(&ino)?.node);
        Some(NodeRef { table: self, node: Some(node) })
    }

    /// The current epoch. Take it before requesting attributes, and pass it when caching them.
    pub(crate) fn asked(&self) -> AttrEpoch {
        AttrEpoch(self.changes.load(Ordering::SeqCst))
    }

    /// Advances the epoch, and returns a value that is later than that of every request so far.
    fn next_moment(&self) -> AttrEpoch {
        AttrEpoch(self.changes.fetch_add(1, Ordering::SeqCst) + 1)
    }

    fn end_use(&self, node: Arc<Node>) {
        let ino = node.ino;
        let mut shard = self.shard(ino);
        // Drop the reference only under the shard's lock. Then the last of two concurrent users sees that the
        // node is unused, and no lookup finds it unused before `used` is updated.
        drop(node);
        let Some(found) = shard.nodes.get_mut(&ino) else { return };
        found.used = self.asked();
        // New references come only from this shard, which is locked. So a count of one is the shard's own
        // reference.
        if Arc::strong_count(&found.node) == 1 && found.node.state().is_idle() {
            self.was_forgotten(found.used);
            shard.nodes.remove(&ino);
            shard.tidy();
        }
    }

    /// The cached inodes whose state satisfies a predicate.
    pub(crate) fn inodes_that(&self, are: impl Fn(&NodeState) -> bool) -> Vec<Ino> {
        let of = |shard: &Mutex<Shard>| -> Vec<Ino> {
            let shard = shard.lock();
            let found = shard.nodes.iter().filter(|(_, found)| are(&found.node.state()));
            found.map(|(ino, _)| *ino).collect()
        };
        self.shards.iter().flat_map(of).collect()
    }

    /// The number of cached nodes.
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().nodes.len()).sum()
    }

    fn shard(&self, ino: Ino) -> MutexGuard<'_, Shard> {
        self.shards[ino.0 as usize % SHARDS].lock()
    }
}

impl Shard {
    fn put(&mut self, ino: Ino, node: Arc<Node>, used: AttrEpoch) {
        self.last += 1;
        self.nodes.insert(ino, Remembered { node, number: self.last, used });
        self.order.push_back((self.last, ino));
        debug_assert!(self.order.len() >= self.nodes.len(), "every node is in the eviction order");
    }

    /// Removes obsolete entries from the eviction order once they outnumber the nodes.
    fn tidy(&mut self) {
        if self.order.len() > 2 * self.nodes.len() + LOOKS {
            let nodes = &self.nodes;
            self.order.retain(|(number, ino)| nodes.get(ino).is_some_and(|found| found.number == *number));
        }
    }
}

impl NodeRef<'_> {
    /// Begins an operation that also changes this inode without returning its attributes, as creating a name
    /// changes the directory. Dropping the guard invalidates the cached attributes.
    pub(crate) fn change(&self) -> Changing<'_> {
        self.state().changing += 1;
        Changing(self)
    }
}

/// A change in flight whose reply will not include this node's attributes.
pub(crate) struct Changing<'a>(&'a NodeRef<'a>);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.changing -= 1;
        state.forget_attr(self.0.table.next_moment());
    }
}

impl Deref for NodeRef<'_> {
    type Target = Node;

    fn deref(&self) -> &Node {
        self.node.as_ref().expect("only drop takes it")
    }
}

impl Drop for NodeRef<'_> {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            self.table.end_use(node);
        }
    }
}

#[cfg(test)]
mod tests;
