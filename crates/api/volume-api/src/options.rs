//! [`VolumeOptions`] as fields of the `create` request: `copies`, and an object `options` for all other options. Also checks the
//! changes of the `modify-volume` request.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{VolumeChanges, VolumeOptions};

use crate::{ErrorCode, Refusal};

#[derive(Serialize, Deserialize)]
struct Fields {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copies: Option<u8>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    options: BTreeMap<String, String>,
}

pub(crate) fn serialize<S: Serializer>(options: &VolumeOptions, serializer: S) -> Result<S::Ok, S::Error> {
    let others = options.extensions().into_iter().map(|(name, value)| (name.to_owned(), value));
    Fields { copies: options.copies(), options: others.collect() }.serialize(serializer)
}

/// Rejects an unknown option, because the volume would otherwise be created without it.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<VolumeOptions, D::Error> {
    let fields = Fields::deserialize(deserializer)?;
    let mut options = VolumeOptions::with_copies(fields.copies);
    for (name, value) in &fields.options {
        options.set(name, value).map_err(D::Error::custom)?;
    }
    Ok(options)
}

/// Checks the changes of a [`Request::ModifyVolume`](crate::Request::ModifyVolume).
pub fn validate_changes(texts: &BTreeMap<String, String>) -> Result<VolumeChanges, Refusal> {
    match VolumeChanges::parse(texts) {
        Ok(changes) if changes.size.is_none() => Ok(changes),
        Ok(_) => Err(Refusal::new(
            ErrorCode::Invalid,
            "the size is not an option; change it with the request `grow`",
        )),
        Err(error) => Err(Refusal::new(ErrorCode::Invalid, error)),
    }
}

#[cfg(test)]
mod tests {
    use types::VolumeOptions;

    use crate::Request;

    fn create(copies: Option<u8>, claim: Option<&str>, modes: &[&str]) -> Request {
        Request::Create {
            name: "v".to_owned(),
            bytes: 4096,
            options: VolumeOptions::with_copies(copies),
            claim: claim.map(str::to_owned),
            access_modes: modes.iter().map(ToString::to_string).collect(),
            partition: None,
        }
    }

    #[test]
    fn requests_of_release_0_1_keep_their_bytes() {
        for (request, text) in [
            (create(None, None, &[]), r#"{"order":"create","name":"v","bytes":4096}"#),
            (create(Some(3), None, &[]), r#"{"order":"create","name":"v","bytes":4096,"copies":3}"#),
            (
                create(Some(2), Some("a/b"), &["ReadWriteMany"]),
                r#"{"order":"create","name":"v","bytes":4096,"copies":2,"claim":"a/b","access_modes":["ReadWriteMany"]}"#,
            ),
        ] {
            assert_eq!(serde_json::to_string(&request).expect("JSON"), text);
            assert_eq!(serde_json::from_str::<Request>(text).expect("a request"), request);
        }
    }

    #[test]
    fn a_consistency_is_an_entry_of_the_options() {
        let text = r#"{"order":"create","name":"v","bytes":4096,"options":{"consistency":"cached"}}"#;
        let request = serde_json::from_str::<Request>(text).expect("a request");
        assert_eq!(serde_json::to_string(&request).expect("JSON"), text);
    }

    #[test]
    fn an_unknown_field_is_ignored_but_an_unknown_option_is_rejected() {
        let field = r#"{"order":"create","name":"v","bytes":4096,"copies":null,"color":"red"}"#;
        assert_eq!(serde_json::from_str::<Request>(field).expect("a request"), create(None, None, &[]));
        let option = r#"{"order":"create","name":"v","bytes":4096,"options":{"color":"red"}}"#;
        let error = serde_json::from_str::<Request>(option).expect_err("an unknown option").to_string();
        assert!(error.contains(r#"unknown volume option "color""#), "{error}");
    }
}
