//! Two clusters, their replicators, and a link that reorders and loses messages.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::{Arc, OnceLock, Weak};

use extents::Extents;
use namespace::replication::{Action, RECORDS_MAX};
use namespace::{SessionInfo, SnapshotId, VolumeInfo};
use parking_lot::Mutex;
use random::Random;
use site_fixture::{Cluster, Faults, Mount, NODE, Tree};
use types::{SessionId, VolumeId, VolumeOptions};

use crate::{
    BoxFuture, Error, ErrorKind, Link, Replication, Replicator, Role, Round, Site, Storage, control,
};

pub(super) const NAME: &str = "dr";
pub(super) const EAST: usize = 0;
pub(super) const WEST: usize = 1;

impl Storage for Cluster {
    fn extents<'a>(
        &'a self,
        volume: &'a VolumeInfo,
        session: Option<SessionInfo>,
    ) -> BoxFuture<'a, Result<Arc<Extents>, String>> {
        Box::pin(ready(Ok(Arc::new(self.open(volume, session.map_or(SessionId(0), |info| info.session))))))
    }
}

struct Wire {
    peer: OnceLock<Weak<Replicator>>,
    faults: Arc<Faults>,
    random: Mutex<Random>,
}

impl Link for Wire {
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        let delay = self.random.lock().below(4);
        Box::pin(async move {
            for _ in 0..delay {
                tokio::task::yield_now().await;
            }
            self.faults.pass("before a request")?;
            let response = self.peer.get().and_then(Weak::upgrade).unwrap().answer(&request).await;
            self.faults.pass("before a response").map(|()| response)
        })
    }
}

pub(super) struct World {
    pub(super) clusters: [Arc<Cluster>; 2],
    pub(super) volumes: [Vec<VolumeId>; 2],
    pub(super) replicators: Vec<Arc<Replicator>>,
    pub(super) faults: Arc<Faults>,
    pub(super) random: Random,
    /// The content of each point, by snapshot name and position of the volume.
    points: BTreeMap<(String, usize), Tree>,
    checked: BTreeSet<(usize, String, SnapshotId)>,
}

impl World {
    /// Two sites with one volume each, which east replicates to west.
    pub(super) async fn simple() -> World {
        let world = World::new(test_support::settings::seed(), 1, Default::default());
        world.create().await;
        world
    }

    pub(super) fn new(seed: u64, volumes: u64, options: [VolumeOptions; 2]) -> World {
        let faults = Arc::<Faults>::default();
        let clusters = [0, 1].map(|site| Cluster::start(site, seed, Arc::clone(&faults)));
        // So that the sites' volumes have different IDs.
        clusters[WEST].create_volume("other", VolumeOptions::default());
        let create = |site: usize, at| clusters[site].create_volume(&format!("v{at}"), options[site].clone());
        let volumes = [EAST, WEST].map(|site| (0..volumes).map(|at| create(site, at)).collect());
        let (replicators, points, checked) = Default::default();
        let mut world =
            World { clusters, volumes, replicators, faults, random: Random::new(seed), points, checked };
        world.restart(RECORDS_MAX as u32);
        world
    }

    pub(super) async fn create(&self) {
        for (site, role) in [(EAST, Role::Primary), (WEST, Role::Secondary)] {
            control::create(&*self.clusters[site], NAME, &self.volumes[site], role).await.unwrap();
        }
    }

    /// Replaces both replicators.
    pub(super) fn restart(&mut self, page_size: u32) {
        let wires = [(); 2].map(|()| {
            let random = Mutex::new(Random::new(self.random.draw()));
            Arc::new(Wire { peer: OnceLock::new(), faults: Arc::clone(&self.faults), random })
        });
        self.replicators.clear();
        for (at, cluster) in self.clusters.iter().enumerate() {
            let site = Site {
                service: cluster.clone(),
                storage: cluster.clone(),
                clock: cluster.clone(),
                node: NODE,
                incarnation: 1,
            };
            let mut replicator = Replicator::new(site, NAME, wires[at].clone());
            replicator.page_size = page_size;
            self.replicators.push(Arc::new(replicator));
            wires[1 - at].peer.set(Arc::downgrade(&self.replicators[at])).unwrap();
        }
    }

    pub(super) fn mount(&self, site: usize) -> Mount {
        Mount::open(&self.clusters[site], self.volumes[site][0]).unwrap()
    }

    /// Makes random calls on each volume of a site.
    pub(super) async fn work(&mut self, site: usize, calls: u64) {
        for volume in &self.volumes[site] {
            Mount::open(&self.clusters[site], *volume).unwrap().work(&mut self.random, calls).await;
        }
    }

    pub(super) async fn state(&self, site: usize) -> Replication {
        control::state(&*self.clusters[site], NAME).await.unwrap()
    }

    pub(super) async fn change(&self, site: usize, action: Action) -> Result<(), Error> {
        control::change(&*self.clusters[site], &*self.clusters[site], NAME, action).await
    }

    pub(super) async fn heads(&self, site: usize) -> Vec<Tree> {
        let mut trees = Vec::new();
        for volume in &self.volumes[site] {
            trees.push(Tree::of_head(&self.clusters[site], *volume).await);
        }
        trees
    }

    /// A round that must succeed, and make the sites equal.
    pub(super) async fn round(&mut self, site: usize) -> Round {
        let round = self.replicators[site].step().await.unwrap().unwrap();
        for (copy, original) in self.heads(1 - site).await.iter().zip(self.heads(site).await) {
            copy.assert_shows(&original);
        }
        self.check().await;
        round
    }

    /// A round that must fail.
    pub(super) async fn refusal(&self, site: usize) -> ErrorKind {
        self.replicators[site].step().await.unwrap_err().kind
    }

    /// A step with a fault. Returns where that happened, unless the step was shorter.
    pub(super) async fn step_with_fault(
        &mut self,
        site: usize,
        step: u64,
        is_crash: bool,
    ) -> Option<&'static str> {
        self.faults.arm(step, is_crash);
        let result = self.replicators[site].step().await;
        let place = self.faults.disarm();
        if let Err(error) = result {
            let is_expected = match error.kind {
                ErrorKind::Unavailable => place.is_some(),
                kind => matches!(kind, ErrorKind::SplitBrain | ErrorKind::NeedsResync),
            };
            assert!(is_expected, "{error}");
        }
        if is_crash {
            self.restart(self.replicators[site].page_size);
        }
        self.check().await;
        place
    }

    /// Promotes by force. The site must then show exactly its last complete point.
    pub(super) async fn force(&mut self, site: usize) {
        let before = self.state(site).await;
        self.change(site, Action::Promote(Some(before.epoch))).await.unwrap();
        let name = before.base.unwrap().snapshot_name();
        for (at, head) in self.heads(site).await.into_iter().enumerate() {
            let expected = &self.points[&(name.clone(), at)];
            head.assert_shows(expected);
            assert_eq!(head.quotas, expected.quotas);
        }
    }

    /// Resyncs a site. A snapshot must then have what it had.
    pub(super) async fn resync(&mut self, site: usize) {
        let (before, heads) = (self.state(site).await, self.heads(site).await);
        self.change(site, Action::Resync(before.epoch)).await.unwrap();
        for (volume, head) in self.volumes[site].iter().zip(heads).filter(|_| before.incoming.is_none()) {
            let (name, snapshot) = self.clusters[site].metadata().snapshots(*volume).pop().unwrap();
            assert_eq!(name, Replication::diverged_name(before.epoch));
            assert_eq!(Tree::of_snapshot(&self.clusters[site], snapshot).await, head);
        }
    }

    /// Runs fsck, and checks that each point shows the same at both sites, and that no snapshot shows a partial transfer.
    pub(super) async fn check(&mut self) {
        for (site, cluster) in self.clusters.iter().enumerate() {
            cluster.metadata().fsck();
            for (at, volume) in self.volumes[site].iter().enumerate() {
                let mut snapshots = cluster.metadata().snapshots(*volume);
                assert!(snapshots.iter().filter(|(name, _)| name.starts_with("replication-")).count() <= 2);
                snapshots.retain(|(name, id)| self.checked.insert((site, name.clone(), *id)));
                for (name, id) in snapshots {
                    let tree = Tree::of_snapshot(cluster, id).await;
                    assert!(
                        !tree.lines.keys().any(|name| name.contains(".holdfast")),
                        "{name} is incomplete"
                    );
                    if name.starts_with("replication-") {
                        let point = self.points.entry((name, at)).or_insert_with(|| tree.clone());
                        tree.assert_shows(point);
                        point.quotas = tree.quotas.max(point.quotas.clone());
                    }
                }
            }
        }
    }
}
