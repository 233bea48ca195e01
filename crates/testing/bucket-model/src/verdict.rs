//! The checks of roots, of live data, and of what is left in the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bucket::{LocalMover, Recovery, RecoveryError};
use namespace::{Answer, ExtentRow, Lookup, MemoryRows, ObjectState, Rows};
use store::{BucketMover, Reader};
use types::{ExtentId, Ino, ObjectId, VolumeId};

use crate::cluster::{VOLUMES, bucket, content, key};
use crate::metadata::PausedClock;
use crate::objects::{Objects, is_numbered};

/// The extent of each file that has one.
pub(crate) type Files = Vec<(Ino, ExtentId)>;

pub(crate) fn files(rows: &dyn Rows) -> anyhow::Result<Files> {
    let mut files = Files::new();
    for volume in VOLUMES {
        namespace::maps(rows, volume, &mut |ino, extent, _| {
            files.push((ino, extent));
            true
        })?;
    }
    Ok(files)
}

/// Those of files and of snapshots.
pub(crate) fn live_extents(rows: &dyn Rows) -> anyhow::Result<Vec<ExtentRow>> {
    let mut live = Vec::new();
    for volume in VOLUMES {
        namespace::extents(rows, volume, &mut |row, is_alive| {
            live.extend(is_alive.then_some(row));
            true
        })?;
    }
    Ok(live)
}

/// The recovery points, the newest first.
pub(crate) async fn points(objects: &Objects) -> anyhow::Result<Vec<Recovery>> {
    match Recovery::find(Arc::new(objects.clone()), &key()).await {
        Ok((points, 0)) => Ok(points),
        Ok((points, _)) if objects.0.lock().excused.iter().any(|name| name.starts_with("root/")) => {
            Ok(points)
        }
        Err(RecoveryError::Empty) => Ok(Vec::new()),
        other => bail!("a root does not open: {:?}", other.err()),
    }
}

/// The rows that a rebuild begins with.
pub(crate) async fn rebuild(point: &Recovery) -> anyhow::Result<MemoryRows> {
    let (mut base, mut rows) = (Vec::new(), MemoryRows::default());
    for object in &point.root().base {
        base.extend(point.read(*object).await?);
    }
    rows.commit(&bucket::decode_rows(&base).context("the backup is damaged")?);
    point.amend(&mut rows).await?;
    Ok(rows)
}

/// The rows are consistent, and every live extent that has a blob is in it, unless the blob is excused.
pub(crate) async fn check_rows(
    rows: &MemoryRows,
    objects: &Objects,
    clock: PausedClock,
) -> anyhow::Result<()> {
    for volume in VOLUMES.into_iter().chain([VolumeId(0)]) {
        let problems = namespace::check(rows, volume, &mut |_| ())?;
        ensure!(problems.is_empty(), "volume {volume}: {}", problems[0]);
    }
    let mover = LocalMover::new(bucket(objects), None, Arc::new(clock));
    mover.report(&[key().blob_key(bucket(objects).cluster.as_bytes())]).await?;
    for row in live_extents(rows)? {
        let Some(at) = row.blob.filter(|at| !objects.is_excused(&bucket(objects).name(at.object))) else {
            continue;
        };
        let read = mover.read(extents::checksummed(&row), at, 0..row.stored_len, Reader::Cluster).await;
        ensure!(
            read.with_context(|| format!("extent {}", row.id))? == content(row.id, row.stored_len),
            "extent {} differs",
            row.id
        );
    }
    Ok(())
}

/// Every object has a row, no blob has one, and hardly any metadata is left that no root names. Objects
/// under a hold may stay.
pub(crate) async fn check_nothing_leaks(rows: &MemoryRows, objects: &Objects) -> anyhow::Result<()> {
    const LEFTOVERS_MAX: usize = 64;
    let (mut known, bucket) =
        (look_up(rows, namespace::objects_from(ObjectId(0), u32::MAX))?, bucket(objects));
    let names: BTreeSet<String> = known.iter().map(|(id, _)| bucket.name(*id)).collect();
    known.retain(|(id, _)| !objects.0.lock().held.contains(&bucket.name(*id)));
    if let Some(blob) =
        known.iter().find(|(_, object)| object.volume != VolumeId(0) || object.state == ObjectState::Stored)
    {
        bail!("a blob is left: {blob:?}");
    }
    let is_known = |name: &&String| names.contains(*name) || !is_numbered(name);
    if let Some(name) = objects.0.lock().objects.keys().find(|name| !is_known(name)) {
        bail!("object {name} has leaked");
    }
    let points = points(objects).await?;
    let named: BTreeSet<u64> = points.iter().flat_map(|point| point.root().objects()).collect();
    let left = known.iter().filter(|(id, _)| !named.contains(&id.0)).count();
    ensure!(left <= LEFTOVERS_MAX, "{left} objects are left that no root names");
    Ok(())
}

pub(crate) fn look_up<T>(rows: &MemoryRows, (query, parse): Lookup<T>) -> anyhow::Result<T> {
    let Answer::Rows(found) = namespace::query(rows, &query)? else { bail!("no rows") };
    Ok(parse(&found)?)
}
