//! Tracks the rows that have changed since the last cut, and the extents that wait for their upload.
//!
//! The feed sees every batch of rows before it becomes visible. A cut, the instant that a recovery point captures, takes the
//! changed rows and the waiting extents under one lock. It therefore gets exactly the extents that its rows need.
//!
//! Both sets are bounded. If too many rows change, the feed stops recording, and the leader later reads them from the journal of
//! changed keys. If too many extents wait, it drops them, and a *search* (a scan of each mirrored volume's extents) finds them again.

mod clones;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use namespace::{Batch, ExtentRow, MapPosition, NAMESPACE_TABLE, RowChange, Write};
use tokio::sync::Notify;
use types::{ExtentId, SessionId, VolumeId};

pub(crate) use self::clones::Sources;
use crate::blob;
use crate::changes::Located;

/// Changed rows are uploaded without waiting for a cut once they take this many bytes.
pub(crate) const SPILL: usize = 16 << 20;

/// Above this many bytes, the feed drops the changed rows and stops recording.
const CHANGES_MAX: usize = 64 << 20;

/// The memory that a changed row takes in addition to its key and value.
const ROW_OVERHEAD: usize = 96;

/// The most waiting extents. Above it they are dropped, and their volumes are searched again.
const PENDING_MAX: usize = 1 << 20;

/// The search of a volume pauses while this many of its extents wait.
const SEARCH_PAUSES: usize = 1 << 14;

pub(crate) type Rows = BTreeMap<Vec<u8>, Write>;

/// Extents with their stored bytes.
type Sizes = BTreeMap<ExtentId, u32>;

/// A recovery point whose extents are being uploaded.
#[derive(Default)]
pub(crate) struct Cut {
    waiting: Sizes,
    /// Waiting extents that files have stopped using since the cut. They are uploaded first, because they delay reclaim.
    dead: Sizes,
    pub(crate) located: Located,
    /// The rows of bucket objects that have changed since the cut.
    pub(crate) objects: Rows,
}

impl Cut {
    fn remove(&mut self, id: ExtentId) -> bool {
        self.waiting.remove(&id).or(self.dead.remove(&id)).is_some()
    }
}

/// Extents of one volume that are to be uploaded together.
pub(crate) struct NextBlob {
    pub(crate) volume: VolumeId,
    pub(crate) ids: Vec<ExtentId>,
    pub(crate) bytes: u64,
    pub(crate) is_full: bool,
}

/// The progress of the search for a mirrored volume's existing extents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Search {
    After(Option<ExtentId>),
    /// Its own extents are known, and those that it shares with its sources follow.
    Shared(MapPosition),
    Done,
}

#[derive(Default)]
pub(crate) struct Feed {
    /// The changed rows; `None` while they are not recorded.
    changes: Option<Rows>,
    changed_bytes: usize,
    /// Wakes the task that uploads the changed rows.
    pub(crate) has_changes: Arc<Notify>,
    /// Something that users would miss has changed since the last cut.
    pub(crate) is_dirty: bool,
    pub(crate) mirrored: BTreeMap<VolumeId, Search>,
    /// Volumes whose waiting extents are known without a search, from the rows that have changed since the last root.
    pub(crate) inherited: BTreeSet<VolumeId>,
    pub(crate) sources: Sources,
    /// Counts how often the waiting extents were dropped, which restarts all searches.
    pub(crate) overflows: u64,
    pending: Sizes,
    pending_bytes: u64,
    /// Extents that are being uploaded, or whose disks are unavailable.
    pub(crate) taken: BTreeSet<ExtentId>,
    pub(crate) cut: Option<Cut>,
}

fn extents_of(volume: VolumeId) -> RangeInclusive<ExtentId> {
    let id = |number| ExtentId { volume, session: SessionId(number), counter: number };
    id(0)..=id(u64::MAX)
}

fn volumes_of(extents: &Sizes) -> impl Iterator<Item = VolumeId> {
    let after =
        |volume: &VolumeId| extents.range(*extents_of(*volume).end()..).next().map(|(id, _)| id.volume);
    std::iter::successors(extents.keys().next().map(|id| id.volume), after)
}

/// What a changed row takes in memory.
pub(crate) fn size(key: &[u8], write: &Write) -> usize {
    ROW_OVERHEAD + key.len() + if let Write::Put(value) = write { value.len() } else { 0 }
}

impl Feed {
    pub(crate) fn observe(&mut self, batch: &Batch) {
        self.observe_clones(batch);
        for (key, write) in batch.iter().filter(|(key, _)| key.first() == Some(&NAMESPACE_TABLE)) {
            let change = RowChange::of(key, write);
            match change {
                RowChange::Extent(row, is_alive) => self.note(&row, is_alive),
                RowChange::ExtentDropped(id) => self.give_up(id),
                RowChange::Objects => {
                    _ = self.cut.as_mut().map(|cut| cut.objects.insert(key.clone(), write.clone()))
                }
                RowChange::Coverage(volume) => _ = self.inherited.remove(&volume),
                RowChange::Content | RowChange::Transient => {}
            }
            self.is_dirty |= !matches!(change, RowChange::Objects | RowChange::Transient);
            if let Some(changes) = &mut self.changes {
                self.changed_bytes += size(key, write);
                self.changed_bytes -=
                    changes.insert(key.clone(), write.clone()).map_or(0, |old| size(key, &old));
            }
        }
        if self.must_spill() {
            self.changes.take_if(|_| self.changed_bytes > CHANGES_MAX);
            self.has_changes.notify_one();
        }
    }

    /// Queues the waiting extents among rows that changed before the feed saw them. The rows may be outdated by now.
    pub(crate) fn observe_late(&mut self, batch: &Batch) {
        for (key, write) in batch {
            match RowChange::of(key, write) {
                RowChange::Extent(row, true)
                    if row.blob.is_none() && self.inherited.contains(&row.id.volume) =>
                {
                    self.queue(row.id, row.stored_len)
                }
                RowChange::Coverage(volume) => _ = self.inherited.remove(&volume),
                _ => {}
            }
        }
    }

    /// Takes note of an extent's current row.
    pub(crate) fn note(&mut self, row: &ExtentRow, is_alive: bool) {
        let id = row.id;
        if row.blob.is_some() || !is_alive {
            self.unqueue(id);
        } else if self.mirrored.contains_key(&id.volume) {
            self.queue(id, row.stored_len);
        }
        let Some(cut) = &mut self.cut else { return };
        match row.blob {
            Some(blob) if cut.remove(id) => _ = cut.located.insert(id, blob),
            None if !is_alive => cut.dead.extend(cut.waiting.remove_entry(&id)),
            _ => {}
        }
    }

    /// Queues an extent for upload. If too many wait already, all are dropped, and a search finds them again.
    pub(crate) fn queue(&mut self, id: ExtentId, stored_len: u32) {
        if self.pending.len() >= PENDING_MAX {
            (self.pending, self.pending_bytes, self.overflows) = (Sizes::new(), 0, self.overflows + 1);
            self.mirrored.values_mut().for_each(|search| *search = Search::After(None));
            self.inherited.clear();
        }
        self.pending_bytes += u64::from(stored_len);
        self.pending_bytes -= self.pending.insert(id, stored_len).map_or(0, u64::from);
    }

    fn unqueue(&mut self, id: ExtentId) {
        self.pending_bytes -= self.pending.remove(&id).map_or(0, u64::from);
    }

    /// Stops waiting for an extent, because it no longer exists or cannot be read.
    pub(crate) fn give_up(&mut self, id: ExtentId) {
        self.unqueue(id);
        self.cut.as_mut().map(|cut| cut.remove(id));
    }

    /// Drops the waiting extents of a volume that is no longer mirrored.
    pub(crate) fn forget(&mut self, volume: VolumeId) {
        let ids: Vec<ExtentId> = self.pending.range(extents_of(volume)).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.unqueue(id));
        self.mirrored.remove(&volume);
        self.inherited.remove(&volume);
    }

    pub(crate) fn backlog(&self) -> (u64, BTreeSet<VolumeId>) {
        (self.pending_bytes, volumes_of(&self.pending).collect())
    }

    /// Whether a search may add extents of this volume.
    pub(crate) fn has_room(&self, volume: VolumeId) -> bool {
        self.pending.len() < PENDING_MAX / 2
            && self.pending.range(extents_of(volume)).nth(SEARCH_PAUSES).is_none()
    }

    /// Takes the extents for the next blob of about `bytes`, from a volume for which `may_start` holds. The blob is a full one,
    /// unless the cut waits for it or `is_urgent` holds for its volume.
    pub(crate) fn take(
        &mut self,
        bytes: u64,
        may_start: impl Fn(VolumeId) -> bool,
        is_urgent: impl Fn(VolumeId) -> bool,
    ) -> Option<NextBlob> {
        let find = |extents: &Sizes, is_for_cut: bool| {
            volumes_of(extents).filter(|volume| may_start(*volume)).find_map(|volume| {
                let mut next = NextBlob { volume, ids: Vec::new(), bytes: 0, is_full: false };
                for (id, len) in extents.range(extents_of(volume)).filter(|(id, _)| !self.taken.contains(id))
                {
                    next.ids.push(*id);
                    next.bytes += blob::cost(*len);
                    if next.bytes >= bytes || next.ids.len() == blob::EXTENTS_MAX {
                        return Some(NextBlob { is_full: true, ..next });
                    }
                }
                Some(next).filter(|next| !next.ids.is_empty() && (is_for_cut || is_urgent(volume)))
            })
        };
        let for_cut =
            self.cut.as_ref().and_then(|cut| find(&cut.dead, true).or_else(|| find(&cut.waiting, true)));
        let next = for_cut.or_else(|| find(&self.pending, false))?;
        self.taken.extend(&next.ids);
        Some(next)
    }

    /// Whether the feed has every row that has changed since the last [`Feed::take_rows`].
    pub(crate) fn is_recording(&self) -> bool {
        self.changes.is_some()
    }

    /// Whether enough rows have changed to upload them before the next cut.
    pub(crate) fn must_spill(&self) -> bool {
        self.is_recording() && self.changed_bytes >= SPILL
    }

    /// Takes the changed rows; `None` if they are not recorded.
    pub(crate) fn take_rows(&mut self) -> Option<Rows> {
        self.changed_bytes = 0;
        self.changes.as_mut().map(std::mem::take)
    }

    /// Records changed rows from now on.
    pub(crate) fn record(&mut self) {
        (self.changes, self.changed_bytes) = (Some(Rows::new()), 0);
    }

    /// Whether all extents of these volumes are known, as far as they are still mirrored.
    pub(crate) fn has_searched(&self, volumes: &BTreeSet<VolumeId>) -> bool {
        volumes
            .difference(&self.inherited)
            .all(|volume| self.mirrored.get(volume).is_none_or(|search| *search == Search::Done))
    }

    /// Begins a recovery point that waits for the extents of `covered`, and returns the rows that have changed since the last one. `None`
    /// if the rows or the extents are not all known.
    pub(crate) fn begin_cut(&mut self, covered: &BTreeSet<VolumeId>) -> Option<Rows> {
        let rows = self.has_searched(covered).then(|| self.take_rows())??;
        let waiting =
            self.with_sources(covered).into_iter().flat_map(|volume| self.pending.range(extents_of(volume)));
        self.cut = Some(Cut { waiting: waiting.map(|(id, len)| (*id, *len)).collect(), ..Cut::default() });
        self.is_dirty = false;
        Some(rows)
    }

    /// Whether the cut waits for an extent.
    pub(crate) fn needs(&self, id: ExtentId) -> bool {
        self.cut.as_ref().is_some_and(|cut| cut.waiting.contains_key(&id) || cut.dead.contains_key(&id))
    }

    /// Whether the cut keeps dead extents on the disks.
    pub(crate) fn spares_dead(&self) -> bool {
        self.cut.as_ref().is_some_and(|cut| !cut.dead.is_empty())
    }

    /// Whether the cut still waits for any extent.
    pub(crate) fn is_waiting(&self) -> bool {
        self.cut.as_ref().is_some_and(|cut| !cut.waiting.is_empty() || !cut.dead.is_empty())
    }
}
