//! A range scan through the layers of a snapshot or clone, as a k-way merge.
//!
//! Each layer has up to two sorted inputs: its current rows and, unless it shows the current state, its history. The
//! history cursor yields only the versions that were alive at the layer's snapshot, so at most one for each key. The
//! cursor over current rows yields every key, but without a value for a tombstone or for a row that is too new.
//!
//! The merge takes the next key from all cursors at once, and the first cursor that has the key decides. Nearer layers
//! come first, and within a layer the history comes first. A key without a value hides that key in all deeper layers.
//! The result matches `layered::find` for each key.
//!
//! [`Rows::scan`] pushes rows to a callback, so several scans cannot be interleaved. Each cursor therefore reads a page
//! at a time into a buffer. Pages start small and grow, because most scans want only one row.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use types::VolumeId;

use super::keys::{in_volume, is_versioned, local, of_version};
use super::layered::{Layer, PRESENT, shown};
use crate::keys::{self, kind};
use crate::rows::{Rows, RowsError};

/// Most scans want one row, so the first page is small. Each further one is larger by this factor, up to [`PAGE_MAX`].
const GROWTH: usize = 4;
const PAGE_MAX: usize = 1024;

/// A range of local keys.
type Bounds<'a> = (&'a [u8], &'a [u8]);

/// One input of the merge: either a layer's current rows, or the old versions that were alive at its snapshot.
struct Cursor {
    layer: Layer,
    is_history: bool,
    /// With `to`, the range of stored keys that has not been read yet.
    from: Vec<u8>,
    to: Vec<u8>,
    /// The buffered rows by local key. The value is `None` for a tombstone, or a row that is newer than the layer's
    /// snapshot.
    page: VecDeque<(Vec<u8>, Option<Vec<u8>>)>,
    page_size: usize,
}

impl Cursor {
    fn new(layer: Layer, is_history: bool, (from, to): Bounds<'_>) -> Cursor {
        let (from, to) = if is_history {
            // An end bound of the form "key, zero byte" includes that key. Its old versions sort after the bound, so
            // extend it.
            let margin: &[u8] = if to.ends_with(&[0]) { &[u8::MAX; 8] } else { &[] };
            (
                keys::with(layer.volume, kind::HISTORY, &[from]),
                keys::with(layer.volume, kind::HISTORY, &[to, margin]),
            )
        } else {
            (in_volume(layer.volume, from), in_volume(layer.volume, to))
        };
        Cursor { layer, is_history, from, to, page: VecDeque::new(), page_size: 1 }
    }

    /// Reads the next page, if the last one is used up.
    fn fill(
        &mut self,
        rows: &dyn Rows,
        reader: VolumeId,
        (from, to): Bounds<'_>,
        backward: bool,
    ) -> Result<(), RowsError> {
        if !self.page.is_empty() || self.from >= self.to {
            return Ok(());
        }
        self.page_size = PAGE_MAX.min(self.page_size * GROWTH);
        let (layer, page, mut last) = (self.layer, &mut self.page, None);
        rows.scan(&self.from, &self.to, backward, &mut |key, value| {
            let seen = || layer.sees(value).then(|| shown(reader, layer, value.to_vec()));
            match of_version(key).filter(|_| self.is_history) {
                Some((local, _)) if !backward && local >= to => return false,
                Some((local, died)) if (from..to).contains(&local) && layer.at < died => {
                    page.extend(seen().map(|value| (local.to_vec(), Some(value))));
                }
                None if !self.is_history && (layer.volume == reader || is_versioned(local(key))) => {
                    page.push_back((local(key).to_vec(), seen()));
                }
                _ => {}
            }
            last = (page.len() >= self.page_size).then(|| key.to_vec());
            last.is_none()
        })?;
        match last {
            Some(last) if backward => self.to = last,
            Some(last) => self.from = [&last[..], &[0]].concat(),
            None => self.to.clear(),
        }
        Ok(())
    }
}

/// As [`Rows::scan`], over the rows that the layers show to `reader`.
pub(super) fn scan(
    rows: &dyn Rows,
    reader: VolumeId,
    layers: &[Layer],
    bounds: Bounds<'_>,
    backward: bool,
    each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), RowsError> {
    // Order the cursors by precedence. A layer's history comes before its current rows, so that an old version wins
    // over a row that is too new.
    let mut cursors = Vec::new();
    for layer in layers {
        cursors.extend((layer.at != PRESENT).then(|| Cursor::new(*layer, true, bounds)));
        cursors.push(Cursor::new(*layer, false, bounds));
    }
    loop {
        for cursor in &mut cursors {
            cursor.fill(rows, reader, bounds, backward)?;
        }
        let fronts = cursors.iter().filter_map(|cursor| Some(&cursor.page.front()?.0));
        let Some(local) = if backward { fronts.max() } else { fronts.min() }.cloned() else { return Ok(()) };
        let mut first = None;
        for cursor in &mut cursors {
            let found = cursor.page.pop_front_if(|(key, _)| *key == local);
            first = first.or(found);
        }
        if let Some((_, Some(value))) = first
            && !each(&in_volume(reader, &local), &value)
        {
            return Ok(());
        }
    }
}
