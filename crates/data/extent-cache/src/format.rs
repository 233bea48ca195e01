//! The names of a segment's files, the layout of an entry, and the records of an index; see docs/FORMATS/extent-cache.md.

use checksum::crc32c_of;
use types::{BLOCK, EXTENT_MAX, ExtentId, VolumeId};

/// The most bytes of a segment's entries.
pub(crate) const SEGMENT_MAX: u64 = 64 << 20;

/// The size of an index record, and the most bytes of an index.
pub(crate) const RECORD: usize = 32;
pub(crate) const INDEX_MAX: u64 = SEGMENT_MAX / BLOCK * RECORD as u64;

pub(crate) const DATA: &str = "data";
pub(crate) const INDEX: &str = "index";

/// Part of each record's checksum, so that the records of another version are invalid.
const VERSION: &[u8] = b"HFEXTC01";

/// An entry of up to this many blocks has no CRC table, and is always read whole.
const SMALL_BLOCKS: u64 = 8;

/// The longest entry: its CRC table fills one block.
const LEN_MAX: u64 = 4 * EXTENT_MAX;

/// The CRC-32C of any bytes that end with their own CRC-32C.
const RESIDUE: u32 = 0x4867_4bc7;

/// An extent and what its row says about its stored bytes. An entry is found only if all three fields are equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key {
    /// The extent's ID.
    pub id: ExtentId,
    /// Its stored length.
    pub len: u32,
    /// The CRC-32C of its block CRCs.
    pub content_crc: u32,
}

impl Key {
    pub(crate) fn is_cacheable(&self) -> bool {
        (1..=LEN_MAX).contains(&self.len.into())
    }

    /// The blocks of the stored bytes.
    pub(crate) fn blocks(&self) -> u64 {
        u64::from(self.len).div_ceil(BLOCK)
    }

    /// Whether a block with the CRC table follows the stored bytes.
    pub(crate) fn has_table(&self) -> bool {
        self.blocks() > SMALL_BLOCKS
    }

    /// The bytes that the entry takes in its segment.
    pub(crate) fn cost(&self) -> u64 {
        (self.blocks() + u64::from(self.has_table())) * BLOCK
    }
}

/// Whether the block CRCs of these whole blocks say something about their content.
///
/// They do not if each block contains its own CRC-32C, as the pages of some databases do: all such blocks have the same CRC. A
/// key would then match other bytes of the same kind, such as those of a cluster that was set up again under its old ID.
pub(crate) fn has_telling_crcs(blocks: &[u8], crcs: &[u32]) -> bool {
    let mut sorted: Vec<_> = crcs.iter().zip(blocks.chunks(BLOCK as usize)).collect();
    sorted.sort_unstable_by_key(|(crc, _)| **crc);
    !crcs.contains(&RESIDUE) && sorted.windows(2).all(|pair| pair[0].0 != pair[1].0 || pair[0].1 == pair[1].1)
}

/// Identifies a segment. Later segments have higher numbers, unless the clock was set back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct SegmentName {
    pub(crate) number: u64,
    pub(crate) volume: VolumeId,
}

impl SegmentName {
    pub(crate) fn file(self, extension: &str) -> String {
        format!("{:016x}-{}.{extension}", self.number, self.volume)
    }

    /// The segment that a file belongs to; `None` for any file that the cache would not have written.
    pub(crate) fn of_file(file: &str) -> Option<SegmentName> {
        let (stem, extension) = file.split_once('.')?;
        let (number, volume) = stem.split_once('-')?;
        let number = u64::from_str_radix(number, 16).ok()?;
        let name = SegmentName { number, volume: VolumeId(volume.parse().ok()?) };
        ([DATA, INDEX].contains(&extension) && name.file(extension) == file).then_some(name)
    }
}

/// An entry and its first block in the segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) key: Key,
    pub(crate) block: u16,
}

impl Record {
    pub(crate) fn encode(&self, cluster: &[u8; 16], segment: SegmentName) -> [u8; RECORD] {
        let mut bytes = [0; RECORD];
        bytes[..16].copy_from_slice(&self.key.id.to_bytes());
        bytes[16..20].copy_from_slice(&self.key.len.to_le_bytes());
        bytes[20..24].copy_from_slice(&self.key.content_crc.to_le_bytes());
        bytes[24..28].copy_from_slice(&u32::from(self.block).to_le_bytes());
        let crc = record_crc(&bytes, cluster, segment);
        bytes[28..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// The valid records of an index. A corrupt record does not affect the others.
    pub(crate) fn decode_all(index: &[u8], cluster: &[u8; 16], segment: SegmentName) -> Vec<Record> {
        let decode = |bytes: &[u8; RECORD]| {
            let (id, numbers) = bytes.split_first_chunk()?;
            let [len, content_crc, block, crc] =
                std::array::from_fn(|at| u32::from_le_bytes(numbers.as_chunks().0[at]));
            let key = Key { id: ExtentId::from_bytes(id), len, content_crc };
            let fits = key.is_cacheable() && u64::from(block) * BLOCK + key.cost() <= SEGMENT_MAX;
            (fits && crc == record_crc(bytes, cluster, segment))
                .then_some(Record { key, block: block as u16 })
        };
        index.as_chunks().0.iter().filter_map(decode).collect()
    }
}

fn record_crc(record: &[u8; RECORD], cluster: &[u8; 16], segment: SegmentName) -> u32 {
    let (number, volume) = (segment.number.to_le_bytes(), segment.volume.0.to_le_bytes());
    crc32c_of([VERSION, cluster, &number, &volume, &record[..28]])
}

#[cfg(test)]
mod tests {
    use checksum::{block_crcs, crc32c};
    use random::{Random, content};
    use test_support::settings::histories;
    use types::{ExtentId, SessionId, VolumeId};

    use super::{BLOCK, Key, RECORD, Record, SEGMENT_MAX, SegmentName, has_telling_crcs, record_crc};

    const CLUSTER: [u8; 16] = [9; 16];
    const NAME: SegmentName = SegmentName { number: 0x6_5432_1000_0001, volume: VolumeId(12) };

    fn record(counter: u64) -> Record {
        let id = ExtentId { volume: VolumeId(3), session: SessionId(4), counter };
        Record { key: Key { id, len: 100_000, content_crc: 0xaabb_ccdd }, block: 258 }
    }

    #[test]
    fn the_format_is_pinned() {
        let hex: String = record(5).encode(&CLUSTER, NAME).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "00000003000000000004000000000005a0860100ddccbbaa02010000e0317fd4");
        assert_eq!(NAME.file("data"), "0006543210000001-12.data");
        assert_eq!(SegmentName::of_file("0006543210000001-12.index"), Some(NAME));
        for other in ["1-12.data", "0006543210000001-012.data", "0006543210000001-12.data.old", "LOCK"] {
            assert_eq!(SegmentName::of_file(other), None, "{other}");
        }
    }

    #[test]
    fn a_damaged_index_yields_its_intact_records_and_nothing_else() {
        let records: Vec<_> = (1..20).map(record).collect();
        let index: Vec<u8> = records.iter().flat_map(|record| record.encode(&CLUSTER, NAME)).collect();
        assert!(Record::decode_all(&index, &[8; 16], NAME).is_empty());
        assert!(Record::decode_all(&index, &CLUSTER, SegmentName { number: 1, ..NAME }).is_empty());
        for seed in histories(0..2_000) {
            let (mut random, mut damaged) = (Random::new(seed), index.clone());
            for _ in 0..random.below(8) {
                damaged[random.below(index.len() as u64) as usize] = random.draw() as u8;
            }
            damaged.truncate(1 + random.below(2 * index.len() as u64) as usize);
            let pairs = damaged.chunks(RECORD).zip(index.chunks(RECORD)).zip(&records);
            let intact: Vec<_> =
                pairs.filter(|((now, was), _)| now == was).map(|(_, record)| *record).collect();
            assert_eq!(Record::decode_all(&damaged, &CLUSTER, NAME), intact, "seed {seed}");
        }
    }

    #[test]
    fn a_record_with_a_valid_checksum_lies_within_a_segment() {
        let (mut accepted, mut drawn) = (0, 0);
        for seed in histories(0..5_000) {
            drawn += 1;
            let (mut random, mut bytes) = (Random::new(seed), [0; RECORD]);
            for field in bytes.chunks_mut(4) {
                field.copy_from_slice(&((random.draw() >> (32 + random.below(32))) as u32).to_le_bytes());
            }
            let crc = record_crc(&bytes, &CLUSTER, NAME);
            bytes[28..].copy_from_slice(&crc.to_le_bytes());
            for record in Record::decode_all(&bytes, &CLUSTER, NAME) {
                let end = u64::from(record.block) * BLOCK + record.key.cost();
                assert!(record.key.len > 0 && end <= SEGMENT_MAX, "seed {seed}");
                assert_eq!(record.encode(&CLUSTER, NAME), bytes, "seed {seed}");
                accepted += 1;
            }
        }
        assert!((10..90).contains(&(100 * accepted / drawn)), "{accepted} of {drawn}");
    }

    #[test]
    fn blocks_that_contain_their_own_crc_are_recognized() {
        let is_telling = |blocks: &[u8]| has_telling_crcs(blocks, &block_crcs(blocks));
        let page = |seed, mask: u32| {
            let body = content(seed, 4092);
            [&body[..], &(crc32c(&body) ^ mask).to_le_bytes()].concat()
        };
        assert!(is_telling(&content(1, 3 << 12)) && is_telling(&[0; 3 << 12]));
        assert!(!is_telling(&page(1, 0)));
        assert!(!is_telling(&[page(1, 77), content(2, 4096), page(3, 77)].concat()));
    }
}
