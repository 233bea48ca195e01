//! Checks the data of a put against its length and checksums.

use device::{IoBuf, IoVec};
use types::{BLOCK, BlockSet};

use crate::fragments::{Put, PutError};
use crate::header::{INLINE_MAX, STORED_MAX};

/// Trims a put's data to the blocks that it needs, and verifies their checksums.
pub(crate) fn verified(put: &Put, data: IoVec) -> Result<IoVec, PutError> {
    let (cut, gaps) = verified_with_gaps(put, data)?;
    if gaps.is_empty() { Ok(cut) } else { Err(PutError::Damaged(put.id)) }
}

/// As [`verified`], for a fragment that may have gaps. Also returns those.
pub(crate) fn verified_with_gaps(put: &Put, data: IoVec) -> Result<(IoVec, BlockSet), PutError> {
    let cut = cut_to_length(put, data)?;
    let gaps = put.verify(&cut).ok_or(PutError::Damaged(put.id))?;
    Ok((cut, gaps))
}

/// Trims a put's data to the blocks that it needs, and checks that the put has one checksum for each block.
pub(crate) fn cut_to_length(put: &Put, data: IoVec) -> Result<IoVec, PutError> {
    let damaged = PutError::Damaged(put.id);
    if put.stored_len == 0 || put.stored_len > STORED_MAX {
        return Err(damaged);
    }
    let count = put.stored_len.div_ceil(BLOCK as u32) as usize;
    // The content checksum must match this fragment's own block checksums.
    if put.block_crcs.len() != count || checksum::content_crc(&put.block_crcs) != put.content_crc {
        return Err(damaged);
    }
    let mut rest = count;
    let mut cut = IoVec::with_capacity(data.len());
    for buf in data {
        let blocks = buf.len() / BLOCK as usize;
        match rest {
            0 => break,
            _ if blocks <= rest => cut.push(buf),
            _ => cut.push(IoBuf::from_bytes(&buf[..rest * BLOCK as usize])),
        }
        rest -= blocks.min(rest);
    }
    if rest > 0 {
        return Err(damaged);
    }
    // Inline data is copied into the header block from the first buffer. It is at most one block, so it never
    // spans buffers.
    assert!(put.stored_len > INLINE_MAX || cut.len() == 1, "one block lies in one buffer");
    Ok(cut)
}
