//! A view of a snapshot or a clone, which presents its rows as if they were all stored under the volume's ID.
//!
//! A clone stores only the rows that it has changed, and inherits the rest from its source snapshot, whose volume may
//! be a clone too. The view is therefore a stack of *layers*, nearest first. Each layer is one volume as of one
//! snapshot number.
//!
//! Within a layer, a key is resolved as follows:
//!
//! 1. If the current row was born at or before the layer's snapshot, it is the result.
//! 2. If there is a newer row or a tombstone, the result is the old version that was alive at the snapshot. If there is
//!    none, the row did not exist then, and deeper layers are not consulted.
//! 3. If there is neither a row nor a tombstone, the deeper layers are searched, and then this layer's history.
//!
//! Two rules of `versions` make this correct. A clone leaves a tombstone when it deletes an inherited row. And before
//! it changes an inherited row that its own snapshots contain, it copies that row into its history.
//!
//! Only versioned kinds of rows are layered. Sessions, locks and extent rows, for example, are read as they are stored.

use alloc::vec::Vec;
use types::VolumeId;

use super::keys::{self, in_volume, is_versioned, is_versioned_range, local};
use super::{catalog, merge};
use crate::keys::{KeyReader, kind};
use crate::row;
use crate::row::snapshot::Lineage;
use crate::rows::{Rows, RowsError};

/// The snapshot number that stands for the volume's current state.
pub(crate) const PRESENT: u64 = u64::MAX;

/// The value with which a clone hides a row of its source.
pub(crate) const TOMBSTONE: &[u8] = &[0];

/// A volume as of a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layer {
    pub(crate) volume: VolumeId,
    pub(crate) at: u64,
}

impl Layer {
    /// Whether this stored value is a row, and not a tombstone, that was born at or before the layer's snapshot.
    pub(crate) fn sees(self, value: &[u8]) -> bool {
        value != TOMBSTONE && row::born(value) <= self.at
    }
}

/// The layers through which a volume inherits rows, nearest first.
pub(crate) fn origins(rows: &dyn Rows, lineage: &Lineage) -> Result<Vec<Layer>, RowsError> {
    let (mut layers, mut next) = (Vec::new(), lineage.origin());
    while let Some(origin) = next {
        // Stops at a cycle, which only damaged rows have.
        if layers.len() > super::CLONE_DEPTH_MAX {
            return Err(RowsError(alloc::format!("the sources of volume {} do not end", origin.volume)));
        }
        layers.push(Layer { volume: origin.volume, at: origin.number });
        next = catalog::known_lineage(rows, origin.volume)?.origin();
    }
    Ok(layers)
}

/// The layered view of one volume. Unversioned rows and rows of other volumes are read as they are stored. Inherited
/// rows have the birth number 0.
pub(crate) struct Layered<'a> {
    rows: &'a dyn Rows,
    volume: VolumeId,
    /// The layers, nearest first. `None` if the stored rows can be read directly.
    layers: Option<Vec<Layer>>,
}

impl<'a> Layered<'a> {
    /// The view of a volume's current rows, whether or not it is a clone.
    pub(crate) fn present(rows: &'a dyn Rows, volume: VolumeId) -> Result<Layered<'a>, RowsError> {
        match catalog::lineage(rows, volume)? {
            Some(lineage) => Layered::at(rows, volume, &lineage, PRESENT),
            None => Ok(Layered { rows, volume, layers: None }),
        }
    }

    /// As [`Layered::present`], but shows the target of a running rollback, during which the current rows are inconsistent.
    pub(crate) fn after_rollback(rows: &'a dyn Rows, volume: VolumeId) -> Result<Layered<'a>, RowsError> {
        let Some(lineage) = catalog::lineage(rows, volume)? else {
            return Ok(Layered { rows, volume, layers: None });
        };
        Layered::at(rows, volume, &lineage, lineage.rollback.as_ref().map_or(PRESENT, |rollback| rollback.to))
    }

    /// The rows as of a snapshot, or [`PRESENT`].
    pub(crate) fn at(
        rows: &'a dyn Rows,
        volume: VolumeId,
        lineage: &Lineage,
        at: u64,
    ) -> Result<Layered<'a>, RowsError> {
        if at == PRESENT && !lineage.is_layered() {
            return Ok(Layered { rows, volume, layers: None });
        }
        let mut layers = origins(rows, lineage)?;
        layers.insert(0, Layer { volume, at });
        Ok(Layered::of(rows, volume, layers))
    }

    pub(crate) fn of(rows: &'a dyn Rows, volume: VolumeId, layers: Vec<Layer>) -> Layered<'a> {
        Layered { rows, volume, layers: Some(layers) }
    }

    /// The layers to search for a key, or `None` if it belongs to another volume or no layering is needed.
    fn layers_for(&self, key: &[u8]) -> Option<&[Layer]> {
        self.layers
            .as_deref()
            .filter(|_| KeyReader::open(key).is_some_and(|(volume, ..)| volume == self.volume))
    }
}

/// Looks up a local key through these layers, on behalf of the volume `reader`.
pub(crate) fn find(
    rows: &dyn Rows,
    reader: VolumeId,
    layers: &[Layer],
    local: &[u8],
) -> Result<Option<Vec<u8>>, RowsError> {
    let Some((layer, deeper)) = layers.split_first() else { return Ok(None) };
    match rows.get(&in_volume(layer.volume, local))? {
        Some(value) if layer.sees(&value) => return Ok(Some(shown(reader, *layer, value))),
        Some(_) => {}
        // Changing or deleting an inherited row leaves a row or a tombstone here. So if a deeper layer has the key,
        // this layer has never changed it.
        None => {
            if let Some(value) = find(rows, reader, deeper, local)? {
                return Ok(Some(value));
            }
        }
    }
    let old = first_version_after(rows, layer.volume, local, layer.at)?;
    Ok(old.filter(|(value, _)| layer.sees(value)).map(|(value, _)| shown(reader, *layer, value)))
}

/// The first old version of a row whose death number is above `number`, and that death number.
pub(crate) fn first_version_after(
    rows: &dyn Rows,
    volume: VolumeId,
    local: &[u8],
    number: u64,
) -> Result<Option<(Vec<u8>, u64)>, RowsError> {
    let mut first = None;
    if number != PRESENT {
        let (from, to) = (
            keys::version(volume, local, number + 1),
            crate::keys::with(volume, kind::HISTORY, &[local, &[1]]),
        );
        rows.scan(&from, &to, false, &mut |key, value| {
            first = Some((value.to_vec(), crate::keys::last_u64(key)));
            false
        })?;
    }
    Ok(first)
}

/// Adapts a layer's value for the volume `reader`. An inherited row gets the birth number 0, because each volume
/// numbers its snapshots separately.
pub(super) fn shown(reader: VolumeId, layer: Layer, mut value: Vec<u8>) -> Vec<u8> {
    if layer.volume != reader {
        row::set_born(&mut value, 0);
    }
    value
}

impl Rows for Layered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        match self.layers_for(key).filter(|_| is_versioned(local(key))) {
            Some(layers) => find(self.rows, self.volume, layers, local(key)),
            None => self.rows.get(key),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        let layers = self.layers_for(to).and(self.layers_for(from));
        match layers.filter(|_| from < to && is_versioned_range(local(from), local(to))) {
            Some(layers) => {
                merge::scan(self.rows, self.volume, layers, (local(from), local(to)), backward, each)
            }
            None => self.rows.scan(from, to, backward, each),
        }
    }
}
