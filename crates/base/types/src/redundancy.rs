//! How data is protected against the loss of disks, and the text form of that.

use core::fmt;
use core::str::FromStr;

use crate::BLOCK;

/// The most copies that a volume can have.
pub const COPIES_MAX: u8 = 8;

/// The most shards of an erasure code, data and parity together.
pub const SHARDS_MAX: u8 = 16;

/// The most parity shards. An erasure-coded volume also needs one more copy than that.
const PARITY_MAX: u8 = COPIES_MAX - 1;

/// An extent is erasure-coded only if each shard gets at least this many bytes. Smaller shards would waste too much on
/// headers and padding.
const SHARD_MIN: u32 = 16 << 10;

/// Whole copies, or an erasure code. Copies are the code with one data shard.
///
/// The order is by [`Redundancy::width`] first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Redundancy {
    width: u8,
    needed: u8,
}

impl Redundancy {
    /// Replication with `copies` copies. The number is not checked.
    pub const fn copies(copies: u8) -> Redundancy {
        Redundancy { width: copies, needed: 1 }
    }

    /// An erasure code, if it is within the limits.
    pub fn coded(data: u8, parity: u8) -> Option<Redundancy> {
        let is_valid = (1..=PARITY_MAX).contains(&parity) && (2..=SHARDS_MAX - parity).contains(&data);
        is_valid.then(|| Redundancy { width: data + parity, needed: data })
    }

    /// The redundancy of a placement group with `width` slots, of which `needed` suffice to read the data. The numbers
    /// are not checked.
    pub fn of_group(width: usize, needed: u8) -> Redundancy {
        Redundancy { width: u8::try_from(width).unwrap_or(u8::MAX), needed }
    }

    /// The stored form of an optional redundancy: the needed fragments in the high byte and all in the low one, or 0.
    pub fn to_bits(redundancy: Option<Redundancy>) -> u16 {
        redundancy.map_or(0, |redundancy| u16::from_be_bytes([redundancy.needed, redundancy.width]))
    }

    /// The inverse of [`Redundancy::to_bits`]. Bits that name no valid redundancy give `None`.
    pub fn from_bits(bits: u16) -> Option<Redundancy> {
        match bits.to_be_bytes() {
            [1, copies @ 1..=COPIES_MAX] => Some(Redundancy::copies(copies)),
            [needed, width] => Redundancy::coded(needed, width.checked_sub(needed)?),
        }
    }

    /// The number of fragments of an extent, each on another node.
    pub fn width(self) -> usize {
        self.width.into()
    }

    /// How many fragments are needed to read an extent.
    pub fn needed(self) -> usize {
        self.needed.into()
    }

    /// How many fragments may be lost.
    pub fn tolerated(self) -> usize {
        self.width().saturating_sub(self.needed())
    }

    /// Whether it is an erasure code.
    pub fn is_coded(self) -> bool {
        self.needed > 1
    }

    /// The whole copies that survive as many losses. An erasure-coded volume uses them for small extents, and while a disk of each
    /// of its groups is absent.
    pub fn as_copies(self) -> Redundancy {
        Redundancy::copies(self.width + 1 - self.needed)
    }

    /// The redundancy with which a volume of this redundancy stores an extent of `stored_len` bytes.
    pub fn for_extent(self, stored_len: u32) -> Redundancy {
        if stored_len >= u32::from(self.needed) * SHARD_MIN { self } else { self.as_copies() }
    }

    /// The bytes of each fragment of an extent. Shards are whole blocks, padded with zeros.
    pub fn fragment_len(self, stored_len: u32) -> u32 {
        fragment_len(self.needed, stored_len)
    }

    /// The disk space that `bytes` of large files take.
    pub fn raw_bytes(self, bytes: u64) -> u64 {
        bytes.div_ceil(self.needed.into()).saturating_mul(self.width.into())
    }
}

pub(crate) fn fragment_len(needed: u8, stored_len: u32) -> u32 {
    match needed {
        ..=1 => stored_len,
        _ => stored_len.div_ceil(BLOCK as u32).div_ceil(needed.into()) * BLOCK as u32,
    }
}

impl fmt::Display for Redundancy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_coded() {
            true => write!(f, "ec:{}+{}", self.needed, self.tolerated()),
            false => write!(f, "replica:{}", self.width),
        }
    }
}

impl FromStr for Redundancy {
    type Err = RedundancyError;

    /// Parses `replica:N` as [`copies`] does, or `ec:K+M` with the same tolerance.
    fn from_str(text: &str) -> Result<Redundancy, RedundancyError> {
        let coded = || {
            let text = text.trim().to_ascii_lowercase();
            let (data, parity) = after_separator(text.strip_prefix("ec")?).split_once('+')?;
            Redundancy::coded(data.trim().parse().ok()?, parity.trim().parse().ok()?)
        };
        copies(text).map(Redundancy::copies).or_else(coded).ok_or(RedundancyError)
    }
}

/// The text names no [`Redundancy`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RedundancyError;

impl RedundancyError {
    /// The valid values, for error messages.
    pub const CHOICES: &str = "replica:1 to replica:8, or ec:K+M with at least 2 data shards, 1 to 7 parity shards and at most 16 in all";
}

impl fmt::Display for RedundancyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "use {}", RedundancyError::CHOICES)
    }
}

impl core::error::Error for RedundancyError {}

fn after_separator(text: &str) -> &str {
    let text = text.trim_start();
    text.strip_prefix([':', '=', '-']).unwrap_or(text).trim_start()
}

/// Parses `replica:N`, where N is 1 to [`COPIES_MAX`].
///
/// Case, blanks and a plural are ignored, and `=`, `-` or nothing may replace the colon. A bare number is refused, because it
/// could count either all copies or the additional ones.
pub fn copies(redundancy: &str) -> Option<u8> {
    let text = redundancy.trim().to_ascii_lowercase();
    let rest = text.strip_prefix("replica")?;
    let copies = after_separator(rest.strip_prefix('s').unwrap_or(rest)).parse().ok()?;
    (1..=COPIES_MAX).contains(&copies).then_some(copies)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::{Redundancy, copies};

    #[test]
    fn copies_are_one_to_eight() {
        assert_eq!((copies("replica:1"), copies("replica:8")), (Some(1), Some(8)));
        for bad in ["replica:0", "replica:9", "replica:", "2", "erasure:4+2", "replica:-2", "replica:2 3"] {
            assert_eq!(copies(bad), None, "{bad}");
        }
    }

    #[test]
    fn every_unambiguous_spelling_is_accepted() {
        for text in
            ["Replica:2", "replica: 2", " REPLICA : 2\n", "replicas=2", "replica-2", "replica 2", "replica2"]
        {
            assert_eq!(copies(text), Some(2), "{text}");
        }
        for text in ["ec:4+2", " EC 4 + 2", "ec=4+2", "ec4+2"] {
            assert_eq!(
                text.parse::<Redundancy>().map(|code| code.to_string()).as_deref(),
                Ok("ec:4+2"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_code_has_limits() {
        for bad in
            ["ec:1+2", "ec:4+0", "ec:4+8", "ec:14+3", "ec:255+7", "ec:4", "ec:4+2+1", "ec:-4+-2", "4+2"]
        {
            assert!(bad.parse::<Redundancy>().is_err(), "{bad}");
        }
        assert!(["ec:2+1", "ec:15+1", "ec:9+7"].iter().all(|good| good.parse::<Redundancy>().is_ok()));
    }

    #[test]
    fn small_extents_are_copies_that_survive_as_many_losses() {
        let code = Redundancy::coded(4, 2).expect("a valid code");
        assert_eq!(
            (code.for_extent(64 << 10), code.for_extent((64 << 10) - 1)),
            (code, Redundancy::copies(3))
        );
        assert_eq!([1 << 20, (1 << 20) + 1].map(|len| code.fragment_len(len)), [256 << 10, 260 << 10]);
        let copies = Redundancy::copies(3);
        assert_eq!((copies.for_extent(1), copies.fragment_len(1), code.raw_bytes(100)), (copies, 1, 150));
    }
}
