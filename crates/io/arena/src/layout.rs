//! The arena's memory layout, which is little-endian. See docs/FORMATS/arena.md.

use checksum::{crc32c, crc32c_of};
use types::{Dseq, Epoch, Grant, Ino, Nanos, SessionId, VolumeId};

use crate::index::Record;

const MAGIC: &[u8; 8] = b"HFARENA1";
/// The version of a new arena, which release 0.1 reads too.
pub(crate) const VERSION: u32 = 2;
/// The format version of an arena that may contain intent-logged writes or records with grant 0.
pub(crate) const WITH_INTENTS: u32 = 3;
/// The format version of an arena whose mount may use intents on an encrypted volume or a shared mount.
pub(crate) const WITH_EXTENDED_INTENTS: u32 = 4;
/// The format version of an arena whose command slot may list several batches.
pub(crate) const WITH_PIPELINING: u32 = 5;

/// The smallest page size, and the unit in which memory is counted and released.
pub(crate) const PAGE: u64 = 4096;
/// The size of the arena's header in bytes.
pub(crate) const HEADER: usize = 256;
/// The size of a record's header in bytes.
pub(crate) const HEAD: u64 = 80;
/// The offset and length of the table of write-back errors.
pub(crate) const ERRORS: (u64, u64) = (0x91_0000, 0x1_0000);
/// The offset of the first chunk.
pub(crate) const CHUNKS_AT: u64 = 0x100_0000;
/// The offset and length of the area for replies from earlier sessions.
pub(crate) const INHERITED: (u64, u64) = (0x1_0000, 0x10_0000);
/// The offset and length of the command slots. An exclusive mount uses only the first.
pub(crate) const SLOTS: (u64, u64) = (0x11_0000, 0x40_0000);
/// The offset and length of the command journal.
pub(crate) const JOURNAL: (u64, u64) = (0x51_0000, 0x40_0000);

/// The state word of unused space, or of a record that was never completed.
pub(crate) const STATE_NONE: u32 = 0;
/// The state word of a complete, accepted record.
pub(crate) const STATE_ACCEPTED: u32 = u32::from_le_bytes(*b"LIVE");
/// The state word of an accepted record after which the file's timestamps were set explicitly.
pub(crate) const STATE_TIMES_SET: u32 = u32::from_le_bytes(*b"LIVT");
/// The state word of a record that has been committed and freed.
pub(crate) const STATE_FREED: u32 = u32::from_le_bytes(*b"FREE");

/// The volume and session that an arena belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The mounted volume.
    pub volume: VolumeId,
    /// The mount's session.
    pub session: SessionId,
    /// The session's fencing number.
    pub epoch: Epoch,
}

/// The flag of an arena whose records were all in the intent log before they were added.
pub(crate) const LOGGED_FIRST: u64 = 1 << 63;

/// The decoded header of an arena.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub(crate) version: u32,
    pub(crate) owner: Owner,
    /// Only [`LOGGED_FIRST`] is used. The other bits are preserved.
    pub(crate) init_flags: u64,
    /// An exclusive upper bound for all write sequence numbers assigned so far.
    pub(crate) dseq_below: u64,
    /// How many engine processes have used this arena before.
    pub(crate) engines_before: u64,
    pub(crate) geometry: Geometry,
}

/// The arena's size parameters, from which its chunk layout follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Geometry {
    /// The limit on the bytes of chunk memory in use.
    pub(crate) capacity: u64,
    pub(crate) chunk_bytes: u32,
}

/// Why shared memory is not an arena that this release can use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LayoutError {
    /// The memory lacks the arena's magic number.
    #[error("the shared memory has no arena header")]
    NotAnArena,
    /// The arena has a format version that this release does not support.
    #[error("unsupported arena version {0} (this release reads versions {VERSION} to {WITH_PIPELINING})")]
    Version(u32),
    /// The header does not match its checksum.
    #[error("the arena header is corrupt")]
    Damaged,
    /// A reserved field is not zero, or the sizes and offsets are inconsistent.
    #[error("a field of the arena header is out of range")]
    Unknown,
}

impl Geometry {
    /// Returns the distance between chunks: the chunk size plus one page, so that a record with a full chunk
    /// of data fits with its header.
    pub(crate) fn stride(&self) -> u64 {
        u64::from(self.chunk_bytes) + PAGE
    }

    /// Returns the number of chunks, about twice what the capacity needs. Two consecutive chunks always hold
    /// more than one chunk's worth of records, however badly those fit, so the arena reaches its byte limit
    /// before it runs out of chunks.
    pub(crate) fn chunks(&self) -> u32 {
        (2 * self.capacity.div_ceil(u64::from(self.chunk_bytes)) + 2) as u32
    }

    /// Returns the offset at which a chunk starts.
    pub(crate) fn chunk_at(&self, chunk: u32) -> u64 {
        CHUNKS_AT + u64::from(chunk) * self.stride()
    }

    /// Returns the chunk that contains offset `at`.
    pub(crate) fn chunk_of(&self, at: u64) -> u32 {
        ((at - CHUNKS_AT) / self.stride()) as u32
    }

    /// Returns the total length of the arena's memfd in bytes.
    pub(crate) fn total(&self) -> u64 {
        self.chunk_at(self.chunks())
    }

    /// Returns whether the capacity and chunk size are valid.
    pub(crate) fn is_sound(&self) -> bool {
        let chunk = u64::from(self.chunk_bytes);
        (PAGE..=64 << 20).contains(&chunk)
            && chunk.is_multiple_of(PAGE)
            && (2 * self.stride()..=1 << 40).contains(&self.capacity)
            && self.capacity.is_multiple_of(PAGE)
            && self.capacity / chunk < 1 << 24
    }
}

impl Header {
    pub(crate) fn to_bytes(self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        let mut put = |at: usize, field: &[u8]| bytes[at..at + field.len()].copy_from_slice(field);
        put(0, MAGIC);
        put(8, &self.version.to_le_bytes());
        put(16, &self.owner.volume.0.to_le_bytes());
        put(20, &self.owner.epoch.0.to_le_bytes());
        put(24, &self.owner.session.0.to_le_bytes());
        put(32, &self.init_flags.to_le_bytes());
        put(40, &self.dseq_below.to_le_bytes());
        put(48, &self.geometry.capacity.to_le_bytes());
        put(56, &self.geometry.chunk_bytes.to_le_bytes());
        put(60, &self.geometry.chunks().to_le_bytes());
        for (n, (at, len)) in [INHERITED, SLOTS, JOURNAL, ERRORS].into_iter().enumerate() {
            put(64 + 16 * n, &at.to_le_bytes());
            put(72 + 16 * n, &len.to_le_bytes());
        }
        put(128, &CHUNKS_AT.to_le_bytes());
        put(136, &self.geometry.total().to_le_bytes());
        put(144, &self.engines_before.to_le_bytes());
        let crc = crc32c(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8; HEADER], total: u64) -> Result<Header, LayoutError> {
        if &bytes[..8] != MAGIC {
            return Err(LayoutError::NotAnArena);
        }
        let version = u32_at(bytes, 8);
        if !(VERSION..=WITH_PIPELINING).contains(&version) {
            return Err(LayoutError::Version(version));
        }
        let crc = crc32c_of([&bytes[..12], &[0; 4], &bytes[16..]]);
        if u32_at(bytes, 12) != crc {
            return Err(LayoutError::Damaged);
        }
        let header = Header {
            version,
            owner: Owner {
                volume: VolumeId(u32_at(bytes, 16)),
                epoch: Epoch(u32_at(bytes, 20)),
                session: SessionId(u64_at(bytes, 24)),
            },
            init_flags: u64_at(bytes, 32),
            dseq_below: u64_at(bytes, 40),
            engines_before: u64_at(bytes, 144),
            geometry: Geometry { capacity: u64_at(bytes, 48), chunk_bytes: u32_at(bytes, 56) },
        };
        // Re-encode the header and compare, which validates every offset, length and reserved byte.
        let known = header.geometry.is_sound() && header.dseq_below >= 1;
        if !known || header.geometry.total() != total || header.to_bytes() != *bytes {
            return Err(LayoutError::Unknown);
        }
        Ok(header)
    }
}

/// Encodes a record's header with a state word of zero, so that it is not yet visible. The data follows it,
/// zero-padded to a multiple of 8 bytes.
pub(crate) fn head_to_bytes(record: &Record, data_crc: u32) -> [u8; HEAD as usize] {
    let mut bytes = [0; HEAD as usize];
    let mut put = |at: usize, field: &[u8]| bytes[at..at + field.len()].copy_from_slice(field);
    put(8, &record.ino.0.to_le_bytes());
    put(16, &record.grant.0.to_le_bytes());
    put(24, &record.dseq.0.to_le_bytes());
    put(32, &record.offset.to_le_bytes());
    put(40, &record.unique.to_le_bytes());
    put(48, &record.time.0.to_le_bytes());
    put(56, &record.len.to_le_bytes());
    put(60, &data_crc.to_le_bytes());
    put(64, &record.at.to_le_bytes());
    put(72, &u64::from(record.kill_priv).to_le_bytes());
    let crc = crc32c(&bytes[8..]);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Decodes a record's header and its data checksum. Returns `None` if it is corrupt or was not written at
/// offset `at`.
pub(crate) fn head_from_bytes(bytes: &[u8; HEAD as usize], at: u64) -> Option<(Record, u32)> {
    let sound = u32_at(bytes, 4) == crc32c(&bytes[8..]) && u64_at(bytes, 64) == at && u64_at(bytes, 72) <= 1;
    sound.then(|| {
        let record = Record {
            ino: Ino(u64_at(bytes, 8)),
            grant: Grant(u64_at(bytes, 16)),
            dseq: Dseq(u64_at(bytes, 24)),
            offset: u64_at(bytes, 32),
            unique: u64_at(bytes, 40),
            time: Nanos(u64_at(bytes, 48) as i64),
            len: u32_at(bytes, 56),
            kill_priv: u64_at(bytes, 72) == 1,
            times_set: u32_at(bytes, 0) == STATE_TIMES_SET,
            at,
        };
        (record, u32_at(bytes, 60))
    })
}

/// Returns the bytes that a record with `len` bytes of data occupies in a chunk.
pub(crate) fn footprint(len: u32) -> u64 {
    HEAD + u64::from(len).next_multiple_of(8)
}

/// Returns the state word of a record's header.
pub(crate) fn state(head: &[u8; HEAD as usize]) -> u32 {
    u32_at(head, 0)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
