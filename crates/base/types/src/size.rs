//! Byte counts and offsets, and their text form.

use alloc::string::{String, ToString};
use core::fmt;

use crate::spelling::{is_one_of, is_unlimited};

/// The smallest number that is taken for bytes if a user gives no unit. Whoever types 50 or 10240 has a larger unit in mind.
const BARE_MIN: u64 = 100_000;

/// A place on a disk, in bytes from its start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ByteOffset(pub u64);

impl fmt::Debug for ByteOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{}", self.0)
    }
}

/// An amount of bytes. In its text form, `K KB M MB G GB T TB P PB` are decimal, `Ki KiB …` are binary, and a bare number is bytes.
/// Case and blanks are ignored, except that `k m g t p` alone are refused: programs disagree on whether they mean 1000 or 1024.
///
/// What users type goes through [`ByteSize::parse_input`], [`ByteSize::parse_limit`] or [`ByteSize::parse_rate`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ByteSize(pub u64);

/// Why a size is refused, and what to write instead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SizeError {
    /// The text is no size.
    Invalid {
        /// The text.
        text: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// This number has no unit, and is too small to be meant as bytes.
    NoUnit(u64),
    /// A limit of 0, which other programs take for no limit.
    ZeroLimit,
    /// A rate of 0.
    ZeroRate,
    /// A rate in bits.
    Bits,
}

impl fmt::Display for SizeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid { text, why } => {
                write!(f, "'{text}' is not a size: {why}; use a value such as 10GiB, 500MB or 1073741824")
            }
            Self::NoUnit(n) => write!(f, "{n} has no unit; write {n}MiB or {n}GiB, or {n}B for bytes"),
            Self::ZeroLimit => f.write_str("0 is ambiguous; write none for no limit, or 0B to allow nothing"),
            Self::ZeroRate => f.write_str("a rate must be above 0; write none for no limit"),
            Self::Bits => {
                f.write_str("a lowercase b means bits; give bytes per second, such as 12MB/s for 100 Mbit/s")
            }
        }
    }
}

impl core::error::Error for SizeError {}

impl ByteSize {
    /// Parses a size that a user gives.
    ///
    /// # Errors
    /// The text is no size, or a small number without a unit.
    pub fn parse_input(text: &str) -> Result<ByteSize, SizeError> {
        let size: ByteSize = text.parse()?;
        if size.needs_unit() && !text.contains(char::is_alphabetic) {
            return Err(SizeError::NoUnit(size.0));
        }
        Ok(size)
    }

    /// Parses a limit in bytes, or `none`.
    ///
    /// # Errors
    /// As [`ByteSize::parse_input`], or the limit is 0 and not written as `0B`.
    pub fn parse_limit(text: &str) -> Result<Option<u64>, SizeError> {
        if is_unlimited(text) {
            return Ok(None);
        }
        match ByteSize::parse_input(text)? {
            ByteSize(0) if !is_one_of(text, &["0B", "0 B"]) => Err(SizeError::ZeroLimit),
            ByteSize(bytes) => Ok(Some(bytes)),
        }
    }

    /// Parses a limit in bytes per second, such as `100Mi` or `100MiB/s`; or `none`.
    ///
    /// # Errors
    /// As [`ByteSize::parse_input`], or the rate is 0 or in bits.
    pub fn parse_rate(text: &str) -> Result<Option<u64>, SizeError> {
        if is_unlimited(text) {
            return Ok(None);
        }
        let size = without_per_second(text).trim_end();
        // Links are sold in bits, but not in binary units, so `mib` only lacks its capitals.
        let is_binary = size.ends_with("ib") && !size.contains(char::is_uppercase);
        if !is_binary && ["b", "bit", "bits", "bps"].iter().any(|unit| size.ends_with(unit)) {
            return Err(SizeError::Bits);
        }
        match ByteSize::parse_input(size)? {
            ByteSize(0) => Err(SizeError::ZeroRate),
            ByteSize(bytes) => Ok(Some(bytes)),
        }
    }

    /// The number of bytes as the value of a flag, which [`ByteSize::parse_input`] accepts.
    pub fn argument(self) -> String {
        self.0.to_string() + if self.needs_unit() { "B" } else { "" }
    }

    fn needs_unit(self) -> bool {
        (1..BARE_MIN).contains(&self.0)
    }
}

/// The size in a rate such as `100MiB/s`.
pub(crate) fn without_per_second(text: &str) -> &str {
    let rate = text.split_once('/').filter(|(_, unit)| is_one_of(unit, &["s", "sec", "second"]));
    rate.map_or(text, |(size, _)| size)
}

impl core::str::FromStr for ByteSize {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<ByteSize, SizeError> {
        let refuse = |why| SizeError::Invalid { text: text.to_string(), why };
        let text = text.trim();
        let unit_at = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, unit) = text.split_at(unit_at);
        let unit = unit.trim_start();
        if matches!(unit, "k" | "m" | "g" | "t" | "p") {
            return Err(refuse("a single lowercase letter is ambiguous (1000 or 1024)"));
        }
        let scale = match unit.to_ascii_lowercase().as_str() {
            "" | "b" | "byte" | "bytes" => 1,
            "k" | "kb" => 1_000,
            "m" | "mb" => 1_000_000,
            "g" | "gb" => 1_000_000_000,
            "t" | "tb" => 1_000_000_000_000,
            "p" | "pb" => 1_000_000_000_000_000,
            "ki" | "kib" => 1 << 10,
            "mi" | "mib" => 1 << 20,
            "gi" | "gib" => 1 << 30,
            "ti" | "tib" => 1 << 40,
            "pi" | "pib" => 1_u64 << 50,
            _ => return Err(refuse("unknown unit")),
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() || (number.contains('.') && fraction.is_empty()) || fraction.contains('.') {
            return Err(refuse("expected a number"));
        }
        if fraction.len() > 9 {
            return Err(refuse("more than nine decimal places"));
        }
        let whole: u64 = whole.parse().map_err(|_| refuse("the number is too large"))?;
        let part = if fraction.is_empty() {
            0
        } else {
            fraction.parse::<u64>().map_err(|_| refuse("expected a number"))?
        };
        let tens = 10_u128.pow(fraction.len() as u32);
        let bytes = u128::from(whole) * u128::from(scale) + u128::from(part) * u128::from(scale) / tens;
        u64::try_from(bytes).map(ByteSize).map_err(|_| refuse("the number is too large"))
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
        let Some(exponent) = self.0.checked_ilog2().map(|bits| bits / 10).filter(|e| *e > 0) else {
            return write!(f, "{} B", self.0);
        };
        let value = self.0 as f64 / (1_u64 << (10 * exponent)) as f64;
        let unit = units[exponent as usize - 1];
        if value >= 100.0 { write!(f, "{value:.0} {unit}") } else { write!(f, "{value:.1} {unit}") }
    }
}

impl fmt::Debug for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{ByteSize, SizeError};
    use alloc::string::ToString;

    #[test]
    fn sizes_as_people_write_them() {
        let cases = [
            ("0", 0),
            ("512", 512),
            ("4K", 4000),
            ("4Ki", 4096),
            ("1.5GiB", 1_610_612_736),
            ("10GB", 10_000_000_000),
            ("2TiB", 2 << 40),
            ("10gib", 10 << 30),
            ("10 GiB", 10 << 30),
            ("10 mb", 10_000_000),
            (" 1.5gb ", 1_500_000_000),
            ("7 b", 7),
            ("7 Bytes", 7),
        ];
        for (text, bytes) in cases {
            assert_eq!(text.parse::<ByteSize>(), Ok(ByteSize(bytes)), "{text}");
        }
    }

    #[test]
    fn what_is_not_a_size_is_refused_with_a_hint() {
        for text in [
            "",
            "GiB",
            "10 gigs",
            "10gigs",
            "-1",
            "1..5G",
            "1.G",
            ".5G",
            "99999999999P",
            "0x10",
            "1e3",
            "1 0GiB",
            "10m",
            "5 g",
        ] {
            let error = text.parse::<ByteSize>().expect_err(text).to_string();
            assert!(error.contains("use a value such as"), "{error}");
        }
        let error = "10m".parse::<ByteSize>().expect_err("ambiguous").to_string();
        assert!(error.contains("1000 or 1024"), "{error}");
    }

    #[test]
    fn sizes_are_shown_in_binary_units() {
        for (bytes, text) in
            [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (10 << 30, "10.0 GiB"), (200 << 20, "200 MiB")]
        {
            assert_eq!(ByteSize(bytes).to_string(), text);
        }
    }

    #[test]
    fn a_small_number_needs_a_unit() {
        assert_eq!(ByteSize::parse_input("50"), Err(SizeError::NoUnit(50)));
        assert_eq!(ByteSize::parse_input("1073741824"), Ok(ByteSize(1 << 30)));
        for size in [0, 50, 99_999, 100_000].map(ByteSize) {
            assert_eq!(ByteSize::parse_input(&size.argument()), Ok(size));
        }
    }

    #[test]
    fn a_limit_of_0_is_not_guessed() {
        for text in ["0", "0Gi"] {
            assert_eq!(ByteSize::parse_limit(text), Err(SizeError::ZeroLimit));
        }
        assert_eq!(["none", "0B", "0 B"].map(ByteSize::parse_limit), [Ok(None), Ok(Some(0)), Ok(Some(0))]);
    }

    #[test]
    fn bits_are_not_taken_for_bytes() {
        for text in ["100Mb/s", "100mb", "100 Mib/s", "1Gbit/s", "100Mbps"] {
            assert_eq!(ByteSize::parse_rate(text), Err(SizeError::Bits), "{text}");
        }
        for text in ["2Mi", "2MiB/s", "2 mib/sec", "2097152"] {
            assert_eq!(ByteSize::parse_rate(text), Ok(Some(2 << 20)), "{text}");
        }
        assert_eq!(ByteSize::parse_rate("0"), Err(SizeError::ZeroRate));
    }
}
