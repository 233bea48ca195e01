//! The tier of volumes that name none.

use std::sync::Arc;

use meta_client::MetaService;
use namespace::{Command, Envelope, Reply, SnapshotChange, SnapshotId};
use status::admin::{AdminAnswer, AdminRequest};
use status::modify::ModifyVolume;
use types::{VolumeId, VolumeOptions};

use super::super::Nodes;
use super::groups::{cluster, create, options_of, words};
use crate::GroupProvisioner;

async fn tier_of(nodes: &Nodes, volume: VolumeId) -> Option<String> {
    options_of(nodes, volume).await.get(VolumeOptions::TIER)
}

/// Creates a volume, and returns its tier.
async fn tier_of_new(nodes: &Nodes, name: &str, options: &str) -> Option<String> {
    tier_of(nodes, create(nodes, name, options).await.expect("created")).await
}

async fn without_tier(nodes: &Nodes) -> Vec<String> {
    nodes.driver.learn_schemes().await.expect("read");
    nodes.driver.without_tier().values().cloned().collect()
}

#[tokio::test]
async fn with_a_bucket_new_volumes_and_clones_are_mirrored_unless_they_name_a_tier() {
    let nodes = cluster(&[10]).await;
    nodes.driver.raise_level(4).await.expect("raised");
    let old = create(&nodes, "old", "redundancy=replica:1").await.expect("created");
    nodes.driver.offload().is_configured = true;
    assert_eq!(tier_of_new(&nodes, "new", "").await.as_deref(), Some("mirror"));
    for tier in ["local", "s3-only"] {
        assert_eq!(tier_of_new(&nodes, tier, &format!("tier={tier}")).await.as_deref(), Some(tier));
    }
    assert_eq!(tier_of_new(&nodes, "old", "").await, None, "a repeated creation changes nothing");

    let snapshot = SnapshotChange::Create { name: "s".into(), volumes: vec![(old, true)] };
    assert_eq!(nodes.cluster.service.run(Command::Snapshot(snapshot)), Reply::Done);
    let (source, options) = (SnapshotId { volume: old, number: 1 }, VolumeOptions::with_copies(Some(1)));
    let command =
        Command::Snapshot(SnapshotChange::Clone { source, name: "c".into(), limit: 1 << 30, options });
    let service = GroupProvisioner::new(nodes.cluster.service(), Arc::clone(&nodes.driver));
    let Ok(Reply::Volume(clone)) = service.call(Envelope { slot: None, command }).await else {
        panic!("no clone")
    };
    assert_eq!(tier_of(&nodes, clone).await.as_deref(), Some("mirror"));
    assert_eq!(without_tier(&nodes).await, ["old"]);
}

#[tokio::test]
async fn the_choice_of_local_is_stored_once_every_process_can_read_it() {
    let nodes = cluster(&[10]).await;
    nodes.driver.offload().is_configured = true;
    let choose = async || {
        let request = AdminRequest::ModifyVolume(ModifyVolume::new("early", words("tier=local")));
        !matches!(nodes.ask(request).await, AdminAnswer::Refused { .. })
    };
    assert_eq!(tier_of_new(&nodes, "early", "tier=local").await, None);
    assert!(choose().await, "release 0.4 accepts the request");

    nodes.driver.raise_level(4).await.expect("raised");
    nodes.driver.set_clients_below(4, vec!["old".into()]);
    assert_eq!(tier_of_new(&nodes, "late", "tier=local").await, None);
    assert!(!choose().await);
    assert_eq!(without_tier(&nodes).await, ["early", "late"]);

    nodes.driver.set_clients_below(4, Vec::new());
    assert!(choose().await);
    assert_eq!(without_tier(&nodes).await, ["late"]);
}

#[tokio::test]
async fn no_volume_is_mirrored_by_default_before_blobs_are_encrypted() {
    let nodes = cluster(&[10]).await;
    nodes.driver.raise_level(3).await.expect("raised");
    nodes.driver.offload().is_configured = true;
    assert_eq!(tier_of_new(&nodes, "early", "").await, None);
    assert_eq!(without_tier(&nodes).await, ["early"]);
}

#[tokio::test]
async fn a_local_volume_is_not_uploaded_before_blobs_are_encrypted() {
    let nodes = cluster(&[10]).await;
    let volume = create(&nodes, "old", "").await.expect("created");
    nodes.driver.offload().is_configured = true;
    for (level, tier) in [(3, None), (4, Some("mirror"))] {
        nodes.driver.raise_level(level).await.expect("raised");
        nodes.ask(AdminRequest::ModifyVolume(ModifyVolume::new("old", words("tier=mirror")))).await;
        assert_eq!(tier_of(&nodes, volume).await.as_deref(), tier);
    }
}
