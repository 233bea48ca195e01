//! The control loop of the resources that the metadata leader reports in one answer.
//!
//! The leader has no watch, and a round needs all resources of its kind. So kube's controller, which reconciles one object at a
//! time, does not fit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::Cluster;
use kube::Resource;

use crate::Operator;
use crate::cluster::Installation;
use crate::metadata_client::MetadataClient;

/// How often the cached resources are checked for edits.
pub const TICK: Duration = Duration::from_secs(1);

/// The pause between two rounds without an edit.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Decides when a controller runs its next round. `V` is a value that changes with each edit.
pub struct Polling<V> {
    /// How long after an edit a round runs at every tick.
    attention: Duration,
    seen: Option<V>,
    edited: Instant,
}

impl<V: PartialEq> Polling<V> {
    /// The first round is due as soon as the cluster runs.
    pub fn new(attention: Duration) -> Polling<V> {
        Polling { attention, seen: None, edited: Instant::now() }
    }

    /// Waits until the cluster runs and a round is due. Call it when the previous round has ended.
    pub async fn next_round(
        &mut self,
        operator: &Operator,
        version: impl Fn(&Cluster) -> V,
    ) -> (Installation, Arc<MetadataClient>) {
        let synced = Instant::now();
        loop {
            tokio::time::sleep(TICK).await;
            let Some((installation, service)) = operator.running_cluster() else { continue };
            if self.is_due(version(&installation.cluster), synced, Instant::now()) {
                return (installation, service);
            }
        }
    }

    fn is_due(&mut self, version: V, synced: Instant, now: Instant) -> bool {
        let is_edited = self.seen.replace(version) != self.seen;
        if is_edited {
            self.edited = now;
        }
        is_edited || now < self.edited + self.attention || now >= synced + RESYNC_INTERVAL
    }
}

/// A value that changes whenever one of the resources is created, edited or deleted.
pub fn generations<K: Resource>(all: &[Arc<K>]) -> BTreeSet<(Option<String>, Option<i64>)> {
    all.iter().map(|one| (one.meta().uid.clone(), one.meta().generation)).collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::Polling;

    /// The seconds at which rounds run, if the resources are edited at second 15.
    fn rounds(attention_seconds: u64) -> Vec<u64> {
        let (mut polling, start) = (Polling::new(Duration::from_secs(attention_seconds)), Instant::now());
        let (mut synced, mut rounds) = (start, Vec::new());
        for second in 1..30 {
            let now = start + Duration::from_secs(second);
            if polling.is_due(second >= 15, synced, now) {
                synced = now;
                rounds.push(second);
            }
        }
        rounds
    }

    #[test]
    fn rounds_follow_edits_and_the_resync_interval() {
        assert_eq!(rounds(0), [1, 11, 15, 25]);
        assert_eq!(rounds(3), [1, 2, 3, 13, 15, 16, 17, 27]);
    }
}
