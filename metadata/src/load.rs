//! How busy the thread of a partition is, from the statistics of the kernel's scheduler.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meta_raft::{LsmRows, Partition};
use parking_lot::Mutex;
use status::partitions::LeaderLoad;

const INTERVAL: Duration = Duration::from_secs(5);

/// The load is averaged over this time, so that a burst does not count.
const WINDOW: Duration = Duration::from_secs(60);

/// The nanoseconds that the calling thread has run, and has waited on a run queue; see the kernel's `sched-stats.rst`.
const SCHEDSTAT: &str = "/proc/thread-self/schedstat";

struct Sample {
    at: Instant,
    running_ns: u64,
    waiting_ns: u64,
}

/// The samples that cover the last [`WINDOW`], oldest first.
#[derive(Default)]
pub(crate) struct LoadMeter(Mutex<VecDeque<Sample>>);

impl LoadMeter {
    /// Must run on the partition's thread. Measures nothing if the kernel lacks the statistics.
    pub(crate) async fn run(self: Arc<LoadMeter>, partition: Partition<LsmRows>) {
        while partition.stopped().is_none() {
            meta_raft::sleep_aligned(INTERVAL).await;
            let text = std::fs::read_to_string(SCHEDSTAT).unwrap_or_default();
            self.observe(&text, Instant::now());
        }
    }

    fn observe(&self, schedstat: &str, at: Instant) {
        let mut numbers = schedstat.split_whitespace().map(str::parse::<u64>);
        let (Some(Ok(running_ns)), Some(Ok(waiting_ns))) = (numbers.next(), numbers.next()) else { return };
        let mut samples = self.0.lock();
        samples.push_back(Sample { at, running_ns, waiting_ns });
        while samples.get(1).is_some_and(|second| at - second.at >= WINDOW) {
            samples.pop_front();
        }
    }

    /// The load, with the number of partition 0; `None` during the first [`WINDOW`].
    pub(crate) fn read(&self) -> Option<LeaderLoad> {
        let samples = self.0.lock();
        let (first, last) = (samples.front()?, samples.back()?);
        let span = Some(last.at - first.at).filter(|span| *span >= WINDOW)?;
        let percent = |from: u64, to: u64| {
            u8::try_from(u128::from(to.saturating_sub(from)) * 100 / span.as_nanos()).unwrap_or(100).min(100)
        };
        Some(LeaderLoad {
            partition: 0,
            running_percent: percent(first.running_ns, last.running_ns),
            waiting_percent: percent(first.waiting_ns, last.waiting_ns),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::LoadMeter;

    #[test]
    fn the_load_is_that_of_the_last_minute() {
        let (meter, began) = (LoadMeter::default(), Instant::now());
        let after = |second: u64, running_seconds: u64, waiting_seconds: u64| {
            let text = format!("{running_seconds}000000000 {waiting_seconds}000000000 7\n");
            meter.observe(&text, began + Duration::from_secs(second));
            meter.read().map(|load| (load.running_percent, load.waiting_percent))
        };
        assert_eq!([after(0, 100, 100), after(30, 130, 100)], [None, None]);
        assert_eq!(after(60, 145, 115), Some((75, 25)));
        assert_eq!(after(90, 145, 115), Some((25, 25)));
        assert_eq!(after(120, 145, 115), Some((0, 0)));
        meter.observe("", began + Duration::from_secs(150));
        assert_eq!(meter.0.lock().len(), 3);
    }
}
