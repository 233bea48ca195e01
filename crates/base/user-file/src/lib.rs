//! Reads the text files that users supply: credentials, keys, tokens, certificates and JSON.
//!
//! Editors and PowerShell add byte order marks, end lines with CRLF, and write UTF-16. None of these changes the result. The
//! errors never quote the content, which may be a secret.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// More than any such file, so that a device or a disk image is refused quickly.
const BYTES_MAX: u64 = 64 << 20;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Why bytes cannot be read as text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TextError {
    /// They are neither UTF-8 nor UTF-16.
    #[error("line {0} is not UTF-8 text; save the file as UTF-8")]
    Encoding(usize),
    /// They begin as UTF-16, but do not continue so.
    #[error("it begins as UTF-16, but is cut off or continues in another encoding; save the file as UTF-8")]
    Utf16,
    /// They have the byte order mark of UTF-32.
    #[error("it is encoded as UTF-32; save the file as UTF-8")]
    Utf32,
    /// There are too many.
    #[error("it is larger than {} MiB", BYTES_MAX >> 20)]
    TooLarge,
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text of a file, without byte order marks and with LF at the ends of lines.
pub fn read(path: &Path) -> io::Result<String> {
    read_from(&mut File::open(path)?)
}

/// As [`read`], for a stream such as standard input.
pub fn read_from(source: &mut dyn Read) -> io::Result<String> {
    Ok(normalized(&decode(&bounded(source)?)?))
}

/// As [`read`], for certificates and private keys. It drops blank lines and indentation, and comments may be in any encoding.
pub fn read_pem(path: &Path) -> io::Result<String> {
    let bytes = bounded(&mut File::open(path)?)?;
    let text = match decode(&bytes) {
        Err(TextError::Encoding(_)) => String::from_utf8_lossy(&bytes).into_owned(),
        decoded => decoded?,
    };
    // A file without a final line end may have been joined to another.
    let text = text.replace(BYTE_ORDER_MARK, "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    Ok(text.lines().map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect())
}

/// The text of a file that is a key as a whole; see [`decode_key`].
pub fn read_key(path: &Path) -> io::Result<String> {
    Ok(decode_key(&bounded(&mut File::open(path)?)?)?)
}

/// The text of a key. Valid UTF-8 stays exactly as it is, because data may be encrypted with its invisible characters. The
/// crate `codec` deals with those.
pub fn decode_key(bytes: &[u8]) -> Result<String, TextError> {
    str::from_utf8(bytes).map(str::to_owned).or_else(|_| decode(bytes).map(|text| normalized(&text)))
}

fn bounded(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX { Err(TextError::TooLarge.into()) } else { Ok(bytes) }
}

/// UTF-16 without a byte order mark is recognized by two ASCII characters at its start.
fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(TextError::Utf32),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, 1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => u16::from_be_bytes,
        _ => {
            return str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
                TextError::Encoding(bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count())
            });
        }
    };
    let (pairs, []) = bytes.as_chunks::<2>() else { return Err(TextError::Utf16) };
    char::decode_utf16(pairs.iter().copied().map(unit))
        .collect::<Result<_, _>>()
        .map_err(|_| TextError::Utf16)
}

/// Files that were concatenated have a byte order mark at the start of later lines too.
fn normalized(text: &str) -> String {
    text.replace("\r\n", "\n")
        .split_inclusive('\n')
        .map(|line| line.trim_start_matches(BYTE_ORDER_MARK))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use test_support::saved;

    use super::{TextError, decode, decode_key, read, read_pem};

    #[test]
    fn the_way_in_which_a_file_was_saved_changes_nothing() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (way, bytes) in saved::ways("one\nzw\u{f6}lf \u{1f511}\n") {
            std::fs::write(&file, bytes).expect("write");
            assert_eq!(read_pem(file.path()).expect(way), "one\nzw\u{f6}lf \u{1f511}\n", "{way}");
            let text = read(file.path()).expect(way);
            assert_eq!(text.trim().replace("\n\n", "\n"), "one\nzw\u{f6}lf \u{1f511}", "{way}");
        }
    }

    #[test]
    fn certificates_may_be_concatenated_and_have_any_comment() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, b"\xef\xbb\xbfa\r\n# \xe9\r\n\xef\xbb\xbfb").expect("write");
        assert_eq!(read_pem(file.path()).expect("read"), "a\n# \u{fffd}\nb\n");
    }

    #[test]
    fn certificates_may_be_indented_or_joined_without_a_line_end() {
        let (file, one) =
            (tempfile::NamedTempFile::new().expect("a file"), "-----BEGIN A-----\nb\n-----END A-----");
        let indented = format!("  {}\n\t{one}", one.replace('\n', " \n  "));
        for text in [format!("{one}{one}"), format!("{one}\u{feff}{one}"), indented] {
            std::fs::write(&file, &text).expect("write");
            assert_eq!(read_pem(file.path()).expect("read"), format!("{one}\n{one}\n"), "{text}");
        }
    }

    #[test]
    fn a_key_in_utf8_stays_as_it_is() {
        for key in ["\u{feff}a\r\nb", "a\0b\0"] {
            assert_eq!(decode_key(key.as_bytes()).as_deref(), Ok(key));
        }
        assert_eq!(decode_key(b"\xff\xfea\0\r\0\n\0b\0").as_deref(), Ok("a\nb"));
    }

    #[test]
    fn other_bytes_are_refused_with_the_cause() {
        assert_eq!(decode(b"a\nb\xe9\n"), Err(TextError::Encoding(2)));
        assert_eq!(decode(b"\xff\xfea\0\n"), Err(TextError::Utf16));
        assert_eq!(decode(b"\xff\xfe\0\xd8a\0"), Err(TextError::Utf16));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(TextError::Utf32));
        let endless = read(Path::new("/dev/zero")).expect_err("it has no end");
        assert_eq!(endless.downcast::<TextError>().ok(), Some(TextError::TooLarge));
    }
}
