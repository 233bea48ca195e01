//! Drops the dead pages of an extent for repacking. It needs no key.

use types::{BLOCK, Codec, PageSet};

use crate::compress::{compress, decompress, room_for};
use crate::decode::DecodeError;
use crate::frames::{Frames, PREFIX};

/// Returns the frames that the `used` pages need, and the codec that describes them. `stored` begins with the frames of the `kept`
/// pages, of which the used ones must be a subset.
///
/// A compressed frame that loses pages is compressed again with zeros in their place. An encrypted frame always stays as it is: its
/// nonce must never encrypt other bytes.
///
/// # Errors
/// The codec is unknown, or `stored` does not have those frames.
pub fn thin(
    codec: &Codec,
    plain_len: u32,
    stored: &[u8],
    kept: &PageSet,
    used: &PageSet,
) -> Result<(Codec, Vec<u8>), DecodeError> {
    let frames = Frames::whole(codec, plain_len)?;
    if !used.is_subset(kept) {
        return Err(DecodeError::Damaged);
    }
    let (mut new, mut rest, mut out) = (*codec, stored, Vec::new());
    for number in 0..plain_len.div_ceil(codec.frame_size()) {
        let [had, has] = [kept, used].map(|pages| codec.pages_in_frame(pages, number));
        let len = if had > 0 { codec.frame_len(plain_len, number) } else { 0 };
        let body = rest.split_off(..len as usize).ok_or(DecodeError::Damaged)?;
        let is_thinned = 0 < has && has < had && !codec.is_encrypted();
        match is_thinned.then(|| recompress(&frames, number, body, used)).transpose()?.flatten() {
            Some(smaller) => {
                new.frames[number as usize] = (smaller.len() / Codec::UNIT as usize) as u8;
                out.extend(smaller);
            }
            None if has > 0 => out.extend_from_slice(body),
            None => {}
        }
    }
    Ok((new, out))
}

/// The stored frame without its unused pages, unless that is no smaller.
fn recompress(
    frames: &Frames<'_>,
    number: u32,
    body: &[u8],
    used: &PageSet,
) -> Result<Option<Vec<u8>>, DecodeError> {
    let frame = frames.frame(number);
    let mut plain = body.to_vec();
    if frame.is_compressed {
        let (len, rest) = body.split_first_chunk::<PREFIX>().ok_or(DecodeError::Damaged)?;
        let compressed = rest.get(..u16::from_le_bytes(*len).into()).ok_or(DecodeError::Damaged)?;
        plain.resize(frame.plain.len(), 0);
        if !decompress(frames.compression, compressed, &mut plain) {
            return Err(DecodeError::Damaged);
        }
    }
    for (page, bytes) in PageSet::touched_by(&frame.plain).zip(plain.chunks_mut(BLOCK as usize)) {
        if !used.contains(page) {
            bytes.fill(0);
        }
    }
    let mut room = vec![0; room_for(plain.len())];
    let Some(len) = compress(frames.compression, &plain, &mut room) else { return Ok(None) };
    let mut smaller = [&(len as u16).to_le_bytes(), &room[..len]].concat();
    smaller.resize(smaller.len().next_multiple_of(Codec::UNIT as usize), 0);
    Ok(Some(smaller).filter(|smaller| smaller.len() < body.len()))
}
