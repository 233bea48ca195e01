//! Sums up the last minute of writes on a mount in the mode `strict`. `doctor` and the operator judge the result.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use fuse::{OpKind, OpStats};
use status::members::StrictWrites;
use vfs::WriteTally;

const WINDOW: Duration = Duration::from_secs(60);

/// Counters of a mount, or their growth.
#[derive(Clone, Copy, Default)]
struct Counters {
    writes: u64,
    syncs: u64,
    waiting: Duration,
}

impl Counters {
    fn of(operations: &[OpStats]) -> Counters {
        let mut sum = Counters::default();
        for stats in operations {
            match stats.kind {
                OpKind::Write => {
                    (sum.writes, sum.waiting) = (stats.succeeded, Duration::from_micros(stats.total_us))
                }
                OpKind::Fsync | OpKind::FsyncDir | OpKind::SyncFs => sum.syncs += stats.succeeded,
                _ => {}
            }
        }
        sum
    }
}

/// The recent measurements of one mount.
#[derive(Default)]
pub(crate) struct StrictWritesMeter {
    last: Option<(Instant, Counters)>,
    /// The periods with writes or syncs, oldest first, each with the time of its start.
    periods: VecDeque<(Instant, Counters, WriteTally)>,
}

impl StrictWritesMeter {
    /// Takes the mount's counters, and its writes since the last call. `None` if it has tallied none in the window.
    pub(crate) fn measure(
        &mut self,
        at: Instant,
        operations: &[OpStats],
        tally: WriteTally,
    ) -> Option<StrictWrites> {
        let now = Counters::of(operations);
        let (began, before) = self.last.replace((at, now))?;
        let growth = Counters {
            writes: now.writes.saturating_sub(before.writes),
            syncs: now.syncs.saturating_sub(before.syncs),
            // Neither parallel writes nor one that has waited through an outage count for more than the period.
            waiting: now.waiting.saturating_sub(before.waiting).min(at.duration_since(began)),
        };
        if growth.syncs > 0 || !tally.files.is_empty() {
            self.periods.push_back((began, growth, tally));
        }
        self.periods.retain(|(began, ..)| at.duration_since(*began) <= WINDOW);
        let (mut sum, mut tallies) = (StrictWrites::default(), WriteTally::default());
        for (_, growth, tally) in &self.periods {
            sum.writes += growth.writes;
            sum.syncs += growth.syncs;
            sum.waiting_ms += growth.waiting.as_millis() as u64;
            tallies.add(tally);
        }
        let (bufferable, files) = (tallies.bufferable, Vec::from_iter(tallies.files));
        (!files.is_empty()).then_some(StrictWrites { bufferable, files, ..sum })
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, OpKind, OpStats, StrictWrites, StrictWritesMeter, WriteTally};

    #[test]
    fn writes_are_reported_for_a_minute_and_a_stall_counts_once() {
        let (mut meter, start) = (StrictWritesMeter::default(), Instant::now());
        let mut measure = |second: u64, writes: u64, waited_seconds: u64, tallied: u64| {
            let stats = |kind, succeeded| OpStats {
                kind,
                succeeded,
                failed: [].into(),
                latency: [0; fuse::BUCKETS],
                total_us: waited_seconds * 1_000_000,
                bytes: 0,
            };
            let tally = WriteTally {
                bufferable: tallied,
                files: (tallied > 0).then_some((7, tallied)).into_iter().collect(),
            };
            let operations = [stats(OpKind::Write, writes), stats(OpKind::Fsync, writes / 100)];
            meter.measure(start + Duration::from_secs(second), &operations, tally)
        };
        assert_eq!(measure(0, 0, 0, 0), None);
        assert_eq!(measure(2, 100, 1, 0), None, "the mount has another mode");
        measure(4, 300, 2, 200);
        let both =
            StrictWrites { writes: 400, bufferable: 300, syncs: 4, waiting_ms: 4_000, files: vec![(7, 300)] };
        assert_eq!(measure(6, 400, 40, 100), Some(both));
        assert_eq!(measure(64, 400, 40, 0).map(|last| last.bufferable), Some(100));
        assert_eq!(measure(66, 400, 40, 0), None);
    }
}
