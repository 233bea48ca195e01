//! The bucket of a Cluster: a check of its Secret, without which pods would not start, the agents' copy of that Secret, and
//! its conditions.

use k8s_api::{Cluster, Condition, ObjectStore};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde::Deserialize;
use status::bucket::BucketState;

use crate::Operator;
use crate::api::{ApiError, MANAGER, apply_owned, delete_observed, get, set};
use crate::cluster::build;
use crate::cluster::status::Blocked;
use crate::workload::objects::MANAGED_BY;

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

/// Passes the credentials of `spec.objectStore` on to the agents' Secret. Returns why pods could not use the bucket, if so.
pub async fn sync(cluster: &Cluster, operator: &Operator) -> Result<Option<Blocked>, ApiError> {
    let Some(store) = &cluster.spec.object_store else { return Ok(None) };
    let (name, namespace) = (&store.secret_name, &operator.settings.namespace);
    let copy = build::agent_secret_name(cluster);
    if *name == copy || get(&operator.api(), &copy).await?.is_some_and(|secret| !is_ours(&secret)) {
        return Ok(Some(Blocked {
            reason: "BucketSecret",
            message: format!("cannot create the agents' Secret {copy}: another Secret has that name"),
            next: format!(
                "give that Secret in namespace {namespace} another name; see docs/operate/bucket.md"
            ),
        }));
    }
    let secret: Option<Secret> = get(&operator.api(), name).await?;
    // Running agents keep their credentials while the original is missing or incomplete.
    if let Some(secret) = secret.as_ref().filter(|secret| missing_credential(store, secret).is_none()) {
        apply_owned(operator, cluster, build::agent_secret(cluster, secret)).await?;
    }
    Ok(problem(store, secret.as_ref()).map(|problem| Blocked {
        reason: "BucketSecret",
        message: format!("cannot use Secret {name} for the bucket: {problem}"),
        next: format!("create or correct it in namespace {namespace}; see docs/operate/bucket.md"),
    }))
}

/// Deletes the agents' Secret if the Cluster has no bucket any more. All pods must be up to date.
pub async fn clean_up(cluster: &Cluster, operator: &Operator) -> Result<(), ApiError> {
    if cluster.spec.object_store.is_none()
        && let Some(copy) = get(&operator.api(), &build::agent_secret_name(cluster)).await?.filter(is_ours)
    {
        delete_observed(&operator.api(), &copy).await?;
    }
    Ok(())
}

fn is_ours(secret: &Secret) -> bool {
    secret.labels().get(MANAGED_BY).is_some_and(|manager| manager == MANAGER)
}

fn value<'a>(secret: &'a Secret, key: &str) -> &'a [u8] {
    secret.data.as_ref().and_then(|data| data.get(key)).map_or(&[][..], |value| value.0.as_slice())
}

/// An entry that is needed to reach the bucket, and that the Secret lacks.
fn missing_credential(store: &ObjectStore, secret: &Secret) -> Option<&'static str> {
    let ca = (store.private_ca == Some(true)).then_some("ca.crt");
    let login =
        (store.proxy.is_some() && store.proxy_credentials == Some(true)).then_some("proxyCredentials");
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
        .into_iter()
        .filter(|_| store.web_identity != Some(true))
        .chain(ca)
        .chain(login)
        .find(|key| value(secret, key).trim_ascii().is_empty())
}

fn problem(store: &ObjectStore, secret: Option<&Secret>) -> Option<String> {
    let Some(secret) = secret else { return Some("it does not exist".into()) };
    let recovery_key = value(secret, "recoveryKey");
    if let Some(key) =
        missing_credential(store, secret).or(recovery_key.trim_ascii().is_empty().then_some("recoveryKey"))
    {
        return Some(format!("it lacks the key {key}"));
    }
    match user_file::decode_key(recovery_key) {
        Ok(key) if key.trim().len() >= KEY_MIN => None,
        Ok(_) => Some(format!("recoveryKey must be a text of at least {KEY_MIN} characters")),
        Err(error) => Some(format!("recoveryKey must be a text of at least {KEY_MIN} characters: {error}")),
    }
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
        BucketState::Incomplete => (
            "Incomplete",
            "a rebuild would lack the data of some volumes; `kubectl holdfast bucket show` names them".into(),
        ),
        BucketState::Refused => ("Refused", "the bucket is not used".into()),
        BucketState::Starting => ("Starting", "the leader is making its first recovery point".into()),
        BucketState::Damaged => ("Damaged", "the bucket has lost objects that a rebuild needs".into()),
        BucketState::ReadOnly => ("ReadOnly", "this is a drill, which makes no recovery points".into()),
        _ => ("Behind", format!("the recovery point is older than {rpo_seconds} s, or cannot be read")),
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

    use super::{Cluster, ObjectStore, clean_up, problem, set_conditions, sync};
    use crate::mock_api::MockApi;

    const COPY: &str = "secrets/hf-agent-bucket";

    fn cluster(secret: &str) -> Cluster {
        let mut cluster = Cluster::new("hf", Default::default());
        cluster.spec.object_store =
            Some(ObjectStore { secret_name: secret.into(), ..ObjectStore::default() });
        cluster
    }

    #[tokio::test]
    async fn agents_get_the_current_credentials_and_nothing_else() {
        let (api, operator) = MockApi::start().await;
        for (id, recovery_key) in [("YQ==", "YWFh".repeat(11)), ("Yg==", String::new())] {
            let credentials = json!({"AWS_ACCESS_KEY_ID": id, "AWS_SECRET_ACCESS_KEY": id, "ca.crt": id});
            let mut data = credentials.clone();
            (data["recoveryKey"], data["oldKey"]) = (json!(recovery_key), json!("YQ=="));
            api.reply("GET secrets/s3", json!({"data": data}));
            let blocked = sync(&cluster("s3"), &operator).await.expect("synced");
            let copy = api.changes().pop().expect("a copy");
            assert_eq!((copy.what, &copy.body["data"]), (format!("PATCH {COPY}"), &credentials));
            assert_eq!(blocked.is_some(), recovery_key.is_empty());
            api.reply(&format!("GET {COPY}"), copy.body);
        }
        api.reply("GET secrets/s3", json!({"data": {}}));
        assert!(sync(&cluster("s3"), &operator).await.expect("synced").is_some());
        clean_up(&cluster("s3"), &operator).await.expect("kept");
        assert!(api.changes().is_empty(), "the agents keep what they have");

        api.reply(&format!("DELETE {COPY}"), json!({}));
        clean_up(&Cluster::new("hf", Default::default()), &operator).await.expect("deleted");
        assert_eq!(api.changes()[0].what, format!("DELETE {COPY}"));
    }

    #[test]
    fn a_web_identity_needs_no_access_key() {
        let secret = from_value(json!({"data": {"recoveryKey": "YWFh".repeat(11)}})).expect("a Secret");
        let mut store = ObjectStore { web_identity: Some(true), ..ObjectStore::default() };
        assert_eq!(problem(&store, Some(&secret)), None);
        (store.proxy, store.proxy_credentials) = (Some("env".into()), Some(true));
        assert_eq!(problem(&store, Some(&secret)).as_deref(), Some("it lacks the key proxyCredentials"));
    }

    #[tokio::test]
    async fn a_users_secret_with_the_name_of_the_copy_is_left_alone() {
        let (api, operator) = MockApi::start().await;
        let data = json!({"AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "YQ==", "recoveryKey": "YWFh".repeat(11)});
        for name in ["secrets/s3", COPY] {
            api.reply(&format!("GET {name}"), json!({"data": data}));
        }
        for name in ["s3", "hf-agent-bucket"] {
            assert!(sync(&cluster(name), &operator).await.expect("synced").is_some());
        }
        clean_up(&Cluster::new("hf", Default::default()), &operator).await.expect("kept");
        assert!(api.changes().is_empty());
    }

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

    #[test]
    fn a_recovery_key_may_be_in_utf16() {
        let key = [&b"\xfe\xff"[..], &b"\0k".repeat(32), b"\0\n"].concat();
        let secret =
            from_value(json!({"data": {"recoveryKey": k8s_openapi::ByteString(key)}})).expect("a Secret");
        let store = ObjectStore { web_identity: Some(true), ..ObjectStore::default() };
        assert_eq!(problem(&store, Some(&secret)), None);
    }
}
