//! Sequences of faults that the random histories do not include.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bucket::{LocalMover, Writer, require_probe};
use clock::Clock;
use codec::RecoveryKey;
use extents::Placement;
use extents::memory::MemoryStore;
use heat::Temperature;
use namespace::{Command, ExtentRow, SnapshotChange};
use placement::{AbsenceTimeouts, Driver, Ownership};
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use store::FragmentStore;
use tokio::time::Instant;
use types::{Epoch, Feature, Nanos, Tier, VolumeOptions};
use uuid::Uuid;

use super::{World, new_disk};
use crate::cluster::{Leader, Mount, SETTINGS, VOLUMES, bucket, content};
use crate::metadata::Service;
use crate::objects::Objects;
use crate::verdict;

/// Indexes of [`VOLUMES`].
const MIRROR: usize = 0;
const S3_ONLY: usize = 1;

/// Runs a test on a bucket without random faults.
fn with_world(test: impl AsyncFnOnce(&mut World) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let _turn = crate::tests::with_bug(None);
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?.block_on(async {
        let mut world = World::new(1).await?;
        world.objects.0.lock().fault_percent = Some(0);
        world.settle().await?;
        test(&mut world).await
    })
}

impl World {
    /// Waits long enough for garbage to be deleted.
    async fn settle(&self) -> anyhow::Result<()> {
        self.pass(4 * SETTINGS.grace).await
    }

    /// Checks that all extents of a volume are in the expected place, and can be read.
    async fn expect(
        &self,
        volume: usize,
        place: &str,
        is_there: impl Fn(&ExtentRow) -> bool,
    ) -> anyhow::Result<()> {
        let mut rows = verdict::live_extents(&self.rows())?;
        rows.retain(|row| row.id.volume == VOLUMES[volume]);
        ensure!(!rows.is_empty() && rows.iter().all(is_there), "not {place}: {rows:?}");
        for row in rows {
            let read = self.mounts[volume].extents(&self.leader).read(&row, 0..row.plain_len).await?;
            ensure!(read == content(row.id, row.plain_len), "extent {} differs", row.id);
        }
        Ok(())
    }

    /// The number of live extents whose bytes the store can read.
    fn plaintext_extents(&self) -> anyhow::Result<usize> {
        let (rows, store) = (verdict::live_extents(&self.rows())?, self.objects.0.lock());
        let is_shown = |row: &&ExtentRow| {
            let bytes = content(row.id, row.plain_len);
            store.objects.values().any(|object| object.windows(32).any(|window| window == &bytes[..32]))
        };
        Ok(rows.iter().filter(is_shown).count())
    }

    async fn restart_with_key(&mut self, key: &RecoveryKey) -> anyhow::Result<()> {
        self.service = self.service.elect();
        let writer = Writer::seeded(self.place, self.random.draw());
        self.leader =
            Leader::start_with_key(&self.service, &self.disk, &self.objects, writer, key.clone()).await?;
        self.settle().await
    }

    async fn add_disk(&self, number: u64) -> anyhow::Result<Arc<MemoryStore>> {
        let (disk, store) = new_disk(number);
        self.leader.driver.arrived(disk, &format!("node-{number}"), store.clone()).await?;
        Ok(store)
    }
}

/// Restores a backup of data that has left the disks since. `meanwhile` changes the bytes of each blob.
async fn restore_after_offload(world: &mut World, meanwhile: fn(&mut [u8])) -> anyhow::Result<()> {
    world.set_tier(S3_ONLY, "local", None).await?;
    world.settle().await?;
    world.fill(S3_ONLY).await?;
    let backup = world.rows();
    world.set_tier(S3_ONLY, "s3-only", None).await?;
    world.settle().await?;
    ensure!(world.disk.1.fragments() == 0, "the data has not left the disk");
    change_blobs(world, meanwhile)?;

    world.service = Service::new(backup, world.service.elect().clock);
    let restored = Command::Restored { epoch: Epoch(100), sessions: Vec::new(), keep_until: Nanos(0) };
    world.service.run(None, restored)?;
    world.change_leader().await?;
    world.settle().await
}

fn change_blobs(world: &World, change: fn(&mut [u8])) -> anyhow::Result<()> {
    let objects = &mut world.objects.0.lock().objects;
    let blobs: Vec<_> = objects.values_mut().filter(|bytes| bytes.starts_with(b"HFBLOB")).collect();
    ensure!(!blobs.is_empty(), "the bucket has no blob");
    blobs.into_iter().for_each(|bytes| change(Arc::make_mut(bytes).as_mut_slice()));
    Ok(())
}

#[test]
fn a_restore_finds_data_that_has_left_the_disks_since_the_backup() -> anyhow::Result<()> {
    let headers: [fn(&mut [u8]); 3] = [|_| (), |blob| blob[0] ^= 1, |blob| blob[9] ^= 1];
    headers.into_iter().try_for_each(|damage| {
        with_world(async |world| {
            restore_after_offload(world, damage).await?;
            world.expect(S3_ONLY, "back on the disk", |row| !row.is_offloaded()).await
        })
    })
}

#[test]
fn new_blobs_are_encrypted_from_their_feature_level_on_and_old_ones_stay_readable() -> anyhow::Result<()> {
    with_world(async |world| {
        world.fill(S3_ONLY).await?;
        world.settle().await?;
        ensure!(world.plaintext_extents()? == world.files.len(), "an older release cannot read the blobs");
        world.leader.driver.raise_level(Feature::EncryptedBlobs.level()).await?;
        // Half of the files, so that both kinds of blob are in use.
        for ino in world.files.clone().into_iter().step_by(2) {
            world.overwrite(S3_ONLY, ino).await?;
        }
        world.settle().await?;
        ensure!(world.plaintext_extents()? <= world.files.len() / 2, "a new blob has plaintext");
        world.expect(S3_ONLY, "only in the bucket", ExtentRow::is_offloaded).await?;

        let objects = world.objects.frozen();
        let point = verdict::points(&objects).await?.into_iter().next().context("there is no root")?;
        verdict::check_rows(&verdict::rebuild(&point).await?, &objects, world.service.clock).await
    })
}

#[test]
fn blobs_of_a_former_recovery_key_stay_readable_even_for_metadata_that_never_had_their_key()
-> anyhow::Result<()> {
    with_world(async |world| {
        world.set_tier(S3_ONLY, "local", None).await?;
        world.settle().await?;
        world.fill(S3_ONLY).await?;
        let backup = world.rows();
        world.leader.driver.raise_level(Feature::EncryptedBlobs.level()).await?;
        world.set_tier(S3_ONLY, "s3-only", None).await?;
        world.settle().await?;
        ensure!(world.disk.1.fragments() == 0, "the data has not left the disk");
        ensure!(world.plaintext_extents()? == 0, "a blob has plaintext");

        let new_key = RecoveryKey::new(&"n".repeat(32)).context("the key is too short")?;
        world.restart_with_key(&new_key).await?;
        world.leader.sync.change_key()?;
        world.settle().await?;
        world.expect(S3_ONLY, "only in the bucket", ExtentRow::is_offloaded).await?;

        world.service = Service::new(backup, world.service.elect().clock);
        let restored = Command::Restored { epoch: Epoch(100), sessions: Vec::new(), keep_until: Nanos(0) };
        world.service.run(None, restored)?;
        world.restart_with_key(&new_key).await?;
        world.expect(S3_ONLY, "back on the disk", |row| !row.is_offloaded()).await?;

        ensure!(!world.leader.driver.has(Feature::EncryptedBlobs), "void: the backup has the higher level");
        world.mounts = Mount::open_all(&world.service, 2 + world.service.clock.elapsed().as_millis() as u64)?;
        world.fill(MIRROR).await?;
        world.settle().await?;
        ensure!(world.plaintext_extents()? == 0, "the restore has ended the encryption");
        Ok(())
    })
}

#[test]
fn a_copy_that_gets_its_bucket_in_a_rolling_restart_leaves_the_prefix_to_the_original() -> anyhow::Result<()>
{
    with_world(async |world| {
        let (service, disk) = (world.service.duplicate(), (world.disk.0, Arc::new(world.disk.1.duplicate())));
        // The copy's first leader has no bucket.
        let (shared, clock) = (Arc::new(service.clone()), Arc::new(service.clock));
        let (driver, _) = Driver::without_disks(shared, clock, AbsenceTimeouts::default(), 1).await?;
        require_probe(&driver).await?;
        drop(driver);

        let writer = Writer { is_successor: true, ..Writer::seeded(world.place + 1, world.random.draw()) };
        let copy = Leader::start(&service.elect(), &disk, &world.objects, writer).await?;
        world.settle().await?;
        ensure!(copy.driver.offload().ownership != Ownership::Owned, "the copy has taken the prefix");
        ensure!(world.leader.driver.offload().ownership == Ownership::Owned, "the original is refused");
        Ok(())
    })
}

#[test]
fn a_restore_keeps_a_blob_that_it_cannot_read() -> anyhow::Result<()> {
    with_world(async |world| {
        let flip_footer = |blob: &mut [u8]| blob[blob.len() - 1] ^= 1;
        restore_after_offload(world, flip_footer).await?;
        let error = world.leader.sync.report().error.unwrap_or_default();
        ensure!(error.contains("may hold restored data"), "the status says {error:?}");
        change_blobs(world, flip_footer)?;
        world.settle().await?;
        world.expect(S3_ONLY, "back on the disk", |row| !row.is_offloaded()).await
    })
}

#[test]
fn a_volume_leaves_the_bucket_only_with_intact_copies_on_the_disks() -> anyhow::Result<()> {
    with_world(async |world| {
        world.fill(MIRROR).await?;
        world.settle().await?;
        world.expect(MIRROR, "uploaded", |row| row.blob.is_some()).await?;
        let (rows, groups) = (verdict::live_extents(&world.rows())?, world.leader.driver.groups());
        let fragment = |row: &ExtentRow| {
            let group = groups.iter().find(|group| group.id == row.group).context("no group");
            group.map(|group| group.fragment(row.id, row.layout, 0))
        };
        world.disk.1.delete(vec![fragment(&rows[0])?]).await?;
        world.disk.1.rot(fragment(&rows[1])?, 100);
        world.set_tier(MIRROR, "local", None).await?;
        world.settle().await?;
        world.expect(MIRROR, "only on the disk", |row| row.blob.is_none()).await
    })
}

#[test]
fn a_mirrored_clone_uploads_only_what_it_shares() -> anyhow::Result<()> {
    ["local", "mirror"].into_iter().try_for_each(|first_tier| {
        with_world(async |world| {
            world.set_tier(MIRROR, first_tier, None).await?;
            world.settle().await?;
            // The uploads of a mirrored source are still waiting when it becomes local.
            world.objects.0.lock().away_until = Instant::now() + SETTINGS.grace;
            world.fill(MIRROR).await?;
            let shared: Vec<_> = verdict::live_extents(&world.rows())?.iter().map(|row| row.id).collect();
            world.take_snapshot(MIRROR)?;
            let options = VolumeOptions { tier: Tier::Mirror, ..VolumeOptions::default() };
            let clone = SnapshotChange::Clone {
                source: world.snapshots[0],
                name: "clone".into(),
                limit: 1 << 30,
                options,
            };
            world.service.run(None, Command::Snapshot(clone))?;
            world.pass(SETTINGS.grace / 2).await?;
            world.set_tier(MIRROR, "local", None).await?;
            world.pass(SETTINGS.rpo).await?;
            world.fill(MIRROR).await?;
            for event in ["the clone", "a change of the leader", "the loss of all blobs"] {
                match event {
                    "a change of the leader" => world.change_leader().await?,
                    "the loss of all blobs" => {
                        world.objects.0.lock().objects.retain(|_, bytes| !bytes.starts_with(b"HFBLOB"))
                    }
                    _ => {}
                }
                world.settle().await?;
                let objects = world.objects.frozen();
                let point =
                    verdict::points(&objects).await?.into_iter().next().context("there is no root")?;
                ensure!(point.root().covered.contains(&4), "the clone is not covered after {event}");
                let rows = verdict::rebuild(&point).await?;
                verdict::check_rows(&rows, &objects, world.service.clock).await?;
                for row in verdict::live_extents(&rows)? {
                    ensure!(row.blob.is_some() == shared.contains(&row.id), "after {event}: {row:?}");
                }
            }
            Ok(())
        })
    })
}

#[test]
fn mirrored_data_returns_after_the_loss_of_its_only_disk() -> anyhow::Result<()> {
    with_world(async |world| {
        world.fill(MIRROR).await?;
        world.settle().await?;
        let spare = world.add_disk(2).await?;
        world.disk.1.set_broken(true);
        let request =
            AdminRequest::FailDisk { disk: Uuid::from_bytes(world.disk.0.0), accept_data_loss: false };
        let answer = world.leader.driver.admin(AdminCall { by: "model".into(), request }).await;
        ensure!(matches!(answer, AdminAnswer::Job(_)), "failing the disk gives {answer:?}");
        world.settle().await?;
        ensure!(spare.fragments() == world.files.len(), "{} extents have returned", spare.fragments());
        world.expect(MIRROR, "on the new disk", |row| !row.is_offloaded()).await
    })
}

#[test]
fn an_upload_to_the_wrong_prefix_leaves_the_data_on_the_disks() -> anyhow::Result<()> {
    with_world(async |world| {
        let elsewhere = Objects::new(0, None);
        let wrong = Arc::new(LocalMover::new(bucket(&elsewhere), None, Arc::new(world.service.clock)));
        let right = world.leader.driver.offload().mover.replace(wrong);
        world.fill(S3_ONLY).await?;
        world.settle().await?;
        ensure!(!elsewhere.0.lock().objects.is_empty(), "nothing was uploaded");
        world.expect(S3_ONLY, "only on the disk", |row| row.blob.is_none()).await?;
        world.leader.driver.offload().mover = right;
        world.settle().await?;
        world.expect(S3_ONLY, "only in the bucket", ExtentRow::is_offloaded).await
    })
}

#[test]
fn a_stream_is_cached_only_when_it_is_repeated() -> anyhow::Result<()> {
    with_world(async |world| {
        let row = world.mounts[S3_ONLY].seal(&world.leader, 1 << 20).await?;
        world.mounts[S3_ONLY].commit(&world.service, world.files[0], row)?;
        world.settle().await?;
        let (dir, clock) = (tempfile::tempdir()?, Arc::new(world.service.clock));
        let config = extent_cache::Config::new(dir.path().join("cache"), 4 << 20, [0; 16]);
        let cache = extent_cache::ExtentCache::open(extent_cache::Config { free_percent: 0, ..config })?;
        let mover = LocalMover::new(bucket(&world.objects), Some(cache), clock);
        world.leader.driver.offload().mover = Some(Arc::new(mover));
        for expected in [(1, 0), (2, 0), (2, 1)] {
            world.expect(S3_ONLY, "only in the bucket", ExtentRow::is_offloaded).await?;
            world.settle().await?;
            let report = world.leader.sync.report();
            ensure!((report.fetched_reads, report.cached_reads) == expected, "{report:?}");
        }
        Ok(())
    })
}

#[test]
fn a_leader_that_starts_during_an_outage_lets_writers_wait() -> anyhow::Result<()> {
    with_world(async |world| {
        ensure!(!world.leader.driver.is_offloading(), "nothing waits for its upload");
        world.objects.0.lock().away_until = Instant::now() + Duration::from_secs(3_600);
        world.fill(S3_ONLY).await?;
        world.change_leader().await?;
        world.settle().await?;
        ensure!(world.leader.driver.is_offloading(), "writers would get ENOSPC");
        Ok(())
    })
}

#[test]
fn cold_data_gets_its_erasure_code_and_hot_data_loses_it() -> anyhow::Result<()> {
    with_world(async |world| {
        let disks = [world.disk.1.clone(), world.add_disk(2).await?, world.add_disk(3).await?];
        world.settle().await?;
        let row = world.mounts[MIRROR].seal(&world.leader, 1 << 20).await?;
        world.mounts[MIRROR].commit(&world.service, world.files[0], row)?;
        world.set_tier(MIRROR, "local", Some("ec:2+1")).await?;
        for (temperature, is_coded) in [
            (Temperature::Warm, false),
            (Temperature::Cold, true),
            (Temperature::Warm, true),
            (Temperature::Hot, false),
        ] {
            disks.iter().for_each(|disk| disk.set_temperature(temperature));
            world.leader.driver.offload().is_pass_wanted = true;
            world.settle().await?;
            let groups = world.leader.driver.groups();
            let fits = |row: &ExtentRow| {
                groups.iter().any(|group| group.id == row.group && group.redundancy().is_coded() == is_coded)
            };
            world.expect(MIRROR, &format!("where {temperature:?} data belongs"), fits).await?;
        }
        Ok(())
    })
}
