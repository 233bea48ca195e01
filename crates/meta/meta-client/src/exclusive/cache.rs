//! The metadata cache of an exclusive mount (LRU): rows of the service with everything on top that was journaled.
//!
//! Rows are kept by inode. What is known of an inode is either everything but its map (`whole`: the mount made it), or
//! ranges of keys. A row that lies in a known range and is not here does not exist. Nothing here ever replaces a known
//! row by one that was fetched: what is known may be newer.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use budget::Share;
use namespace::{Batch, Command, Home, Write};
use planted_bugs::Bug;
use rustc_hash::FxHashMap;
use types::Ino;

use super::about::inodes_of;
use super::beside::InFlightReads;
use super::maps::{Edit, Maps};
use super::ranges::Ranges;

/// Bytes that a row costs beside its key and value.
const ROW_BYTES: usize = 96;

/// Bytes that an inode costs beside its rows.
const GROUP_BYTES: usize = 256;

/// What an overfull cache keeps, in eighths of its budget.
const KEEP_EIGHTHS: usize = 7;

/// Rows that are not at the service yet are kept beyond the budget up to so many more bytes, and as much again.
const BEYOND: usize = 256 << 10;

/// The most rows of no inode. Each user and each group can have one.
const SHARED_MAX: usize = 1 << 16;

/// A place in the order of journaled commands; the first is 1.
pub(super) type Seq = u64;

/// What is known of one inode.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Everything but map rows is known.
    pub(super) whole: bool,
    pub(super) ranges: Ranges,
    /// The last journaled command that changed it.
    pub(super) changed: Seq,
    /// The last of them that may have changed its data, or its size.
    pub(super) content: Seq,
    /// A journaled command whose effect on it is not known here; 0: there is none. The rows are those before it: worth
    /// nothing, unless it is withdrawn.
    pub(super) blocked: Seq,
    /// The last journaled command until whose reply its map cannot be cached.
    pub(super) unmapped: Seq,
    /// A name in it was looked up whose inode was not known here.
    pub(super) is_looked_up: Cell<bool>,
    /// The cookie of the last name whose inode was prefetched, on a shared mount.
    pub(super) prefetched: Cell<u64>,
    /// Lookups that missed a name although the beginning of the directory was known, on a shared mount.
    pub(super) missed_names: Cell<u32>,
    bytes: usize,
    used: Cell<u64>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Cache {
    groups: FxHashMap<Ino, Group>,
    /// Rows of no inode: value, and the last journaled command that changed it. Those that do not exist are not here.
    shared: BTreeMap<Vec<u8>, (Vec<u8>, Seq)>,
    bytes: usize,
    /// The memory that it may take, which others have a part in.
    share: Share,
    /// Above this size it is worth looking again for what can go, if not everything could go that should.
    look_above: usize,
    clock: Cell<u64>,
    /// Rows that are on their way here.
    pub(super) readings: InFlightReads,
    /// File maps are cached apart from the rows, and dropped together with them.
    maps: Arc<Maps>,
}

impl Cache {
    /// An empty one that tries to take no more memory than it may.
    pub(super) fn new(share: Share, maps: Arc<Maps>) -> Cache {
        let (groups, shared) = (FxHashMap::default(), BTreeMap::new());
        let (clock, readings) = (Cell::new(0), InFlightReads::default());
        Cache { groups, shared, bytes: 0, share, look_above: 0, clock, readings, maps }
    }

    /// What is known of an inode; it counts as used. While it is blocked it is there, and says so.
    pub(super) fn group(&self, ino: Ino, acked: Seq) -> Option<&Group> {
        let group = self.groups.get(&ino).filter(|group| !group.is_stale(acked))?;
        self.clock.set(self.clock.get() + 1);
        group.used.set(self.clock.get());
        Some(group)
    }

    pub(super) fn shared(&self, key: &[u8]) -> Option<&Vec<u8>> {
        self.shared.get(key).map(|(value, _)| value)
    }

    /// Takes in rows of an inode, which are all that the service has in `from..to`.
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

    /// Takes in a row of no inode.
    pub(super) fn learn_shared(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.shared.entry(key).or_insert((value, 0));
    }

    /// Makes the changes of the journaled command `seq`.
    pub(super) fn change(&mut self, seq: Seq, batch: Batch) {
        for (key, write) in batch {
            match namespace::home(&key) {
                Home::Inode(ino) => self.change_inode(seq, ino, key, write),
                Home::Shared => match write {
                    Write::Put(value) => {
                        self.shared.insert(key, (value, seq));
                    }
                    Write::Delete => {
                        self.shared.remove(&key);
                    }
                },
                // Never cached as rows: reclaim changes them too.
                Home::Map(_) | Home::Extent(_) | Home::Reclaim => {}
            }
        }
    }

    fn change_inode(&mut self, seq: Seq, ino: Ino, key: Vec<u8>, write: Write) {
        self.readings.overtake(ino);
        let group = self.groups.entry(ino).or_default();
        let before = group.bytes;
        group.changed = seq;
        let known = group.knows(&key);
        match write {
            Write::Put(value) => {
                // Before an inode is changed it was read. One that was not read is new, and all of it is known.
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

    /// The journaled command `seq` may have changed the data or the size of an inode.
    pub(super) fn changed_content(&mut self, ino: Ino, seq: Seq) {
        self.groups.entry(ino).or_default().content = seq;
        self.maps.forget(ino);
    }

    /// The journaled command `seq`, which only the service can run, is about to be sent.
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

    /// The effect of the journaled command `seq` on an inode is not known until it is answered.
    pub(super) fn block(&mut self, ino: Ino, seq: Seq) {
        self.readings.overtake(ino);
        if self.groups.get(&ino).is_some_and(|group| group.blocked != 0) {
            // Not even a withdrawal makes these rows true again.
            self.empty(ino);
        }
        self.groups.entry(ino).or_default().blocked = seq;
    }

    /// The journaled command `seq`, which is about this inode, was taken out of the order: it changes nothing.
    pub(super) fn withdraw(&mut self, ino: Ino, seq: Seq) {
        self.readings.overtake(ino);
        let Some(group) = self.groups.get_mut(&ino) else { return };
        if group.blocked == seq {
            // Without any row what others did before it is unknown too, until it is at the service.
            group.blocked = if group.whole || !group.ranges.is_empty() { 0 } else { group.changed };
        }
    }

    /// The rows of an inode, or of all, may be changed by someone else from now on.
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
            // What is fetched before its commands are at the service would lack them.
            group.blocked = group.blocked.max(group.changed);
        } else {
            self.groups.remove(&ino);
        }
    }

    /// Forgets the rows of an inode.
    fn empty(&mut self, ino: Ino) -> &mut Group {
        let group = self.groups.entry(ino).or_default();
        self.bytes = self.bytes.saturating_sub(group.bytes);
        let Group { changed, content, blocked, unmapped, .. } = *group;
        *group = Group { changed, content, blocked, unmapped, ..Group::default() };
        group
    }

    /// Forgets everything that no journaled command after `acked` has changed.
    pub(super) fn forget_acked(&mut self, acked: Seq) {
        self.readings.overtake_all();
        self.groups.retain(|_, group| group.is_busy(acked));
        self.bytes = self.groups.values().map(|group| group.bytes).sum();
        self.forget_shared(acked);
    }

    /// As [`Cache::forget_acked`], only of rows of no inode.
    pub(super) fn forget_shared(&mut self, acked: Seq) {
        self.shared.retain(|_, (_, changed)| *changed > acked);
    }

    /// Forgets which users and groups have quotas. Only for a shared mount, whose predictions rely on no counter in those rows.
    pub(super) fn forget_owner_quotas(&mut self) {
        self.shared.retain(|key, _| !namespace::decides_owner_quotas(key));
    }

    /// Makes room if the budget is used up: what was not used for long goes, if it is all at the service.
    pub(super) fn evict(&mut self, acked: Seq) {
        if self.shared.len() > SHARED_MAX {
            self.forget_shared(acked);
        }
        self.share.hold(self.size() as u64);
        let budget = self.budget();
        if self.size() <= budget.max(self.look_above) {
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
                // What is on its way can lack what was known here, and is at the service only since.
                self.readings.overtake(ino);
                self.bytes = self.bytes.saturating_sub(group.bytes);
            }
        }
        self.share.hold(self.size() as u64);
        // What could not go now is not looked through again for each command.
        self.look_above = if self.size() > budget { self.size() + budget / 8 } else { 0 };
    }

    /// Whether so much is not at the service yet that it has to come there before more is added.
    pub(super) fn is_overfull(&self) -> bool {
        self.size() > self.budget().saturating_mul(2).saturating_add(BEYOND)
    }

    /// As [`Cache::evict`], after a wait that it should be worth.
    pub(super) fn evict_now(&mut self, acked: Seq) {
        self.look_above = 0;
        self.evict(acked);
    }

    /// The most bytes that it should take now.
    fn budget(&self) -> usize {
        usize::try_from(self.share.room()).unwrap_or(usize::MAX)
    }

    fn size(&self) -> usize {
        self.bytes + self.groups.len() * GROUP_BYTES
    }
}

impl Group {
    /// Whether it is known if there is such a row.
    pub(super) fn knows(&self, key: &[u8]) -> bool {
        self.whole || self.ranges.has(key)
    }

    /// The end of what is known from `key` on, at most `to`; `None` if `key` is not known.
    pub(super) fn known_until<'a>(&'a self, key: &[u8], to: &'a [u8]) -> Option<&'a [u8]> {
        if self.whole {
            return Some(to);
        }
        Some(self.ranges.end_of(key)?.min(to))
    }

    /// Known rows of a range.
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

    /// Whether a command that is answered by now has made the rows worth nothing.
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
            // As the names of a directory come: 100 rows of about 200 bytes each.
            let rows = (0..100).map(|n| (vec![ino, n], vec![n; 100])).collect();
            cache.learn(Ino(ino.into()), 0, &[ino], &[ino + 1], rows);
            cache.evict(0);
        }
        let kept: Vec<u64> = (1..=100).filter(|ino| cache.group(Ino(*ino), 0).is_some()).collect();
        assert!((1..=4).contains(&kept.len()), "{kept:?} are kept in {budget} bytes");
    }
}
