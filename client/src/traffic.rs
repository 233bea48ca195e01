//! Turns the counters of all mounts into the rates that the overview shows.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use status::members::{MountStats, Traffic};

use crate::ClientStats;
use crate::mounts::Mounts;
use crate::strict_writes::StrictWritesMeter;

/// The measurements that a rate spans. They cover the 10 s between two samples of the history, which thus misses no burst.
const WINDOW: usize = 5;

/// Each mount's latest counters, newest first, and its meter of writes, by its number.
#[derive(Default)]
pub struct TrafficMeter(BTreeMap<u32, (VecDeque<(Instant, Counters)>, StrictWritesMeter)>);

/// The counters of a mount from which its rates are computed.
#[derive(Clone, Copy)]
struct Counters {
    read_bytes: u64,
    written_bytes: u64,
    operations: u64,
    microseconds: u64,
}

impl Counters {
    fn of(stats: &ClientStats) -> Counters {
        Counters {
            read_bytes: stats.read_bytes(),
            written_bytes: stats.written_bytes(),
            operations: stats.answered(),
            microseconds: stats.operations.iter().map(|kind| kind.total_us).sum(),
        }
    }
}

impl TrafficMeter {
    /// The figures of each mounted volume, with its recent traffic. Does not ask the metadata service.
    pub fn measure(&mut self, mounts: &Mounts) -> Vec<MountStats> {
        let (mut earlier, mut volumes) = (std::mem::take(&mut self.0), BTreeMap::<String, MountStats>::new());
        for one in mounts.all() {
            let (now, sum) = (one.mount.stats(), volumes.entry(one.name.clone()).or_default());
            let (mut window, mut writes) = earlier.remove(&one.number).unwrap_or_default();
            let counters = Counters::of(&now);
            let traffic =
                window.back().map(|(at, before)| between(*before, counters, at.elapsed().as_secs_f64()));
            sum.traffic = traffic.into_iter().chain([sum.traffic]).sum();
            sum.dirty_bytes += now.files.dirty_bytes;
            sum.oldest_request_seconds = sum.oldest_request_seconds.max(now.oldest_request.as_secs());
            sum.sync_waits += now.files.persist_waits;
            sum.lost_files += now.files.lost;
            sum.session_lost |= one.mount.is_over();
            sum.device_failed |= now.files.device_failed;
            sum.strict_writes.extend(writes.measure(
                Instant::now(),
                &now.operations,
                one.mount.take_write_tally(),
            ));
            window.push_front((Instant::now(), counters));
            window.truncate(WINDOW);
            self.0.insert(one.number, (window, writes));
        }
        volumes.into_iter().map(|(volume, stats)| MountStats { volume, ..stats }).collect()
    }
}

fn between(before: Counters, now: Counters, seconds: f64) -> Traffic {
    let growth = |count: fn(Counters) -> u64| count(now).saturating_sub(count(before));
    let rate = |count: fn(Counters) -> u64| (growth(count) as f64 / seconds).ceil() as u64;
    Traffic {
        read_bytes_per_second: rate(|all| all.read_bytes),
        written_bytes_per_second: rate(|all| all.written_bytes),
        operations_per_second: rate(|all| all.operations),
        latency_microseconds: growth(|all| all.microseconds)
            .checked_div(growth(|all| all.operations))
            .unwrap_or(0),
        ..Traffic::default()
    }
}

#[cfg(test)]
mod tests {
    use super::{Counters, between};

    #[test]
    fn rates_follow_the_growth_of_counters_and_survive_their_reset() {
        let before = Counters { read_bytes: 10, written_bytes: 20, operations: 1, microseconds: 100 };
        let now = Counters { read_bytes: 30, written_bytes: 60, operations: 4, microseconds: 250 };
        let rates = |before, now| {
            let all = between(before, now, 2.0);
            [
                all.read_bytes_per_second,
                all.written_bytes_per_second,
                all.operations_per_second,
                all.latency_microseconds,
            ]
        };
        assert_eq!([rates(before, now), rates(now, before)], [[10, 20, 2, 50], [0; 4]]);
    }
}
