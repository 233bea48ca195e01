//! Builds a cluster: nodes, a leader, volumes and mounts.

use std::sync::Arc;

use namespace::{Command, Reply};
use status::admin::{AdminAnswer, AdminRequest, NodeUpdate};
use types::{Compression, Encryption, Redundancy, VolumeOptions};

use super::leader::{admin, elect};
use super::mount::{Mount, ROOT};
use super::world::{State, World};

/// The files that each volume has, roughly.
pub(super) const FILES: usize = 20;

impl State {
    /// The redundancies that volumes have, with the widest one last.
    pub(super) fn redundancies(&self) -> [Redundancy; 3] {
        match self.has_codes {
            false if self.controls.has_sites => [2, 3, 4].map(Redundancy::copies),
            true if self.has_bad_blocks => {
                [Redundancy::copies(1), Redundancy::copies(2), Redundancy::of_group(6, 4)]
            }
            true => [Redundancy::copies(2), Redundancy::of_group(3, 2), Redundancy::of_group(6, 4)],
            false => [1, 2, 3].map(Redundancy::copies),
        }
    }

    /// Adds a node of a random size, in one of the zones if there are any.
    pub(super) fn add_random_node(&mut self) -> usize {
        let zone =
            if self.zones == 0 { String::new() } else { format!("zone-{}", self.random.below(self.zones)) };
        if self.controls.are_used {
            return self.add_node_with_classes(zone);
        }
        let disks = self.random.pick(&[1, 1, 1, 1, 1, 2, 2, 3]);
        let disks: Vec<u64> = (0..disks).map(|_| self.random.pick(&[48, 64, 96, 128, 256])).collect();
        self.add_node(zone, &disks)
    }

    /// Adds a node to a running cluster.
    pub(super) fn grow(&mut self) -> usize {
        let node = self.add_random_node();
        self.event("nodes added", (node, self.nodes[node].disks.clone()));
        node
    }
}

/// Starts a leader for the nodes that the world has, and creates a volume for each redundancy.
pub(super) async fn start(world: &Arc<World>, volumes: &[Redundancy]) {
    world.state().run(Command::RegisterNode { node: 1, incarnation: 1 });
    elect(world);
    let driver = world.driver().await;
    driver.raise_level(namespace::FEATURE_LEVEL).await.expect("nothing fails yet");
    let nodes = world.state().nodes.len();
    for node in 0..nodes {
        announce(world, node).await;
    }
    for redundancy in volumes {
        let name = format!("volume-{}", redundancy.width());
        let mut options = VolumeOptions { redundancy: Some(*redundancy), ..VolumeOptions::default() };
        if world.state().has_reductions {
            options.compression = world.state().random.pick(&[Compression::Lz4, Compression::Zstd]);
            (options.encryption, options.dedupe) = (Encryption::Aes256Gcm, true);
        }
        let create = Command::CreateWithOptions {
            options,
            name: name.clone().into_bytes(),
            limit: 1 << 40,
            hash_key: [1; 16],
            mode: 0o755,
            cred: ROOT,
        };
        let Reply::Volume(volume) = world.state().run(create) else { panic!("cannot create a volume") };
        world.state().volumes.push((volume, name));
        driver.provide(*redundancy).await.expect("nothing fails yet");
    }
}

/// Waits until the leader knows a node, and tells it the node's zone.
pub(super) async fn announce(world: &World, node: usize) {
    let (name, zone) = world.with(|state| (state.nodes[node].name.clone(), state.nodes[node].zone.clone()));
    while world.with(|state| state.has_disks(node)) {
        let nodes = vec![NodeUpdate { name: name.clone(), zone: Some(zone.clone()), intent: None }];
        if let AdminAnswer::Nodes { nodes } = admin(world, AdminRequest::UpdateNodes { nodes }).await
            && nodes.iter().any(|node| node.name == name)
        {
            return;
        }
        world.pause(100..400).await;
    }
}

/// Mounts every volume.
pub(super) fn mount_all(world: &Arc<World>) -> Vec<Arc<Mount>> {
    let volumes = world.state().volumes.clone();
    volumes.iter().map(|(volume, _)| Mount::open(world, *volume)).collect()
}

/// Starts two writers on each mount.
pub(super) fn start_writers(world: &World, mounts: &[Arc<Mount>]) {
    for mount in mounts.iter().chain(mounts) {
        let writer = tokio::spawn(Arc::clone(mount).work(FILES));
        world.state().writers.push((mount.volume(), writer));
    }
}
