//! Turns the counters of all mounts into the rates that the overview shows.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use status::members::{MountStats, Traffic};

use crate::ClientStats;
use crate::mounts::Mounts;

/// The measurements that a rate spans. They cover the 10 s between two samples of the history, which thus misses no burst.
const WINDOW: usize = 5;

/// Each mount's latest counters, newest first, by its number.
#[derive(Default)]
pub struct TrafficMeter(BTreeMap<u32, VecDeque<(Instant, ClientStats)>>);

impl TrafficMeter {
    /// The figures of each mounted volume, with its recent traffic. Does not ask the metadata service.
    pub fn measure(&mut self, mounts: &Mounts) -> Vec<MountStats> {
        let (mut earlier, mut volumes) = (std::mem::take(&mut self.0), BTreeMap::<String, MountStats>::new());
        for one in mounts.all() {
            let (now, sum) = (one.mount.stats(), volumes.entry(one.name.clone()).or_default());
            let mut window = earlier.remove(&one.number).unwrap_or_default();
            let traffic = window.back().map(|(at, before)| between(before, &now, at.elapsed().as_secs_f64()));
            sum.traffic = traffic.into_iter().chain([sum.traffic]).sum();
            sum.dirty_bytes += now.files.dirty_bytes;
            sum.oldest_request_seconds = sum.oldest_request_seconds.max(now.oldest_request.as_secs());
            sum.lost_files += now.files.lost;
            sum.session_lost |= one.mount.is_over();
            window.push_front((Instant::now(), now));
            window.truncate(WINDOW);
            self.0.insert(one.number, window);
        }
        volumes.into_iter().map(|(volume, stats)| MountStats { volume, ..stats }).collect()
    }
}

fn between(before: &ClientStats, now: &ClientStats, seconds: f64) -> Traffic {
    let growth = |count: fn(&ClientStats) -> u64| count(now).saturating_sub(count(before));
    let rate = |count: fn(&ClientStats) -> u64| (growth(count) as f64 / seconds).ceil() as u64;
    let time = growth(|stats| stats.operations.iter().map(|kind| kind.total_us).sum());
    Traffic {
        read_bytes_per_second: rate(ClientStats::read_bytes),
        written_bytes_per_second: rate(ClientStats::written_bytes),
        operations_per_second: rate(ClientStats::answered),
        latency_microseconds: time.checked_div(growth(ClientStats::answered)).unwrap_or(0),
    }
}
