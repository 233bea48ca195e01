//! Which bytes of an extent's plaintext depend on which stored blocks.

use core::ops::Range;
use types::{BLOCK, BlockSet, Codec, PageSet};

use super::candidates::{Candidate, Survivor};

impl Survivor {
    /// How many bytes of a range of its plaintext cannot be read without the `lost` blocks of the extent that holds it.
    /// A compressed or encrypted frame needs all of its stored bytes.
    pub(crate) fn bytes_in(&self, lost: &BlockSet, range: Range<u32>) -> u32 {
        let (codec, size, block) = (&self.codec, self.codec.frame_size(), BLOCK as u32);
        let of_frame = |number: u32| {
            let first = number * size;
            let part = range.start.max(first)..range.end.min(first + size);
            let at = self.offset + codec.packed_before(self.plain_len, &self.kept, number);
            let stored = match codec.method() == Codec::PLAIN.id {
                true => at + (part.start - first)..at + (part.end - first),
                false => at..at + codec.frame_len(self.plain_len, number),
            };
            let overlap = |lost: u32| stored.end.min((lost + 1) * block) - stored.start.max(lost * block);
            let hit: u32 = PageSet::touched_by(&stored).filter(|one| lost.contains(*one)).map(overlap).sum();
            if hit == 0 || codec.method() == Codec::PLAIN.id { hit } else { part.end - part.start }
        };
        if range.is_empty() { 0 } else { (range.start / size..range.end.div_ceil(size)).map(of_frame).sum() }
    }
}

impl Candidate {
    /// Whether a page that is in use depends on any of these stored blocks.
    pub fn needs_any(&self, blocks: &BlockSet) -> bool {
        self.survivors.iter().any(|survivor| {
            let bytes = |page: u32| page * BLOCK as u32..survivor.plain_len.min((page + 1) * BLOCK as u32);
            let mut pages = PageSet::touched_by(&(0..survivor.plain_len));
            pages.any(|page| survivor.used.contains(page) && survivor.bytes_in(blocks, bytes(page)) > 0)
        })
    }
}

#[cfg(test)]
mod tests {
    use types::{BlockSet, Codec, ExtentId, PageSet, SessionId, VolumeId};

    use super::Survivor;

    fn member(codec: Codec, offset: u32, kept: PageSet) -> Survivor {
        let id = ExtentId { volume: VolumeId(1), session: SessionId(1), counter: 1 };
        Survivor { id, codec, plain_len: 5 * 4_096, offset, kept, used: kept }
    }

    #[test]
    fn plain_bytes_are_lost_exactly_also_where_a_carrier_has_shifted_them() {
        let shifted = member(Codec::PLAIN, 100, [1, 3, 4].into_iter().collect());
        let lost = |page: u32| shifted.bytes_in(&BlockSet::from_iter([1]), page * 4_096..(page + 1) * 4_096);
        assert_eq!([1, 3, 4].map(lost), [100, 3_996, 0]);
        assert_eq!(shifted.bytes_in(&BlockSet::from_iter([1]), 4_096..8_000), 0);
    }

    #[test]
    fn an_encrypted_frame_is_lost_with_any_of_its_blocks() {
        let encrypted = member(Codec { id: Codec::SALTED, ..Codec::PLAIN }, 0, PageSet::whole(5 * 4_096));
        let lost = |range| encrypted.bytes_in(&BlockSet::from_iter([2]), range);
        assert_eq!([0..4_096, 4_096..4_106, 0..5 * 4_096].map(lost), [0, 10, 8_192]);
    }
}
