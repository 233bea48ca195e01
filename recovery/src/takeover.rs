//! Takes a prefix from the installation that owns it, after asking.

use anyhow::Context;
use bucket::{Liveness, Recovery};
use clock::SystemClock;
use status::text::{escaped, time};
use tokio::runtime::Runtime;

use crate::Terminal;
use crate::points::Points;

const FOR_A_DRILL: &str = "for a drill or for single files, use `holdfast rebuild --read-only`";

/// Fails unless the takeover is wanted. A terminal is always asked. A script may take over only from an owner that does not answer.
pub(crate) fn confirm(runtime: &Runtime, points: &Points, terminal: &dyn Terminal) -> anyhow::Result<()> {
    let (location, root, clock) = (escaped(&points.store.location()), points.newest(), SystemClock::new());
    let liveness = runtime
        .block_on(bucket::probe_owner(points.store.as_ref(), &points.key, &clock))
        .with_context(|| format!("cannot find out whether {location} is in use (add --yes if its owner is stopped; {FOR_A_DRILL})"))?;
    let (cluster, newest) = (root.cluster, time(root.time));
    let question = |state: &str| {
        format!(
            "Cluster {cluster} {state}. Its newest recovery point is from {newest}.\n\
             After a takeover it no longer writes to {location}. It can take the bucket back for one day with `holdfast bucket \
             take-over`.\nA drill needs no takeover: use `holdfast rebuild --read-only`.\nTake the bucket over?"
        )
    };
    match liveness {
        Liveness::Silent => {
            terminal.confirm(question("does not answer, but may only be stopped or cut off"), None)
        }
        Liveness::Alive => {
            let refusal = format!(
                "cluster {cluster} is running and uses {location}; stop it first, or add --yes to take the bucket from it; \
                 {FOR_A_DRILL}"
            );
            terminal.confirm(question("IS RUNNING"), Some(refusal))
        }
    }
}

/// The highest generation that has owned the prefix.
pub(crate) async fn latest_generation(point: &Recovery) -> anyhow::Result<u32> {
    point.latest_generation().await.context("cannot read the owner of the bucket")
}

/// Gives the prefix to the metadata of this generation.
pub(crate) async fn take_over(point: &Recovery, generation: u32) -> anyhow::Result<()> {
    point.take_over(generation).await.context("cannot take the bucket over")
}
