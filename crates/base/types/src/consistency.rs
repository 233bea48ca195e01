//! The consistency modes of shared mounts, and their text form.

use core::fmt;
use core::str::FromStr;

use crate::spelling::is_one_of;

/// What a shared mount promises about durability and visibility. Exclusive mounts ignore it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consistency {
    /// Every change is durable on return and visible to the next call on any node. Reads are cached under leases.
    #[default]
    Strict,
    /// Visibility is as in `Strict`. Changes are buffered under write leases and durable after fsync, as on an exclusive mount.
    Cached,
    /// Writes are as in `Cached`. Readers take no leases, and may see attributes, names and data up to one second old until
    /// they reopen the file.
    CloseToOpen,
    /// As `Strict`, but only mapped files are cached, so a dead node delays almost no writer.
    Uncached,
}

impl Consistency {
    /// All modes.
    pub const ALL: [Consistency; 4] = [Self::Strict, Self::Cached, Self::CloseToOpen, Self::Uncached];

    /// The modes, for error messages.
    pub(crate) const CHOICES: &str = "strict, cached, close-to-open or uncached";

    /// The text form. It is stored in volume rows, so it must never change.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Cached => "cached",
            Self::CloseToOpen => "close-to-open",
            Self::Uncached => "uncached",
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Consistency {
    type Err = ConsistencyError;

    /// Ignores case and surrounding blanks.
    fn from_str(text: &str) -> Result<Consistency, ConsistencyError> {
        Self::ALL.into_iter().find(|mode| is_one_of(text, &[mode.as_str()])).ok_or(ConsistencyError)
    }
}

/// The text names no [`Consistency`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsistencyError;

impl fmt::Display for ConsistencyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown consistency mode; use {}", Consistency::CHOICES)
    }
}

impl core::error::Error for ConsistencyError {}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::Consistency;

    #[test]
    fn every_mode_has_a_fixed_text_form() {
        for (mode, text) in
            Consistency::ALL.into_iter().zip(["strict", "cached", "close-to-open", "uncached"])
        {
            assert_eq!((mode.to_string().as_str(), text.parse()), (text, Ok(mode)));
        }
        assert_eq!(" Close-To-Open\n".parse(), Ok(Consistency::CloseToOpen));
    }

    #[test]
    fn the_error_lists_every_mode() {
        for bad in ["", "cache", "strict,cached"] {
            let error = bad.parse::<Consistency>().expect_err("not a mode").to_string();
            assert!(Consistency::ALL.iter().all(|mode| error.contains(mode.as_str())), "{error}");
        }
    }
}
