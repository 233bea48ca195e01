//! The fields of a `Volume` that hold its options, and their schema. Both are derived from [`VOLUME_OPTIONS`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use types::{OptionError, OptionKind, VOLUME_OPTIONS, VolumeOption, spelling};

use crate::volume::immutable;

/// Values of volume options as text, by name. In JSON they are fields of the enclosing spec or status.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OptionFields(BTreeMap<&'static str, String>);

impl OptionFields {
    /// The value of an option, as it was written.
    pub fn get(&self, name: &str) -> Option<&String> {
        self.0.get(name)
    }

    /// Checks the values as those of a new volume.
    ///
    /// # Errors
    /// A value is invalid or ambiguous.
    pub fn check(&self) -> Result<(), OptionError> {
        let mut given = VOLUME_OPTIONS.iter().filter_map(|option| Some((option, self.get(option.name)?)));
        given.try_for_each(|(option, value)| option.parse(value).map(drop))
    }

    /// Sets or removes the value of an option. Does nothing if there is no such option.
    pub fn set(&mut self, name: &str, value: Option<&str>) {
        let Some(option) = VolumeOption::named(name) else { return };
        match value {
            // The operator compares redundancies as text, so that a change of spelling is not an edit.
            Some(value) if option.kind == OptionKind::Redundancy => {
                self.0.insert(option.name, option.parse(value).unwrap_or_else(|_| value.to_owned()))
            }
            Some(value) => self.0.insert(option.name, value.to_owned()),
            None => self.0.remove(name),
        };
    }
}

impl<N: AsRef<str>> FromIterator<(N, String)> for OptionFields {
    fn from_iter<I: IntoIterator<Item = (N, String)>>(values: I) -> OptionFields {
        let mut fields = OptionFields::default();
        values.into_iter().for_each(|(name, value)| fields.set(name.as_ref(), Some(&value)));
        fields
    }
}

impl Serialize for OptionFields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, text)| {
            let is_boolean =
                VolumeOption::named(name).is_some_and(|option| option.kind == OptionKind::Boolean);
            (name, if is_boolean { json!(spelling::boolean(text)) } else { json!(text) })
        }))
    }
}

impl<'de> Deserialize<'de> for OptionFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<OptionFields, D::Error> {
        let text = |(name, value): (String, Value)| match value {
            Value::Null => None,
            Value::String(text) => Some((name, text)),
            other => Some((name, other.to_string())),
        };
        Ok(BTreeMap::<String, Value>::deserialize(deserializer)?.into_iter().filter_map(text).collect())
    }
}

/// An object without properties. [`add_to_schema`] adds them to the finished definition.
impl schemars::JsonSchema for OptionFields {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "OptionFields".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({"type": "object"})
    }
}

/// Adds a field for each option to the spec and the status in the schema of a `Volume`, and the rules that keep fixed options.
pub(crate) fn add_to_schema(schema: &mut Value) {
    for option in VOLUME_OPTIONS {
        let (name, spec) = (option.name, &mut schema["properties"]["spec"]);
        spec["properties"][name] = spec_field(option);
        if let (Err(error), Some(rules)) =
            (option.check_changeable(), spec["x-kubernetes-validations"].as_array_mut())
        {
            rules.push(json!({"message": error.to_string(), "rule": immutable(name)}));
        }
        // `VolumeStatus` declares the options whose status needs more explanation.
        let status = &mut schema["properties"]["status"]["properties"][name];
        if status.is_null() {
            let kind = if option.kind == OptionKind::Boolean { "boolean" } else { "string" };
            let description = format!("The value of `{name}` that is in effect.");
            *status = json!({"description": description, "nullable": true, "type": kind});
        }
    }
}

fn spec_field(option: &VolumeOption) -> Value {
    let mut field = match option.kind {
        OptionKind::Choice(choices) => {
            json!({"type": "string", "maxLength": 32, "pattern": format!("(?i)^ *({}) *$", choices.join("|"))})
        }
        OptionKind::Boolean => json!({"type": "boolean"}),
        OptionKind::Redundancy => json!({
            "type": "string",
            "pattern": "(?i)^ *replicas? *[:=-]? *[1-8] *$|^ *ec *[:=-]? *[0-9]{1,2} *[+] *[1-7] *$",
        }),
        OptionKind::OptionalRedundancy => json!({
            "type": "string",
            "maxLength": 32,
            "pattern": "(?i)^ *(none|replicas? *[:=-]? *[1-8]|ec *[:=-]? *[0-9]{1,2} *[+] *[1-7]) *$",
        }),
        OptionKind::Count | OptionKind::Rate => json!({"x-kubernetes-int-or-string": true, "maxLength": 256}),
        OptionKind::Size | OptionKind::Name | OptionKind::Duration | OptionKind::Schedule => {
            json!({"type": "string", "maxLength": 256})
        }
    };
    let mut description = option.description();
    if option.kind == OptionKind::Duration {
        description += " In YAML, write `\"0\"` in quotes.";
    }
    if option.fixed.is_some() {
        description += " Immutable.";
    }
    if !option.default.is_empty() {
        description += &format!(" Default: `{}`.", option.default);
    }
    field["description"] = description.into();
    field["nullable"] = true.into();
    field
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use crate::{VolumeSpec, VolumeStatus};

    #[test]
    fn options_are_fields_of_the_spec_and_the_status() {
        let spec = json!({"capacity": "1Gi", "dedupe": true, "tier": " Mirror", "trashRetention": "7d", "volumeID": 3});
        let mut newer = spec.clone();
        newer["compression"] = json!(null);
        newer["color"] = json!({"a": 1});
        let parsed: VolumeSpec = from_value(newer).expect("a spec");
        assert_eq!(json!(parsed), spec);
        let options = parsed.options().expect("valid");
        assert_eq!((options.dedupe, options.tier), (true, types::Tier::Mirror));
        let status = json!({"phase": "Ready", "redundancy": "replica:2", "dedupe": false, "tier": "local"});
        assert_eq!(json!(from_value::<VolumeStatus>(status.clone()).expect("a status")), status);
    }

    #[test]
    fn a_rate_that_is_refused_as_input_keeps_its_meaning_in_a_spec() {
        let options = |rate: &str| {
            let spec = json!({"capacity": "1Gi", "maxBytesPerSecond": rate});
            from_value::<VolumeSpec>(spec).expect("a spec").options().expect("valid")
        };
        assert_eq!(options("100Mb/s"), options("100M"));
        assert!(
            super::OptionFields::from_iter([("maxBytesPerSecond", "100Mb/s".to_owned())]).check().is_err()
        );
    }
}
