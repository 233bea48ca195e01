//! Other spellings of redundancies and sizes in a spec, such as `Replica: 2` and `10 GiB`.
//!
//! They are converted to the usual form when a resource is read, so the operator can compare values as text, and a change of
//! spelling is not an edit. An invalid value is kept as it is, for the operator to report.

use serde::{Deserialize, Deserializer};
use types::ByteSize;

use crate::Quantity;

/// Turns an uppercase size such as `10 GIB` into a Kubernetes quantity.
///
/// The API server limits the estimated cost of a rule. Those that ignore `maxLength` on a quantity leave no room for more steps.
const STEPS: [(&str, &str); 4] = [(" ", ""), ("KB", "k"), ("B", ""), ("I", "i")];

/// Sizes greater than 0 that [`STEPS`] converts. A single lowercase letter is ambiguous, as in [`ByteSize`].
const OTHER_SIZES: &str = "^ *([1-9][0-9]*([.][0-9]+)?|0[.][1-9][0-9]*) *([MGTP]|(?i:[kmgtp](i|i?b)|b)) *$";

/// The CEL expression for the quantity in `field`.
pub(crate) fn cel_size(field: &str) -> String {
    let steps = STEPS.map(|(from, to)| format!(".replace('{from}', '{to}')")).concat();
    format!("quantity(isQuantity(string({field})) ? string({field}) : string({field}).upperAscii(){steps})")
}

/// The CEL expression that checks whether `field` is a size greater than 0.
pub(crate) fn cel_is_size(field: &str) -> String {
    format!(
        "isQuantity(string({field})) ? quantity(string({field})).isGreaterThan(quantity('0')) : \
         string({field}).matches('{OTHER_SIZES}')"
    )
}

fn usual_size(size: Quantity) -> Quantity {
    let text = size.to_string();
    if size.is_valid() || text.parse::<ByteSize>().is_err() {
        return size;
    }
    let converted = STEPS.iter().fold(text.to_ascii_uppercase(), |text, (from, to)| text.replace(from, to));
    Some(Quantity::Text(converted)).filter(Quantity::is_valid).unwrap_or(size)
}

pub(crate) fn size<'de, D: Deserializer<'de>>(from: D) -> Result<Quantity, D::Error> {
    Quantity::deserialize(from).map(usual_size)
}

pub(crate) fn optional_size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Quantity>, D::Error> {
    Ok(Option::deserialize(from)?.map(usual_size))
}

pub(crate) fn redundancy<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let usual =
        |text: String| text.parse::<types::Redundancy>().map_or(text, |redundancy| redundancy.to_string());
    Ok(Option::deserialize(from)?.map(usual))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use crate::{ClusterSpec, VolumeSpec};

    #[test]
    fn specs_that_differ_only_in_spelling_are_equal() {
        let volume = |capacity, redundancy| {
            from_value::<VolumeSpec>(json!({"capacity": capacity, "redundancy": redundancy})).expect("a spec")
        };
        for (usual, other) in [("10Gi", " 10 GiB"), ("1.5G", "1.5gb"), ("500k", "500 KB"), ("8Ki", "8kib")] {
            assert_eq!(volume(other, "Replica: 2"), volume(usual, "replica:2"));
        }
        let invalid = volume("10g", "two");
        assert_eq!((invalid.capacity.bytes(), invalid.redundancy().map(String::as_str)), (None, Some("two")));
        let cluster = |size, redundancy| {
            let spec = json!({"storage": {"directory": {"size": size}}, "redundancy": redundancy});
            from_value::<ClusterSpec>(spec).expect("a spec")
        };
        assert_eq!(cluster("100 GB", "replicas=3"), cluster("100G", "replica:3"));
    }

    #[test]
    fn the_consistency_of_a_spec_is_compared_by_meaning() {
        let options = |mode: Option<&str>| {
            from_value::<VolumeSpec>(json!({"capacity": "1Gi", "consistency": mode}))
                .expect("a spec")
                .options()
        };
        assert_eq!(options(Some("strict")), options(None));
        let cached = options(Some(" Cached")).expect("a mode");
        assert_eq!(VolumeSpec::with_options(&cached).fields.get("consistency"), Some(&"cached".to_owned()));
        assert!(options(Some("fast")).is_err());
    }
}
