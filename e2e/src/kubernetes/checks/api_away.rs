//! The API server is away for 10 minutes, longer than Kubernetes itself leaves pods on nodes that it does not hear: no application sees it,
//! and when it is back no pod is deleted.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;

use super::apps::Apps;
use super::work::{self, PAUSE_MAX, Work};
use super::{Outcome, nodes, ours};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;

const AWAY: Duration = Duration::from_secs(600);

/// Until the API server answers again.
const ANSWERS_MAX: Duration = Duration::from_secs(60);

/// After that a wrong decision about nodes that were not heard would have been made.
const DECIDED: Duration = Duration::from_secs(90);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)?.or_else(work::missing) {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let nodes = nodes::names(cluster)?;
    let apps = Apps::lines(cluster, "api-away", "app", image, &nodes[0])?;
    let before = apps.pods()?;
    let work = Work::start(cluster, "api-away", image, nodes)?;
    let pause = work.pause(|| {
        lab.freeze_api()?;
        // The outage itself: nothing is waited for.
        sleep(AWAY);
        lab.thaw_api()?;
        wait::until(ANSWERS_MAX, "did the API server answer again", || {
            Ok(cluster.ask(&["get", "--raw=/readyz"]).is_ok())
        })?;
        sleep(DECIDED);
        Ok(())
    })?;
    println!("api-away: the API server was away for {} s; longest pause {pause:.2} s", AWAY.as_secs());
    ensure!(pause <= PAUSE_MAX, "pods waited for more than {PAUSE_MAX} s");
    let (after, deleted) = (apps.pods()?, ours::deletions(&lab, "api-away")?);
    ensure!(after == before, "there were other pods than before: {before:?}, and {after:?} now");
    ensure!(deleted == 0, "Holdfast has deleted {deleted} pods");
    work.finish()?;
    Ok(Outcome::Passed)
}
