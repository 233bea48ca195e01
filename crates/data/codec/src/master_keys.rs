//! The user's master keys, in numbered versions, and the volume keys that they wrap.

use std::collections::BTreeMap;
use std::fmt;

use aws_lc_rs::aead::Aad;
use zeroize::Zeroizing;

use crate::key_text::{KEY_MIN, KeyText};
use crate::volume_key::{VolumeKey, derive, nonce, random};

/// The first byte of a wrapped key. The master key's version, a salt, and the sealed volume key follow.
const FORMAT: u8 = 1;
const HEADER: usize = 1 + 4 + 16;

const PURPOSE: &[u8] = b"holdfast volume key";

/// Why a volume key cannot be obtained. The messages never contain key material.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyError {
    /// There are no master keys at all.
    #[error("it has no key")]
    Empty,
    /// A version is not a number, or is given twice.
    #[error("each key needs a version number of its own, such as 1 or 2")]
    Version,
    /// A master key is too short.
    #[error("key {0} has fewer than {KEY_MIN} characters; generate one with `openssl rand -base64 32`")]
    Short(u32),
    /// The master key that is to wrap a volume key has a comment, quotes or invisible characters.
    #[error(
        "master key {0} has a comment, quotes or invisible characters such as indentation, which would become part of \
         the key; save the key alone as UTF-8, or if it already protects a volume, leave it as it is and add a key with \
         a higher version"
    )]
    StrayText(u32),
    /// The version that has wrapped the volume's key is not among the master keys.
    #[error("it lacks key {0}, which protects the volume")]
    Missing(u32),
    /// The master key of this version is not the key that wrapped the volume key.
    #[error("its key {0} is not the one that protects the volume")]
    Wrong(u32),
    /// The wrapped key has another format.
    #[error("the volume's key is damaged, or was stored by a newer release")]
    Format,
}

/// At least one master key. The highest version is the current one.
#[derive(Clone, PartialEq, Eq)]
pub struct MasterKeys(BTreeMap<u32, KeyText>);

impl fmt::Debug for MasterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MasterKeys").field(&self.0.keys()).finish()
    }
}

/// The version of the master key that has wrapped a volume key.
pub fn version_of(wrapped: &[u8]) -> Option<u32> {
    wrapped.strip_prefix(&[FORMAT])?.first_chunk().map(|version| u32::from_le_bytes(*version))
}

impl MasterKeys {
    /// From versions and keys as text, as in a Kubernetes Secret. Blanks around either are ignored.
    ///
    /// # Errors
    /// There is no key, or one is invalid.
    pub fn new<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<MasterKeys, KeyError> {
        let mut keys = BTreeMap::new();
        for (version, key) in entries {
            let version = version.trim().parse().map_err(|_| KeyError::Version)?;
            if keys.insert(version, KeyText::new(key).ok_or(KeyError::Short(version))?).is_some() {
                return Err(KeyError::Version);
            }
        }
        if keys.is_empty() { Err(KeyError::Empty) } else { Ok(MasterKeys(keys)) }
    }

    /// From a key file, whose lines are `VERSION:KEY`. Empty lines and those that start with `#` are ignored.
    ///
    /// # Errors
    /// As [`MasterKeys::new`].
    pub fn parse(text: &str) -> Result<MasterKeys, KeyError> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        MasterKeys::new(lines.map(|line| line.split_once(':').unwrap_or(("", line))))
    }

    /// The highest version.
    pub fn current(&self) -> u32 {
        self.0.last_key_value().map_or(0, |(version, _)| *version)
    }

    /// Whether the two have a key in common, under the same version.
    pub fn overlaps(&self, other: &MasterKeys) -> bool {
        self.0.iter().any(|(version, key)| other.0.get(version).map(KeyText::visible) == Some(key.visible()))
    }

    /// A sentence for each key that has invisible characters, a comment or quotes.
    pub fn warnings(&self) -> Vec<String> {
        self.0
            .iter()
            .filter_map(|(version, key)| Some(format!("master key {version} {}", key.warning()?)))
            .collect()
    }

    /// Checks that the current master key may protect a volume that it does not protect yet.
    ///
    /// # Errors
    /// It has a comment, quotes or invisible characters.
    pub fn check_current(&self) -> Result<(), KeyError> {
        let version = self.current();
        if self.0[&version].has_stray_text() { Err(KeyError::StrayText(version)) } else { Ok(()) }
    }

    /// Wraps a volume key with the current master key.
    pub fn wrap(&self, key: &VolumeKey) -> Vec<u8> {
        let (version, salt) = (self.current(), random::<16>());
        let (header, mut sealed) =
            ([&[FORMAT][..], &version.to_le_bytes(), &salt].concat(), key.as_bytes().to_vec());
        let cipher = derive(self.0[&version].given(), &salt, PURPOSE);
        let tag = cipher.seal_in_place_separate_tag(nonce(0), Aad::from(&header), &mut sealed);
        [&header, &sealed, tag.expect("a key is far below the limit of AES-GCM").as_ref()].concat()
    }

    /// The volume key that was wrapped.
    ///
    /// # Errors
    /// The master key that has wrapped it is not among these.
    pub fn unwrap(&self, wrapped: &[u8]) -> Result<VolumeKey, KeyError> {
        let (version, (header, sealed)) =
            version_of(wrapped).zip(wrapped.split_at_checked(HEADER)).ok_or(KeyError::Format)?;
        let master = self.0.get(&version).ok_or(KeyError::Missing(version))?;
        for form in master.forms() {
            let (cipher, mut sealed) = (derive(form, &header[5..], PURPOSE), Zeroizing::new(sealed.to_vec()));
            if let Ok(key) = cipher.open_in_place(nonce(0), Aad::from(header), &mut sealed) {
                return VolumeKey::from_bytes(key).ok_or(KeyError::Format);
            }
        }
        Err(KeyError::Wrong(version))
    }
}
