//! A blob: the stored bytes of extents of one volume, each behind its ID; then the list of the IDs, and a footer.
//!
//! The ID before an extent lets a gateway refuse a client that names another volume's blob.

use std::ops::Range;

use checksum::{block_crcs, content_crc, crc32c};
use store::Checksummed;
use types::ExtentId;

/// The most extents of a blob, and its largest size.
pub(crate) const EXTENTS_MAX: usize = 4_096;
pub(crate) const BYTES_MAX: u64 = 64 << 20;

const ID: usize = 16;
const MAGIC: &[u8; 8] = b"HFBLOB01";

/// The count of extents, the checksum of the list, the checksum of all before the footer, and the magic.
pub(crate) const FOOTER: usize = 20;

/// The bytes that an extent adds to a blob.
pub(crate) fn cost(stored_len: u32) -> u64 {
    u64::from(stored_len) + 2 * ID as u64
}

/// The offsets of these extents in a blob, and its size.
pub(crate) fn layout(extents: &[Checksummed]) -> (Vec<(ExtentId, u32)>, u64) {
    let mut end = 0;
    let place = |extent: &Checksummed| {
        let offset = end as u32;
        end += ID as u64 + u64::from(extent.stored_len);
        (extent.id, offset)
    };
    let places = extents.iter().map(place).collect();
    (places, end + (extents.len() * ID + FOOTER) as u64)
}

/// The bytes of an extent's entry.
pub(crate) fn entry(extent: &Checksummed, offset: u32) -> Range<u64> {
    u64::from(offset)..u64::from(offset) + ID as u64 + u64::from(extent.stored_len)
}

/// The stored bytes in an entry, if they are those of the extent.
pub(crate) fn verified<'a>(extent: &Checksummed, entry: &'a [u8]) -> Option<&'a [u8]> {
    let stored = entry.strip_prefix(&extent.id.to_bytes())?;
    (stored.len() == extent.stored_len as usize && content_crc(&block_crcs(stored)) == extent.content_crc)
        .then_some(stored)
}

/// A blob that is being put together.
pub(crate) struct Builder {
    bytes: Vec<u8>,
    list: Vec<u8>,
}

impl Builder {
    pub(crate) fn with_size(bytes: u64) -> Builder {
        Builder { bytes: Vec::with_capacity(bytes as usize), list: Vec::new() }
    }

    pub(crate) fn add(&mut self, id: ExtentId, stored: &[u8]) {
        self.list.extend(id.to_bytes());
        self.bytes.extend(id.to_bytes());
        self.bytes.extend_from_slice(stored);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.bytes.extend_from_slice(&self.list);
        let numbers = [(self.list.len() / ID) as u32, crc32c(&self.list), crc32c(&self.bytes)];
        self.bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()).chain(*MAGIC));
        self.bytes
    }
}

/// The end of a blob of this size, in which its list lies.
pub(crate) fn tail(size: u32) -> Range<u64> {
    u64::from(size).saturating_sub((EXTENTS_MAX * ID + FOOTER) as u64)..size.into()
}

/// What precedes the footer, and the footer's three numbers.
fn split(tail: &[u8]) -> Option<(&[u8], [u32; 3])> {
    let (rest, numbers) = tail.strip_suffix(MAGIC)?.split_last_chunk::<12>()?;
    Some((rest, std::array::from_fn(|at| u32::from_le_bytes(numbers.as_chunks().0[at]))))
}

/// The extents in a blob with this [`tail`]; `None` if that is damaged.
pub(crate) fn listed(tail: &[u8]) -> Option<Vec<ExtentId>> {
    let (rest, [count, crc, _]) = split(tail)?;
    let list = &rest[rest.len().checked_sub(count as usize * ID)?..];
    (crc32c(list) == crc).then(|| list.as_chunks().0.iter().map(ExtentId::from_bytes).collect())
}

/// Whether these are all bytes of a blob, as they were written.
pub(crate) fn is_intact(blob: &[u8]) -> bool {
    listed(blob).is_some() && split(blob).is_some_and(|(rest, [_, _, crc])| crc32c(rest) == crc)
}

#[cfg(test)]
mod tests {
    use types::{SessionId, VolumeId};

    use super::{
        Builder, Checksummed, ExtentId, block_crcs, content_crc, entry, is_intact, layout, listed, verified,
    };

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let (contents, mut builder) =
            ([random::content(1, 5_000), random::content(2, 1)], Builder::with_size(0));
        let extent = |(counter, bytes): (u64, &Vec<u8>)| {
            let id = ExtentId { volume: VolumeId(1), session: SessionId(2), counter };
            builder.add(id, bytes);
            Checksummed { id, stored_len: bytes.len() as u32, content_crc: content_crc(&block_crcs(bytes)) }
        };
        let extents: Vec<_> = (1..).zip(&contents).map(extent).collect();
        let (blob, (places, size)) = (builder.finish(), layout(&extents));
        assert_eq!((blob.len() as u64, is_intact(&blob)), (size, true));
        assert_eq!(listed(&blob[4_000..]), Some(vec![extents[0].id, extents[1].id]));
        let read = |blob: &[u8], which: usize| {
            let range = entry(&extents[which], places[which].1);
            verified(&extents[which], &blob[range.start as usize..range.end as usize]).map(<[u8]>::to_vec)
        };
        assert_eq!([read(&blob, 0), read(&blob, 1)], contents.clone().map(Some));
        for at in 0..blob.len() {
            let mut flipped = blob.clone();
            flipped[at] ^= 4;
            assert!(!is_intact(&flipped) && !is_intact(&blob[..at]), "byte {at}");
            assert!(
                (0..2).all(|which| read(&flipped, which).is_none_or(|bytes| bytes == contents[which])),
                "byte {at}"
            );
        }
    }
}
