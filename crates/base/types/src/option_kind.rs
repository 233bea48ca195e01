//! The kinds of values that volume options take, and their parsers.
//!
//! Each value has one canonical form. It is stored in volume rows, whose decoder rejects any other, so it must never change.

use alloc::format;
use alloc::string::{String, ToString};

use crate::redundancy::{Redundancy, RedundancyError};
use crate::retention::{Period, Schedule};
use crate::size::{ByteSize, without_per_second};
use crate::spelling::{boolean, is_one_of, is_unlimited};

/// The longest name, which is that of a Kubernetes node.
const NAME_MAX: usize = 253;

/// The values that an option accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OptionKind {
    /// One of these words.
    Choice(&'static [&'static str]),
    /// `true` or `false`.
    Boolean,
    /// A [`Redundancy`].
    Redundancy,
    /// A [`Redundancy`], or `none`.
    OptionalRedundancy,
    /// A [`ByteSize`], or `none`.
    Size,
    /// Bytes per second above 0, such as `100Mi` or `100MiB/s`; or `none`.
    Rate,
    /// A whole number above 0, or `none`.
    Count,
    /// The name of another object, such as a node; or `none`.
    Name,
    /// A [`Period`], or `default`.
    Duration,
    /// A [`Schedule`].
    Schedule,
}

impl OptionKind {
    /// The kind's name in the JSON API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Choice(_) => "choice",
            Self::Boolean => "boolean",
            Self::Redundancy | Self::OptionalRedundancy => "redundancy",
            Self::Size => "size",
            Self::Rate => "rate",
            Self::Count => "count",
            Self::Name => "name",
            Self::Duration => "duration",
            Self::Schedule => "schedule",
        }
    }

    /// Whether this canonical value stands for no value at all, so that summaries can leave it out.
    pub fn is_absent(self, value: &str) -> bool {
        matches!(self, Self::OptionalRedundancy | Self::Size | Self::Rate | Self::Count | Self::Name)
            && value == "none"
    }

    /// The valid values, for error messages.
    pub(crate) fn expected(self) -> String {
        match self {
            Self::Choice([others @ .., last]) if !others.is_empty() => {
                format!("{} or {last}", others.join(", "))
            }
            Self::Choice(choices) => choices.concat(),
            Self::Boolean => "true or false".into(),
            Self::Redundancy => RedundancyError::CHOICES.into(),
            Self::OptionalRedundancy => format!("none, {}", RedundancyError::CHOICES),
            Self::Size => "a size such as 100Gi, or none".into(),
            Self::Rate => "a rate above 0 such as 100MiB/s, or none".into(),
            Self::Count => "a whole number above 0, or none".into(),
            Self::Name => format!("1 to {NAME_MAX} letters, digits, dots, hyphens and underscores, or none"),
            Self::Duration => "a duration such as 7d, or default".into(),
            Self::Schedule => "INTERVAL:COUNT pairs such as 1h:24,1d:7, or none".into(),
        }
    }

    /// The canonical form of a value, if it is valid.
    pub(crate) fn canonical(self, text: &str) -> Option<String> {
        match self {
            Self::Choice(choices) => {
                choices.iter().find(|choice| is_one_of(text, &[choice])).map(ToString::to_string)
            }
            Self::Boolean => boolean(text).map(|value| value.to_string()),
            Self::OptionalRedundancy | Self::Name if is_one_of(text, &["none"]) => Some("none".into()),
            Self::Size | Self::Rate | Self::Count if is_unlimited(text) => Some("none".into()),
            Self::Redundancy | Self::OptionalRedundancy => Some(text.parse::<Redundancy>().ok()?.to_string()),
            Self::Size => text.parse().ok().map(exact_size),
            Self::Rate => {
                without_per_second(text).parse::<ByteSize>().ok().filter(|size| size.0 > 0).map(exact_size)
            }
            Self::Count => {
                text.trim().parse::<u64>().ok().filter(|count| *count > 0).map(|count| count.to_string())
            }
            Self::Name => {
                let name = text.trim();
                let is_plain =
                    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
                (is_plain && (1..=NAME_MAX).contains(&name.len())).then(|| name.into())
            }
            Self::Duration if is_one_of(text, &["default"]) => Some("default".into()),
            Self::Duration => Some(text.parse::<Period>().ok()?.to_string()),
            Self::Schedule => Some(text.parse::<Schedule>().ok()?.to_string()),
        }
    }
}

/// The shortest text that is exactly this size, such as `100Gi` or `5G`.
fn exact_size(ByteSize(bytes): ByteSize) -> String {
    let binary =
        ["Ki", "Mi", "Gi", "Ti", "Pi"].into_iter().zip(1..).map(|(unit, power)| (unit, 1024_u64.pow(power)));
    let decimal =
        ["K", "M", "G", "T", "P"].into_iter().zip(1..).map(|(unit, power)| (unit, 1000_u64.pow(power)));
    let exact = binary.chain(decimal).filter(|(_, scale)| bytes > 0 && bytes.is_multiple_of(*scale));
    match exact.max_by_key(|(_, scale)| *scale) {
        Some((unit, scale)) => format!("{}{unit}", bytes / scale),
        None if bytes == 0 => "0B".into(),
        None => ByteSize(bytes).argument(),
    }
}

#[cfg(test)]
mod tests {
    use super::OptionKind::{self, Boolean, Choice, Count, Duration, Name, Rate, Schedule, Size};

    #[test]
    fn each_value_has_one_canonical_form() {
        for (kind, text, canonical) in [
            (Choice(&["a", "b"]), " B", "b"),
            (Boolean, "Yes", "true"),
            (OptionKind::Redundancy, "Replica: 2", "replica:2"),
            (OptionKind::OptionalRedundancy, "None", "none"),
            (Size, "1.5 GiB", "1536Mi"),
            (Size, "200gb", "200G"),
            (Size, "1001", "1001B"),
            (Rate, "1000001", "1000001"),
            (Size, "0", "0B"),
            (Rate, "2 mib/sec", "2Mi"),
            (Rate, "Unlimited", "none"),
            (Count, " 0100", "100"),
            (Name, " node-1.example ", "node-1.example"),
            (Duration, "24h", "1d"),
            (Duration, "Default", "default"),
            (Schedule, "24h:7, 1h:24", "1h:24,1d:7"),
        ] {
            assert_eq!(kind.canonical(text).as_deref(), Some(canonical), "{text}");
            assert_eq!(kind.canonical(canonical).as_deref(), Some(canonical));
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (kind, text) in [
            (Choice(&["a", "b"]), ""),
            (OptionKind::Redundancy, "none"),
            (Size, "10g"),
            (Rate, "0"),
            (Rate, "1Mi/h"),
            (Count, "0"),
            (Count, "1K"),
            (Name, "a b"),
            (Name, ""),
            (Duration, "24"),
        ] {
            assert_eq!(kind.canonical(text), None, "{kind:?} {text}");
        }
    }
}
