//! The bucket of a Cluster: a check of its Secret, without which pods would not start, and its conditions.

use k8s_api::{Cluster, Condition, ObjectStore};
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use serde::Deserialize;
use status::bucket::BucketState;

use crate::Operator;
use crate::api::{ApiError, set};
use crate::cluster::status::Blocked;

const CURRENT: &str = "RecoveryPointCurrent";
const INTACT: &str = "BucketIntact";

/// The fewest characters of a recovery key.
const KEY_MIN: usize = 32;

/// A subset of [`status::bucket::BucketReport`].
#[derive(Clone, PartialEq, Debug, Deserialize)]
pub struct Bucket {
    state: BucketState,
    error: Option<String>,
    rpo_seconds: u64,
    damaged_blobs: u64,
}

/// Why the Secret of `spec.objectStore` cannot be used, if it cannot.
pub async fn check(cluster: &Cluster, operator: &Operator) -> Result<Option<Blocked>, ApiError> {
    let Some(store) = &cluster.spec.object_store else { return Ok(None) };
    let (name, namespace) = (&store.secret_name, &operator.settings.namespace);
    let secret = Api::<Secret>::namespaced(operator.client.clone(), namespace).get_opt(name).await;
    let secret = secret.map_err(|why| ApiError::new::<Secret>("get", name, why))?;
    Ok(problem(store, secret.as_ref()).map(|problem| Blocked {
        reason: "BucketSecret",
        message: format!("cannot use Secret {name} for the bucket: {problem}"),
        next: format!("create or correct it in namespace {namespace}; see docs/operate/bucket.md"),
    }))
}

fn problem(store: &ObjectStore, secret: Option<&Secret>) -> Option<String> {
    let Some(secret) = secret else { return Some("it does not exist".into()) };
    let value = |key: &str| {
        secret.data.as_ref().and_then(|data| data.get(key)).map_or(&[][..], |value| value.0.trim_ascii())
    };
    let ca = (store.private_ca == Some(true)).then_some("ca.crt");
    if let Some(key) = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "recoveryKey"]
        .into_iter()
        .chain(ca)
        .find(|key| value(key).is_empty())
    {
        return Some(format!("it lacks the key {key}"));
    }
    let is_key = str::from_utf8(value("recoveryKey")).is_ok_and(|key| key.len() >= KEY_MIN);
    (!is_key).then(|| format!("recoveryKey must be a text of at least {KEY_MIN} characters"))
}

/// Sets the conditions by the leader's report, or removes them if it has no bucket.
pub fn set_conditions(conditions: &mut Vec<Condition>, bucket: Option<&Bucket>) {
    let Some(Bucket { state, error, rpo_seconds, damaged_blobs }) = bucket else {
        return conditions.retain(|condition| ![CURRENT, INTACT].contains(&condition.r#type.as_str()));
    };
    let (reason, usual) = match state {
        BucketState::Current => {
            ("Current", format!("a rebuild would lose at most {rpo_seconds} s of changes"))
        }
        BucketState::Refused => ("Refused", "the bucket is not used".into()),
        BucketState::Starting => ("Starting", "the leader is making its first recovery point".into()),
        _ => ("Behind", format!("the recovery point is older than {rpo_seconds} s")),
    };
    let message = error.as_ref().map_or(usual.clone(), |error| format!("{usual}; {error}"));
    set(conditions, CURRENT, *state == BucketState::Current, reason.into(), message);
    match damaged_blobs {
        0 => set(conditions, INTACT, true, "NoDamage".into(), "no missing or damaged blob is known".into()),
        count => {
            set(conditions, INTACT, false, "Damaged".into(), format!("missing or damaged blobs: {count}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{ObjectStore, problem, set_conditions};

    #[test]
    fn a_secret_needs_all_keys() {
        let check = |key: &str| {
            let data =
                json!({"AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "YQ==", "recoveryKey": key});
            problem(&ObjectStore::default(), Some(&from_value(json!({"data": data})).expect("a Secret")))
        };
        assert_eq!(check(&"YWFh".repeat(11)), None);
        assert_eq!(check("").as_deref(), Some("it lacks the key recoveryKey"));
        assert!(check("YWFh").is_some_and(|why| why.contains("at least 32")));
    }

    #[test]
    fn the_conditions_follow_the_report() {
        let mut conditions = Vec::new();
        for (state, damaged, expected) in
            [("current", 1, ["True", "False"]), ("behind", 0, ["False", "True"])]
        {
            let report = from_value(json!({"state": state, "rpo_seconds": 60, "damaged_blobs": damaged}))
                .expect("a report");
            set_conditions(&mut conditions, Some(&report));
            let status =
                |name: &str| conditions.iter().find(|one| one.r#type == name).map_or("", |one| &one.status);
            assert_eq!([super::CURRENT, super::INTACT].map(status), expected);
        }
        set_conditions(&mut conditions, None);
        assert_eq!(conditions, []);
    }
}
