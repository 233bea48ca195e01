//! A blob: a header; the stored bytes of extents of one volume, each behind its ID; the list of the extents; and a footer.
//!
//! The ID before an extent lets a mover refuse a client that names another volume's blob. The header and the list
//! describe a blob to restored metadata that has no row for it.
//!
//! In an encrypted blob, a tag takes the place of the ID and serves the same purpose. So both kinds have the same layout, and an
//! entry shows by itself whether it is encrypted.

use std::ops::Range;

use checksum::{block_crcs, content_crc, crc32c};
use device::Bytes;
use store::Checksummed;
use types::{BlobKey, BlobRef, ExtentId, ObjectId};

/// The most extents of a blob, and its largest size.
pub(crate) const EXTENTS_MAX: usize = 4_096;
pub(crate) const BYTES_MAX: u64 = 64 << 20;

const ID: usize = 16;

/// The magic of a blob without encryption, and of one with it.
const PLAIN: &[u8; 8] = b"HFBLOB01";
const ENCRYPTED: &[u8; 8] = b"HFBLOB02";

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

/// What the key of an entry is derived from. The name of an object is never used for other bytes, so this never repeats.
fn context(extent: &Checksummed, at: BlobRef) -> Vec<u8> {
    let mut context = at.object.0.to_le_bytes().to_vec();
    context.extend(at.offset.to_le_bytes());
    context.extend(extent.id.to_bytes());
    context.extend(extent.stored_len.to_le_bytes());
    context.extend(extent.content_crc.to_le_bytes());
    context
}

/// Whether an entry can be read without a key.
pub(crate) fn is_plain(extent: &Checksummed, entry: &[u8]) -> bool {
    entry.starts_with(&extent.id.to_bytes())
}

/// The stored bytes in an entry, if they are those of the extent.
pub(crate) fn verified(extent: &Checksummed, at: BlobRef, entry: &Bytes, keys: &[BlobKey]) -> Option<Bytes> {
    let stored = match is_plain(extent, entry) {
        true => entry.slice(ID..),
        false => {
            Bytes::from(keys.iter().find_map(|key| codec::decrypt_entry(key, &context(extent, at), entry))?)
        }
    };
    (stored.len() == extent.stored_len as usize && content_crc(&block_crcs(&stored)) == extent.content_crc)
        .then_some(stored)
}

/// Whether `listed`, whose entry is `at` this place, stands for the extent.
pub(crate) fn is_listed_as(
    extent: &Checksummed,
    listed: &Checksummed,
    at: BlobRef,
    keys: &[BlobKey],
) -> bool {
    let concealed = |key: &BlobKey| Checksummed {
        content_crc: codec::conceal_checksum(key, &context(extent, at)),
        ..*extent
    };
    extent == listed || keys.iter().any(|key| concealed(key) == *listed)
}

/// A blob that is being put together.
pub(crate) struct Builder {
    object: ObjectId,
    key: Option<BlobKey>,
    magic: &'static [u8; 8],
    bytes: Vec<u8>,
    list: Vec<u8>,
}

impl Builder {
    /// Begins a blob of these extents, which must be added in this order. With a `key`, it is encrypted.
    pub(crate) fn new(object: ObjectId, key: Option<BlobKey>, extents: &[Checksummed]) -> Builder {
        let ((_, size), magic) = (layout(extents), if key.is_some() { ENCRYPTED } else { PLAIN });
        let mut bytes = Vec::with_capacity(size as usize);
        bytes.extend_from_slice(magic);
        bytes.extend((size as u32).to_le_bytes());
        Builder { object, key, magic, bytes, list: Vec::new() }
    }

    pub(crate) fn add(&mut self, extent: &Checksummed, stored: &[u8]) {
        let checksum = match &self.key {
            Some(key) => {
                let context =
                    context(extent, BlobRef { object: self.object, offset: self.bytes.len() as u32 });
                codec::encrypt_entry(key, &context, stored, &mut self.bytes);
                codec::conceal_checksum(key, &context)
            }
            None => {
                self.bytes.extend(extent.id.to_bytes());
                self.bytes.extend_from_slice(stored);
                extent.content_crc
            }
        };
        self.list.extend(extent.id.to_bytes());
        self.list.extend(extent.stored_len.to_le_bytes());
        self.list.extend(checksum.to_le_bytes());
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.bytes.extend_from_slice(&self.list);
        let numbers = [(self.list.len() / LISTED) as u32, crc32c(&self.list), crc32c(&self.bytes)];
        self.bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()).chain(*self.magic));
        self.bytes
    }
}

/// The size of the blob with this [`HEADER`]; `None` if the object is no blob.
pub(crate) fn size(header: &[u8]) -> Option<u32> {
    let size = header.strip_prefix(PLAIN).or_else(|| header.strip_prefix(ENCRYPTED))?;
    Some(u32::from_le_bytes(size.try_into().ok()?)).filter(|size| *size > 0)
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
    let rest = tail.strip_suffix(PLAIN).or_else(|| tail.strip_suffix(ENCRYPTED))?;
    let (rest, numbers) = rest.split_last_chunk::<12>()?;
    Some((rest, std::array::from_fn(|at| u32::from_le_bytes(numbers.as_chunks().0[at]))))
}

/// The extents in a blob with this [`tail`]; `None` if that is damaged. Compare their checksums only with [`is_listed_as`].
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
        BlobKey, BlobRef, Builder, Bytes, Checksummed, ExtentId, ObjectId, block_crcs, content_crc, entry,
        is_intact, is_listed_as, layout, listed, verified,
    };

    const OBJECT: ObjectId = ObjectId(7);
    const KEY: BlobKey = BlobKey([1; 32]);
    const OTHER_KEY: BlobKey = BlobKey([2; 32]);

    fn contents() -> [Vec<u8>; 2] {
        [random::content(1, 5_000), random::content(2, 1)]
    }

    /// A blob of [`contents`], and its extents with their places.
    fn build(key: Option<BlobKey>) -> (Vec<u8>, Vec<(Checksummed, BlobRef)>) {
        build_of(&contents(), key)
    }

    fn build_of(contents: &[Vec<u8>], key: Option<BlobKey>) -> (Vec<u8>, Vec<(Checksummed, BlobRef)>) {
        let extent = |(counter, bytes): (u64, &Vec<u8>)| {
            let id = ExtentId { volume: VolumeId(1), session: SessionId(2), counter };
            Checksummed { id, stored_len: bytes.len() as u32, content_crc: content_crc(&block_crcs(bytes)) }
        };
        let extents: Vec<_> = (1..).zip(contents).map(extent).collect();
        let mut builder = Builder::new(OBJECT, key, &extents);
        extents.iter().zip(contents).for_each(|(extent, bytes)| builder.add(extent, bytes));
        let (blob, (places, size)) = (builder.finish(), layout(&extents));
        assert_eq!(blob.len() as u64, size);
        let places = places.into_iter().map(|(_, offset)| BlobRef { object: OBJECT, offset });
        (blob, extents.into_iter().zip(places).collect())
    }

    fn read(blob: &[u8], (extent, at): (Checksummed, BlobRef), keys: &[BlobKey]) -> Option<Vec<u8>> {
        let range = entry(&extent, at.offset);
        let entry = Bytes::copy_from_slice(&blob[range.start as usize..range.end as usize]);
        verified(&extent, at, &entry, keys).map(|stored| stored.to_vec())
    }

    /// Another program has computed these bytes from docs/FORMATS/bucket.md. A line is the header, an entry, an extent in the list,
    /// or the footer.
    #[test]
    fn the_stored_form_is_the_documented_one() {
        let plain = "4846424c4f4230317d000000\
            00000001000000000002000000000001666972737420657874656e74\
            0000000100000000000200000000000232\
            000000010000000000020000000000010c000000186810e9\
            00000001000000000002000000000002010000007a8b5033\
            020000006a384a3e3c6fed9d4846424c4f423031";
        let encrypted = "4846424c4f4230327d000000\
            80d6daf138ef30b2d6e3a9d3a03f2f9288467457fd8d2e56b1c0b0ab\
            ccf363e81e5e5c9ad823770bb6eaf84c33\
            000000010000000000020000000000010c000000ff4bef23\
            0000000100000000000200000000000201000000e5c0b410\
            020000005b5132f699cfea704846424c4f423032";
        let contents = [b"first extent".to_vec(), b"2".to_vec()];
        for (key, hex) in [(None, plain), (Some(KEY), encrypted)] {
            let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
            let stored: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
            let (built, extents) = build_of(&contents, key);
            assert_eq!(built, stored);
            for (extent, content) in extents.into_iter().zip(&contents) {
                assert_eq!(read(&stored, extent, &[KEY]).as_ref(), Some(content));
            }
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let contents = contents();
        for key in [None, Some(KEY)] {
            let (blob, extents) = build(key);
            assert!(is_intact(&blob));
            let found = listed(&blob[4_000..]).expect("a list");
            assert_eq!(found.len(), 2);
            assert!(extents.iter().zip(&found).all(|((extent, at), found)| is_listed_as(
                extent,
                found,
                *at,
                &[KEY]
            )));
            assert_eq!(super::size(&blob[..super::HEADER.end as usize]), Some(blob.len() as u32));
            assert_eq!(
                [0, 1].map(|which: usize| read(&blob, extents[which], &[KEY])),
                contents.clone().map(Some)
            );
            for at in 0..blob.len() {
                let mut flipped = blob.clone();
                flipped[at] ^= 4;
                assert!(!is_intact(&flipped) && !is_intact(&blob[..at]), "byte {at}");
                let is_right = |which: usize| {
                    read(&flipped, extents[which], &[KEY]).is_none_or(|bytes| bytes == contents[which])
                };
                assert!((0..2).all(is_right), "byte {at}");
            }
        }
    }

    #[test]
    fn an_encrypted_blob_shows_neither_content_nor_checksum() {
        let [content, _] = contents();
        for (key, is_shown) in [(None, true), (Some(KEY), false)] {
            let (blob, extents) = build(key);
            let has = |part: &[u8]| blob.windows(part.len()).any(|window| window == part);
            assert_eq!(
                [has(&content[100..132]), has(&extents[1].0.content_crc.to_le_bytes())],
                [is_shown; 2]
            );
            assert_eq!(read(&blob, extents[0], &[]).is_some(), is_shown);
        }
    }

    #[test]
    fn an_encrypted_entry_opens_only_with_its_key_as_its_extent_and_in_its_blob() {
        let (blob, extents) = build(Some(KEY));
        let (extent, at) = extents[0];
        let of_other_volume = Checksummed { id: ExtentId { volume: VolumeId(2), ..extent.id }, ..extent };
        assert!(read(&blob, (extent, at), &[OTHER_KEY, KEY]).is_some());
        assert_eq!(read(&blob, (extent, at), &[OTHER_KEY]), None);
        assert_eq!(read(&blob, (of_other_volume, at), &[KEY]), None);
        assert_eq!(read(&blob, (extent, BlobRef { object: ObjectId(8), ..at }), &[KEY]), None);
        let with_other_content = Checksummed { content_crc: !extent.content_crc, ..extent };
        assert!(!is_listed_as(&with_other_content, &listed(&blob).expect("a list")[0], at, &[KEY]));
    }
}
