//! The intents of encrypted volumes. Each site has its own key, so the primary's replicator decrypts them and the secondary's
//! encrypts them again. They cross the link in a record that release 0.2 cannot read: it would pass the plaintext to its metadata
//! service.

use extents::{Extents, VolumeKey, decrypt_writes, encrypt_writes};
use namespace::replication::Record;
use types::Feature;

use crate::{Error, ErrorKind};

/// Whether the records that a site's service has exported need the volume's key.
pub fn has_encrypted(records: &[Record]) -> bool {
    records.iter().any(|record| matches!(record, Record::EncryptedIntent { .. }))
}

/// The same for records that have crossed the link.
pub(crate) fn has_decrypted(records: &[Record]) -> bool {
    records.iter().any(|record| matches!(record, Record::DecryptedIntent { .. }))
}

/// Whether the records have an intent of a volume without encryption.
pub(crate) fn has_plaintext(records: &[Record]) -> bool {
    records.iter().any(|record| matches!(record, Record::Intent { .. }))
}

/// Turns each `EncryptedIntent` of exported records into a `DecryptedIntent`.
///
/// # Errors
/// An intent is corrupt, or the key is missing.
pub fn decrypt(extents: &Extents, records: &mut [Record]) -> Result<(), Error> {
    for record in records {
        if let Record::EncryptedIntent { ino, writes, cipher, repeated } = record {
            decrypt_writes(key_of(extents)?, *ino, cipher, writes).map_err(Error::malformed)?;
            let writes = writes.split_off(writes.len().min(*repeated as usize));
            *record = Record::DecryptedIntent { ino: *ino, writes };
        }
    }
    Ok(())
}

/// Turns each `DecryptedIntent` into an `EncryptedIntent`, for the import.
///
/// # Errors
/// The key is missing, or the feature level is below 2.
pub fn encrypt(extents: &Extents, records: &mut [Record]) -> Result<(), Error> {
    for record in records {
        if let Record::DecryptedIntent { ino, writes } = record {
            if !extents.metadata_features().has(Feature::ExtendedIntents) {
                let why =
                    "the intents of an encrypted volume need feature level 2; finish the secondary's upgrade";
                return Err(Error::new(ErrorKind::Mismatch, why));
            }
            let cipher = encrypt_writes(key_of(extents)?, *ino, writes);
            *record =
                Record::EncryptedIntent { ino: *ino, writes: std::mem::take(writes), cipher, repeated: 0 };
        }
    }
    Ok(())
}

/// Explains the refusal of a page with decrypted intents, which is all that a secondary of release 0.2 can report.
pub(crate) fn explain(error: Error) -> Error {
    if error.kind != ErrorKind::Malformed {
        return error;
    }
    let why = "the secondary refused the intents of an encrypted volume; upgrade it if it runs release 0.2";
    Error::new(ErrorKind::Mismatch, format!("{why} ({error})"))
}

fn key_of(extents: &Extents) -> Result<&VolumeKey, Error> {
    extents.key().ok_or_else(|| Error::malformed("a volume without a key has an encrypted intent"))
}
