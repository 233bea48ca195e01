//! Volume keys that a key management service (KMS) wraps: the option that asks for it, and the stored form.

use alloc::string::String;
use alloc::vec::Vec;

use crate::ids::VolumeId;
use crate::volume_options::{OptionError, VolumeOptions};

/// The first byte of the stored form. Keys that a master key wraps begin with 1.
const FORMAT: u8 = 2;

/// A volume key that a KMS has encrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KmsWrapped {
    /// The volume for which it was wrapped. A clone inherits that of its source. The ciphertext authenticates it.
    pub volume: VolumeId,
    /// The name of the KMS key.
    pub key: String,
    /// What tells the versions of that key apart: a number in Vault, and the ID behind the alias in AWS.
    pub version: String,
    /// As the KMS has returned it.
    pub ciphertext: Vec<u8>,
}

impl KmsWrapped {
    /// Whether a stored key has this format, even if it is malformed.
    pub fn is_format_of(stored: &[u8]) -> bool {
        stored.first() == Some(&FORMAT)
    }

    /// `None` for a key of another format, and for a malformed one.
    pub fn parse(stored: &[u8]) -> Option<KmsWrapped> {
        let (volume, rest) = stored.strip_prefix(&[FORMAT])?.split_first_chunk::<4>()?;
        let (key, rest) = split_text(rest)?;
        let (version, ciphertext) = split_text(rest)?;
        let volume = VolumeId(u32::from_le_bytes(*volume));
        Some(KmsWrapped { volume, key, version, ciphertext: ciphertext.to_vec() })
    }

    /// The stored form. `None` if the name or the version is longer than 255 bytes.
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let mut stored = Vec::from([FORMAT]);
        stored.extend(self.volume.0.to_le_bytes());
        for text in [&self.key, &self.version] {
            stored.push(u8::try_from(text.len()).ok()?);
            stored.extend_from_slice(text.as_bytes());
        }
        stored.extend_from_slice(&self.ciphertext);
        Some(stored)
    }
}

fn split_text(bytes: &[u8]) -> Option<(String, &[u8])> {
    let (len, rest) = bytes.split_first()?;
    let (text, rest) = rest.split_at_checked(usize::from(*len))?;
    Some((String::from_utf8(text.to_vec()).ok()?, rest))
}

impl VolumeOptions {
    /// The name of the option that sets [`VolumeOptions::kms_key`].
    pub const KMS_KEY: &str = "kmsKey";

    /// The name of the KMS key that is to wrap the volume's key.
    pub fn kms_key(&self) -> Option<&str> {
        self.others.stored(Self::KMS_KEY)
    }

    /// Gives a clone the KMS key of its source, unless it names another.
    pub fn inherit_kms_key(&mut self, source: &VolumeOptions) {
        if let Some(key) = source.kms_key() {
            self.others.set_if_unset(Self::KMS_KEY, key);
        }
    }

    /// Checks that only an encrypted volume names a KMS key.
    ///
    /// # Errors
    /// [`OptionError::Conflict`] otherwise.
    pub fn check_kms_key(&self) -> Result<(), OptionError> {
        match self.kms_key() {
            Some(_) if !self.is_encrypted() => Err(OptionError::Conflict(
                "kmsKey is only for encrypted volumes; create the volume with the encryption aes-256-gcm",
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{KmsWrapped, VolumeId};

    #[test]
    fn the_stored_form_as_it_was_written() {
        let stored = b"\x02\x07\0\0\0\x03key\x0212vault";
        let wrapped = KmsWrapped {
            volume: VolumeId(7),
            key: "key".into(),
            version: "12".into(),
            ciphertext: b"vault".to_vec(),
        };
        assert_eq!(wrapped.to_bytes().as_deref(), Some(&stored[..]));
        assert_eq!(KmsWrapped::parse(stored), Some(wrapped));
        for len in 0..12 {
            assert_eq!(KmsWrapped::parse(&stored[..len]), None, "{len} bytes");
        }
    }
}
