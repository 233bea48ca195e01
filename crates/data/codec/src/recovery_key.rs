//! The key that protects the bucket, or volume backups.

use std::fmt;

use aws_lc_rs::aead::Aad;
use aws_lc_rs::hmac;
use types::BlobKey;

use crate::key_text::KeyText;
use crate::volume_key::{derive, nonce, random};

/// The beginning of a sealed object. A salt and the compressed, encrypted content follow.
const MAGIC: &[u8; 8] = b"HFSEAL01";
const SALT: usize = 16;
const TAG: usize = 16;

const PURPOSE: &[u8] = b"holdfast recovery";

/// Compresses, encrypts and authenticates objects.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey(KeyText);

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKey(..)")
    }
}

impl RecoveryKey {
    /// The key with this text, without surrounding blanks; `None` if it has fewer than 32 characters.
    pub fn new(text: &str) -> Option<RecoveryKey> {
        KeyText::new(text).map(RecoveryKey)
    }

    /// If its text has invisible characters, a comment or quotes, what the user must know. It continues a sentence such as "the key in FILE".
    pub fn warning(&self) -> Option<&'static str> {
        self.0.warning()
    }

    /// Whether its text has a comment, quotes or invisible characters that are part of the key.
    /// Such a key is used only where it already protects data.
    pub fn has_stray_text(&self) -> bool {
        self.0.has_stray_text()
    }

    /// Compresses and encrypts an object. Decryption requires the same `name`.
    pub fn seal(&self, name: &str, content: &[u8]) -> Vec<u8> {
        let (salt, mut body) =
            (random::<SALT>(), zstd::bulk::compress(content, 1).expect("the buffer is large enough"));
        let sealed = derive(self.0.given(), &salt, PURPOSE).seal_in_place_append_tag(
            nonce(0),
            Aad::from(name),
            &mut body,
        );
        sealed.expect("the content is within the limit of AES-GCM");
        [MAGIC, &salt[..], &body].concat()
    }

    /// A number that tells keys apart. It reveals no more about the key than a sealed object does.
    pub fn fingerprint(&self) -> u64 {
        fingerprint(self.0.given())
    }

    /// Whether this is the fingerprint of the same key, however that was saved.
    pub fn has_fingerprint(&self, known: u64) -> bool {
        self.0.forms().any(|form| fingerprint(form) == known)
    }

    /// The HMAC-SHA-256 of a text, which stands for it in the name of an object.
    pub fn tag(&self, text: &str) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.0.visible()), text.as_bytes());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// The key of the blobs that a cluster writes while it has this recovery key. It does not reveal the recovery key.
    pub fn blob_key(&self, cluster: &[u8; 16]) -> BlobKey {
        let mut hasher = blake3::Hasher::new_derive_key("holdfast blob key");
        BlobKey(*hasher.update(cluster).update(self.0.visible()).finalize().as_bytes())
    }

    /// Whether an object that begins with these bytes was sealed, with whatever key.
    pub fn is_sealed(start: &[u8]) -> bool {
        start.starts_with(MAGIC)
    }

    /// The content of an object; `None` if it is damaged, or has another key or name.
    pub fn open(&self, name: &str, stored: Vec<u8>) -> Option<Vec<u8>> {
        zstd::stream::decode_all(self.decrypt(name, stored)?.as_slice()).ok()
    }

    /// As [`RecoveryKey::open`], but also `None` if the content has more than `max` bytes. It never allocates more.
    pub fn open_within(&self, name: &str, stored: Vec<u8>, max: usize) -> Option<Vec<u8>> {
        zstd::bulk::decompress(&self.decrypt(name, stored)?, max).ok()
    }

    /// Does not work in place, because a failed attempt would destroy the input of the next.
    fn decrypt(&self, name: &str, stored: Vec<u8>) -> Option<Vec<u8>> {
        let (salt, rest) = stored.strip_prefix(MAGIC)?.split_at_checked(SALT)?;
        let (body, tag) = rest.split_last_chunk::<TAG>()?;
        let mut plain = vec![0; body.len()];
        let is_open = self.0.forms().any(|form| {
            derive(form, salt, PURPOSE)
                .open_separate_gather(nonce(0), Aad::from(name), body, tag, &mut plain)
                .is_ok()
        });
        is_open.then_some(plain)
    }
}

fn fingerprint(text: &[u8]) -> u64 {
    let key = derive(text, &[0; SALT], b"holdfast recovery fingerprint");
    let tag = key.seal_in_place_separate_tag(nonce(0), Aad::empty(), &mut []);
    u64::from_le_bytes(*tag.expect("there is no content").as_ref().first_chunk().expect("a tag has 16 bytes"))
}

#[cfg(test)]
mod tests {
    use super::RecoveryKey;

    #[test]
    fn an_object_opens_only_whole_with_its_key_and_name() {
        let key = |letter: &str| RecoveryKey::new(&letter.repeat(32)).expect("long enough");
        let stored = key("a").seal("root", b"names of files");
        assert_eq!(key("a").open("root", stored.clone()).as_deref(), Some(&b"names of files"[..]));
        assert_eq!(
            (key("b").open("root", stored.clone()), key("a").open("other", stored.clone())),
            (None, None)
        );
        let within = |max| key("a").open_within("root", stored.clone(), max).map(|content| content.len());
        assert_eq!((within(14), within(13)), (Some(14), None));
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 1;
            assert_eq!(
                (key("a").open("root", flipped), key("a").open("root", stored[..at].to_vec())),
                (None, None)
            );
        }
        assert_eq!(RecoveryKey::new(" short "), None);
        assert_eq!(key("a").fingerprint(), key("a").fingerprint());
        assert_ne!(key("a").fingerprint(), key("b").fingerprint());
        assert_ne!(key("a").blob_key(&[1; 16]), key("b").blob_key(&[1; 16]));
        assert_ne!(key("a").blob_key(&[1; 16]), key("a").blob_key(&[2; 16]));
    }

    /// Another program has computed the key from docs/FORMATS/bucket.md.
    #[test]
    fn the_key_of_blobs_is_the_documented_one() {
        let key = RecoveryKey::new(&"a".repeat(32)).expect("long enough").blob_key(&[1; 16]);
        assert_eq!(
            blake3::Hash::from(key.0).to_hex().as_str(),
            "6c2560383b9160beef5d8f4d32376f031675bc90e6933de80b0de31a83c7c2ce"
        );
    }
}
