//! Reads the journal, and the present values of its keys.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Read};
use std::sync::Arc;

use meta_raft::{LsmRows, RowStore};
use namespace::{Batch, NAMESPACE_TABLE, Rows, Write};

use super::{BUFFER, ChangedKeys, HEAD};

/// So many keys are gathered at a time, so that a row that changes often is read rarely.
const GATHERED: usize = 1 << 18;

/// The rows of one batch.
const BATCH: usize = 256;

/// The files of the journal from one cut on.
pub(super) struct Keys {
    pub(super) files: Vec<File>,
    /// The index of the first entry that is not needed.
    pub(super) end: u64,
}

impl Keys {
    /// Calls `each` with the keys in sorted groups, while it returns true. Returns whether it has seen those of all entries.
    pub(super) fn visit(self, each: &mut dyn FnMut(BTreeSet<Vec<u8>>) -> bool) -> bool {
        let (mut next, mut gathered) = (None, BTreeSet::new());
        for file in self.files {
            let mut file = BufReader::with_capacity(BUFFER, file);
            // After a crash a file may end early. The next one then begins with the entries that the log has replayed.
            while next < Some(self.end)
                && let Some((index, keys)) = record(&mut file)
            {
                if next.is_some_and(|next| index > next) {
                    return false;
                }
                next = next.max(Some(index + 1));
                gathered.extend(keys.into_iter().filter(|key| key.first() == Some(&NAMESPACE_TABLE)));
                if gathered.len() >= GATHERED && !each(std::mem::take(&mut gathered)) {
                    return false;
                }
            }
            if next.is_none() {
                return false;
            }
        }
        next >= Some(self.end) && each(gathered)
    }
}

/// The index and the keys of the next record; `None` at the end, or if it is damaged.
fn record(file: &mut impl Read) -> Option<(u64, Vec<Vec<u8>>)> {
    let (mut head, mut body) = ([0; HEAD], Vec::new());
    file.read_exact(&mut head).ok()?;
    let (checksum, rest) = head.split_first_chunk::<4>()?;
    let (length, index) = rest.split_first_chunk::<4>()?;
    file.take(u32::from_le_bytes(*length).into()).read_to_end(&mut body).ok()?;
    if checksum::crc32c_of([rest, &body[..]]) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (mut keys, mut body) = (Vec::new(), &body[..]);
    while let Some(length) = body.split_off(..2) {
        keys.push(body.split_off(..usize::from(u16::from_le_bytes(*length.first_chunk()?)))?.to_vec());
    }
    Some((u64::from_le_bytes(*index.first_chunk()?), keys))
}

/// The rows that have changed since a cut.
pub(crate) struct ChangedRows {
    keys: Keys,
    rows: Arc<LsmRows>,
}

impl ChangedRows {
    /// `None` if the journal does not reach back to `cut`.
    pub(crate) fn since(cut: u64, journal: &ChangedKeys, rows: &Arc<LsmRows>) -> Option<ChangedRows> {
        Some(ChangedRows { keys: journal.since(cut)?, rows: Arc::clone(rows) })
    }

    /// Calls `each` with their present values while it returns true, never with an empty batch. Returns whether it has seen all.
    /// Blocks.
    pub(crate) fn visit(self, each: &mut dyn FnMut(Batch) -> bool) -> bool {
        let rows = self.rows;
        self.keys.visit(&mut |keys| {
            let keys: Vec<_> = keys.into_iter().collect();
            keys.chunks(BATCH).all(|keys| present(&rows, keys).is_some_and(&mut *each))
        })
    }
}

/// `None` if the rows cannot be read.
fn present(rows: &LsmRows, keys: &[Vec<u8>]) -> Option<Batch> {
    let view = rows.view();
    let read = |key: &Vec<u8>| Some((key.clone(), view.get(key).ok()?.map_or(Write::Delete, Write::Put)));
    keys.iter().map(read).collect()
}
