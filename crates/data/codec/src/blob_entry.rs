//! Encrypts the stored bytes of an extent for a blob; docs/FORMATS/bucket.md has the format.
//!
//! Each entry has a key of its own, derived from its `context`. The caller must never use one context for two contents.

use aws_lc_rs::aead::Aad;
use types::BlobKey;

use crate::volume_key::{derive, nonce};

const TAG: usize = 16;

const ENTRY_PURPOSE: &[u8] = b"holdfast blob entry";
const LIST_PURPOSE: &[u8] = b"holdfast blob list";

/// Appends the tag and the ciphertext of `stored` to `blob`.
pub fn encrypt_entry(key: &BlobKey, context: &[u8], stored: &[u8], blob: &mut Vec<u8>) {
    let start = blob.len();
    blob.extend([0; TAG]);
    blob.extend_from_slice(stored);
    let (head, body) = blob[start..].split_at_mut(TAG);
    let tag = derive(&key.0, context, ENTRY_PURPOSE).seal_in_place_separate_tag(nonce(0), Aad::empty(), body);
    head.copy_from_slice(tag.expect("an extent is within the limit of AES-GCM").as_ref());
}

/// The stored bytes in an entry; `None` if it is damaged, or has another key or context.
pub fn decrypt_entry(key: &BlobKey, context: &[u8], entry: &[u8]) -> Option<Vec<u8>> {
    let (tag, body) = entry.split_at_checked(TAG)?;
    let mut stored = vec![0; body.len()];
    let key = derive(&key.0, context, ENTRY_PURPOSE);
    key.open_separate_gather(nonce(0), Aad::empty(), body, tag, &mut stored).ok()?;
    Some(stored)
}

/// A number that stands for the checksum in `context`. The checksum itself would reveal a short or guessable content.
pub fn conceal_checksum(key: &BlobKey, context: &[u8]) -> u32 {
    let tag =
        derive(&key.0, context, LIST_PURPOSE).seal_in_place_separate_tag(nonce(0), Aad::empty(), &mut []);
    u32::from_le_bytes(*tag.expect("there is no content").as_ref().first_chunk().expect("a tag has 16 bytes"))
}
