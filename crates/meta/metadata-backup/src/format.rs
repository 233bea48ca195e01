//! The bytes of a backup (docs/FORMATS/backup.md).

use checksum::crc32c;
use types::Nanos;

/// The version of a backup at feature level 0.
const WITHOUT_LEVEL: u32 = 1;

/// The version of a backup at a feature level above 0. Release 0.1 refuses it.
const WITH_LEVEL: u32 = 2;

/// The newest version that this program reads, whose chunks are compressed.
pub(super) const VERSION: u32 = 3;

pub(super) const MAGIC: &[u8; 8] = b"HFMBKP01";
pub(super) const CHUNK: &[u8; 4] = b"HFMC";
pub(super) const END: &[u8; 4] = b"HFME";

/// Bytes of the head.
pub const HEAD_BYTES: usize = 64;

/// Bytes of a chunk before its rows.
pub const CHUNK_HEAD_BYTES: usize = 24;

/// Bytes of the end.
pub const END_BYTES: usize = 40;

/// Bytes of a row before its key.
pub const ROW_HEAD_BYTES: usize = 6;

/// Bytes of rows that a chunk has at most: more is damage, so that a reader's memory is bounded.
pub const CHUNK_MAX: usize = 1 << 20;

/// Bytes that the compressed rows of a chunk have at most. Zstandard adds a little to data that it cannot compress.
pub(super) const COMPRESSED_MAX: usize = CHUNK_MAX + CHUNK_MAX / 128;

/// The position of an entry in the Raft log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

/// What a backup is of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Head {
    /// The cluster whose metadata it is.
    pub cluster: [u8; 16],
    /// The last entry of the log that is in its rows.
    pub position: Position,
    /// When it was made, by the clock of the machine.
    pub made: Nanos,
    /// The feature level that a program must support to restore it.
    pub level: u32,
}

/// How the chunks of a backup store their rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    /// As they are.
    Plain,
    /// See [`crate::columns`].
    Compressed,
}

/// Why a head is not one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HeadError {
    Foreign,
    Damaged,
    Newer(u32),
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|i| bytes[at + i]))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]))
}

/// The lengths of key and value in the head of a row.
pub(super) fn row_lengths(head: &[u8]) -> (usize, usize) {
    (u16::from_le_bytes([head[0], head[1]]).into(), u32_at(head, 2) as usize)
}

/// The [`Head::taken`] of a backup with this time.
pub fn taken_at(made: Nanos) -> u64 {
    u64::try_from(made.0 / 1_000).unwrap_or(0)
}

impl Head {
    /// When the backup was taken, in microseconds since 1970. This identifies it in requests about its protection.
    pub fn taken(&self) -> u64 {
        taken_at(self.made)
    }

    /// When the backup was taken, in the basic format of ISO 8601: `20261226T191743Z`.
    pub fn time(&self) -> String {
        let seconds = u64::try_from(self.made.secs()).unwrap_or(0);
        let [year, month, day, hour, minute, second] = types::calendar(seconds);
        format!("{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z")
    }

    /// The first bytes of the backup.
    pub fn encode(&self, encoding: Encoding) -> [u8; HEAD_BYTES] {
        let mut bytes = [0; HEAD_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        let version = match encoding {
            Encoding::Plain if self.level == 0 => WITHOUT_LEVEL,
            Encoding::Plain => WITH_LEVEL,
            Encoding::Compressed => VERSION,
        };
        bytes[8..12].copy_from_slice(&version.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.cluster);
        bytes[32..40].copy_from_slice(&self.position.term.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.position.index.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.made.0.to_le_bytes());
        bytes[56..60].copy_from_slice(&self.level.to_le_bytes());
        let crc = crc32c(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; HEAD_BYTES]) -> Result<(Head, Encoding), HeadError> {
        if !bytes.starts_with(MAGIC) {
            return Err(HeadError::Foreign);
        }
        let mut unsealed = *bytes;
        unsealed[12..16].fill(0);
        if crc32c(&unsealed) != u32_at(bytes, 12) {
            return Err(HeadError::Damaged);
        }
        let (reserved, encoding) = match u32_at(bytes, 8) {
            WITHOUT_LEVEL => (56, Encoding::Plain),
            WITH_LEVEL => (60, Encoding::Plain),
            VERSION => (60, Encoding::Compressed),
            version => return Err(HeadError::Newer(version)),
        };
        if bytes[reserved..].iter().any(|byte| *byte != 0) {
            return Err(HeadError::Damaged);
        }
        let head = Head {
            cluster: std::array::from_fn(|i| bytes[16 + i]),
            position: Position { term: u64_at(bytes, 32), index: u64_at(bytes, 40) },
            made: Nanos(u64_at(bytes, 48) as i64),
            level: u32_at(bytes, 56),
        };
        Ok((head, encoding))
    }
}

/// The head of a chunk with this many rows, which are stored as `body`.
pub fn chunk_head(number: u64, rows: u32, body: &[u8]) -> [u8; CHUNK_HEAD_BYTES] {
    let mut head = [0; CHUNK_HEAD_BYTES];
    head[..4].copy_from_slice(CHUNK);
    head[8..16].copy_from_slice(&number.to_le_bytes());
    head[16..20].copy_from_slice(&rows.to_le_bytes());
    head[20..24].copy_from_slice(&(body.len() as u32).to_le_bytes());
    let crc = chunk_crc(&head, body);
    head[4..8].copy_from_slice(&crc.to_le_bytes());
    head
}

/// What a chunk's head says of its checksum.
pub(super) fn chunk_crc(head: &[u8; CHUNK_HEAD_BYTES], body: &[u8]) -> u32 {
    crc32c(&[&head[8..], body].concat())
}

/// The end of a backup of so many chunks and rows, with the checksum of all bytes before it.
pub fn end(chunks: u64, rows: u64, sum: u128) -> [u8; END_BYTES] {
    let mut end = [0; END_BYTES];
    end[..4].copy_from_slice(END);
    end[8..16].copy_from_slice(&chunks.to_le_bytes());
    end[16..24].copy_from_slice(&rows.to_le_bytes());
    end[24..40].copy_from_slice(&sum.to_le_bytes());
    let crc = crc32c(&end[8..]);
    end[4..8].copy_from_slice(&crc.to_le_bytes());
    end
}
