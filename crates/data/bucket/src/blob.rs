//! A blob: a header; the stored bytes of extents of one volume, each behind its ID; the list of the extents; and a footer.
//!
//! The ID before an extent lets a mover refuse a client that names another volume's blob. The header and the list
//! describe a blob to restored metadata that has no row for it.

use std::ops::Range;

use checksum::{block_crcs, content_crc, crc32c};
use store::Checksummed;
use types::ExtentId;

/// The most extents of a blob, and its largest size.
pub(crate) const EXTENTS_MAX: usize = 4_096;
pub(crate) const BYTES_MAX: u64 = 64 << 20;

const ID: usize = 16;
const MAGIC: &[u8; 8] = b"HFBLOB01";

/// The magic, and the size of the blob.
pub(crate) const HEADER: Range<u64> = 0..12;

/// An extent in the list: its ID, stored length and checksum.
const LISTED: usize = ID + 8;

/// The count of extents, the checksum of the list, the checksum of all before the footer, and the magic.
pub(crate) const FOOTER: usize = 20;

/// The bytes that an extent adds to a blob.
pub(crate) fn cost(stored_len: u32) -> u64 {
    u64::from(stored_len) + (ID + LISTED) as u64
}

/// The offsets of these extents in a blob, and its size.
pub(crate) fn layout(extents: &[Checksummed]) -> (Vec<(ExtentId, u32)>, u64) {
    let mut end = HEADER.end;
    let place = |extent: &Checksummed| {
        let offset = end as u32;
        end += ID as u64 + u64::from(extent.stored_len);
        (extent.id, offset)
    };
    let places = extents.iter().map(place).collect();
    (places, end + (extents.len() * LISTED + FOOTER) as u64)
}

/// The bytes of an extent's entry.
pub(crate) fn entry(extent: &Checksummed, offset: u32) -> Range<u64> {
    u64::from(offset)..u64::from(offset) + u64::from(extent.entry_len())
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
    /// Begins a blob of these extents, which must be added in this order.
    pub(crate) fn new(extents: &[Checksummed]) -> Builder {
        let (_, size) = layout(extents);
        let (mut bytes, mut list) = (Vec::with_capacity(size as usize), Vec::new());
        bytes.extend(MAGIC);
        bytes.extend((size as u32).to_le_bytes());
        for extent in extents {
            list.extend(extent.id.to_bytes());
            list.extend(extent.stored_len.to_le_bytes());
            list.extend(extent.content_crc.to_le_bytes());
        }
        Builder { bytes, list }
    }

    pub(crate) fn add(&mut self, id: ExtentId, stored: &[u8]) {
        self.bytes.extend(id.to_bytes());
        self.bytes.extend_from_slice(stored);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.bytes.extend_from_slice(&self.list);
        let numbers = [(self.list.len() / LISTED) as u32, crc32c(&self.list), crc32c(&self.bytes)];
        self.bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()).chain(*MAGIC));
        self.bytes
    }
}

/// The size of the blob with this [`HEADER`]; `None` if the object is no blob.
pub(crate) fn size(header: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(header.strip_prefix(MAGIC)?.try_into().ok()?)).filter(|size| *size > 0)
}

/// The end of a blob of this size, in which its list lies.
pub(crate) fn tail(size: u32) -> Range<u64> {
    u64::from(size).saturating_sub((EXTENTS_MAX * LISTED + FOOTER) as u64)..size.into()
}

/// Whether these bytes end as a blob does.
pub(crate) fn is_footer(end: &[u8]) -> bool {
    split(end).is_some()
}

/// What precedes the footer, and the footer's three numbers.
fn split(tail: &[u8]) -> Option<(&[u8], [u32; 3])> {
    let (rest, numbers) = tail.strip_suffix(MAGIC)?.split_last_chunk::<12>()?;
    Some((rest, std::array::from_fn(|at| u32::from_le_bytes(numbers.as_chunks().0[at]))))
}

/// The extents in a blob with this [`tail`]; `None` if that is damaged.
pub(crate) fn listed(tail: &[u8]) -> Option<Vec<Checksummed>> {
    let (rest, [count, crc, _]) = split(tail)?;
    let list = &rest[rest.len().checked_sub(count as usize * LISTED)?..];
    let extent = |listed: &[u8]| {
        let (id, numbers) = listed.split_first_chunk()?;
        let [stored_len, content_crc] =
            [numbers.first_chunk()?, numbers.last_chunk()?].map(|bytes| u32::from_le_bytes(*bytes));
        Some(Checksummed { id: ExtentId::from_bytes(id), stored_len, content_crc })
    };
    if crc32c(list) == crc { list.chunks(LISTED).map(extent).collect() } else { None }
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
        let contents = [random::content(1, 5_000), random::content(2, 1)];
        let extent = |(counter, bytes): (u64, &Vec<u8>)| {
            let id = ExtentId { volume: VolumeId(1), session: SessionId(2), counter };
            Checksummed { id, stored_len: bytes.len() as u32, content_crc: content_crc(&block_crcs(bytes)) }
        };
        let extents: Vec<_> = (1..).zip(&contents).map(extent).collect();
        let mut builder = Builder::new(&extents);
        extents.iter().zip(&contents).for_each(|(extent, bytes)| builder.add(extent.id, bytes));
        let (blob, (places, size)) = (builder.finish(), layout(&extents));
        assert_eq!((blob.len() as u64, is_intact(&blob)), (size, true));
        assert_eq!(listed(&blob[4_000..]), Some(extents.clone()));
        assert_eq!(super::size(&blob[..super::HEADER.end as usize]), Some(size as u32));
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
