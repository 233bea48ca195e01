//! Faults of the store that last: lost objects, denied deletions and a full bucket.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bucket::RecoveryPoint;
use status::bucket::BucketState;
use types::ObjectId;

use super::checks::PATIENCE;
use super::{EXTENT, World};
use crate::cluster::{SETTINGS, VOLUMES, bucket};
use crate::objects::{LATE_MAX, Quota, is_numbered};
use crate::verdict;

impl World {
    /// Waits for a recovery point, and for all late requests, which could bring an object back.
    async fn quiesce(&self) -> anyhow::Result<RecoveryPoint> {
        self.calm();
        self.pass(Duration::from_millis(LATE_MAX)).await?;
        self.await_current().await?;
        let points = verdict::points(&self.objects.frozen()).await?;
        Ok(points.first().context("there is no root")?.root().clone())
    }

    fn name(&self, object: u64) -> String {
        bucket(&self.objects).name(ObjectId(object))
    }

    /// Deletes an object, or cuts it short.
    fn destroy(&mut self, name: &str) {
        let store = &mut *self.objects.0.lock();
        store.excused.insert(name.to_owned());
        if let Some(bytes) = store.objects.remove(name).filter(|_| self.random.percent(30)) {
            store.objects.insert(name.to_owned(), Arc::new(bytes[..bytes.len().min(4)].to_vec()));
        }
    }

    pub(super) async fn lose_objects(&mut self, variant: u64) -> anyhow::Result<()> {
        let root = self.quiesce().await?;
        let object = self.random.pick(&root.objects().collect::<Vec<_>>());
        match variant {
            1 => self.lose_blob().await,
            2 => {
                let fixed: Vec<String> =
                    self.objects.0.lock().objects.keys().filter(|name| !is_numbered(name)).cloned().collect();
                let name = &fixed[self.random.below(fixed.len() as u64) as usize];
                self.lose_one(name).await.with_context(|| format!("after the loss of {name}"))
            }
            3 => {
                // Every recovery point may be ruined, so the bucket sync has to notice and begin again.
                for object in [object].into_iter().chain(root.copy_of(object)) {
                    self.destroy(&self.name(object));
                }
                self.objects.count("lost metadata", 2);
                self.perhaps_work().await?;
                self.await_current().await.context("after the loss of an object and its copy")
            }
            _ => {
                let name = self.name(object);
                self.lose_one(&name).await.with_context(|| format!("after the loss of {name}"))
            }
        }
    }

    /// An idle cluster must notice a loss as well as a busy one, or one that has a new leader.
    async fn perhaps_work(&mut self) -> anyhow::Result<()> {
        match self.random.below(3) {
            0 => self.work(12).await,
            1 => self.change_leader().await,
            _ => Ok(()),
        }
    }

    /// The loss of one object that is not a blob costs nothing, and is repaired.
    async fn lose_one(&mut self, name: &str) -> anyhow::Result<()> {
        self.destroy(name);
        self.objects.count("lost metadata", 1);
        let objects = self.objects.frozen();
        objects.0.lock().excused.retain(|name| !is_numbered(name));
        ensure!(self.check_newest(&objects).await?, "the newest recovery point is gone");
        self.perhaps_work().await?;
        for _ in 0..PATIENCE.as_secs() / SETTINGS.rpo.as_secs() {
            self.pass(SETTINGS.rpo).await?;
            let objects = self.objects.frozen();
            let newest = verdict::points(&objects).await?.into_iter().next().context("there is no root")?;
            let is_needed = match name {
                "owner" => true,
                _ if is_numbered(name) => newest.root().objects().any(|object| self.name(object) == name),
                _ => name.starts_with("root/"),
            };
            if !is_needed || objects.0.lock().objects.get(name).is_some_and(|bytes| bytes.len() > 4) {
                return Ok(());
            }
        }
        bail!("it is not replaced: {:?}", self.leader.sync.report())
    }

    /// What the disk still has is uploaded again. If anything else is lost, the status says so until its files are deleted.
    async fn lose_blob(&mut self) -> anyhow::Result<()> {
        let live = verdict::live_extents(&self.rows())?;
        let blobs: Vec<ObjectId> = live.iter().filter_map(|row| Some(row.blob?.object)).collect();
        if blobs.is_empty() {
            return Ok(());
        }
        let blob = self.random.pick(&blobs);
        self.destroy(&self.name(blob.0));
        self.objects.count("lost blobs", 1);
        if self.random.percent(30) {
            self.change_leader().await?;
        }
        let in_blob = |world: &World| {
            let mut live = verdict::live_extents(&world.rows())?;
            live.retain(|row| row.blob.is_some_and(|at| at.object == blob));
            anyhow::Ok(live)
        };
        for _ in 0..PATIENCE.as_secs() / SETTINGS.rpo.as_secs() {
            self.pass(SETTINGS.rpo).await?;
            let left = in_blob(self)?;
            if left.is_empty() {
                return Ok(());
            }
            if self.state() != BucketState::Current && left.iter().all(|row| row.is_offloaded()) {
                self.empty(left[0].id.volume.0 as usize - 1)?;
                return self.delete_snapshots(0);
            }
        }
        bail!("{:?} are in a lost blob: {:?}", in_blob(self)?, self.leader.sync.report())
    }

    /// Puts some objects under a hold, which lasts until the end of the history. All other garbage must be deleted.
    pub(super) async fn hold_objects(&mut self) -> anyhow::Result<()> {
        let percent = self.random.pick(&[5, 50]);
        {
            let store = &mut *self.objects.0.lock();
            let mut names = store.objects.keys().filter(|name| is_numbered(name));
            store.held.extend(names.next().cloned());
            store.held.extend(names.filter(|_| self.random.percent(percent)).cloned());
        }
        self.work(20).await
    }

    /// The bucket reaches its quota while uploads wait. Then files are deleted, which must make room.
    pub(super) async fn fill_bucket(&mut self, variant: u64) -> anyhow::Result<()> {
        self.delete_snapshots(0)?;
        for volume in 0..VOLUMES.len() {
            let tier = self.random.pick(&["mirror", "s3-only"]);
            self.set_tier(volume, tier, None).await?;
            self.fill(volume).await?;
        }
        self.quiesce().await?;
        if variant < 2 || self.random.percent(50) {
            // Without older garbage, only the deleted files can make room.
            self.pass(3 * SETTINGS.grace).await?;
        }
        {
            let store = &mut *self.objects.0.lock();
            let bytes = store.usage() + self.random.pick(&[0, 0, EXTENT as usize / 2]);
            store.quota = Some(Quota { bytes, is_strict: variant % 2 == 1, is_reached: false });
        }
        for ino in self.files.clone().into_iter().take(2) {
            self.overwrite(0, ino).await?;
            self.note_state()?;
        }
        self.pass(2 * SETTINGS.rpo).await?;
        if self.random.percent(40) {
            self.change_leader().await?;
        }
        (1..VOLUMES.len()).try_for_each(|volume| self.empty(volume))?;
        let resumed = self.await_current().await;
        let quota = self.objects.0.lock().quota.take();
        resumed.with_context(|| format!("deletions make no room under {quota:?}"))
    }
}
