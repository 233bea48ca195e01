//! The index of a cache, and its rules of admission and eviction. This module has no I/O and no clock.
//!
//! Plain LRU never hits on a repeated scan that is larger than the cache, and that is how training reads its data. A full cache
//! therefore keeps what it has, and admits an extent only by the first of these rules that applies:
//!
//! 1. The least recently used (LRU) segment of the volumes that are not mounted makes way.
//! 2. A volume takes the LRU segment of the largest one, unless it would then be the larger of the two.
//! 3. The LRU segment makes way if the extent has missed three times since that segment was used.
//!
//! A segment counts as *used* once entries with an eighth of its bytes have been hit, so one hot extent does not keep dead ones.
//! In each epoch, every segment is used and every other extent misses once. No extent misses three times between two uses of a
//! segment, so the cached part stays, in whatever order the epochs are read.
//!
//! A warm-up replaces rule 3: it takes its own volume's segments that were last used before it began. One command may warm
//! several volumes, so rule 2 spares what was warmed since then.

mod misses;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use types::{EXTENT_MAX, VolumeId};

use self::misses::Misses;
use self::volumes::{LastUse, Volume, Volumes};
use crate::config::Config;
use crate::format::{Key, Record, SEGMENT_MAX, SegmentName};

/// Milliseconds since 1970.
pub(crate) type Millis = u64;

/// The block CRCs of an entry.
pub(crate) type Table = Arc<[u32]>;

/// The memory of an entry: its place in the map and in its segment's list, and its part of the table of misses.
const ENTRY_BYTES: u64 = 128;

/// A full cache has at least this many segments, unless it is tiny, so that an eviction costs little.
const SEGMENTS_MIN: u64 = 32;

/// A segment that is unused for this long is deleted.
const EXPIRY: Millis = 7 * 24 * 3_600_000;

/// What a cache does with a new extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    Fits,
    /// This segment makes way. Ask again after its removal.
    Evict(SegmentName),
    Refused,
}

/// Where an entry lies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Location {
    pub(crate) segment: SegmentName,
    pub(crate) block: u16,
}

struct Entry {
    segment: u64,
    len: u32,
    content_crc: u32,
    block: u16,
    /// The segment's round in which this entry was last hit.
    round: u16,
}

struct Segment {
    volume: VolumeId,
    bytes: u64,
    /// The extents that were stored here. Some may have been rejected or stored again elsewhere.
    ids: Vec<[u8; 16]>,
    used: Millis,
    /// Counts the segment's uses, so that an entry adds to `hit_bytes` once for each.
    round: u16,
    hit_bytes: u64,
}

pub(crate) struct Policy {
    /// The bytes up to which extents are admitted.
    pub(crate) capacity: u64,
    index_bytes: u64,
    bytes: u64,
    /// The total length of the segments' `ids`.
    listed: u64,
    entries: BTreeMap<[u8; 16], Entry>,
    segments: HashMap<u64, Segment>,
    volumes: Volumes,
    misses: Misses,
    /// Verified CRC tables, which save a partial hit one disk read. They take the memory that the entries leave.
    tables: BTreeMap<[u8; 16], Table>,
    table_bytes: u64,
    /// The segments that were used since [`Policy::take_used`].
    newly_used: BTreeSet<u64>,
}

impl Policy {
    pub(crate) fn new(config: &Config) -> Policy {
        Policy {
            capacity: config.size,
            index_bytes: config.index_bytes,
            bytes: 0,
            listed: 0,
            entries: BTreeMap::new(),
            segments: HashMap::new(),
            volumes: Volumes::default(),
            misses: Misses::new(config.index_bytes / ENTRY_BYTES / 4, config.counting),
            tables: BTreeMap::new(),
            table_bytes: 0,
            newly_used: BTreeSet::new(),
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn entries(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The volumes that are mounted or have segments, with their bytes.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = (VolumeId, u64)> {
        self.volumes.iter().map(|(id, volume)| (id, volume.bytes))
    }

    /// The bytes of a volume; `None` if it is not mounted and has no segments.
    pub(crate) fn bytes_of(&self, volume: VolumeId) -> Option<u64> {
        self.volumes.get(volume).map(|volume| volume.bytes)
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = SegmentName> {
        self.segments.iter().map(|(number, segment)| SegmentName { number: *number, volume: segment.volume })
    }

    pub(crate) fn mount(&mut self, volume: VolumeId) {
        self.volumes.change(volume, |volume| volume.mounts += 1);
    }

    pub(crate) fn unmount(&mut self, volume: VolumeId) {
        self.volumes.change(volume, |volume| volume.mounts -= 1);
    }

    pub(crate) fn find(&self, key: &Key) -> Option<Location> {
        let entry = self.entries.get(&key.id.to_bytes())?;
        let segment =
            SegmentName { number: entry.segment, volume: self.segments.get(&entry.segment)?.volume };
        let is_same = (entry.len, entry.content_crc) == (key.len, key.content_crc);
        is_same.then_some(Location { segment, block: entry.block })
    }

    pub(crate) fn note_hit(&mut self, key: &Key, now: Millis) {
        let Some(entry) = self.entries.get_mut(&key.id.to_bytes()) else { return };
        let Some(segment) = self.segments.get_mut(&entry.segment) else { return };
        if std::mem::replace(&mut entry.round, segment.round) == segment.round {
            return;
        }
        segment.hit_bytes += key.cost();
        if segment.hit_bytes * 8 >= segment.bytes {
            (segment.hit_bytes, segment.round) = (0, segment.round.wrapping_add(1));
            let number = entry.segment;
            self.mark_used(number, now);
        }
    }

    /// Returns whether the extent has missed before.
    pub(crate) fn note_miss(&mut self, key: &Key, range: &Range<u32>, now: Millis) -> bool {
        // Misses from before the LRU segment's use admit nothing, and neither do any while there is room.
        let lru = if self.has_room(key.cost()) { None } else { self.volumes.lru() };
        self.misses.note(key, range, now, lru.map_or(now, |(used, _)| used))
    }

    pub(crate) fn mark_used(&mut self, number: u64, now: Millis) {
        if self.raise_used(number, now) {
            self.newly_used.insert(number);
        }
    }

    /// Protects a segment from the rest of a warm-up that has stored or found an extent in it.
    pub(crate) fn mark_warmed(&mut self, name: SegmentName, now: Millis) {
        self.mark_used(name.number, now);
        self.volumes.change(name.volume, |volume| volume.warmed = now);
    }

    fn raise_used(&mut self, number: u64, used: Millis) -> bool {
        let Some(segment) = self.segments.get_mut(&number).filter(|segment| segment.used < used) else {
            return false;
        };
        let name = SegmentName { number, volume: segment.volume };
        let before = std::mem::replace(&mut segment.used, used);
        self.volumes.change(name.volume, |volume| {
            volume.by_use.remove(&(before, name));
            volume.by_use.insert((used, name));
        });
        true
    }

    /// The segments that were used since the last call, and when.
    pub(crate) fn take_used(&mut self) -> Vec<(SegmentName, Millis)> {
        let used = |number| {
            let segment = self.segments.get(&number)?;
            Some((SegmentName { number, volume: segment.volume }, segment.used))
        };
        std::mem::take(&mut self.newly_used).into_iter().filter_map(used).collect()
    }

    /// Adds a segment or extends it: it now has `bytes` and these further entries, and was used at `used` or later. Returns
    /// `false` if another segment has its number.
    pub(crate) fn extend(&mut self, name: SegmentName, bytes: u64, records: &[Record], used: Millis) -> bool {
        let SegmentName { number, volume: owner } = name;
        let new = Segment { volume: owner, bytes: 0, ids: Vec::new(), used, round: 1, hit_bytes: 0 };
        let segment = self.segments.entry(number).or_insert(new);
        if segment.volume != owner {
            return false;
        }
        let added = bytes.saturating_sub(segment.bytes);
        self.volumes.change(owner, |volume| {
            volume.by_use.insert((segment.used, name));
            volume.bytes += added;
            volume.entries += records.len() as u64;
        });
        segment.bytes += added;
        self.bytes += added;
        segment.ids.extend(records.iter().map(|record| record.key.id.to_bytes()));
        self.listed += records.len() as u64;
        for &Record { key, block } in records {
            // An extent is stored again if its entry was corrupt, so the later one is the better one.
            let id = key.id.to_bytes();
            if self.entries.get(&id).is_none_or(|known| known.segment <= number || self.find(&key).is_none())
            {
                self.drop_table(&id);
                let Key { len, content_crc, .. } = key;
                self.entries.insert(id, Entry { segment: number, len, content_crc, block, round: 0 });
                self.misses.forget(&key);
            }
        }
        self.raise_used(number, used);
        self.trim_tables();
        true
    }

    /// Forgets an entry, unless the extent has been stored elsewhere since it was found.
    pub(crate) fn reject(&mut self, key: &Key, at: Location) {
        if self.find(key) == Some(at) {
            self.entries.remove(&key.id.to_bytes());
            self.drop_table(&key.id.to_bytes());
        }
    }

    /// Forgets a segment and returns its bytes.
    pub(crate) fn remove(&mut self, name: SegmentName) -> u64 {
        if self.segments.get(&name.number).is_some_and(|segment| segment.volume != name.volume) {
            return 0;
        }
        let Some(segment) = self.segments.remove(&name.number) else { return 0 };
        for id in &segment.ids {
            if self.entries.get(id).is_some_and(|entry| entry.segment == name.number) {
                self.entries.remove(id);
                self.drop_table(id);
            }
        }
        self.volumes.change(name.volume, |volume| {
            volume.by_use.remove(&(segment.used, name));
            volume.bytes -= segment.bytes;
            volume.entries -= segment.ids.len() as u64;
        });
        self.bytes -= segment.bytes;
        self.listed -= segment.ids.len() as u64;
        segment.bytes
    }

    /// The CRC table of an entry that [`Policy::find`] has just returned.
    pub(crate) fn table(&self, key: &Key) -> Option<Table> {
        self.tables.get(&key.id.to_bytes()).cloned()
    }

    pub(crate) fn keep_table(&mut self, key: &Key, table: Table) {
        if key.has_table() && self.find(key).is_some() {
            self.drop_table(&key.id.to_bytes());
            self.table_bytes += memory_of(&table);
            self.tables.insert(key.id.to_bytes(), table);
            self.trim_tables();
        }
    }

    fn drop_table(&mut self, id: &[u8; 16]) {
        self.table_bytes -= self.tables.remove(id).map_or(0, |table| memory_of(&table));
    }

    fn trim_tables(&mut self) {
        while self.table_bytes + self.listed * ENTRY_BYTES > self.index_bytes
            && let Some((_, table)) = self.tables.pop_first()
        {
            self.table_bytes -= memory_of(&table);
        }
    }

    fn entries_max(&self) -> u64 {
        (self.index_bytes / ENTRY_BYTES).max(1)
    }

    pub(crate) fn has_room(&self, cost: u64) -> bool {
        self.bytes + cost <= self.capacity && self.listed < self.entries_max()
    }

    /// The size at which a segment is complete.
    pub(crate) fn segment_bytes(&self) -> u64 {
        (self.capacity / SEGMENTS_MIN).clamp(EXTENT_MAX, SEGMENT_MAX)
    }

    /// Whether an entry may be appended to a segment.
    pub(crate) fn can_append(&self, name: SegmentName, key: &Key) -> bool {
        self.segments.get(&name.number).is_some_and(|segment| {
            segment.bytes + key.cost() <= self.segment_bytes()
                && (segment.ids.len() as u64) < self.entries_max() / SEGMENTS_MIN
        })
    }

    /// Applies the rules to an extent that `volume` has read. `warming_since` is the start of the warm-up that has read it.
    pub(crate) fn admission(&self, volume: VolumeId, key: &Key, warming_since: Option<Millis>) -> Admission {
        if !key.is_cacheable() || key.cost() > self.capacity {
            return Admission::Refused;
        }
        if self.has_room(key.cost()) {
            return Admission::Fits;
        }
        // The warm-up of a clone may have counted on the segments of its source.
        let predates_warm_up = |(used, _): &LastUse| warming_since.is_none_or(|since| *used < since);
        let unmounted = self.volumes.lru_unmounted().filter(predates_warm_up);
        let by_share = || self.above_share(volume, warming_since);
        let victim = unmounted.or_else(by_share).or_else(|| match warming_since {
            Some(_) => self.volumes.get(volume)?.by_use.first().copied().filter(predates_warm_up),
            None => self.volumes.lru().filter(|(used, _)| self.misses.has_three_since(key, *used)),
        });
        victim.map_or(Admission::Refused, |(_, name)| Admission::Evict(name))
    }

    /// Rule 2. The other volume stays at least as large as the taker, so it never takes the segment back.
    fn above_share(&self, taker: VolumeId, warming_since: Option<Millis>) -> Option<LastUse> {
        // Small entries can exhaust the index before the disk, so a volume counts with its larger part of the two.
        let weight =
            |bytes: u64, entries: u64| bytes.max(entries.saturating_mul(self.capacity / self.entries_max()));
        let is_spared = |volume: &Volume| {
            let oldest = volume.by_use.first().map_or(0, |(used, _)| *used);
            warming_since.is_some_and(|since| oldest.min(volume.warmed) >= since)
        };
        let candidates = self.volumes.largest(|volume| !is_spared(volume)).into_iter().flatten();
        let largest = candidates.max_by_key(|volume| weight(volume.bytes, volume.entries))?;
        let &(used, name) = largest.by_use.first().filter(|(_, name)| name.volume != taker)?;
        let segment = self.segments.get(&name.number)?;
        let (bytes, entries) = (segment.bytes, segment.ids.len() as u64);
        let own = self.volumes.get(taker).map_or(0, |volume| weight(volume.bytes, volume.entries));
        let rest = weight(largest.bytes - bytes, largest.entries - entries);
        (rest >= own.saturating_add(weight(bytes, entries))).then_some((used, name))
    }

    /// A segment that must go because it has expired, or because the cache has more than `limit` bytes or too many entries.
    pub(crate) fn surplus(&self, limit: u64, now: Millis) -> Option<SegmentName> {
        let (used, oldest) = self.volumes.lru()?;
        if used + EXPIRY <= now {
            return Some(oldest);
        }
        let victim = || self.volumes.lru_unmounted().map_or(oldest, |(_, name)| name);
        (self.bytes > limit || self.listed > self.entries_max()).then(victim)
    }
}

fn memory_of(table: &Table) -> u64 {
    4 * table.len() as u64 + 80
}
