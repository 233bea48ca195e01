//! From plaintext to stored bytes.

use aws_lc_rs::aead::Aad;
use types::{BLOCK, Codec, Compression, EXTENT_MAX};

use crate::compress::{compress, room_for};
use crate::frames::{FRAME, Frames, PREFIX, id_of};
use crate::volume_key::{VolumeKey, nonce, random};

/// After two consecutive incompressible frames, compression is tried on only one frame in this many.
const SAMPLE: usize = 4;

/// A compressed or encrypted extent.
#[derive(Debug)]
pub struct Encoded {
    /// The encoding parameters, which are stored in the extent's metadata row.
    pub codec: Codec,
    /// The bytes to store, at most one block longer than the plaintext.
    pub stored: Vec<u8>,
}

/// Compresses the plaintext of an extent if that saves space, and encrypts it if there is a key. `None` if it stays as it is.
///
/// # Panics
/// If `plain` is longer than an extent.
pub fn encode(compression: Compression, key: Option<&VolumeKey>, plain: &[u8]) -> Option<Encoded> {
    assert!(plain.len() as u64 <= EXTENT_MAX, "an extent of {} bytes", plain.len());
    let tag = if key.is_some() { Codec::TAG as usize } else { 0 };
    let compressed = compressed(compression, plain, tag);
    let Some(key) = key else { return compressed };
    let Encoded { mut codec, mut stored } = compressed.unwrap_or_else(|| {
        let mut stored = Vec::with_capacity(plain.len() + BLOCK as usize);
        for frame in plain.chunks(BLOCK as usize) {
            stored.extend_from_slice(frame);
            stored.extend_from_slice(&[0; Codec::TAG as usize]);
        }
        Encoded { codec: Codec::PLAIN, stored }
    });
    (codec.id, codec.salt) = (codec.id | Codec::SALTED, random());
    let (cipher, len) = (key.of_extent(&codec.salt), plain.len() as u32);
    let frames = Frames::of(&codec, len, stored.len() as u32).expect("the frames were just laid out");
    for frame in frames.touching(&(0..len)) {
        let frame_bytes = &mut stored[frame.stored.start as usize..frame.stored.end as usize];
        let (body, room) = frame_bytes.split_at_mut(frame_bytes.len() - tag);
        let sealed = cipher.seal_in_place_separate_tag(nonce(frame.number), Aad::empty(), body);
        room.copy_from_slice(sealed.expect("a frame is far below the limit of AES-GCM").as_ref());
    }
    Some(Encoded { codec, stored })
}

/// Compresses each frame and leaves `tag` zero bytes after it. Returns `None` if that saves no block.
fn compressed(method: Compression, plain: &[u8], tag: usize) -> Option<Encoded> {
    if method == Compression::None || plain.len() as u64 <= BLOCK {
        return None;
    }
    let (mut codec, mut stored) = (Codec::numbered(id_of(method)), Vec::with_capacity(plain.len()));
    let (mut room, mut misses) = (vec![0; room_for(FRAME as usize)], 0);
    for (number, frame) in plain.chunks(FRAME as usize).enumerate() {
        let padded = |len: usize| (PREFIX + len + tag).next_multiple_of(Codec::UNIT as usize);
        let is_tried = misses < 2 || number % SAMPLE == 0;
        let len = is_tried.then(|| compress(method, frame, &mut room)).flatten();
        // A smaller gain is not worth decompressing the frame for each read.
        let Some(len) = len.filter(|len| padded(*len) <= frame.len() - frame.len() / 8) else {
            stored.extend_from_slice(frame);
            stored.resize(stored.len() + tag, 0);
            misses += 1;
            continue;
        };
        let end = stored.len() + padded(len);
        stored.extend_from_slice(&(len as u16).to_le_bytes());
        stored.extend_from_slice(&room[..len]);
        stored.resize(end, 0);
        (codec.frames[number], misses) = ((padded(len) / Codec::UNIT as usize) as u8, 0);
    }
    let blocks = |len: usize| len.div_ceil(BLOCK as usize);
    (blocks(stored.len()) < blocks(plain.len())).then_some(Encoded { codec, stored })
}
