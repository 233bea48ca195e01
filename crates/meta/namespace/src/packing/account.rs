//! The pass that follows commands, and updates what depends on the map rows and extent rows that they have changed.
//!
//! It compares the old and the new value of each such row, so it covers writes, copies, clones, rollback and pruning alike. From
//! those differences it derives, in this order:
//!
//! 1. The uses of each extent.
//! 2. The references and needed bytes of carriers. A carrier's `refs` count its members that have any use, and its backup holds.
//! 3. The totals of each volume, and its index of candidates.
//!
//! An extent that one map row covers has no use row, which keeps small files cheap. The exception is a small piece of a larger file,
//! because its header is worth saving.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;
use planted_bugs::Bug;
use types::{ExtentId, Feature, VolumeId};

use super::rows::{self, Share, Totals, class};
use super::uses::Uses;
use crate::keys::{self, KeyReader, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::row::data::{Extent, Map, MapData, Role};
use crate::rows::{Batch, Rows, RowsError, Write};
use crate::snapshots::keys::of_version;
use crate::{deletion, row};

/// A piece of a file below this size gets a use row even if it is whole.
const PIECE_MAX: u32 = 128 << 10;

/// A stored map row, current or old, that refers to an extent.
pub(crate) struct Reference {
    key: Vec<u8>,
    pub(crate) offset: u32,
    pub(crate) len: u64,
    /// 1 for a row that was added, and -1 for one that was removed.
    times: i64,
}

impl Reference {
    /// `None` for a tombstone, a preallocated range and a row that cannot be decoded, which count in no extent.
    pub(crate) fn of(key: &[u8], value: &[u8], times: i64) -> Option<(ExtentId, Reference)> {
        let Map { len, data: MapData::Extent { id, offset }, .. } = row::body(value).ok()? else {
            return None;
        };
        Some((id, Reference { key: key.to_vec(), offset, len, times }))
    }

    /// Whether the row was added behind the start of its file.
    fn is_new_piece(&self) -> bool {
        let current = match self.key[keys::PREFIX - 1] {
            kind::HISTORY => of_version(&self.key).map_or(&self.key[..], |(local, _)| local),
            _ => &self.key,
        };
        self.times > 0 && keys::last_u64(current) > 0
    }
}

/// The references that have changed, for each extent with a changed row.
pub(super) type References = BTreeMap<ExtentId, Vec<Reference>>;

/// Where references come from.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    /// They have changed. Incomplete counts leave those ahead of the walk to it.
    Commands,
    /// The walk has passed them. Complete counts have them already.
    Walk,
}

/// Updates all counts for the changes in an overlay.
pub(crate) fn settle(over: &mut Overlay<'_>) -> Result<(), RowsError> {
    if !over.changes().any(|(key, _)| counted_kind(key).is_some()) || !has_feature(over, Feature::Repacking)?
    {
        return Ok(());
    }
    let (before, mut references) = (over.stored(), References::new());
    let mut last_volume = None;
    for (key, write) in over.changes() {
        let Some((volume, kind)) = counted_kind(key) else { continue };
        if last_volume.is_none_or(|(last, _)| last != volume) {
            let is_purged = !deletion::has_data(over, volume)? && !deletion::has_data(before, volume)?;
            last_volume = Some((volume, is_purged));
        }
        // The rows of a purged volume are deleted without regard to each other.
        if last_volume == Some((volume, true)) {
            continue;
        }
        if kind == kind::EXTENT {
            keys::extent_of(key).into_iter().for_each(|id| _ = references.entry(id).or_default());
            continue;
        }
        if kind == kind::HISTORY && planted_bugs::is(Bug::HistoryUsesUncounted) {
            continue;
        }
        let old = before.get(key)?.and_then(|value| Reference::of(key, &value, -1));
        let new = if let Write::Put(value) = write { Reference::of(key, value, 1) } else { None };
        old.into_iter().chain(new).for_each(|(id, one)| references.entry(id).or_default().push(one));
    }
    let mut pass = Pass::new(before);
    for (id, references) in &references {
        pass.extent(over, *id, references, Origin::Commands)?;
    }
    pass.finish(over)
}

/// Adds the changes of [`settle`] to a batch that no command has made.
pub(crate) fn settled(rows: &dyn Rows, batch: Batch) -> Result<Batch, RowsError> {
    let mut over = Overlay::once(rows);
    over.extend(batch);
    settle(&mut over)?;
    Ok(over.into_batch())
}

/// The volume and the kind of an extent row, a map row or an old version of a map row.
pub(super) fn counted_kind(key: &[u8]) -> Option<(VolumeId, u8)> {
    let (volume, kind, mut rest) = KeyReader::open(key)?;
    let is_counted = match kind {
        kind::HISTORY => rest.byte() == Some(kind::MAP),
        kind => kind == kind::MAP || kind == kind::EXTENT,
    };
    is_counted.then_some((volume, kind))
}

/// An extent with its use row.
pub(crate) struct State {
    pub(crate) extent: Extent,
    pub(crate) uses: Option<Uses>,
}

impl State {
    /// A row that cannot be decoded counts as absent, which only keeps the extent from being repacked.
    pub(crate) fn read(rows: &dyn Rows, id: ExtentId) -> Result<Option<State>, RowsError> {
        let Some(extent) = read_extent(rows, id)? else { return Ok(None) };
        let uses = match extent.role {
            Role::Carrier => None,
            _ => rows.get(&rows::of_extent(class::USES, id))?.and_then(|value| row::body(&value).ok()),
        };
        Ok(Some(State { extent, uses }))
    }

    /// Its use row, if the counts are complete.
    pub(crate) fn complete(&self) -> Option<&Uses> {
        self.uses.as_ref().filter(|uses| uses.sum() == self.extent.live)
    }

    /// The stored bytes that its pages in use need, if those are known.
    fn needed(&self) -> Option<u32> {
        let Extent { codec, plain_len, .. } = self.extent;
        Some(codec.needed_len(plain_len, &self.extent.kept(), &self.complete()?.pages()))
    }

    pub(crate) fn share(&self) -> Option<Share> {
        Share::of(&self.extent, self.needed())
    }

    /// For a member that has any use, its carrier and the bytes that it needs there.
    pub(crate) fn membership(&self) -> Option<(ExtentId, u32)> {
        let Extent { role: Role::Member(member), live: 1.., codec, plain_len, .. } = self.extent else {
            return None;
        };
        Some((member.carrier, self.needed().unwrap_or_else(|| codec.packed_len(plain_len, &member.kept))))
    }
}

fn read_extent(rows: &dyn Rows, id: ExtentId) -> Result<Option<Extent>, RowsError> {
    Ok(rows.get(&keys::extent(id))?.and_then(|value| row::body(&value).ok()))
}

/// The sums of one pass. It must end with [`Pass::finish`].
pub(super) struct Pass<'a> {
    before: &'a dyn Rows,
    /// The totals of each volume as they were and as they are; `None` if it holds no data.
    volumes: BTreeMap<VolumeId, Option<(Totals, Totals)>>,
    /// The change of each carrier's members and needed bytes.
    carriers: BTreeMap<ExtentId, (i64, i64)>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(before: &'a dyn Rows) -> Pass<'a> {
        Pass { before, volumes: BTreeMap::new(), carriers: BTreeMap::new() }
    }

    pub(super) fn totals(
        &mut self,
        over: &Overlay<'_>,
        id: VolumeId,
    ) -> Result<Option<&mut Totals>, RowsError> {
        let known = match self.volumes.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let totals = match row::get(over, &rows::prefix(id, class::TOTALS))? {
                    Some(totals) => totals,
                    None => rows::totals(self.before, id)?,
                };
                unknown.insert(deletion::has_data(over, id)?.then(|| (totals.clone(), totals)))
            }
        };
        Ok(known.as_mut().map(|(_, now)| now))
    }

    /// Updates the counts of one extent.
    pub(super) fn extent(
        &mut self,
        over: &mut Overlay<'_>,
        id: ExtentId,
        references: &[Reference],
        origin: Origin,
    ) -> Result<(), RowsError> {
        let (old, extent) = (State::read(self.before, id)?, read_extent(over, id)?);
        let Some(totals) = self.totals(over, id.volume)? else { return Ok(()) };
        if extent.or(old.as_ref().map(|old| old.extent)).is_some_and(|extent| extent.role == Role::Carrier) {
            self.carriers.entry(id).or_default();
            return Ok(());
        }
        let stored = old.as_ref().and_then(|old| old.uses.as_ref());
        let new = extent.map(|extent| {
            let mut uses = match (&old, stored) {
                (_, Some(uses)) => uses.clone(),
                (Some(old), None) => Uses::implied(&old.extent),
                (None, None) => Uses::none(extent.plain_len),
            };
            let is_complete = uses.sum() == old.as_ref().map_or(0, |old| old.extent.live);
            let counts = |one: &&Reference| match origin {
                Origin::Commands => is_complete || totals.has_counted(&one.key),
                Origin::Walk => !is_complete,
            };
            references.iter().filter(counts).for_each(|one| uses.add(one.offset, one.len, one.times));
            let is_piece = extent.stored_len < PIECE_MAX && references.iter().any(Reference::is_new_piece);
            let needs_row = stored.is_some() || is_piece || !extent.is_mapped_once();
            State { extent, uses: Some(uses).filter(|uses| needs_row && uses.sum() > 0) }
        });
        match new.as_ref().and_then(|new| new.uses.as_ref()) {
            uses if uses == stored => {}
            Some(uses) => over.put(rows::of_extent(class::USES, id), row::value(uses)),
            None => over.delete(rows::of_extent(class::USES, id)),
        }
        exchange(over, totals, id, [&old, &new].map(|state| state.as_ref().and_then(State::share)));
        for (state, times) in [(old, -1), (new, 1)] {
            if let Some((carrier, needed)) = state.as_ref().and_then(State::membership) {
                let (members, bytes) = self.carriers.entry(carrier).or_default();
                (*members, *bytes) = (*members + times, *bytes + times * i64::from(needed));
            }
        }
        Ok(())
    }

    pub(super) fn finish(mut self, over: &mut Overlay<'_>) -> Result<(), RowsError> {
        for (id, (members, bytes)) in core::mem::take(&mut self.carriers) {
            let (old, mut new) = (read_extent(self.before, id)?, read_extent(over, id)?);
            if let Some(carrier) = new.as_mut().filter(|_| (members, bytes) != (0, 0)) {
                carrier.refs = carrier.refs.saturating_add_signed(members as i32);
                carrier.live = carrier.live.saturating_add_signed(bytes);
                over.put(keys::extent(id), row::value(carrier));
                if carrier.live == 0 {
                    over.delete(rows::of_extent(class::MEMBERS, id));
                }
                if carrier.refs == 0 {
                    over.put(keys::dead_extent(id), row::value(&row::Empty));
                }
            }
            if let Some(totals) = self.totals(over, id.volume)? {
                exchange(over, totals, id, [old, new].map(|extent| Share::of(&extent?, None)));
            }
        }
        for (id, totals) in self.volumes {
            if let Some((_, now)) = totals.filter(|(was, now)| was != now) {
                over.put(rows::prefix(id, class::TOTALS), row::value(&now));
            }
        }
        Ok(())
    }
}

/// Replaces an extent's share of the totals and the index, if its row is counted.
pub(super) fn exchange(
    over: &mut Overlay<'_>,
    totals: &mut Totals,
    id: ExtentId,
    [old, new]: [Option<Share>; 2],
) {
    if old == new || !totals.has_counted(&keys::extent(id)) {
        return;
    }
    old.into_iter().for_each(|old| totals.space.add(old, -1));
    new.into_iter().for_each(|new| totals.space.add(new, 1));
    let [old, new] = [old, new].map(|share| share?.fill);
    if old != new {
        old.into_iter().for_each(|fill| over.delete(rows::candidate(fill, id)));
        new.into_iter().for_each(|fill| over.put(rows::candidate(fill, id), row::value(&row::Empty)));
    }
}
