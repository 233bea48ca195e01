//! Kubernetes quantities, and the resource requests and limits of containers.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// A Kubernetes quantity as it was written, a number or a string: `10Gi`, `0.5`, `1073741824`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Quantity {
    /// Without quotes in YAML.
    Number(serde_json::Number),
    /// With a unit, or in quotes.
    Text(String),
}

impl Default for Quantity {
    fn default() -> Quantity {
        Quantity::Number(0.into())
    }
}

impl From<&str> for Quantity {
    fn from(text: &str) -> Quantity {
        Quantity::Text(text.to_owned())
    }
}

impl std::fmt::Display for Quantity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Quantity::Number(number) => number.fmt(f),
            Quantity::Text(text) => text.fmt(f),
        }
    }
}

/// The suffixes of Kubernetes quantities; an exponent (`e3`) may stand in their place.
const SUFFIXES: &[&str] =
    &["", "n", "u", "m", "k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

impl Quantity {
    /// Whether an API server accepts it: a decimal number with a suffix or an exponent, as `100m`, `1.5Gi` and `12e3`.
    pub fn is_valid(&self) -> bool {
        let text = self.to_string();
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
        let at = unsigned.find(|c: char| !matches!(c, '0'..='9' | '.')).unwrap_or(unsigned.len());
        let (number, suffix) = unsigned.split_at(at);
        let exponent = suffix.strip_prefix(['e', 'E']).and_then(|power| power.parse::<i32>().ok());
        number.contains(|c: char| c.is_ascii_digit())
            && number.matches('.').count() <= 1
            && (SUFFIXES.contains(&suffix) || exponent.is_some())
    }

    /// The size in bytes, rounded up; `None` if it is not a size, or over 8 EiB.
    pub fn bytes(&self) -> Option<u64> {
        let text = self.to_string();
        let at = text.find(|c: char| !matches!(c, '0'..='9' | '.' | '+')).unwrap_or(text.len());
        let (number, unit) = text.split_at(at);
        let factor: u128 = match unit {
            "" => 1,
            "k" => 1_000,
            "M" => 1_000_000,
            "G" => 1_000_000_000,
            "T" => 1_000_000_000_000,
            "P" => 1_000_000_000_000_000,
            "E" => 1_000_000_000_000_000_000,
            "Ki" => 1 << 10,
            "Mi" => 1 << 20,
            "Gi" => 1 << 30,
            "Ti" => 1 << 40,
            "Pi" => 1 << 50,
            "Ei" => 1 << 60,
            _ => return exponent(number, unit),
        };
        whole(number, factor)
    }
}

/// `12e6` and `12E6` are 12,000,000.
fn exponent(number: &str, unit: &str) -> Option<u64> {
    let power: u32 = unit.strip_prefix(['e', 'E'])?.trim_start_matches('+').parse().ok()?;
    whole(number, 10_u128.checked_pow(power)?)
}

/// A decimal number times a factor, rounded up.
fn whole(number: &str, factor: u128) -> Option<u64> {
    let number = number.strip_prefix('+').unwrap_or(number);
    let (units, parts) = number.split_once('.').unwrap_or((number, ""));
    if units.is_empty() && parts.is_empty() || parts.len() > 18 {
        return None;
    }
    let digits = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<u128>().ok() };
    let scale = 10_u128.pow(parts.len() as u32);
    let scaled = digits(units)?.checked_mul(scale)?.checked_add(digits(parts)?)?;
    let bytes = scaled.checked_mul(factor)?.div_ceil(scale);
    u64::try_from(bytes).ok().filter(|bytes| i64::try_from(*bytes).is_ok())
}

impl JsonSchema for Quantity {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Quantity".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"x-kubernetes-int-or-string": true, "maxLength": 64})
    }
}

/// Resource requests and limits of a container: `cpu`, `memory` and any other resource of the nodes.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Resources {
    /// Resources reserved for the container, for example `cpu` and `memory`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<String, Quantity>,
    /// Maximum resources that the container can use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, Quantity>,
}

impl Resources {
    /// Whether there is neither a request nor a limit.
    pub fn is_default(&self) -> bool {
        self.requests.is_empty() && self.limits.is_empty()
    }
}
