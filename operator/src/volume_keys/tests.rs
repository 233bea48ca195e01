use identity::{Name, Role};
use kms::{KeeperError, KmsError, Sweep};
use serde_json::json;
use status::access::{RefusalReason, RefusedNode};
use status::keys::WrappedKey;
use volume_api::{Answer, Request};

use super::records::secret_of;
use super::{Health, check_access};
use crate::metadata_client::{MetadataError, VolumeService};
use crate::mock_api::MockApi;
use crate::{DRIVER, handle};

const CLUSTER: &str = "00000000-0000-0000-0000-000000000000";

struct Leader;

impl VolumeService for Leader {
    fn cluster_id(&self) -> String {
        CLUSTER.to_owned()
    }

    async fn request(&self, _: &Request) -> Result<Answer, MetadataError> {
        Err(MetadataError::unexpected())
    }
}

#[tokio::test]
async fn without_a_pod_only_the_replicator_gets_a_key_and_only_of_what_it_exports() {
    let (api, operator) = MockApi::start().await;
    for resource in ["pods", "persistentvolumes", "clusters"] {
        api.list(resource, json!([]));
    }
    for (role, is_exported, refusal) in [
        (Role::Replicator, true, None),
        (Role::Replicator, false, Some("is not replicated")),
        (Role::Client, true, Some("no pod on n1")),
        (Role::Agent, true, Some("mounts no claims")),
        (Role::Metadata, true, Some("mounts no claims")),
    ] {
        let peer = Name { cluster: uuid::Uuid::nil(), role, node: "n1".into() };
        let why = check_access(&operator, &Leader, (&peer, &[][..]), 7, is_exported)
            .await
            .err()
            .map(|why| why.to_string());
        assert_eq!(why.is_some(), refusal.is_some(), "{peer}: {why:?}");
        assert!(why.unwrap_or_default().contains(refusal.unwrap_or_default()), "{peer}");
    }
    let peer = Name { cluster: uuid::Uuid::nil(), role: Role::Replicator, node: "n1".into() };
    for name in ["n1", "n2"] {
        let (name, reason) = (name.to_owned(), RefusalReason::Revoked);
        let refused = [RefusedNode { name, reason, since: 0, by: String::new(), seen: true }];
        let checked = check_access(&operator, &Leader, (&peer, refused.as_slice()), 7, true).await;
        assert_eq!(checked.is_err(), refused[0].name == peer.node);
    }
}

#[tokio::test]
async fn a_key_moves_only_with_the_secret_of_its_own_volume() {
    let (api, operator) = MockApi::start().await;
    let pv = |id: u32, namespace: &str| {
        let secret = json!({"name": format!("keys-{id}"), "namespace": namespace});
        let csi = json!({"driver": DRIVER, "volumeHandle": handle::format(CLUSTER, id, None), "nodeStageSecretRef": secret});
        let pv = json!({"metadata": {"name": format!("pv-{id}")}, "spec": {"csi": csi}});
        api.reply(&format!("GET persistentvolumes/pv-{id}"), pv.clone());
        pv
    };
    api.list("persistentvolumes", json!([pv(1, "storage"), pv(2, "tenant")]));
    let volume = |id: u32| WrappedKey { volume: id, name: Some(format!("v{id}")), ..WrappedKey::default() };
    assert_eq!(secret_of(&operator, CLUSTER, &volume(1)).await, Ok("keys-1".to_owned()));
    for id in [2, 3] {
        assert!(secret_of(&operator, CLUSTER, &volume(id)).await.is_err());
    }
    let metadata = json!({"name": "v2", "annotations": {"holdfast.io/key-secret": "copy"}});
    api.reply("GET volumes/v2", json!({"metadata": metadata, "spec": {"capacity": "1Gi"}}));
    assert_eq!(secret_of(&operator, CLUSTER, &volume(2)).await, Ok("copy".to_owned()));

    api.list("volumes", json!([]));
    let spec = json!({"capacity": "1Gi", "source": handle::format(CLUSTER, 1, Some(4))});
    api.reply("GET volumes/v3", json!({"metadata": {"name": "v3"}, "spec": spec}));
    assert_eq!(secret_of(&operator, CLUSTER, &volume(3)).await, Ok("keys-1".to_owned()));
}

#[test]
fn the_condition_names_the_keys_that_must_stay() {
    let (health, mut conditions) = (Health::default(), Vec::new());
    let needed = [("next".to_owned(), true), ("old".to_owned(), false)].into();
    health.note(Ok(Sweep { needed, ..Sweep::default() }));
    health.set_condition(true, &mut conditions);
    let message = json!(conditions[0])["message"].to_string();
    assert!(message.contains("next, old (only in the trash and in snapshots)"), "{message}");
}

#[test]
fn the_condition_and_the_metrics_follow_the_last_pass() {
    let (health, mut conditions) = (Health::default(), Vec::new());
    let term = health.begin_term();
    let mut reason_after = |swept: Result<Sweep, KeeperError>| {
        health.note(swept);
        health.set_condition(true, &mut conditions);
        conditions[0].reason.clone()
    };
    let mut sweep = Sweep::default();
    assert_eq!(reason_after(Ok(sweep.clone())), "KeysCurrent");
    assert_eq!(reason_after(Err(KeeperError::Unavailable("no leader".into()))), "KeysCurrent");
    sweep.stuck.insert(7, (None, KeeperError::Contended));
    assert_eq!(reason_after(Ok(sweep.clone())), "KeysStuck");
    assert!(health.text().contains("kms_ready 1\n") && health.text().contains("kms_stuck_volumes 1\n"));
    sweep.keys.insert("volumes".into(), Err(KmsError::Silent("Vault".into())));
    assert_eq!(reason_after(Ok(sweep)), "Unavailable");
    assert!(health.text().contains("kms_ready 0\n"));
    drop(term);
    assert!(health.text().lines().all(|line| line.starts_with('#')));
    health.set_condition(false, &mut conditions);
    assert!(conditions.is_empty());
}

#[test]
fn a_missing_kms_is_reported_while_volumes_need_it() {
    let (health, mut conditions) = (Health::default(), Vec::new());
    let needing = |is_live: Option<bool>| {
        let needed = is_live.map(|is_live| ("volumes".to_owned(), is_live)).into_iter().collect();
        Sweep { needed, lacks_kms: true, ..Sweep::default() }
    };
    for is_live in [true, false] {
        health.note(Ok(needing(Some(is_live))));
        health.set_condition(false, &mut conditions);
        assert_eq!((conditions[0].status.as_str(), conditions[0].reason.as_str()), ("False", "NoKms"));
        assert_eq!(health.missing_kms().is_some(), is_live);
        assert!(health.text().contains("kms_ready 0\n"));
    }
    Health::default().set_condition(false, &mut conditions);
    assert_eq!(conditions.len(), 1, "a new leader has made no pass yet");
    health.note(Ok(needing(None)));
    health.set_condition(false, &mut conditions);
    assert!(conditions.is_empty() && health.text().lines().all(|line| line.starts_with('#')));
}

#[test]
fn one_node_cannot_take_all_turns() {
    let keys = super::VolumeKeys::default();
    let taken: Vec<_> = (0..super::REQUESTS_MAX).filter_map(|_| keys.turn("greedy")).collect();
    assert!(keys.turn("greedy").is_none() && keys.turn("modest").is_some());
    drop(taken);
    assert!(keys.turn("greedy").is_some());
}
