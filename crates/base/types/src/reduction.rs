//! The choices of compression and encryption, and their text forms. These are stored in volume rows, so they must never change.

use core::fmt;

use crate::spelling::is_one_of;

/// How new data of a volume is compressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Compression {
    /// Not at all.
    #[default]
    None,
    /// LZ4, which is fast.
    Lz4,
    /// Zstandard, which saves more.
    Zstd,
}

/// How a volume's file data is encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Encryption {
    /// Not at all.
    #[default]
    None,
    /// AES-256 in Galois/counter mode.
    Aes256Gcm,
}

impl Compression {
    /// The text form.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Ignores case and surrounding blanks.
    pub fn parse(text: &str) -> Option<Compression> {
        [Self::None, Self::Lz4, Self::Zstd].into_iter().find(|one| is_one_of(text, &[one.as_str()]))
    }
}

impl Encryption {
    /// The text form.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Aes256Gcm => "aes-256-gcm",
        }
    }

    /// Ignores case and surrounding blanks.
    pub fn parse(text: &str) -> Option<Encryption> {
        [Self::None, Self::Aes256Gcm].into_iter().find(|one| is_one_of(text, &[one.as_str()]))
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Display for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
