//! Lets volumes with preferred locality follow their mounts, as long as those are all on one node.
//!
//! That includes shared mounts, because a virtual machine that can migrate has one.
//!
//! Once a volume has been mounted on another node for a while, the leader makes that node the volume's home, and starts a job that
//! brings a copy of the data there. The wait keeps a short visit, such as that of a backup pod, from rewriting the volume. It starts
//! again whenever the mount ends or moves on. Its start is recorded, so that a new leader continues it.

use std::collections::BTreeMap;
use std::time::Duration;

use meta_client::VolumeWatch;
use namespace::PlacementChange;
use serde::{Deserialize, Serialize};
use types::{VolumeId, VolumeLocality, VolumeOptions};

use super::{Jobs, JobsStep};
use crate::driver::{Driver, DriverError};

/// What the key of an [`Arrival`] begins with. The volume's ID follows.
const ARRIVAL: &str = "follow/";

/// The longest interval between two looks at the sessions. Only those of volumes whose rows have changed are read.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The volumes whose sessions one step reads.
const VOLUMES_PER_STEP: usize = 64;

/// The record of a volume that is mounted on another node than its home.
#[derive(Serialize, Deserialize)]
struct Arrival {
    node: String,
    /// When the mount was first seen there, in seconds since 1970.
    since: u64,
}

#[derive(Default)]
pub(super) struct State {
    /// How long a mount must stay on a node until the volume follows it.
    after: Duration,
    watch: VolumeWatch,
    next_look: Duration,
    /// The volumes that this look has yet to handle. Those that follow no mount have no options here.
    due: BTreeMap<VolumeId, Option<VolumeOptions>>,
    /// The node of each volume with preferred locality that is mounted on only one.
    pub(super) mounted: BTreeMap<VolumeId, String>,
}

impl State {
    pub(super) fn new(after: Duration) -> State {
        State { after, ..State::default() }
    }
}

fn follows(options: &VolumeOptions) -> bool {
    options.locality() == VolumeLocality::Preferred
}

impl Driver {
    /// Sets the function that turns the node numbers of sessions into names. Without it, no volume follows its mount.
    pub fn set_node_names(&self, name_of: impl Fn(u64) -> Option<String> + Send + Sync + 'static) {
        self.hints().node_names = Some(std::sync::Arc::new(name_of));
    }

    /// The node number of a volume's exclusive session, or else of all its shared ones; and whether they are shared.
    async fn only_node(&self, volume: VolumeId) -> Result<Option<(u64, bool)>, DriverError> {
        let rows = self.service().read(namespace::sessions_of(volume)).await?.into_rows()?;
        let sessions = namespace::open_sessions(volume, &rows)?;
        let Some(first) = sessions.iter().min_by_key(|session| session.is_shared) else { return Ok(None) };
        let is_alone = !first.is_shared || sessions.iter().all(|other| other.info.node == first.info.node);
        Ok(is_alone.then_some((first.info.node, first.is_shared)))
    }

    /// Sets a volume's home, unless it has stopped following its mount. Returns whether it did.
    async fn move_home(&self, volume: VolumeId, node: &str) -> Result<bool, DriverError> {
        let _changing = self.lock_changes().await;
        self.learn_schemes().await?;
        if !self.schemes().volumes.get(&volume).is_some_and(follows) {
            return Ok(false);
        }
        let changes = vec![(VolumeOptions::NODE.into(), node.into())];
        self.change(PlacementChange::SetOptions { volume, changes }).await?;
        tracing::info!(%volume, node, "a volume follows its mount to another node");
        self.learn_schemes().await.map(|()| true)
    }
}

impl Jobs {
    /// Looks where the next few volumes are mounted.
    pub(super) async fn follow_mounts(&mut self) -> Result<JobsStep, DriverError> {
        let now = self.driver.elapsed();
        if self.follow.due.is_empty() && now >= self.follow.next_look {
            self.follow.next_look = now + LOOK_EVERY.min(self.follow.after / 4);
            self.find_due().await?;
        }
        for _ in 0..VOLUMES_PER_STEP {
            let Some((volume, options)) = self.follow.due.pop_first() else { return Ok(JobsStep::Idle) };
            // A volume that is not done returns with the next look, even if its rows stay as they are.
            if self.driver.service().is_reachable(volume) && self.follow_mount(volume, options).await? {
                self.follow.watch.done(volume);
            }
        }
        Ok(JobsStep::More)
    }

    async fn find_due(&mut self) -> Result<(), DriverError> {
        let (driver, state) = (&self.driver, &mut self.follow);
        let arrivals = driver.records_under::<Arrival>(ARRIVAL);
        let is_needed = driver.schemes().volumes.values().any(follows);
        if !is_needed && arrivals.is_empty() && state.mounted.is_empty() {
            return Ok(());
        }
        let changed = state.watch.changed(driver.service()).await?;
        // A volume that was purged under another leader is not among the changed ones.
        state.due.extend(arrivals.keys().filter_map(|id| Some((VolumeId(id.parse().ok()?), None))));
        for (id, volume) in changed {
            let options =
                volume.filter(|volume| !volume.is_deleted()).map(|volume| volume.options).filter(follows);
            if options.is_some() {
                state.due.insert(id, options);
            } else {
                state.mounted.remove(&id);
                state.watch.done(id);
            }
        }
        Ok(())
    }

    /// Returns whether nothing is left to do until the volume's rows change.
    async fn follow_mount(
        &mut self,
        volume: VolumeId,
        options: Option<VolumeOptions>,
    ) -> Result<bool, DriverError> {
        let (driver, key) = (&self.driver, format!("{ARRIVAL}{}", volume.0));
        let mount = if options.is_some() { driver.only_node(volume).await? } else { None };
        let (number, is_shared) =
            (mount.map(|(number, _)| number), mount.is_some_and(|(_, is_shared)| is_shared));
        let name_of = driver.hints().node_names.clone();
        let node = number.zip(name_of).and_then(|(number, name_of)| name_of(number));
        let is_unnamed = number.is_some() && node.is_none();
        // A gateway has a shared mount, and a name without disks.
        let has_disks = |node: &String| driver.records().disks.values().any(|disk| disk.node == *node);
        let node = node.filter(|node| !is_shared || has_disks(node));
        match &node {
            Some(node) => self.follow.mounted.insert(volume, node.clone()),
            // A new leader learns the names a little later.
            None if is_unnamed => return Ok(false),
            None => self.follow.mounted.remove(&volume),
        };
        let (home, arrival) =
            (options.as_ref().and_then(VolumeOptions::node), driver.record::<Arrival>(&key));
        if let Some(node) = node.filter(|node| home != Some(node.as_str())) {
            let since = arrival.as_ref().filter(|arrival| arrival.node == node).map(|arrival| arrival.since);
            match since {
                // The first exclusive mount need not wait: no earlier home loses anything by it.
                _ if home.is_none() && !is_shared => _ = driver.move_home(volume, &node).await?,
                None => {
                    return driver
                        .put_record(&key, &Arrival { node, since: driver.wall() })
                        .await
                        .map(|()| false);
                }
                Some(since) if driver.wall().abs_diff(since) < self.follow.after.as_secs() => {
                    return Ok(false);
                }
                Some(_) => {
                    self.placement.followers.extend(driver.move_home(volume, &node).await?.then_some(volume))
                }
            }
        }
        if arrival.is_some() {
            driver.delete_record(&key).await?;
        }
        Ok(true)
    }
}
