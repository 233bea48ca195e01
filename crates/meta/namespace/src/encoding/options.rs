//! The binary encoding of [`VolumeOptions`] in commands, rows and answers, as docs/FORMATS/rows.md specifies it.
//!
//! Options that set only the number of copies are that one byte, which is the only form that release 0.1 reads. All other
//! options use the extended form, a list of names and values.

use alloc::vec::Vec;
use types::VolumeOptions;

use crate::wire::{DecodeError, Reader, Wire};

/// The start of the extended form. No short form looks like this: in a command it would announce a name of 4 GiB, and no
/// volume has 255 copies.
const EXTENDED: [u8; 5] = [0xff; 5];

/// The one byte of the short form, if the options have one.
pub(crate) fn short_form(options: &VolumeOptions) -> Option<u8> {
    options.copies().filter(|_| options.extensions().is_empty())
}

fn extensions(options: &VolumeOptions) -> Vec<(Vec<u8>, Vec<u8>)> {
    options.extensions().into_iter().map(|(name, value)| (name.into(), value.into())).collect()
}

impl Wire for VolumeOptions {
    fn write(&self, out: &mut Vec<u8>) {
        if let Some(copies) = short_form(self) {
            return copies.write(out);
        }
        EXTENDED.write(out);
        self.copies().write(out);
        extensions(self).write(out);
    }

    /// Rejects an unknown option: ignoring it could store data in a way that the volume's owner has ruled out.
    fn read(from: &mut Reader<'_>) -> Result<VolumeOptions, DecodeError> {
        if !from.skip(&EXTENDED) {
            return Ok(VolumeOptions::with_copies(Some(u8::read(from)?)));
        }
        let copies = Wire::read(from)?;
        let mut options = VolumeOptions::with_copies(copies);
        let listed: Vec<(Vec<u8>, Vec<u8>)> = Wire::read(from)?;
        for (name, value) in &listed {
            let text = |bytes| core::str::from_utf8(bytes).map_err(|_| DecodeError::VolumeOptions);
            options.set(text(name)?, text(value)?).map_err(|_| DecodeError::VolumeOptions)?;
        }
        // Each value has exactly one encoding, because digests of commands are compared.
        let is_canonical =
            short_form(&options).is_none() && options.copies() == copies && extensions(&options) == listed;
        if is_canonical { Ok(options) } else { Err(DecodeError::VolumeOptions) }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use types::{Consistency, Ino, VolumeId, VolumeOptions};

    use crate::{Answer, Command, Cred, DecodeError, Envelope, VolumeInfo};
    use crate::{decode_answer, decode_envelope, encode_answer, encode_envelope};

    /// What follows the options in a command: name, limit, hash key, mode, uid and gid.
    const FIELDS: &[u8] = b"\x01\0\0\0v\x09\0\0\0\0\0\0\0kkkkkkkkkkkkkkkk\xed\x01\0\0\x01\0\0\0\x02\0\0\0";

    fn create(options: VolumeOptions) -> Envelope {
        let (name, cred) = (b"v".to_vec(), Cred { uid: 1, gid: 2 });
        let command =
            Command::CreateWithOptions { options, name, limit: 9, hash_key: [b'k'; 16], mode: 0o755, cred };
        Envelope { slot: None, command }
    }

    fn command(version: u8, options: &[u8]) -> Vec<u8> {
        [&[version, 0, 14], options, FIELDS].concat()
    }

    /// Release 0.1 logs any number of copies, and rejects an invalid one only when it applies the entry.
    #[test]
    fn commands_of_release_0_1_keep_their_bytes() {
        for copies in 0..=u8::MAX {
            let (envelope, bytes) = (create(VolumeOptions::with_copies(Some(copies))), command(3, &[copies]));
            assert_eq!(encode_envelope(&envelope), bytes);
            assert_eq!(decode_envelope(&bytes), Ok(envelope));
        }
    }

    #[test]
    fn answers_of_release_0_1_keep_their_bytes() {
        for (copies, tail) in [(None, &[0][..]), (Some(3), &[1, 3])] {
            let answer = Answer::Volume(VolumeInfo {
                id: VolumeId(7),
                name: b"v".to_vec(),
                limit: 1,
                limit_inodes: 2,
                used: 3,
                leaving: 4,
                dead: 5,
                inodes: 6,
                counting: Ino(7),
                options: VolumeOptions::with_copies(copies),
            });
            let numbers: Vec<u8> = (1..=7u64).flat_map(u64::to_le_bytes).collect();
            let bytes = [&b"\x01\x14\x07\0\0\0\x01\0\0\0v"[..], &numbers, tail].concat();
            assert_eq!(encode_answer(&answer), bytes);
            assert_eq!(decode_answer(&bytes), Ok(answer));
        }
    }

    #[test]
    fn the_extended_form_has_a_version_that_release_0_1_rejects() {
        let (envelope, options) = (create(VolumeOptions::default()), b"\xff\xff\xff\xff\xff\0\0\0\0\0");
        assert_eq!(encode_envelope(&envelope), command(6, options));
        assert_eq!(decode_envelope(&command(6, options)), Ok(envelope));
        assert_eq!(decode_envelope(&command(3, options)), Err(DecodeError::Version(3)));
    }

    #[test]
    fn a_consistency_is_stored_by_name_unless_it_is_strict() {
        let with =
            |mode| create(VolumeOptions { consistency: Some(mode), ..VolumeOptions::with_copies(Some(3)) });
        let bytes =
            command(6, b"\xff\xff\xff\xff\xff\x01\x03\x01\0\0\0\x0b\0\0\0consistency\x06\0\0\0cached");
        assert_eq!(encode_envelope(&with(Consistency::Cached)), bytes);
        assert_eq!(decode_envelope(&bytes), Ok(with(Consistency::Cached)));
        assert_eq!(encode_envelope(&with(Consistency::Strict)), command(3, &[3]));
    }

    #[test]
    fn unknown_options_and_second_encodings_are_rejected() {
        for options in [
            &b"\xff\xff\xff\xff\xff\0\x01\0\0\0\x05\0\0\0color\x03\0\0\0red"[..],
            b"\xff\xff\xff\xff\xff\0\x01\0\0\0\x0a\0\0\0redundancy\x09\0\0\0replica:3",
            b"\xff\xff\xff\xff\xff\x01\x03\0\0\0\0",
            b"\xff\xff\xff\xff\xff\0\x01\0\0\0\x0b\0\0\0consistency\x06\0\0\0strict",
            b"\xff\xff\xff\xff\xff\0\x01\0\0\0\x0b\0\0\0consistency\x06\0\0\0Cached",
        ] {
            assert_eq!(decode_envelope(&command(6, options)), Err(DecodeError::VolumeOptions));
        }
    }
}
