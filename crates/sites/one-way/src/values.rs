//! The link targets and attribute values of volumes that encrypt them. They cross the link and enter backups as plaintext, like file
//! data, so the other side may have another key, an older volume or an older release.

use extents::Extents;
use namespace::replication::{Attributes, Record};
use namespace::{NewKind, ValueKind, VolumeInfo};

use crate::Error;

/// Whether the volume's key is needed to export or import the records.
pub(crate) fn need_key(volume: &VolumeInfo, records: &[Record]) -> bool {
    let has_secret = |record: &Record| match record {
        Record::Inode { attributes, .. } => matches!(attributes.kind, NewKind::Symlink(_)),
        Record::Xattr { name, value: Some(value), .. } => ValueKind::Xattr(name).is_secret(value),
        _ => false,
    };
    volume.options.encrypts_attributes && records.iter().any(has_secret)
}

/// Decrypts the values of exported records.
///
/// # Errors
/// A value is corrupt, or the key is missing.
pub fn decrypt(extents: &Extents, records: &mut [Record]) -> Result<(), Error> {
    let mut values = records.iter_mut().filter_map(value_of);
    values.try_for_each(|(kind, value)| extents.decrypt_value(kind, value)).map_err(Error::malformed)
}

/// Encrypts the values of records, for the import.
///
/// # Errors
/// A link target is invalid, or the key is missing.
pub fn encrypt(extents: &Extents, records: &mut [Record]) -> Result<(), Error> {
    let mut values = records.iter_mut().filter_map(value_of);
    values.try_for_each(|(kind, value)| extents.encrypt_value(kind, value)).map_err(Error::malformed)
}

fn value_of(record: &mut Record) -> Option<(ValueKind<'_>, &mut Vec<u8>)> {
    match record {
        Record::Inode { attributes: Attributes { kind: NewKind::Symlink(target), .. }, .. } => {
            Some((ValueKind::LinkTarget, target))
        }
        Record::Xattr { name, value: Some(value), .. } => Some((ValueKind::Xattr(name), value)),
        _ => None,
    }
}
