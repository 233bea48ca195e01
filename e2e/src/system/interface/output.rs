//! The shape of machine-readable output: JSON documents and OpenMetrics text.

use std::collections::BTreeMap;

use serde_json::Value;

use super::facts::Facts;

/// JSON fields whose values come from a fixed set.
const ENUMERATED: [&str; 3] = [".state", ".kind", ".better"];

/// Adds every field of a document with its type. A field that is null only has to exist.
pub fn read_json(path: &str, value: &Value, facts: &mut Facts) {
    facts.add(path, "exists");
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(text) => {
            if ENUMERATED.iter().any(|field| path.ends_with(field)) {
                facts.add(path, format_args!("value {text}"));
            }
            "string"
        }
        Value::Array(items) => {
            items.iter().for_each(|item| read_json(&format!("{path}[]"), item, facts));
            "array"
        }
        Value::Object(fields) => {
            fields.iter().for_each(|(key, field)| read_json(&format!("{path}.{key}"), field, facts));
            "object"
        }
    };
    facts.add(path, format_args!("type {kind}"));
}

/// Adds every metric that `process` exposes with its type, and every sample with its labels.
pub fn read_metrics(process: &str, text: &str, facts: &mut Facts) {
    let types: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    for (name, kind) in types {
        facts.add(format_args!("{process} {name}"), format_args!("type {kind}"));
    }
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, rest)) = line.split_once(['{', ' ']) else { continue };
        let subject = format!("{process} {name}");
        facts.add(&subject, "has samples");
        // Every other piece between quotation marks is a value. No value in these tests contains a quotation mark.
        for label in rest.split('"').step_by(2).filter_map(|piece| piece.strip_suffix('=')) {
            facts.add(&subject, format_args!("label {}", label.trim_start_matches(',')));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::facts::{Facts, check_edits};
    use super::{read_json, read_metrics};

    #[test]
    fn a_json_field_keeps_its_name_and_type() {
        let collect = |text: &str| {
            let mut facts = Facts::default();
            read_json("$", &serde_json::from_str(text).expect("valid JSON"), &mut facts);
            facts
        };
        let cases = [
            ("\"free\"", "\"available\"", "$.disks[].free: exists"),
            ("7", "\"7\"", "$.disks[].free: type integer"),
            ("7", "7.5", "$.disks[].free: type integer"),
            ("\"ok\"", "\"healthy\"", "$.disks[].state: value ok"),
            ("\"why\": null, ", "", "$.why: exists"),
            ("null", "\"full\"", ""),
            ("7", "8, \"new\": true", ""),
        ];
        check_edits(collect, r#"{"why": null, "disks": [{"state": "ok", "free": 7}]}"#, &cases);
    }

    #[test]
    fn a_metric_keeps_its_name_type_and_labels() {
        let collect = |text: &str| {
            let mut facts = Facts::default();
            read_metrics("up", text, &mut facts);
            facts
        };
        let text =
            "# HELP errors Errors.\n# TYPE errors counter\nerrors_total{op=\"read\",volume=\"a\"} 1\n# EOF\n";
        let cases = [
            ("errors", "failures", "up errors: type counter"),
            ("counter", "gauge", "up errors: type counter"),
            ("_total", "", "up errors_total: has samples"),
            ("volume=", "name=", "up errors_total: label volume"),
            ("op=\"read\",", "", "up errors_total: label op"),
            ("Errors.", "Failed requests.", ""),
            ("\"a\"}", "\"b\",node=\"c\"}", ""),
        ];
        check_edits(collect, text, &cases);
    }
}
