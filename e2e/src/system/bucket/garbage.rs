//! Garbage collection in a bucket that is full, or denies a deletion.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use random::content;

use super::losses::{await_new_blob, set_rpo};
use super::{BACKGROUND_MAX, MIB, catch_up, holdfast, with_bucket, with_volume, write_synced};
use crate::harness::s3::{Fault, S3};
use crate::harness::served::Up;
use crate::harness::wait::until;

/// A machine on which a day lasts 8 s.
fn hurried(dir: &Path, s3: &S3) -> anyhow::Result<Up> {
    let mut up = with_bucket(dir, s3)?;
    set_rpo(&mut up, 2);
    up.tuning = "bucket_grace_ms=8000".into();
    Ok(up)
}

pub(super) fn full(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let mut up = hurried(dir, s3)?;
    let (served, mount) = with_volume(&mut up, "--tier mirror")?;
    write_synced(&mount.join("old"), &content(1, MIB))?;
    let old = await_new_blob(s3, &[])?;
    catch_up(&served)?;
    s3.set_fault(Some(Fault::FullWhile(Box::leak(old.as_path().into()))));
    write_synced(&mount.join("new"), &content(2, MIB))?;
    served.status_until(BACKGROUND_MAX, "a full bucket", |status| {
        Ok(status["bucket"]["is_full"] == true
            && status["why"].as_str().is_some_and(|why| why.contains("is full")))
    })?;
    fs::remove_file(mount.join("old"))?;
    // A new leader cannot write anything either.
    served.stop()?;
    let served = up.start()?;
    catch_up(&served)?;
    ensure!(!old.exists() && served.status()?["bucket"]["is_full"] == false, "the bucket is still full");
    let (mut flags, key) = s3.flags()?;
    flags.push(key);
    holdfast("rebuild --rehearse", &flags)?;
    served.stop().map(drop)
}

pub(super) fn denied(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let mut up = hurried(dir, s3)?;
    let (served, mount) = with_volume(&mut up, "--tier mirror")?;
    let mut blobs = Vec::new();
    for name in ["held", "other"] {
        write_synced(&mount.join(name), &content(blobs.len() as u64, MIB))?;
        blobs.push(await_new_blob(s3, &blobs)?);
    }
    s3.set_fault(Some(Fault::Held(Box::leak(blobs[0].as_path().into()))));
    let began = std::time::Instant::now();
    ["held", "other"].into_iter().try_for_each(|name| fs::remove_file(mount.join(name)))?;
    let status = served.status_until(BACKGROUND_MAX, "a denied deletion", |status| {
        Ok(status["bucket"]["undeletable_objects"] == 1 && !blobs[1].exists())
    })?;
    let why = status["why"].as_str().unwrap_or_default();
    ensure!(
        why.contains("denies the deletion of 1 unused object") && !why.contains("credentials"),
        "{status}"
    );
    until(BACKGROUND_MAX, "two more attempts", || Ok(s3.faulted() >= 3))?;
    // The first attempt waits a day too.
    ensure!(began.elapsed().as_secs() >= 3 * 8, "the deletion is tried more than once a day");
    s3.set_fault(None);
    served.status_until(BACKGROUND_MAX, "the deletion", |status| {
        Ok(status["bucket"]["undeletable_objects"] == 0 && !blobs[0].exists())
    })?;
    served.stop().map(drop)
}
