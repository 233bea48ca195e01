//! The metadata cache of a mount (LRU): rows from the service, with all journaled changes applied on top.
//!
//! Rows are cached and evicted per inode, in a [`Group`]. The cache must also know which rows do *not* exist,
//! for example to create a name without asking the service. So a group records which keys it covers: either
//! all rows of the inode except its file map (`whole`, if this mount created the inode), or a set of key
//! ranges. A covered key without a row does not exist. The few rows that belong to no inode, such as the
//! volume's usage, are kept separately in `shared`.
//!
//! Commands are identified by their journal position, and `acked` is the last one that is durable at the
//! service. The rules are:
//!
//! - A fetched row never replaces a covered key, because the cached state may be newer.
//! - A group with a command after `acked` is *busy* and is never evicted: a new fetch would lack that
//!   command's changes. The cache can therefore exceed its budget; see [`Cache::is_overfull`].
//! - A command that only the service can run *blocks* its groups. Their rows cannot be used while it is
//!   pending, and are stale once it is acked. They are kept only in case the command is withdrawn.
//! - Changing, blocking, evicting or invalidating a group marks the fetches in flight for that inode as
//!   stale.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use budget::Share;
use namespace::{Batch, Command, RowOwner, Write};
use planted_bugs::Bug;
use rustc_hash::FxHashMap;
use types::Ino;

use super::about::inodes_of;
use super::beside::InFlightReads;
use super::maps::{Edit, Maps};
use super::ranges::Ranges;

/// The memory overhead of a cached row in bytes, in addition to its key and value.
const ROW_BYTES: usize = 96;

/// The memory overhead of a cached inode in bytes, in addition to its rows.
const GROUP_BYTES: usize = 256;

/// Eviction shrinks the cache to this many eighths of its budget.
const KEEP_EIGHTHS: usize = 7;

/// Rows with unsent changes may grow the cache to twice its budget plus this many bytes.
const OVERFULL_SLACK_BYTES: usize = 256 << 10;

/// The most cached rows that belong to no inode. Each user and each group can have such a row.
const SHARED_MAX: usize = 1 << 16;

/// A command's position in the journal, starting at 1.
pub(super) type Seq = u64;

/// The cached rows of one inode.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// All rows of the inode are cached, except its map rows.
    pub(super) whole: bool,
    pub(super) ranges: Ranges,
    /// The last journaled command that changed the inode.
    pub(super) changed: Seq,
    /// The last journaled command that may have changed the file's data or size.
    pub(super) content: Seq,
    /// A journaled command whose effect on the inode could not be predicted, or 0. `rows` shows the state
    /// before that command, so it becomes usable again only if the command is withdrawn.
    pub(super) blocked: Seq,
    /// The file's map must not be cached until this journaled command is acked.
    pub(super) unmapped: Seq,
    /// A lookup in this directory has found a name whose inode was not cached.
    pub(super) is_looked_up: Cell<bool>,
    /// The cookie of the last name whose inode was prefetched, on a shared mount.
    pub(super) prefetched: Cell<u64>,
    /// How many more lookups ask for no leases on other names.
    pub(super) prefetch_pause: Cell<u8>,
    /// Lookups that missed a name although the beginning of the directory was known, on a shared mount.
    pub(super) missed_names: Cell<u32>,
    bytes: usize,
    used: Cell<u64>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Cache {
    groups: FxHashMap<Ino, Group>,
    /// The existing rows that belong to no inode, each with the last journaled command that changed it.
    shared: BTreeMap<Vec<u8>, (Vec<u8>, Seq)>,
    bytes: usize,
    /// This cache's share of a memory budget that other caches also use.
    share: Share,
    /// After an eviction that could not free enough, the size above which to try again.
    rescan_above: usize,
    clock: Cell<u64>,
    /// The fetches in flight.
    pub(super) readings: InFlightReads,
    /// File maps are cached apart from the rows, and dropped together with them.
    maps: Arc<Maps>,
}

impl Cache {
    /// Creates an empty cache that tries to stay within `share`.
    pub(super) fn new(share: Share, maps: Arc<Maps>) -> Cache {
        let (groups, shared) = (FxHashMap::default(), BTreeMap::new());
        let (clock, readings) = (Cell::new(0), InFlightReads::default());
        Cache { groups, shared, bytes: 0, share, rescan_above: 0, clock, readings, maps }
    }

    /// The cached rows of an inode, which are marked as recently used. A blocked group is returned too, so
    /// the caller must check `blocked`.
    pub(super) fn group(&self, ino: Ino, acked: Seq) -> Option<&Group> {
        let group = self.groups.get(&ino).filter(|group| !group.is_stale(acked))?;
        self.clock.set(self.clock.get() + 1);
        group.used.set(self.clock.get());
        Some(group)
    }

    pub(super) fn shared(&self, key: &[u8]) -> Option<&Vec<u8>> {
        self.shared.get(key).map(|(value, _)| value)
    }

    /// Caches fetched rows of an inode. They must be all the rows that the service has in `from..to`.
    pub(super) fn learn(
        &mut self,
        ino: Ino,
        acked: Seq,
        from: &[u8],
        to: &[u8],
        rows: Vec<(Vec<u8>, Vec<u8>)>,
    ) {
        if self.groups.get(&ino).is_some_and(|group| group.is_stale(acked)) {
            self.empty(ino).blocked = 0;
        }
        let group = self.groups.entry(ino).or_default();
        let before = group.bytes;
        for (key, value) in rows {
            if !group.knows(&key) {
                group.put(key, value);
            }
        }
        group.ranges.add(from, to);
        self.bytes = (self.bytes + group.bytes).saturating_sub(before);
    }

    /// Caches a fetched row that belongs to no inode.
    pub(super) fn learn_shared(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.shared.entry(key).or_insert((value, 0));
    }

    /// Applies the predicted row changes of the journaled command `seq`.
    pub(super) fn change(&mut self, seq: Seq, batch: Batch) {
        for (key, write) in batch {
            match namespace::home(&key) {
                RowOwner::Inode(ino) => self.change_inode(seq, ino, key, write),
                RowOwner::Shared => match write {
                    Write::Put(value) => {
                        self.shared.insert(key, (value, seq));
                    }
                    Write::Delete => {
                        self.shared.remove(&key);
                    }
                },
                // These rows are never cached, because the service's background reclaim changes them too.
                RowOwner::Map(_) | RowOwner::Extent(_) | RowOwner::Reclaim => {}
            }
        }
    }

    fn change_inode(&mut self, seq: Seq, ino: Ino, key: Vec<u8>, write: Write) {
        self.readings.overtake(ino);
        let group = self.groups.entry(ino).or_default();
        let before = group.bytes;
        debug_assert!(group.changed <= seq, "commands change the cache in journal order");
        group.changed = seq;
        let known = group.knows(&key);
        match write {
            Write::Put(value) => {
                // A command reads an inode before changing it. So an uncached inode is new, and has no other
                // rows.
                group.whole |= !known && group.blocked == 0 && namespace::is_inode_row(&key);
                if !group.knows(&key) {
                    group.ranges.add_one(&key);
                }
                group.put(key, value);
            }
            Write::Delete => {
                if !known {
                    group.ranges.add_one(&key);
                }
                group.remove(&key);
            }
        }
        self.bytes = (self.bytes + group.bytes).saturating_sub(before);
    }

    /// Updates the atime in the cached row of an inode, which has this key, for a read that the service has recorded.
    pub(super) fn touch(&mut self, ino: Ino, key: &[u8], at: types::Nanos) {
        self.readings.overtake(ino);
        if let Some(row) = self.groups.get_mut(&ino).and_then(|group| group.rows.get_mut(key))
            && let Some(touched) = namespace::row_after_read(row, at)
        {
            *row = touched;
        }
    }

    /// The journaled command `seq` may have changed the data or the size of an inode.
    pub(super) fn changed_content(&mut self, ino: Ino, seq: Seq) {
        self.groups.entry(ino).or_default().content = seq;
        self.maps.forget(ino);
    }

    /// Updates the cached file maps for the journaled command `seq`, which only the service can run, before
    /// that command is sent.
    pub(super) fn prepare_maps(&mut self, seq: Seq, command: &Command) {
        match (Edit::of(command), inodes_of(command)) {
            (Some(edit), _) => self.maps.submit(seq, edit),
            (None, Some(inodes)) => inodes.into_iter().for_each(|ino| self.unmap(ino, seq)),
            // No query runs until such a command is answered.
            (None, None) => self.maps.forget_all(),
        }
    }

    /// Drops the map of an inode that the journaled command `seq` blocks.
    pub(super) fn unmap(&mut self, ino: Ino, seq: Seq) {
        self.groups.entry(ino).or_default().unmapped = seq;
        self.maps.forget(ino);
    }

    /// Blocks an inode until the service has replied to the journaled command `seq`, whose effect could not
    /// be predicted.
    pub(super) fn block(&mut self, ino: Ino, seq: Seq) {
        self.readings.overtake(ino);
        if self.groups.get(&ino).is_some_and(|group| group.blocked != 0) {
            // The rows predate an earlier blocking command, so they stay invalid even if this command is
            // withdrawn.
            self.empty(ino);
        }
        self.groups.entry(ino).or_default().blocked = seq;
    }

    /// Blocks an inode that the journaled command `seq` releases. Unlike other blocking commands, that one has already
    /// returned, so queries to the service must wait for it.
    pub(super) fn release(&mut self, ino: Ino, seq: Seq) {
        self.block(ino, seq);
        self.unmap(ino, seq);
        self.groups.entry(ino).or_default().changed = seq;
    }

    /// Unblocks an inode, because the journaled command `seq` that blocked it was withdrawn and has no
    /// effect.
    pub(super) fn withdraw(&mut self, ino: Ino, seq: Seq) {
        self.readings.overtake(ino);
        let Some(group) = self.groups.get_mut(&ino) else { return };
        if group.blocked == seq {
            // If the rows were dropped, the effects of earlier commands went with them. Block until those are
            // acked.
            group.blocked = if group.whole || !group.ranges.is_empty() { 0 } else { group.changed };
        }
    }

    /// Drops the cached rows of an inode, or of all inodes for `WHOLE_VOLUME`, because the service or another
    /// mount may now change them.
    pub(super) fn invalidate(&mut self, ino: Ino, acked: Seq) {
        match ino {
            _ if planted_bugs::is(Bug::MapOutlivesLease) => {}
            namespace::WHOLE_VOLUME => self.maps.forget_all(),
            ino => self.maps.forget(ino),
        }
        if ino == namespace::WHOLE_VOLUME {
            self.forget_acked(acked);
            self.forget_owner_quotas();
            let busy: Vec<Ino> = self.groups.keys().copied().collect();
            return busy.into_iter().for_each(|ino| self.invalidate(ino, acked));
        }
        self.readings.overtake(ino);
        if !self.groups.contains_key(&ino) {
            return;
        }
        let group = self.empty(ino);
        if group.is_busy(acked) {
            // Block the inode until its commands are acked: rows fetched earlier would lack their changes.
            group.blocked = group.blocked.max(group.changed);
        } else {
            self.groups.remove(&ino);
        }
    }

    /// Takes the rows of an inode out of the cache, unless a journaled command concerns them.
    pub(super) fn take(&mut self, ino: Ino, acked: Seq) -> Option<Group> {
        self.groups.get(&ino).filter(|group| group.blocked == 0 && !group.is_busy(acked))?;
        let group = self.groups.remove(&ino)?;
        self.bytes = self.bytes.saturating_sub(group.bytes);
        Some(group)
    }

    /// Caches the rows that [`Cache::take`] has returned again. Returns `false` if the inode has others by now.
    pub(super) fn put_back(&mut self, ino: Ino, group: Group) -> bool {
        let is_vacant = !self.groups.contains_key(&ino);
        if is_vacant {
            self.bytes += group.bytes;
            self.groups.insert(ino, group);
        }
        is_vacant
    }

    /// Forgets the rows of an inode.
    fn empty(&mut self, ino: Ino) -> &mut Group {
        let group = self.groups.entry(ino).or_default();
        self.bytes = self.bytes.saturating_sub(group.bytes);
        let Group { changed, content, blocked, unmapped, .. } = *group;
        *group = Group { changed, content, blocked, unmapped, ..Group::default() };
        group
    }

    /// Drops all rows, except those of inodes and keys that a command after `acked` has changed or blocks.
    pub(super) fn forget_acked(&mut self, acked: Seq) {
        self.readings.overtake_all();
        self.groups.retain(|_, group| group.is_busy(acked));
        self.bytes = self.groups.values().map(|group| group.bytes).sum();
        self.forget_shared(acked);
    }

    /// As [`Cache::forget_acked`], but only for the rows that belong to no inode.
    pub(super) fn forget_shared(&mut self, acked: Seq) {
        self.shared.retain(|_, (_, changed)| *changed > acked);
    }

    /// Forgets which users and groups have quotas. Only for a shared mount, whose predictions rely on no counter in those rows.
    pub(super) fn forget_owner_quotas(&mut self) {
        self.shared.retain(|key, _| !namespace::decides_owner_quotas(key));
    }

    /// If the cache exceeds its budget, evicts the least recently used inodes that have no pending commands.
    pub(super) fn evict(&mut self, acked: Seq) {
        if self.shared.len() > SHARED_MAX {
            self.forget_shared(acked);
        }
        self.share.hold(self.size() as u64);
        let budget = self.budget();
        if self.size() <= budget.max(self.rescan_above) {
            return;
        }
        let mut idle: Vec<(u64, Ino)> = self
            .groups
            .iter()
            .filter(|(_, group)| !group.is_busy(acked))
            .map(|(ino, group)| (group.used.get(), *ino))
            .collect();
        idle.sort_unstable();
        for (_, ino) in idle {
            if self.size() <= budget / 8 * KEEP_EIGHTHS {
                break;
            }
            if let Some(group) = self.groups.remove(&ino) {
                // A fetch in flight may predate changes that were acked since, and the cache no longer has
                // them.
                self.readings.overtake(ino);
                self.bytes = self.bytes.saturating_sub(group.bytes);
            }
        }
        self.share.hold(self.size() as u64);
        // If too little could be evicted, wait for some growth instead of scanning again for every command.
        self.rescan_above = if self.size() > budget { self.size() + budget / 8 } else { 0 };
    }

    /// Whether unsent changes take so much memory that they must be acked before more are added.
    pub(super) fn is_overfull(&self) -> bool {
        self.size() > self.budget().saturating_mul(2).saturating_add(OVERFULL_SLACK_BYTES)
    }

    /// As [`Cache::evict`], but scans even if the last scan freed too little. Use it after waiting for acks.
    pub(super) fn evict_now(&mut self, acked: Seq) {
        self.rescan_above = 0;
        self.evict(acked);
    }

    /// The current size limit in bytes.
    fn budget(&self) -> usize {
        usize::try_from(self.share.room()).unwrap_or(usize::MAX)
    }

    fn size(&self) -> usize {
        self.bytes + self.groups.len() * GROUP_BYTES
    }
}

impl Group {
    /// Whether the cache can tell if a row with this key exists.
    pub(super) fn knows(&self, key: &[u8]) -> bool {
        self.whole || self.ranges.has(key)
    }

    /// The end of the fully cached range that contains `key`, capped at `to`. `None` if `key` is in no such
    /// range.
    pub(super) fn known_until<'a>(&'a self, key: &[u8], to: &'a [u8]) -> Option<&'a [u8]> {
        if self.whole {
            return Some(to);
        }
        Some(self.ranges.end_of(key)?.min(to))
    }

    /// The cached rows in `from..to`.
    pub(super) fn range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> std::collections::btree_map::Range<'_, Vec<u8>, Vec<u8>> {
        self.rows.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
    }

    pub(super) fn is_busy(&self, acked: Seq) -> bool {
        self.changed > acked || self.blocked > acked
    }

    /// Whether the rows are outdated, because the service has applied the command that blocked them.
    fn is_stale(&self, acked: Seq) -> bool {
        self.blocked != 0 && self.blocked <= acked
    }

    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.bytes += value.len();
        let key_bytes = key.len() + ROW_BYTES;
        match self.rows.insert(key, value) {
            Some(old) => self.bytes = self.bytes.saturating_sub(old.len()),
            None => self.bytes += key_bytes,
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(old) = self.rows.remove(key) {
            self.bytes = self.bytes.saturating_sub(old.len() + key.len() + ROW_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, Cache, Ino, Maps};
    use budget::{Budget, Share};

    #[test]
    fn what_was_only_read_counts_and_goes_when_it_is_too_much() {
        let budget = 64 << 10;
        let mut cache = Cache::new(Budget::alone(budget).join(), Arc::new(Maps::new(Share::default())));
        for ino in 1..=100_u8 {
            // Like a fetch of directory entries: 100 rows of about 200 bytes each.
            let rows = (0..100).map(|n| (vec![ino, n], vec![n; 100])).collect();
            cache.learn(Ino(ino.into()), 0, &[ino], &[ino + 1], rows);
            cache.evict(0);
        }
        let kept: Vec<u64> = (1..=100).filter(|ino| cache.group(Ino(*ino), 0).is_some()).collect();
        assert!((1..=4).contains(&kept.len()), "{kept:?} are kept in {budget} bytes");
    }
}
