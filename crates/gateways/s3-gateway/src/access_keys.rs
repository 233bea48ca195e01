//! The keys file: who may sign requests, as which user, and for which buckets.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use gateway::Caller;
use s3s::auth::SecretKey;
use serde::Deserialize;

/// Anybody who sees one signature can guess at the secret offline.
const SECRET_MIN: usize = 16;

const ALL_BUCKETS: &str = "*";

/// One entry of the keys file.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct AccessKey {
    #[serde(rename = "accessKey")]
    id: String,
    pub(crate) secret_key: SecretKey,
    uid: u32,
    gid: u32,
    #[serde(default)]
    groups: Vec<u32>,
    buckets: Vec<String>,
    #[serde(default)]
    pub(crate) read_only: bool,
}

impl AccessKey {
    pub(crate) fn caller(&self) -> Caller {
        Caller::new(self.uid, self.gid, self.groups.clone())
    }

    pub(crate) fn may_use(&self, bucket: &str) -> bool {
        self.buckets.iter().any(|name| name == bucket || (name == ALL_BUCKETS && self.exception().is_none()))
    }

    /// An entry beside `*` that no bucket can have as its name, such as `!secret`. It may be meant as an exception, so `*` then
    /// grants nothing.
    fn exception(&self) -> Option<&str> {
        let names = || self.buckets.iter().map(String::as_str);
        let invalid = names().find(|name| *name != ALL_BUCKETS && !s3s::path::check_bucket_name(name));
        invalid.filter(|_| names().any(|name| name == ALL_BUCKETS))
    }
}

/// Why a keys file is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeysError {
    #[error("it is not a valid JSON keys file: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("the accessKey {0:?} must consist of letters, digits, '.', '-' and '_'")]
    Name(String),
    #[error("the secretKey of {0:?} needs at least {SECRET_MIN} characters")]
    ShortSecret(String),
    #[error("the accessKey {0:?} is listed twice")]
    Duplicate(String),
}

/// The content of a keys file.
#[derive(Debug)]
pub(crate) struct AccessKeys(HashMap<String, Arc<AccessKey>>);

impl AccessKeys {
    pub(crate) fn parse(json: &[u8]) -> Result<AccessKeys, KeysError> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct KeysFile {
            keys: Vec<AccessKey>,
        }
        let mut keys = HashMap::new();
        for key in serde_json::from_slice::<KeysFile>(json)?.keys {
            if key.id.is_empty() || !key.id.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c)) {
                return Err(KeysError::Name(key.id));
            }
            if key.secret_key.expose().len() < SECRET_MIN {
                return Err(KeysError::ShortSecret(key.id));
            }
            if let Some(first) = keys.insert(key.id.clone(), Arc::new(key)) {
                return Err(KeysError::Duplicate(first.id.clone()));
            }
        }
        Ok(AccessKeys(keys))
    }

    pub(crate) fn get(&self, id: &str) -> Option<Arc<AccessKey>> {
        self.0.get(id).cloned()
    }

    /// The keys whose `*` grants nothing, each with the entry that is the cause.
    pub(crate) fn refused_wildcards(&self) -> BTreeSet<(&str, &str)> {
        self.0.values().filter_map(|key| Some((key.id.as_str(), key.exception()?))).collect()
    }

    /// The buckets that are not among `served`, each after the key that names it.
    pub(crate) fn unknown_buckets(&self, served: &[String]) -> BTreeSet<(&str, &str)> {
        let named = self.0.values().flat_map(|key| key.buckets.iter().map(move |bucket| (key, bucket)));
        named
            .filter(|&(_, bucket)| bucket != ALL_BUCKETS && !served.contains(bucket))
            .map(|(key, bucket)| (key.id.as_str(), bucket.as_str()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::AccessKeys;

    const KEY: &str = r#"{"accessKey":"app","secretKey":"0123456789abcdef","uid":1,"gid":2,"buckets":["a"]}"#;

    #[test]
    fn buckets_that_are_not_served_are_found() {
        let key = KEY.replace(r#"["a"]"#, r#"["data","Data","*"]"#);
        let keys = AccessKeys::parse(format!(r#"{{"keys":[{key}]}}"#).as_bytes()).unwrap();
        assert_eq!(Vec::from_iter(keys.unknown_buckets(&["data".to_owned()])), [("app", "Data")]);
    }

    #[test]
    fn a_wildcard_beside_an_impossible_name_grants_nothing() {
        for (buckets, allowed, refused) in [
            (r#"["*","!secret"]"#, [false, false], Some("!secret")),
            (r#"["-secret","data","*"]"#, [true, false], Some("-secret")),
            (r#"["data","!secret"]"#, [true, false], None),
            (r#"["*","elsewhere"]"#, [true, true], None),
        ] {
            let key = KEY.replace(r#"["a"]"#, buckets);
            let keys = AccessKeys::parse(format!(r#"{{"keys":[{key}]}}"#).as_bytes()).unwrap();
            let key = keys.get("app").unwrap();
            assert_eq!(["data", "secret"].map(|bucket| key.may_use(bucket)), allowed, "{buckets}");
            assert_eq!(keys.refused_wildcards().pop_first(), refused.map(|name| ("app", name)), "{buckets}");
        }
    }

    #[test]
    fn mistakes_are_named_without_showing_the_secret() {
        for (keys, expected) in [
            (format!("{KEY},{KEY}"), "listed twice"),
            (KEY.replace("abcdef", ""), "at least 16"),
            (KEY.replace("app", "a/b"), "must consist of"),
            (KEY.replace(r#""uid":1,"#, ""), "missing field `uid`"),
            (KEY.replace('}', r#","readonly":true}"#), "unknown field `readonly`"),
        ] {
            let error =
                AccessKeys::parse(format!(r#"{{"keys":[{keys}]}}"#).as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("0123"), "{error}");
        }
    }
}
