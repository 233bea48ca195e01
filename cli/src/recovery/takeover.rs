//! Takes a prefix from the installation that owns it, after asking.

use std::io::{self, IsTerminal, Write};

use anyhow::{Context, bail, ensure};
use bucket::{Liveness, Recovery};
use clock::SystemClock;
use tokio::runtime::Runtime;

use super::Points;
use crate::text::{escaped, time};

const FOR_A_DRILL: &str = "for a drill or for single files, use `holdfast rebuild --read-only`";

/// Fails unless the takeover is wanted. A terminal is always asked. A script may take over only from an owner that does not answer.
pub(crate) fn confirm(runtime: &Runtime, points: &Points) -> anyhow::Result<()> {
    let (location, root, clock) = (escaped(&points.store.location()), points.newest(), SystemClock::new());
    let liveness = runtime
        .block_on(bucket::probe_owner(points.store.as_ref(), &points.key, &clock))
        .with_context(|| format!("cannot find out whether {location} is in use (add --yes if its owner is stopped; {FOR_A_DRILL})"))?;
    let (cluster, newest) = (root.cluster, time(root.time));
    let state = match (liveness, io::stdin().is_terminal()) {
        (Liveness::Silent, false) => return Ok(()),
        (Liveness::Alive, false) => bail!(
            "cluster {cluster} is running and uses {location}; stop it first, or add --yes to take the bucket from it; \
             {FOR_A_DRILL}"
        ),
        (Liveness::Silent, true) => "does not answer, but may only be stopped or cut off",
        (Liveness::Alive, true) => "IS RUNNING",
    };
    // Standard output may be JSON.
    write!(
        io::stderr(),
        "Cluster {cluster} {state}. Its newest recovery point is of {newest}.\n\
         After a takeover it no longer writes to {location}. It can take the bucket back for one day with `holdfast bucket \
         take-over`.\nA drill needs no takeover: use `holdfast rebuild --read-only`.\nTake the bucket over? [y/N] "
    )
    .context("cannot ask for confirmation; add --yes")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line).context("cannot read the answer")?;
    ensure!(
        ["y", "yes"].contains(&line.trim().to_lowercase().as_str()),
        "canceled; the bucket was not taken over"
    );
    Ok(())
}

/// The highest generation that has owned the prefix.
pub(crate) async fn latest_generation(point: &Recovery) -> anyhow::Result<u32> {
    point.latest_generation().await.context("cannot read the owner of the bucket")
}

/// Gives the prefix to the metadata of this generation.
pub(crate) async fn take_over(point: &Recovery, generation: u32) -> anyhow::Result<()> {
    point.take_over(generation).await.context("cannot take the bucket over")
}
