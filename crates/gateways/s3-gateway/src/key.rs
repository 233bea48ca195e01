//! Object keys as paths.

use gateway::UPLOADS_DIR;
use s3s::{S3Result, s3_error};

/// The longest key that S3 allows, in bytes.
pub(crate) const KEY_MAX: usize = 1024;

/// The longest file name, in bytes.
const NAME_MAX: usize = 255;

/// A key that is a relative path without detours, so that it has one meaning and stays inside its bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key<'a>(&'a str);

impl<'a> Key<'a> {
    pub(crate) fn parse(text: &'a str) -> S3Result<Key<'a>> {
        let names = || text.strip_suffix('/').unwrap_or(text).split('/');
        if text.len() > KEY_MAX || names().any(|name| name.len() > NAME_MAX) {
            return Err(s3_error!(
                KeyTooLongError,
                "a key may have {KEY_MAX} bytes, and {NAME_MAX} bytes between two slashes"
            ));
        }
        if text.contains('\0') || names().any(|name| matches!(name, "" | "." | "..")) {
            return Err(s3_error!(
                InvalidArgument,
                "a key is a relative path: it cannot contain NUL, or a part that is empty, '.' or '..'"
            ));
        }
        if names().next() == Some(UPLOADS_DIR) {
            return Err(s3_error!(InvalidArgument, "{UPLOADS_DIR} is reserved for multipart uploads"));
        }
        Ok(Key(text))
    }

    /// The same for a read, where an invalid key is simply one that does not exist.
    pub(crate) fn parse_existing(text: &'a str) -> S3Result<Key<'a>> {
        Key::parse(text).map_err(|invalid| {
            s3_error!(NoSuchKey, "the key cannot exist: {}", invalid.message().unwrap_or_default())
        })
    }

    pub(crate) fn as_str(self) -> &'a str {
        self.0
    }

    /// The names that a slash follows.
    pub(crate) fn directories(self) -> Vec<&'a str> {
        self.0.split_inclusive('/').filter_map(|name| name.strip_suffix('/')).collect()
    }

    /// The name after the last slash. A directory marker has none.
    pub(crate) fn file_name(self) -> Option<&'a str> {
        self.0.rsplit('/').next().filter(|name| !name.is_empty())
    }
}
