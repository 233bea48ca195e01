//! From stored bytes to plaintext.

use std::ops::Range;

use aws_lc_rs::aead::{Aad, LessSafeKey};
use types::{Codec, Compression};

use crate::compress::decompress;
use crate::frames::{Frame, Frames, PREFIX};
use crate::volume_key::{VolumeKey, nonce};

/// Why stored bytes cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// A newer release has written the extent.
    #[error("this release does not support its codec")]
    UnknownCodec,
    /// The extent is encrypted, and there is no key.
    #[error("it is encrypted, and the mount has no key")]
    NoKey,
    /// The stored bytes or the extent's metadata are corrupt, or the key is wrong.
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
    stored: Vec<u8>,
) -> Result<Vec<u8>, DecodeError> {
    let mut plain = vec![0; range.len()];
    decode_into(frames, key, range, &stored, &mut plain).map(|()| plain)
}

/// As [`decode`], but overwrites all of `plain`, which has the length of `range`. A frame that lies wholly within the range is
/// decoded in its place there, without a copy.
///
/// # Errors
/// See [`DecodeError`]. The contents of `plain` must then be discarded.
pub fn decode_into(
    frames: &Frames<'_>,
    key: Option<&VolumeKey>,
    range: &Range<u32>,
    stored: &[u8],
    plain: &mut [u8],
) -> Result<(), DecodeError> {
    let (codec, first) = (frames.codec, frames.stored(range));
    if stored.len() != first.len() || plain.len() != range.len() {
        return Err(DecodeError::Damaged);
    }
    if frames.is_plain() {
        plain.copy_from_slice(stored);
        return Ok(());
    }
    let key = codec.is_encrypted().then(|| key.ok_or(DecodeError::NoKey)).transpose()?;
    let cipher = key.map(|key| key.of_extent(&codec.salt));
    let mut decoder = FrameDecoder { compression: frames.compression, cipher, decrypted: Vec::new() };
    let mut whole = Vec::new();
    for frame in frames.touching(range) {
        let body = &stored[(frame.stored.start - first.start) as usize..][..frame.stored.len()];
        let wanted = range.start.max(frame.plain.start)..range.end.min(frame.plain.end);
        let to = &mut plain[(wanted.start - range.start) as usize..][..wanted.len()];
        if wanted == frame.plain {
            decoder.decode(&frame, body, to).ok_or(DecodeError::Damaged)?;
        } else {
            whole.resize(frame.plain.len(), 0);
            decoder.decode(&frame, body, &mut whole).ok_or(DecodeError::Damaged)?;
            to.copy_from_slice(&whole[(wanted.start - frame.plain.start) as usize..][..wanted.len()]);
        }
    }
    Ok(())
}

/// Decodes the frames of one extent.
struct FrameDecoder {
    compression: Compression,
    cipher: Option<LessSafeKey>,
    /// A frame between its decryption and its decompression.
    decrypted: Vec<u8>,
}

impl FrameDecoder {
    /// Fills `plain` with the frame's whole plaintext. `None` if the frame is damaged.
    fn decode<'a>(&'a mut self, frame: &Frame, mut body: &'a [u8], plain: &mut [u8]) -> Option<()> {
        if let Some(cipher) = &self.cipher {
            let (sealed, tag) = body.split_at_checked(body.len().checked_sub(Codec::TAG as usize)?)?;
            let open = |to: &mut [u8]| {
                cipher.open_separate_gather(nonce(frame.number), Aad::empty(), sealed, tag, to).ok()
            };
            if !frame.is_compressed {
                return open(plain);
            }
            self.decrypted.resize(sealed.len(), 0);
            open(&mut self.decrypted)?;
            body = &self.decrypted;
        }
        if !frame.is_compressed {
            return (body.len() == plain.len()).then(|| plain.copy_from_slice(body));
        }
        let (len, rest) = body.split_first_chunk::<PREFIX>()?;
        decompress(self.compression, rest.get(..u16::from_le_bytes(*len).into())?, plain).then_some(())
    }
}
