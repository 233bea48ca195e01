//! Encryption of logged writes, which are stored in the metadata instead of in extents.
//!
//! The writes of one intent are encrypted as one message, and keep their lengths. The tag also covers the file and each write's
//! range. It does not cover the sequence numbers, which replication assigns anew.

use codec::VolumeKey;
use namespace::{IntentCipher, LoggedWrite};
use types::Ino;

/// The authentication tag of an encrypted logged write does not match its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot decrypt an intent of inode {0}: it is corrupt, or was encrypted with another key")]
pub struct DecryptIntentError(pub Ino);

/// Replaces the data of one intent's writes by its ciphertext.
pub fn encrypt_writes(key: &VolumeKey, ino: Ino, writes: &mut [LoggedWrite]) -> IntentCipher {
    let mut data = joined(writes);
    let (salt, tag) = key.encrypt_intent(&ranges(ino, writes), &mut data);
    distribute(&data, writes);
    IntentCipher { salt, tag }
}

/// The reverse of [`encrypt_writes`]. An error leaves the writes unchanged.
pub fn decrypt_writes(
    key: &VolumeKey,
    ino: Ino,
    cipher: &IntentCipher,
    writes: &mut [LoggedWrite],
) -> Result<(), DecryptIntentError> {
    let data = key.decrypt_intent(&ranges(ino, writes), &cipher.salt, &cipher.tag, joined(writes));
    distribute(&data.ok_or(DecryptIntentError(ino))?, writes);
    Ok(())
}

fn ranges(ino: Ino, writes: &[LoggedWrite]) -> Vec<u8> {
    let numbers = writes.iter().flat_map(|write| [write.offset, write.data.len() as u64]);
    std::iter::once(ino.0).chain(numbers).flat_map(u64::to_le_bytes).collect()
}

fn joined(writes: &[LoggedWrite]) -> Vec<u8> {
    writes.iter().map(|write| &write.data[..]).collect::<Vec<_>>().concat()
}

fn distribute(mut data: &[u8], writes: &mut [LoggedWrite]) {
    for write in writes {
        let (own, rest) = data.split_at(write.data.len());
        write.data.copy_from_slice(own);
        data = rest;
    }
}

#[cfg(test)]
mod tests {
    use types::{Dseq, Nanos};

    use super::{Ino, LoggedWrite, VolumeKey, decrypt_writes, encrypt_writes};

    #[test]
    fn each_intent_has_its_own_ciphertext_and_any_change_is_detected() {
        let write = |offset, data: &str| LoggedWrite {
            dseq: Dseq(offset),
            offset,
            time: Nanos(0),
            kill_priv: false,
            data: data.into(),
        };
        let (key, plain) =
            (VolumeKey::generate(), [write(1, "the first write"), write(90, "and the second")]);
        let (mut writes, mut again) = (plain.clone(), plain.clone());
        let cipher = encrypt_writes(&key, Ino(5), &mut writes);
        assert_ne!(encrypt_writes(&key, Ino(5), &mut again).salt, cipher.salt);
        assert!((0..2).all(|at| writes[at].data != plain[at].data && writes[at].data != again[at].data));

        let changes: [fn(&mut Vec<LoggedWrite>); 4] = [
            |all| all[1].data[0] ^= 1,
            |all| all[0].offset += 1,
            |all| all.swap(0, 1),
            |all| all.truncate(1),
        ];
        for change in changes {
            let mut changed = writes.to_vec();
            change(&mut changed);
            assert!(decrypt_writes(&key, Ino(5), &cipher, &mut changed).is_err());
        }
        assert!(decrypt_writes(&key, Ino(6), &cipher, &mut writes).is_err());
        assert!(decrypt_writes(&VolumeKey::generate(), Ino(5), &cipher, &mut writes).is_err());
        assert_eq!((decrypt_writes(&key, Ino(5), &cipher, &mut writes), writes), (Ok(()), plain));
    }
}
