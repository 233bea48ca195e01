//! The part of `holdfast fsck` that looks for the blobs of a stopped data directory in the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bucket::Bucket;
use namespace::{ExtentRow, Query, Rows, query};
use object::ObjectStore;
use placement::check::offline::Faults;
use status::text::{count, escaped};
use store::DiskId;
use types::ObjectId;
use uuid::Uuid;

use super::{Findings, list_damage, volumes};
use crate::{Terminal, blobs};

/// The blobs that the bucket is known to lack.
#[derive(Default)]
pub(super) struct Missing(BTreeSet<ObjectId>);

impl Missing {
    /// Whether the bucket has the extent, as far as is known.
    pub(super) fn spares(&self, row: &ExtentRow) -> bool {
        row.blob.is_some_and(|blob| !self.0.contains(&blob.object))
    }
}

/// Looks for every blob that the rows name, if there is a `store`.
pub(super) async fn check(
    store: Option<Arc<dyn ObjectStore>>,
    cluster: Uuid,
    rows: &dyn Rows,
    findings: &mut Findings,
    terminal: &dyn Terminal,
) -> anyhow::Result<Missing> {
    let Some(store) = store else { return Ok(Missing::default()) };
    let (location, bucket) = (store.location(), Bucket { store, cluster });
    ensure!(
        bucket.is_of_cluster().await.with_context(|| format!("cannot check {location}"))?,
        "{location} does not belong to cluster {cluster}; check the bucket and the prefix"
    );
    let check = blobs::check(&bucket, rows, blobs::Depth::Footer, terminal).await?;
    findings.is_bucket_checked = check.unchecked == 0;
    findings.note_damaged_blobs(check.missing.len() as u64);
    findings.problems.extend(check.unreadable.values().next().map(|why| {
        escaped(&format!("cannot read {} in the bucket: {why}", count(check.unreadable.len() as u64, "blob")))
    }));
    findings
        .problems
        .extend(check.stopped.map(|why| escaped(&format!("cannot check all blobs in the bucket: {why}"))));
    Ok(Missing(check.missing))
}

/// For a metadata replica, which has no disks: names the files with data that only a missing blob had.
pub(super) fn name_files(rows: &dyn Rows, missing: &Missing, findings: &mut Findings) -> anyhow::Result<()> {
    let disks = query(rows, &Query::Disks).context("cannot read the disk list")?.into_disks()?;
    // No disk can have an extent that has left the disks, so none counts as unavailable.
    let disks: Vec<DiskId> = disks.iter().map(|row| DiskId(row.disk)).collect();
    let mut faults = Faults::of_machine(rows, &disks, &[]).context("cannot read the disk list")?;
    for volume in volumes(rows)? {
        namespace::extents(rows, volume, &mut |row, is_alive| {
            findings.uses_bucket |= is_alive && row.blob.is_some();
            if is_alive && !faults.note_if_placeholder(&row) && row.is_offloaded() {
                findings.offloaded_extents += 1;
                faults.note(row.id, 1, missing.spares(&row).into(), 0);
            }
            true
        })
        .context("cannot read the extents")?;
    }
    list_damage(findings, faults, rows)
}
