//! Byte counts and offsets, and their text form.

use alloc::string::{String, ToString};
use core::fmt;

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
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ByteSize(pub u64);

/// Why a text is not a size.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SizeError {
    text: String,
    why: &'static str,
}

impl fmt::Display for SizeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "'{}' is not a size: {}; use a value such as 10GiB, 500MB or 1073741824",
            self.text, self.why
        )
    }
}

impl core::error::Error for SizeError {}

impl core::str::FromStr for ByteSize {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<ByteSize, SizeError> {
        let refuse = |why| SizeError { text: text.to_string(), why };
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
    use super::ByteSize;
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
}
