//! The key that protects the metadata in the bucket, or volume backups.

use std::fmt;

use aws_lc_rs::aead::Aad;
use aws_lc_rs::hmac;
use zeroize::Zeroizing;

use crate::master_keys::KEY_MIN;
use crate::volume_key::{derive, nonce, random};

/// The beginning of a sealed object. A salt and the compressed, encrypted content follow.
const MAGIC: &[u8; 8] = b"HFSEAL01";
const SALT: usize = 16;

const PURPOSE: &[u8] = b"holdfast recovery";

/// Compresses, encrypts and authenticates objects.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey(Zeroizing<String>);

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKey(..)")
    }
}

impl RecoveryKey {
    /// The key with this text, without surrounding blanks; `None` if it has fewer than 32 characters.
    pub fn new(text: &str) -> Option<RecoveryKey> {
        (text.trim().len() >= KEY_MIN).then(|| RecoveryKey(Zeroizing::new(text.trim().to_owned())))
    }

    /// Compresses and encrypts an object. Decryption requires the same `name`.
    pub fn seal(&self, name: &str, content: &[u8]) -> Vec<u8> {
        let (salt, mut body) =
            (random::<SALT>(), zstd::bulk::compress(content, 1).expect("the buffer is large enough"));
        let sealed = derive(self.0.as_bytes(), &salt, PURPOSE).seal_in_place_append_tag(
            nonce(0),
            Aad::from(name),
            &mut body,
        );
        sealed.expect("the content is within the limit of AES-GCM");
        [MAGIC, &salt[..], &body].concat()
    }

    /// A number that tells keys apart. It reveals no more about the key than a sealed object does.
    pub fn fingerprint(&self) -> u64 {
        let key = derive(self.0.as_bytes(), &[0; SALT], b"holdfast recovery fingerprint");
        let tag = key.seal_in_place_separate_tag(nonce(0), Aad::empty(), &mut []);
        u64::from_le_bytes(
            *tag.expect("there is no content").as_ref().first_chunk().expect("a tag has 16 bytes"),
        )
    }

    /// The HMAC-SHA-256 of a text, which stands for it in the name of an object.
    pub fn tag(&self, text: &str) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes()), text.as_bytes());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Whether an object that begins with these bytes was sealed, with whatever key.
    pub fn is_sealed(start: &[u8]) -> bool {
        start.starts_with(MAGIC)
    }

    /// The content of an object; `None` if it is damaged, or has another key or name.
    pub fn open(&self, name: &str, mut stored: Vec<u8>) -> Option<Vec<u8>> {
        zstd::stream::decode_all(self.decrypt(name, &mut stored)?).ok()
    }

    /// As [`RecoveryKey::open`], but also `None` if the content has more than `max` bytes. It never allocates more.
    pub fn open_within(&self, name: &str, mut stored: Vec<u8>, max: usize) -> Option<Vec<u8>> {
        zstd::bulk::decompress(self.decrypt(name, &mut stored)?, max).ok()
    }

    fn decrypt<'a>(&self, name: &str, stored: &'a mut [u8]) -> Option<&'a [u8]> {
        let (head, body) = stored.split_at_mut_checked(MAGIC.len() + SALT)?;
        let key = derive(self.0.as_bytes(), head.strip_prefix(MAGIC)?, PURPOSE);
        Some(key.open_in_place(nonce(0), Aad::from(name), body).ok()?)
    }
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
    }
}
