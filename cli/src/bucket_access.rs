//! `holdfast bucket check`, and the options of a process that has a bucket.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use bucket::Finding;
use daemon::runtime::on_this_thread;
use plugin::bucket::{recovery_key, store};

use crate::args::{CacheArgs, RecoveryArgs, StoreArgs};
use crate::output::print_line;

/// Tests a bucket.
pub fn check(args: &StoreArgs) -> anyhow::Result<ExitCode> {
    let store = store(args)?.context("give --bucket")?;
    let checked = on_this_thread()?.block_on(bucket::check(store.as_ref()))?;
    for finding in &checked.findings {
        match finding {
            Finding::Holds(text) => print_line(format_args!("ok       {text}")),
            Finding::Unknown(text) => print_line(format_args!("unknown  {text}")),
            Finding::Warning(text) => print_line(format_args!("warning  {text}")),
            Finding::Danger(text) => print_line(format_args!("danger   {text}")),
        }?;
    }
    anyhow::ensure!(
        !checked.findings.iter().any(|finding| matches!(finding, Finding::Danger(_))),
        "{} would lose data; correct it as the line with `danger` says",
        store.location()
    );
    let owner = checked
        .owner
        .map_or("no cluster uses it yet".into(), |cluster| format!("it belongs to cluster {cluster}"));
    print_line(format_args!("{} works; {owner}", store.location()))?;
    Ok(ExitCode::SUCCESS)
}

/// The options of a process that has the metadata, or disks, or both.
pub fn options(
    args: &StoreArgs,
    recovery: Option<&RecoveryArgs>,
    cache: Option<&CacheArgs>,
) -> anyhow::Result<Option<bucket::Options>> {
    let Some(store) = store(args)? else { return Ok(None) };
    let keep_deleted_days = recovery.map_or(1, |recovery| recovery.keep_deleted_days);
    let recovery = match recovery {
        Some(RecoveryArgs { recovery_key: Some(path), rpo_seconds, .. }) => {
            Some((recovery_key(path)?, Duration::from_secs((*rpo_seconds).into())))
        }
        _ => None,
    };
    Ok(Some(bucket::Options {
        store,
        cache: bucket::BucketCache::new(cache.map_or(0, |cache| cache.bucket_cache.0)),
        keep_deleted_days,
        recovery,
    }))
}
