//! A volume's key, and what is derived from it.
//!
//! Each extent has a key of its own, derived from a random salt, and the nonce is the number of the frame. So no key and nonce
//! encrypt two plaintexts, even if a restored backup repeats extent IDs.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use zeroize::Zeroizing;

/// The length of the salt at the start of a sealed secret.
const SEAL_SALT: usize = 16;

const SEAL_PURPOSE: &[u8] = b"holdfast secret";

const VALUE_PURPOSE: &[u8] = b"holdfast attribute";

const INTENT_PURPOSE: &[u8] = b"holdfast intent";

/// The random key of a volume and of its clones. It is stored only wrapped by a master key.
#[derive(Clone, PartialEq, Eq)]
pub struct VolumeKey(Zeroizing<[u8; VolumeKey::LEN]>);

impl fmt::Debug for VolumeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VolumeKey(..)")
    }
}

impl VolumeKey {
    /// The number of its bytes.
    pub const LEN: usize = 32;

    /// A new key.
    pub fn generate() -> VolumeKey {
        VolumeKey(Zeroizing::new(random()))
    }

    /// The key with these bytes, if their number is right.
    pub fn from_bytes(bytes: &[u8]) -> Option<VolumeKey> {
        bytes.try_into().ok().map(|bytes| VolumeKey(Zeroizing::new(bytes)))
    }

    /// The secret itself, which must not reach a disk.
    pub fn as_bytes(&self) -> &[u8] {
        &*self.0
    }

    /// Encrypts a short secret that is kept in the metadata, such as a hash of a file. The result is a random salt, the
    /// ciphertext and the tag.
    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        self.seal_for(SEAL_PURPOSE, &[], plain)
    }

    /// The reverse of [`VolumeKey::seal`]. `None` if the bytes are damaged or were sealed with another key.
    pub fn unseal(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.unseal_for(SEAL_PURPOSE, &[], sealed)
    }

    /// Encrypts the value of an extended attribute, or with an empty `name` a link target. The result has the form of
    /// [`VolumeKey::seal`], and its tag also covers the name.
    pub fn encrypt_value(&self, name: &[u8], plain: &[u8]) -> Vec<u8> {
        self.seal_for(VALUE_PURPOSE, name, plain)
    }

    /// The reverse of [`VolumeKey::encrypt_value`]. `None` if the bytes are damaged, or the key or the name differs.
    pub fn decrypt_value(&self, name: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        self.unseal_for(VALUE_PURPOSE, name, encrypted)
    }

    fn seal_for(&self, purpose: &[u8], context: &[u8], plain: &[u8]) -> Vec<u8> {
        let (salt, mut sealed) = (random::<SEAL_SALT>(), plain.to_vec());
        let cipher = derive(self.as_bytes(), &salt, purpose);
        let tag = cipher.seal_in_place_separate_tag(nonce(0), Aad::from(context), &mut sealed);
        [&salt[..], &sealed, tag.expect("a secret is far below the limit of AES-GCM").as_ref()].concat()
    }

    fn unseal_for(&self, purpose: &[u8], context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, sealed) = sealed.split_at_checked(SEAL_SALT)?;
        let (cipher, mut bytes) = (derive(self.as_bytes(), salt, purpose), sealed.to_vec());
        cipher.open_in_place(nonce(0), Aad::from(context), &mut bytes).ok().map(|plain| plain.to_vec())
    }

    /// Encrypts the data of an intent in place, under a key of its own. Returns the random salt, and the tag, which also covers
    /// `context`.
    pub fn encrypt_intent(&self, context: &[u8], data: &mut [u8]) -> ([u8; 16], [u8; 16]) {
        let (salt, mut tag) = (random(), [0; 16]);
        let cipher = derive(self.as_bytes(), &salt, INTENT_PURPOSE);
        let sealed = cipher.seal_in_place_separate_tag(nonce(0), Aad::from(context), data);
        tag.copy_from_slice(sealed.expect("an intent is far below the limit of AES-GCM").as_ref());
        (salt, tag)
    }

    /// The reverse of [`VolumeKey::encrypt_intent`]. Returns `None` if the key or any argument differs from the
    /// encryption.
    pub fn decrypt_intent(
        &self,
        context: &[u8],
        salt: &[u8],
        tag: &[u8],
        mut data: Vec<u8>,
    ) -> Option<Vec<u8>> {
        data.extend_from_slice(tag);
        let cipher = derive(self.as_bytes(), salt, INTENT_PURPOSE);
        let len = cipher.open_in_place(nonce(0), Aad::from(context), &mut data).ok()?.len();
        data.truncate(len);
        Some(data)
    }

    pub(crate) fn of_extent(&self, salt: &[u8]) -> LessSafeKey {
        derive(self.as_bytes(), salt, b"holdfast extent")
    }
}

/// The BLAKE3 hash of an extent's plaintext. With a key it reveals nothing to those who can guess the plaintext.
pub fn fingerprint(key: Option<&VolumeKey>, plain: &[u8]) -> [u8; 32] {
    match key {
        Some(key) => blake3::keyed_hash(&blake3::derive_key("holdfast fingerprint", key.as_bytes()), plain),
        None => blake3::hash(plain),
    }
    .into()
}

/// An AES-256-GCM key, by HKDF-SHA-256.
pub(crate) fn derive(secret: &[u8], salt: &[u8], purpose: &[u8]) -> LessSafeKey {
    let (extracted, info) = (Salt::new(HKDF_SHA256, salt).extract(secret), [purpose]);
    LessSafeKey::new(UnboundKey::from(
        extracted.expand(&info, &AES_256_GCM).expect("one key is within the limit of HKDF"),
    ))
}

pub(crate) fn nonce(frame: u32) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..4].copy_from_slice(&frame.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the library aborts if it has no entropy");
    bytes
}
