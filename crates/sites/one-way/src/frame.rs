//! A message as bytes: `version u8 | body | CRC-32C u32`.

use checksum::crc32c;
use namespace::wire::{Reader, Wire};

use crate::{Error, ErrorKind};

/// The version of the stream.
pub const VERSION: u8 = 1;

/// The longest frame.
pub const FRAME_MAX: usize = 2 << 20;

/// The frame of a message.
pub fn encode<T: Wire>(message: &T) -> Vec<u8> {
    let mut frame = vec![VERSION];
    message.write(&mut frame);
    crc32c(&frame).write(&mut frame);
    frame
}

/// The message in a frame.
///
/// # Errors
/// The frame is too long, corrupt or of another version, or it contains anything unknown.
pub fn decode<T: Wire>(frame: &[u8]) -> Result<T, Error> {
    if frame.len() > FRAME_MAX {
        return Err(Error::malformed(format!(
            "a message of {} bytes exceeds the limit of {FRAME_MAX}",
            frame.len()
        )));
    }
    match frame.split_last_chunk().filter(|(rest, crc)| crc32c(rest) == u32::from_le_bytes(**crc)) {
        Some(([VERSION, body @ ..], _)) => {
            Reader::new(body).whole().map_err(|why| Error::malformed(format!("invalid message: {why}")))
        }
        Some(([version, ..], _)) => Err(Error::new(
            ErrorKind::Mismatch,
            format!("the sites use versions {version} and {VERSION} of the stream; upgrade the older site"),
        )),
        _ => Err(Error::malformed("a message has a wrong checksum")),
    }
}
