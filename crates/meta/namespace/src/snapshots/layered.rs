//! The rows of a clone or a snapshot, as if they were stored under the volume's ID.
//!
//! Each layer is one volume as of one snapshot. A layer that has no row and no tombstone under a key leaves it to the next one.

use alloc::vec::Vec;
use types::VolumeId;

use super::keys::{self, in_volume, is_versioned, is_versioned_range, local};
use super::{catalog, merge};
use crate::keys::{KeyReader, kind};
use crate::row;
use crate::row::snapshot::Lineage;
use crate::rows::{Rows, RowsError};

/// In place of a snapshot's number: the present.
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
    /// Whether it sees the value that is stored in the present.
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

/// See the module. Rows without versions, and those of other volumes, are the stored ones. Inherited rows are born with 0.
pub(crate) struct Layered<'a> {
    rows: &'a dyn Rows,
    volume: VolumeId,
    /// `None` if the stored rows are the right ones.
    layers: Option<Vec<Layer>>,
}

impl<'a> Layered<'a> {
    /// The present rows of any volume.
    pub(crate) fn present(rows: &'a dyn Rows, volume: VolumeId) -> Result<Layered<'a>, RowsError> {
        match catalog::lineage(rows, volume)? {
            Some(lineage) => Layered::at(rows, volume, &lineage, PRESENT),
            None => Ok(Layered { rows, volume, layers: None }),
        }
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

    /// The layers, if the key is one of the volume's.
    fn layers_for(&self, key: &[u8]) -> Option<&[Layer]> {
        self.layers
            .as_deref()
            .filter(|_| KeyReader::open(key).is_some_and(|(volume, ..)| volume == self.volume))
    }
}

/// The value that these layers show to `reader` under a local key.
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
        // Deleting an inherited row leaves a tombstone, so this layer has never changed one that is found there.
        None => {
            if let Some(value) = find(rows, reader, deeper, local)? {
                return Ok(Some(value));
            }
        }
    }
    let old = first_version_after(rows, layer.volume, local, layer.at)?;
    Ok(old.filter(|(value, _)| layer.sees(value)).map(|(value, _)| shown(reader, *layer, value)))
}

/// The first old version of a row that died after the snapshot `number`, and the number with which it died.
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

/// A layer's value as `reader` sees it. The birth numbers of other volumes mean nothing there.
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
