//! A scan through several layers: a merge of the present rows and the old versions of each.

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

/// The present rows of a layer, or those of its old versions that it sees.
struct Cursor {
    layer: Layer,
    is_history: bool,
    /// The stored keys that are not read yet.
    from: Vec<u8>,
    to: Vec<u8>,
    /// Local keys, each with its value if the layer sees one.
    page: VecDeque<(Vec<u8>, Option<Vec<u8>>)>,
    page_size: usize,
}

impl Cursor {
    fn new(layer: Layer, is_history: bool, (from, to): Bounds<'_>) -> Cursor {
        let (from, to) = if is_history {
            // A bound of the form "key, zero byte" includes that key, whose versions sort after the bound.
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
    // In the order of precedence: an old version that a layer sees comes before the newer row that it does not see.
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
