//! The chart's values and the fields of the custom resources, read from their schemas.

use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use super::facts::Facts;

/// Schema keywords that narrow the valid values. Any change to them counts as a new restriction.
const LIMITS: [&str; 8] =
    ["pattern", "format", "minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems"];

/// Collects the chart's values with their types and defaults.
pub fn chart(source: &Path) -> anyhow::Result<Facts> {
    let mut facts = Facts::default();
    let schema = load(&source.join("charts/holdfast/values.schema.json"))?;
    read_schema("values", &schema, &schema, &mut facts);
    let mut defaults = load(&source.join("charts/holdfast/values.yaml"))?;
    // It changes with every release.
    defaults.as_object_mut().context("the chart's values are no map")?.remove("defaultsOf");
    read_defaults("values", &defaults, &mut facts);
    Ok(facts)
}

/// Collects the names, versions and fields of the custom resources.
pub fn resources(source: &Path) -> anyhow::Result<Facts> {
    let mut facts = Facts::default();
    for entry in fs::read_dir(source.join("crds")).context("list crds")? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "yaml") {
            read_definition(&load(&path)?, &mut facts);
        }
    }
    Ok(facts)
}

fn load(path: &Path) -> anyhow::Result<Value> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    serde_yaml::from_str(&text).with_context(|| format!("parse {}", path.display()))
}

/// The elements of an array, or else the value itself unless it is null.
fn each(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        one => std::slice::from_ref(one),
    }
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

fn read_definition(definition: &Value, facts: &mut Facts) {
    let (name, spec) = (plain(&definition["metadata"]["name"]), &definition["spec"]);
    facts.add(&name, format_args!("scope {}", plain(&spec["scope"])));
    for (key, names) in spec["names"].as_object().into_iter().flatten() {
        each(names).iter().for_each(|one| facts.add(&name, format_args!("{key} {}", plain(one))));
    }
    for version in each(&spec["versions"]).iter().filter(|version| version["served"] == true) {
        let path = format!("{}/{}", plain(&spec["names"]["kind"]), plain(&version["name"]));
        for (subresource, _) in version["subresources"].as_object().into_iter().flatten() {
            facts.add(&path, format_args!("subresource {subresource}"));
        }
        for column in each(&version["additionalPrinterColumns"]) {
            facts
                .add(&path, format_args!("column {} {}", plain(&column["name"]), plain(&column["jsonPath"])));
        }
        let schema = &version["schema"]["openAPIV3Schema"];
        read_schema(&path, schema, schema, facts);
    }
}

fn read_schema(path: &str, schema: &Value, root: &Value, facts: &mut Facts) {
    facts.add(path, "exists");
    let target = schema["$ref"].as_str().and_then(|pointer| root.pointer(pointer.trim_start_matches('#')));
    for other in ["anyOf", "oneOf", "allOf"].iter().flat_map(|key| each(&schema[key])).chain(target) {
        read_schema(path, other, root, facts);
    }
    each(&schema["type"]).iter().for_each(|kind| facts.add(path, format_args!("type {}", plain(kind))));
    for value in each(&schema["enum"]).iter().chain(schema.get("const")) {
        facts.add(path, format_args!("accepts {value}"));
        facts.require(path, "a listed value");
    }
    for key in ["default", "nullable", "x-kubernetes-int-or-string", "x-kubernetes-preserve-unknown-fields"] {
        schema.get(key).inspect(|value| facts.add(path, format_args!("{key} {value}")));
    }
    for key in LIMITS {
        schema.get(key).inspect(|value| facts.require(path, format_args!("{key} {}", plain(value))));
    }
    for field in each(&schema["required"]) {
        facts.require(path, format_args!("field {}", plain(field)));
    }
    for validation in each(&schema["x-kubernetes-validations"]) {
        facts.require(path, format_args!("rule {}", validation["rule"]));
    }
    if schema["additionalProperties"] == false {
        facts.require(path, "known fields only");
    }
    for (key, field) in schema["properties"].as_object().into_iter().flatten() {
        read_schema(&format!("{path}.{key}"), field, root, facts);
    }
    for (key, step) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[key].is_object() {
            read_schema(&format!("{path}{step}"), &schema[key], root, facts);
        }
    }
}

fn read_defaults(path: &str, value: &Value, facts: &mut Facts) {
    match value.as_object().filter(|fields| !fields.is_empty()) {
        Some(fields) => {
            fields.iter().for_each(|(key, field)| read_defaults(&format!("{path}.{key}"), field, facts))
        }
        None => {
            let mut value = value.clone();
            value.sort_all_objects();
            facts.add(path, format_args!("default {value}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::facts::{Facts, check_edits};
    use super::{read_defaults, read_definition, read_schema};

    fn collector(read: fn(&Value, &mut Facts)) -> impl Fn(&str) -> Facts {
        move |text| {
            let mut facts = Facts::default();
            read(&serde_yaml::from_str(text).expect("valid YAML"), &mut facts);
            facts
        }
    }

    #[test]
    fn a_resource_keeps_accepting_what_it_accepted() {
        let definition = "
metadata: {name: volumes.holdfast.io}
spec:
  names: {kind: Volume, shortNames: [hfv]}
  versions:
  - name: v1
    served: true
    schema:
      openAPIV3Schema:
        required: [size]
        properties:
          size: {type: integer, maximum: 8, description: The size}
          modes: {type: array, items: {enum: [Once, Many]}}
";
        let cases = [
            ("hfv", "vol", "shortNames hfv"),
            ("served: true", "served: false", "Volume/v1: exists"),
            ("modes:", "access:", "Volume/v1.modes: exists"),
            ("integer", "string", "Volume/v1.size: type integer"),
            ("Once, ", "", "Volume/v1.modes[]: accepts \"Once\""),
            ("[size]", "[size, modes]", "Volume/v1: requires field modes"),
            ("maximum: 8", "maximum: 4", "requires maximum 4"),
            ("maximum: 8", "enum: [1]", "requires a listed value"),
            (
                "required:",
                "x-kubernetes-validations: [rule: 'has(self.new)']\n        required:",
                "requires rule",
            ),
            (
                "required:",
                "x-kubernetes-validations: [rule: '!has(self.size) || false']\n        required:",
                "requires rule",
            ),
            (
                "required:",
                "x-kubernetes-validations: [rule: '!has(self.new) || false']\n        required:",
                "",
            ),
            ("The size", "Capacity", ""),
            ("[size]", "[]", ""),
            ("Many", "Many, Pod", ""),
            ("  modes:", "  new: {required: [a]}\n          modes:", ""),
        ];
        check_edits(collector(read_definition), definition, &cases);
    }

    #[test]
    fn a_chart_value_keeps_its_type_and_default() {
        let schema =
            "{properties: {tag: {$ref: '#/definitions/t'}}, definitions: {t: {type: [string, integer]}}}";
        let cases = [(", integer", "", "values.tag: type integer"), ("integer", "integer, number", "")];
        check_edits(collector(|schema, facts| read_schema("values", schema, schema, facts)), schema, &cases);
        let cases = [("true", "false", "values.class.create: default true"), ("true", "true, new: 1", "")];
        check_edits(
            collector(|values, facts| read_defaults("values", values, facts)),
            "class: {create: true}",
            &cases,
        );
    }
}
