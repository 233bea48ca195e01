//! Whether a volume counts the usage of its users and groups.

use core::fmt;

use crate::ids::Ino;

/// The state of a volume's accounting by owner. It is on while any user or group has a quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Accounting {
    /// Nothing is counted.
    #[default]
    Off,
    /// The inodes below this number have been counted.
    Counting(Ino),
    /// Every inode is counted.
    On,
    /// The last quota was removed, and the counts are being deleted.
    Clearing,
}

impl Accounting {
    /// Whether this inode counts toward its user and group.
    pub fn covers(self, ino: Ino) -> bool {
        match self {
            Accounting::Off | Accounting::Clearing => false,
            Accounting::Counting(next) => ino < next,
            Accounting::On => true,
        }
    }

    /// Whether any user or group has a quota.
    pub fn has_quotas(self) -> bool {
        matches!(self, Accounting::Counting(_) | Accounting::On)
    }

    /// Whether it is being turned on or off.
    pub fn is_changing(self) -> bool {
        matches!(self, Accounting::Counting(_) | Accounting::Clearing)
    }

    pub(crate) fn parse(text: &str) -> Option<Accounting> {
        match text {
            "on" => Some(Accounting::On),
            "clearing" => Some(Accounting::Clearing),
            _ => text.strip_prefix("counting ")?.parse().ok().map(|next| Accounting::Counting(Ino(next))),
        }
    }
}

impl fmt::Display for Accounting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Accounting::Off => f.write_str("off"),
            Accounting::Counting(next) => write!(f, "counting {}", next.0),
            Accounting::On => f.write_str("on"),
            Accounting::Clearing => f.write_str("clearing"),
        }
    }
}
