//! Tests of the crate `gateway`.

mod failover;
mod files;
mod kernel;
mod limits;
mod waiters;

use std::time::Duration;

use gateway::{Caller, CreateMode, Gateway, Ino, Networks, SetAttr, Volume};

use crate::Fixture;

static ROOT: Caller = Caller::ROOT;
static ALICE: Caller = Caller::new(1000, 1000, Vec::new());
static BOB: Caller = Caller::new(1001, 1001, Vec::new());

fn volume_of(gateway: &Gateway) -> Volume {
    gateway.volumes()[0].clone()
}

/// A cluster, its gateway's volume, and the same volume as a pod has it.
async fn start() -> (Fixture, Volume, Volume) {
    let fixture = Fixture::new(&["data"]).await;
    let (volume, pod) = (volume_of(&fixture.gateway()), volume_of(&*fixture.other().await));
    // Both can take leases after this.
    tokio::time::sleep(Duration::from_millis(10)).await;
    (fixture, volume, pod)
}

fn with_mode(mode: u32) -> SetAttr {
    SetAttr { mode: Some(mode), ..SetAttr::default() }
}

/// Creates a file of Alice's.
async fn create(volume: &Volume, name: &str, mode: u32) -> Ino {
    volume
        .create(&ALICE, Ino::ROOT, name.as_bytes(), CreateMode::Guarded(with_mode(mode)))
        .await
        .unwrap()
        .attr
        .ino
}

#[test]
fn networks_match_peers_of_either_socket_family() {
    let networks = Networks(["10.0.0.0/24", "fd00::1"].map(|text| text.parse().unwrap()).into());
    let allowed = ["10.0.0.9", "::ffff:10.0.0.9", "fd00::1", "10.0.1.9", "fd00::2"]
        .map(|peer| networks.contains(peer.parse().unwrap()));
    assert_eq!(allowed, [true, true, true, false, false]);
    assert!("10.0.0.0/33".parse::<gateway::Network>().is_err());
}

#[tokio::test]
async fn the_reference_lists_every_metric() {
    let gateway = Fixture::new(&["data"]).await.gateway();
    let (metrics, page) = (gateway.metrics(), include_str!("../../../../docs/reference/metrics.md"));
    metrics.request("nfs3", "read", "ok", Duration::ZERO);
    metrics.refused("network");
    metrics.set_state("clients", 1);
    metrics.set_available("data", true);
    let scrape = metrics.text();
    let families: Vec<&str> =
        scrape.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    assert!(
        !families.is_empty() && families.iter().all(|name| page.contains(&format!("| `{name}"))),
        "{families:?}"
    );
}
