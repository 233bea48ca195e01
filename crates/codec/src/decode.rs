//! From stored bytes to plaintext.

use std::ops::Range;

use aws_lc_rs::aead::Aad;
use types::Codec;

use crate::compress::decompress;
use crate::frames::{Frames, PREFIX};
use crate::volume_key::{VolumeKey, nonce};

/// Why stored bytes give no plaintext.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// A newer release has written the extent.
    #[error("this release does not support its codec")]
    UnknownCodec,
    /// The extent is encrypted, and there is no key.
    #[error("it is encrypted, and the mount has no key")]
    NoKey,
    /// The bytes or the row are not what was written, or the key is another one.
    #[error("it is corrupt")]
    Damaged,
}

/// The plaintext of `range`, which lies within the extent. `stored` are the bytes that [`Frames::stored`] names for it.
///
/// # Errors
/// See [`DecodeError`]. Nothing that fails authentication is returned.
pub fn decode(
    frames: &Frames<'_>,
    key: Option<&VolumeKey>,
    range: &Range<u32>,
    mut stored: Vec<u8>,
) -> Result<Vec<u8>, DecodeError> {
    let (codec, first) = (frames.codec, frames.stored(range));
    if stored.len() != first.len() {
        return Err(DecodeError::Damaged);
    }
    if codec.method() == Codec::PLAIN.id {
        return Ok(stored);
    }
    let key = codec.is_encrypted().then(|| key.ok_or(DecodeError::NoKey)).transpose()?;
    let cipher = key.map(|key| key.of_extent(&codec.salt));
    let (mut plain, mut whole) = (Vec::with_capacity(range.len()), Vec::new());
    for frame in frames.touching(range) {
        let mut body = &mut stored[(frame.stored.start - first.start) as usize..][..frame.stored.len()];
        if let Some(cipher) = &cipher {
            body = cipher
                .open_in_place(nonce(frame.number), Aad::empty(), body)
                .map_err(|_| DecodeError::Damaged)?;
        }
        if frame.is_compressed {
            let (len, rest) = body.split_first_chunk::<PREFIX>().ok_or(DecodeError::Damaged)?;
            let compressed = rest.get(..u16::from_le_bytes(*len).into()).ok_or(DecodeError::Damaged)?;
            whole.resize(frame.plain.len(), 0);
            if !decompress(frames.compression, compressed, &mut whole) {
                return Err(DecodeError::Damaged);
            }
            body = &mut whole;
        }
        let within = |at: u32| (at.clamp(frame.plain.start, frame.plain.end) - frame.plain.start) as usize;
        plain.extend_from_slice(&body[within(range.start)..within(range.end)]);
    }
    Ok(plain)
}
