//! Turns the plaintext of an extent into its stored bytes, and back; docs/FORMATS/extents.md has the format.
//!
//! An extent is cut into frames, which are compressed and encrypted one by one, so that a small read needs only its own frames.
//! Checksums cover the stored bytes, so repairs and moves need neither this crate nor a key.
//!
//! | module | has |
//! |---|---|
//! | `frames` | where the frames of an extent lie |
//! | `encode`, `decode` | the two directions |
//! | `thin` | the frames that survive repacking |
//! | `compress` | LZ4 and Zstandard for one frame |
//! | `volume_key` | a volume's key, and what is derived from it |
//! | `key_text` | the forms in which a user's key may have been saved |
//! | `master_keys` | the user's keys, which protect those of volumes |
//! | `recovery_key` | the key of the bucket, or of volume backups |
//! | `blob_entry` | the encryption of an extent in the bucket |

mod blob_entry;
mod compress;
mod decode;
mod encode;
mod frames;
mod key_text;
mod master_keys;
mod recovery_key;
#[cfg(test)]
mod tests;
mod thin;
mod volume_key;

pub use blob_entry::{conceal_checksum, decrypt_entry, encrypt_entry};
pub use decode::{DecodeError, decode, decode_into};
pub use encode::{Encoded, encode};
pub use frames::{FRAME, Frames};
pub use master_keys::{KeyError, MasterKeys, version_of};
pub use recovery_key::RecoveryKey;
pub use thin::thin;
pub use volume_key::{VolumeKey, fingerprint};
