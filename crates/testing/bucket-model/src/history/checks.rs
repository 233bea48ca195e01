//! What must hold during a history, and at its end.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bucket::{Recovery, RecoveryError};
use extents::CurrentRow;
use namespace::{Answer, MemoryRows, Query};
use status::bucket::BucketState;

use super::{EXTENT, Timeline, World};
use crate::cluster::{SETTINGS, VOLUMES, content};
use crate::objects::Objects;
use crate::verdict;

/// Without faults, the bucket sync gets this long for anything that it has to do.
pub(super) const PATIENCE: Duration = Duration::from_secs(300);

impl World {
    pub(super) fn state(&self) -> BucketState {
        self.leader.sync.report().state
    }

    pub(super) fn check_names(&self) -> anyhow::Result<()> {
        match &self.objects.0.lock().reused {
            Some(name) => bail!("two contents were written to {name}"),
            None => Ok(()),
        }
    }

    /// Checks the live rows and every root against the objects of this moment.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        self.check_names()?;
        let (all, clock) = (self.objects.frozen_without_excuses(), self.service.clock);
        verdict::check_rows(&self.rows(), &all, clock).await.context("the live rows")?;
        let objects = self.objects.frozen();
        for point in verdict::points(&objects).await? {
            match self.check_point(&point, &objects).await {
                Err(error) if matches!(error.downcast_ref(), Some(RecoveryError::Damaged(name)) if objects.is_excused(name)) =>
                    {}
                checked => _ = checked.with_context(|| format!("the root {:?}", point.root()))?,
            }
            self.objects.count("roots rebuilt", 1);
        }
        Ok(())
    }

    /// Returns the rows that a rebuild from `point` begins with.
    async fn check_point(&self, point: &Recovery, objects: &Objects) -> anyhow::Result<MemoryRows> {
        let (root, rows) = (point.root(), verdict::rebuild(point).await?);
        verdict::check_rows(&rows, objects, self.service.clock).await?;
        let files = verdict::files(&rows)?;
        let had_files = |states: &Timeline| {
            let first = states.iter().rposition(|(began, _)| *began < root.time).unwrap_or(0);
            states[first..]
                .iter()
                .take_while(|(began, _)| *began <= root.time)
                .any(|(_, state)| *state == files)
        };
        let all = self.ended.iter().map(|(states, lost)| (states, lost)).chain([(&self.states, &self.lost)]);
        let writers: Vec<_> = all.filter(|(states, _)| had_files(states)).collect();
        ensure!(!writers.is_empty(), "its files are not those of its time");
        for row in verdict::live_extents(&rows)?.iter().filter(|row| root.covered.contains(&row.id.volume.0))
        {
            ensure!(
                row.blob.is_some() || writers.iter().any(|(_, lost)| lost.contains(&row.id)),
                "extent {} of a covered volume is not in the bucket",
                row.id
            );
        }
        Ok(rows)
    }

    /// Checks that the newest recovery point lacks no object. Returns whether it has the present files.
    pub(super) async fn check_newest(&self, objects: &Objects) -> anyhow::Result<bool> {
        let newest = verdict::points(objects).await?.into_iter().next().context("there is no root")?;
        let rows = self.check_point(&newest, objects).await;
        let rows = rows.with_context(|| format!("the newest root {:?}", newest.root()))?;
        let counters = |rows: &MemoryRows| verdict::look_up(rows, namespace::bucket_counters());
        let live = self.rows();
        Ok(counters(&rows)?.generation == counters(&live)?.generation
            && verdict::files(&rows)? == verdict::files(&live)?)
    }

    /// Ends the faults, and waits until the state is `current` and a rebuild would return the present files.
    pub(super) async fn await_current(&self) -> anyhow::Result<()> {
        self.calm();
        let mut last = Ok(false);
        for _ in 0..PATIENCE.as_secs() / SETTINGS.rpo.as_secs() {
            self.pass(SETTINGS.rpo).await?;
            let report = self.leader.sync.report();
            if report.state == BucketState::Current && report.syncing.is_empty() && report.backlog_bytes == 0
            {
                last = self.check_newest(&self.objects.frozen_without_excuses()).await;
                if matches!(last, Ok(true)) {
                    return Ok(());
                }
            }
        }
        let report = self.leader.sync.report();
        ensure!(report.state == BucketState::Current, "recovery points do not resume: {report:?}");
        last.context("the state is current, but a rebuild fails")?;
        bail!("the newest root lacks changes: {report:?}")
    }

    /// Ends the faults, reads all data, and deletes it.
    pub(super) async fn finish(&mut self) -> anyhow::Result<()> {
        (self.deposed, self.loser) = (None, None);
        self.await_current().await?;
        self.pass(3 * SETTINGS.rpo).await?;
        self.check().await?;
        let live = verdict::live_extents(&self.rows())?;
        for id in live.iter().map(|row| row.id).filter(|id| !self.lost.contains(id)) {
            let Answer::Extents(rows) = self.service.ask(&Query::ExtentRows { ids: vec![id] })? else {
                bail!("no row")
            };
            let extents = self.mounts[id.volume.0 as usize - 1].extents(&self.leader);
            // As a mount does, which turns to the bucket if the disk of a restored group is gone.
            let read = extents.read_following(&rows[0], 0..EXTENT, async || CurrentRow::Live(rows[0]));
            let read = read.await.with_context(|| format!("read {:?}", rows[0]))?;
            ensure!(read == content(id, EXTENT), "extent {id} differs");
            self.objects.count(
                if rows[0].is_offloaded() { "reads from the bucket" } else { "reads from the disk" },
                1,
            );
        }
        (0..VOLUMES.len()).try_for_each(|volume| self.empty(volume))?;
        self.delete_snapshots(0)?;
        self.await_no_garbage().await?;
        if !std::mem::take(&mut self.objects.0.lock().held).is_empty() {
            self.await_no_garbage().await.context("after the holds have ended")?;
        }
        self.check().await
    }

    async fn await_no_garbage(&self) -> anyhow::Result<()> {
        let mut left = Ok(());
        for _ in 0..16 {
            self.pass(SETTINGS.grace / 2).await?;
            left = verdict::check_nothing_leaks(&self.rows(), &self.objects.frozen()).await;
            if left.is_ok() {
                break;
            }
        }
        left
    }
}
