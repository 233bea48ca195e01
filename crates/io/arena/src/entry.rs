//! The encoding of the command journal's entries and marks, and of the command slot. See
//! docs/FORMATS/arena.md.

use checksum::{crc32c, crc32c_of};

use crate::journal::BATCHES_MAX;
use crate::layout::{u32_at, u64_at};
use crate::ring::{END, RING_END};

/// The size of a journal entry's header in bytes.
pub(crate) const ENTRY_HEAD: u64 = 48;
/// The maximum size of a journal entry, including its header. Two such entries fit in the ring wherever its
/// head is.
pub(crate) const ENTRY_MAX: u64 = 1 << 20;
/// The offset of the reply's length and checksum within an entry.
pub(crate) const REPLY_AT: u64 = 40;

/// The terminator after the last journal entry.
pub(crate) const END_MARK: [u8; END as usize] = [0; END as usize];
/// The state word which says that the next entry is at the start of the ring.
pub(crate) const WRAPS: u32 = u32::from_le_bytes(*b"WRAP");
/// The state word of a valid journal entry.
pub(crate) const IN_ORDER: u32 = u32::from_le_bytes(*b"LIVE");
/// The state word of a withdrawn entry. It keeps its sequence number but has no effect.
pub(crate) const WITHDRAWN: u32 = u32::from_le_bytes(*b"GONE");

/// A decoded journal entry.
#[derive(Debug)]
pub(crate) struct Parsed<'a> {
    pub(crate) is_withdrawn: bool,
    pub(crate) unique: u64,
    pub(crate) size: u64,
    pub(crate) room: u32,
    pub(crate) command: &'a [u8],
}

/// Returns the bytes that an entry occupies in the ring.
pub(crate) fn size(command: usize, room: usize) -> u64 {
    ENTRY_HEAD + (command as u64).next_multiple_of(8) + (room as u64).next_multiple_of(8)
}

/// Returns the offset of an entry's reply from the start of the entry.
pub(crate) fn reply_at(command: usize) -> u64 {
    ENTRY_HEAD + (command as u64).next_multiple_of(8)
}

/// Encodes a journal entry into `out`, followed by the terminator.
pub(crate) fn write(
    out: &mut Vec<u8>,
    (state, at, jseq, unique): (u32, u64, u64, u64),
    command: &[u8],
    reply: &[u8],
    room: usize,
) {
    out.clear();
    out.resize(ENTRY_HEAD as usize, 0);
    let mut put = |at: usize, field: &[u8]| out[at..at + field.len()].copy_from_slice(field);
    put(0, &state.to_le_bytes());
    put(8, &jseq.to_le_bytes());
    put(16, &unique.to_le_bytes());
    put(24, &at.to_le_bytes());
    put(32, &(command.len() as u32).to_le_bytes());
    put(36, &(room as u32).to_le_bytes());
    put(REPLY_AT as usize, &reply_head(reply));
    let crc = crc32c_of([&out[8..REPLY_AT as usize], command]);
    out[4..8].copy_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(command);
    out.resize(reply_at(command.len()) as usize, 0);
    out.extend_from_slice(reply);
    out.resize((size(command.len(), room) + END) as usize, 0);
}

/// Encodes a reply's length and checksum, or zeros if there is no reply.
pub(crate) fn reply_head(reply: &[u8]) -> [u8; 8] {
    let mut bytes = [0; 8];
    if !reply.is_empty() {
        bytes[..4].copy_from_slice(&(reply.len() as u32).to_le_bytes());
        bytes[4..].copy_from_slice(&crc32c(reply).to_le_bytes());
    }
    bytes
}

/// Decodes entry number `jseq` from the start of `bytes`, which were read at offset `at`. Returns `None` if
/// it is corrupt. The caller must have checked its state word.
pub(crate) fn read(bytes: &[u8], at: u64, jseq: u64) -> Option<Parsed<'_>> {
    if bytes.len() < (ENTRY_HEAD + END) as usize || u64_at(bytes, 8) != jseq || u64_at(bytes, 24) != at {
        return None;
    }
    let (len, room) = (u32_at(bytes, 32) as usize, u32_at(bytes, 36) as usize);
    let size = size(len, room);
    if size > ENTRY_MAX || size + END > bytes.len() as u64 || at + size + END > RING_END {
        return None;
    }
    let command = &bytes[ENTRY_HEAD as usize..][..len];
    if u32_at(bytes, 4) != crc32c_of([&bytes[8..REPLY_AT as usize], command]) {
        return None;
    }
    let answer = u32_at(bytes, REPLY_AT as usize) as usize;
    if answer > room {
        return None;
    }
    let reply = &bytes[reply_at(len) as usize..][..answer];
    if bytes[REPLY_AT as usize..][..8] != reply_head(reply) {
        return None;
    }
    let is_withdrawn = u32_at(bytes, 0) == WITHDRAWN;
    let (unique, room) = (u64_at(bytes, 16), room as u32);
    Some(Parsed { is_withdrawn, unique, size, room, command })
}

/// The size of an encoded journal mark in bytes.
pub(crate) const MARK: usize = 24;

/// Encodes a journal mark: an offset, a sequence number and their checksum, which are written atomically.
pub(crate) fn mark(place: u64, jseq: u64) -> [u8; MARK] {
    let mut bytes = [0; MARK];
    bytes[..8].copy_from_slice(&place.to_le_bytes());
    bytes[8..16].copy_from_slice(&jseq.to_le_bytes());
    let crc = crc32c(&bytes[..16]);
    bytes[16..20].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Decodes a journal mark into its offset and sequence number. Returns `None` if it is corrupt.
pub(crate) fn read_mark(bytes: &[u8]) -> Option<(u64, u64)> {
    let (place, jseq) = (u64_at(bytes, 0), u64_at(bytes, 8));
    (bytes[..MARK] == mark(place, jseq)).then_some((place, jseq))
}

/// The offset within a command slot of the numbers that delimit its batches.
const BOUNDS_AT: usize = 32;
/// The largest size of a command slot in bytes.
pub(crate) const SLOT_MAX: usize = BOUNDS_AT + 8 * (BATCHES_MAX + 1);
/// The slot type for consecutive ranges of journal entries.
const KIND_RANGE: u32 = 1;

/// Encodes a command slot's first word: its sequence number and its busy flag.
pub(crate) fn slot_word(seq: u64, is_busy: bool) -> u64 {
    seq << 1 | u64::from(is_busy)
}

/// Encodes a busy command slot. `batches` has the first and last entry of each batch in flight, and the last one has the sequence
/// number `seq`. There must be at least one, and no gap between them.
pub(crate) fn slot(seq: u64, batches: &[(u64, u64)]) -> Vec<u8> {
    let mut bytes = vec![0; BOUNDS_AT];
    bytes[..8].copy_from_slice(&slot_word(seq, true).to_le_bytes());
    bytes[12..16].copy_from_slice(&KIND_RANGE.to_le_bytes());
    bytes[24..28].copy_from_slice(&(8 * (batches.len() as u32 + 1)).to_le_bytes());
    bytes.extend_from_slice(&batches[0].0.to_le_bytes());
    bytes.extend(batches.iter().flat_map(|(_, last)| last.to_le_bytes()));
    let crc = crc32c_of([&bytes[..8], &bytes[12..]]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Decodes a command slot into its sequence number and its batches. Returns `None` if it is corrupt.
pub(crate) fn read_slot(bytes: &[u8; SLOT_MAX]) -> Option<(u64, Vec<(u64, u64)>)> {
    let word = u64_at(bytes, 0);
    let seq = word >> 1;
    if word & 1 == 0 {
        return Some((seq, Vec::new()));
    }
    let count =
        (u32_at(bytes, 24) as usize / 8).checked_sub(1).filter(|count| (1..=BATCHES_MAX).contains(count))?;
    let (mut batches, mut first) = (Vec::new(), u64_at(bytes, BOUNDS_AT));
    for number in 1..=count {
        let last = Some(u64_at(bytes, BOUNDS_AT + 8 * number)).filter(|last| *last >= first)?;
        batches.push((first, last));
        first = last.checked_add(1)?;
    }
    (seq >= count as u64 && bytes.starts_with(&slot(seq, &batches))).then_some((seq, batches))
}
