//! Encryption of link targets and attribute values, which are stored in the metadata instead of in extents.
//!
//! The tag covers an attribute's name, but not its inode: the metadata service moves attributes between inodes without the key when
//! it resolves a conflict, and a link has no inode yet when its target is encrypted.

use codec::VolumeKey;
use namespace::ValueKind;
use types::Errno;

use crate::Extents;

/// Why a link target or an attribute value cannot be encrypted or decrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ValueError {
    /// The volume was not unlocked.
    #[error("link targets and attribute values need the volume's key, which is missing")]
    NoKey,
    /// A link target has a NUL, which the metadata service could not see in its ciphertext.
    #[error("a link target contains a NUL byte")]
    InvalidTarget,
    /// The authentication tag does not match.
    #[error(
        "a link target or attribute value is corrupt, or was encrypted with another key; see `holdfast key list`"
    )]
    Corrupt,
}

impl ValueError {
    /// What a program gets.
    pub fn errno(self) -> Errno {
        match self {
            ValueError::InvalidTarget => Errno::EINVAL,
            ValueError::NoKey | ValueError::Corrupt => Errno::EIO,
        }
    }
}

impl Extents {
    /// Replaces a value by the form in which this volume stores it.
    pub fn encrypt_value(&self, kind: ValueKind<'_>, value: &mut Vec<u8>) -> Result<(), ValueError> {
        let Some(key) = self.key_for(kind, value)? else { return Ok(()) };
        if kind == ValueKind::LinkTarget && value.contains(&0) {
            return Err(ValueError::InvalidTarget);
        }
        *value = key.encrypt_value(name_of(kind), value);
        Ok(())
    }

    /// The reverse of [`Extents::encrypt_value`]. An error leaves the value unchanged.
    pub fn decrypt_value(&self, kind: ValueKind<'_>, value: &mut Vec<u8>) -> Result<(), ValueError> {
        let Some(key) = self.key_for(kind, value)? else { return Ok(()) };
        *value = key.decrypt_value(name_of(kind), value).ok_or(ValueError::Corrupt)?;
        Ok(())
    }

    /// `None` if the value is stored as plaintext.
    fn key_for(&self, kind: ValueKind<'_>, value: &[u8]) -> Result<Option<&VolumeKey>, ValueError> {
        match self.encrypts_attributes() && kind.is_secret(value) {
            true => self.key().map(Some).ok_or(ValueError::NoKey),
            false => Ok(None),
        }
    }
}

fn name_of(kind: ValueKind<'_>) -> &[u8] {
    match kind {
        ValueKind::LinkTarget => &[],
        ValueKind::Xattr(name) => name,
    }
}

#[cfg(test)]
mod tests {
    use namespace::ENCRYPTION_OVERHEAD;
    use types::{Encryption, SessionId, VolumeId, VolumeOptions};

    use super::{Extents, ValueError, ValueKind, VolumeKey};
    use crate::FixedPlacement;

    const NOTE: ValueKind<'static> = ValueKind::Xattr(b"user.note");

    fn volume(encrypts_attributes: bool, key: Option<u8>) -> Extents {
        let extents = Extents::new(VolumeId(1), SessionId(1), 1, FixedPlacement::of(Vec::new()), None);
        let encryption = Encryption::Aes256Gcm;
        extents.follow(&VolumeOptions { encryption, encrypts_attributes, ..VolumeOptions::default() });
        if let Some(byte) = key {
            extents.unlock(VolumeKey::from_bytes(&[byte; VolumeKey::LEN]).expect("a whole key"));
        }
        extents
    }

    #[test]
    fn a_value_needs_its_key_and_its_name_and_any_change_is_detected() {
        let (extents, plain) = (volume(true, Some(1)), b"a secret".to_vec());
        let (mut value, mut again) = (plain.clone(), plain.clone());
        assert_eq!(volume(true, None).encrypt_value(NOTE, &mut value), Err(ValueError::NoKey));
        extents.encrypt_value(NOTE, &mut value).expect("encrypted");
        extents.encrypt_value(NOTE, &mut again).expect("encrypted");
        assert_eq!(value.len(), plain.len() + ENCRYPTION_OVERHEAD);
        assert_ne!(value, again);

        again[20] ^= 1;
        assert_eq!(extents.decrypt_value(NOTE, &mut again), Err(ValueError::Corrupt));
        for other in [ValueKind::LinkTarget, ValueKind::Xattr(b"user.other")] {
            assert_eq!(extents.decrypt_value(other, &mut value), Err(ValueError::Corrupt));
        }
        assert_eq!(volume(true, Some(2)).decrypt_value(NOTE, &mut value), Err(ValueError::Corrupt));
        assert_eq!((extents.decrypt_value(NOTE, &mut value), value), (Ok(()), plain));
    }

    #[test]
    fn an_older_volume_takes_no_value_for_ciphertext() {
        let mut value = b"a secret".to_vec();
        volume(true, Some(1)).encrypt_value(NOTE, &mut value).expect("encrypted");
        let (older, stored) = (volume(false, Some(1)), value.clone());
        assert_eq!((older.encrypt_value(NOTE, &mut value), &value), (Ok(()), &stored));
        assert_eq!((older.decrypt_value(NOTE, &mut value), &value), (Ok(()), &stored));
    }
}
