//! The last hour of traffic and space, for graphs that need no Prometheus.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use status::members::Traffic;
use status::overview::{Overview, Sample, Totals};

/// The time between two samples.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);

/// How long a sample is kept.
const KEPT_SECONDS: u64 = 3_600;

/// The most volumes whose traffic a sample keeps.
const VOLUMES_MAX: usize = 100;

/// Samples, oldest first, each with its busiest volumes.
#[derive(Default)]
pub(crate) struct History(VecDeque<(Sample, Vec<(String, Traffic)>)>);

impl History {
    pub(crate) fn add(&mut self, summary: &Overview) {
        let mut volumes: BTreeMap<&String, Traffic> = BTreeMap::new();
        let reports = summary.members().filter(|member| !member.silent).flat_map(|member| &member.stats);
        for mount in
            reports.flat_map(|stats| &stats.mounts).filter(|mount| mount.traffic != Traffic::default())
        {
            let sum = volumes.entry(&mount.volume).or_default();
            *sum = [*sum, mount.traffic].into_iter().sum();
        }
        let mut volumes = Vec::from_iter(volumes);
        volumes.sort_by_key(|(_, traffic)| Reverse(traffic.operations_per_second));
        let busiest = volumes.iter().take(VOLUMES_MAX).map(|(name, traffic)| (name.to_string(), *traffic));
        let (at, Totals { traffic, used_bytes, capacity_bytes, free_bytes, .. }) =
            (summary.at, summary.totals);
        // This also drops the samples of a clock that was ahead.
        self.0.retain(|(sample, _)| sample.at < at && at - sample.at < KEPT_SECONDS);
        self.0.push_back((Sample { at, traffic, used_bytes, capacity_bytes, free_bytes }, busiest.collect()));
    }

    /// All samples, with the traffic of one volume or of all.
    pub(crate) fn samples(&self, volume: Option<&str>) -> Vec<Sample> {
        let samples = self.0.iter().map(|(sample, busiest)| match volume {
            Some(volume) => {
                let traffic =
                    busiest.iter().filter(|(name, _)| name == volume).map(|(_, traffic)| *traffic).sum();
                Sample { traffic, ..*sample }
            }
            None => *sample,
        });
        samples.collect()
    }
}
