//! The link targets and attribute values that clients encrypt on a volume with the option `encryptedAttributes`.
//!
//! The option is fixed at creation, so the volume, the name and the length alone say whether a stored value is ciphertext. The state
//! machine never decrypts one. It counts the length of the plaintext, so sizes and limits are those of any other volume.

use types::Errno;

use crate::acl;
use crate::projects::CAP_XATTR;
use crate::row::volume::Volume;
use crate::xattrs::CAPABILITY;

/// How many bytes longer a value is once it is encrypted.
pub const ENCRYPTION_OVERHEAD: usize = 32;

/// The start of the names under which two-way replication records a conflict.
const CONFLICT_PREFIX: &[u8] = b"trusted.holdfast.conflict";

/// What a value is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueKind<'a> {
    /// The target of a symbolic link.
    LinkTarget,
    /// The value of the extended attribute with this name.
    Xattr(&'a [u8]),
}

impl ValueKind<'_> {
    /// Whether a volume with the option `encryptedAttributes` encrypts this value. The answer is the same for its plaintext and its
    /// ciphertext.
    ///
    /// Empty values stay empty, and the attributes that the metadata service reads stay plaintext.
    pub fn is_secret(self, value: &[u8]) -> bool {
        let is_for_service = matches!(self, ValueKind::Xattr(name)
            if acl::is_acl(name) || name == CAPABILITY || name == CAP_XATTR || name.starts_with(CONFLICT_PREFIX));
        !value.is_empty() && !is_for_service
    }
}

impl Volume {
    pub(crate) fn encrypts_attributes(&self) -> bool {
        self.options.0.as_ref().is_some_and(|options| options.encrypts_attributes)
    }

    /// The length of a stored value as programs see it.
    pub(crate) fn plain_len(&self, kind: ValueKind<'_>, stored: &[u8]) -> usize {
        let is_encrypted = self.encrypts_attributes() && kind.is_secret(stored);
        stored.len().saturating_sub(if is_encrypted { ENCRYPTION_OVERHEAD } else { 0 })
    }

    /// The same for a value that is to be stored. `EINVAL` if it must be ciphertext, and is too short for that.
    pub(crate) fn checked_plain_len(&self, kind: ValueKind<'_>, value: &[u8]) -> Result<usize, Errno> {
        match self.plain_len(kind, value) {
            0 if !value.is_empty() => Err(Errno::EINVAL),
            len => Ok(len),
        }
    }
}
