//! Reads a range in parts, if each copy or too many shards have a bad block somewhere in it.

use std::ops::Range;

use device::Bytes;
use types::BLOCK;

use super::call::{Caller, verified};
use super::copies::Wanted;
use super::{fetch, has_bad_block};

/// Halves the range of a failed read until every part can be read. Gives up at the first block that cannot.
pub(super) async fn read_in_parts(caller: Caller<'_>, failed: &Wanted<'_>) -> Option<Bytes> {
    let Wanted { group, row, stored, .. } = failed;
    let damaged = failed.failed.iter().filter(|(_, _, error)| has_bad_block(error)).count();
    // Shards are also read beside the range, so even one of them may have failed needlessly.
    if damaged < if group.redundancy().is_coded() { 1 } else { 2 } {
        return None;
    }
    let (mut bytes, mut left) = (Vec::with_capacity(stored.len()), Vec::from(halves(stored)?));
    while let Some(part) = left.pop() {
        let mut wanted = Wanted::new(group, row, part);
        fetch(caller, &mut wanted).await;
        match wanted.bytes {
            Some(read) => bytes.extend_from_slice(&read),
            None => left.extend(halves(&wanted.stored)?),
        }
    }
    verified(row, stored, bytes.into(), None).ok()
}

/// The second and the first half of a range, divided between two blocks. `None` if it lies in one block.
fn halves(range: &Range<u32>) -> Option<[Range<u32>; 2]> {
    let (first, end) = (range.start / BLOCK as u32, range.end.div_ceil(BLOCK as u32));
    let middle = first.midpoint(end) * BLOCK as u32;
    (end - first > 1).then_some([middle..range.end, range.start..middle])
}
