//! The latency of a disk's writes. Times count from any fixed moment.
//!
//! The figure is the median of the means of recent seconds. A throttled disk finishes most writes at once and a few very late, which
//! only a mean shows. The median then ignores a short burst of other work.

use std::collections::VecDeque;
use std::time::Duration;

use status::metadata_disk::{MetadataDisk, MetadataDiskState};

/// A disk hangs once a write has waited for this long.
const HUNG_AFTER: Duration = Duration::from_secs(5);

/// Writes are forgotten after this many seconds.
const KEPT_SECONDS: u64 = 60;

/// The latency is taken from the last seconds that had writes: at least and at most this many.
const SECONDS_MIN: usize = 8;
const SECONDS_MAX: usize = 15;

/// A disk is slow without any comparison if it has had this latency in this many of the kept seconds, and still has it.
const SLOW: Duration = Duration::from_millis(40);
const SLOW_SECONDS: usize = 30;

/// The first probation. Each further one is twice as long, up to about a day.
const PROBATION: Duration = Duration::from_secs(600);
const DOUBLINGS_MAX: u32 = 7;

/// The writes that ended in one second.
struct Second {
    number: u64,
    writes: u32,
    total: Duration,
}

#[derive(Default)]
pub(super) struct Meter {
    /// When the unfinished writes began. Each partition has at most one, and so has the probe.
    waiting: Vec<Duration>,
    /// The newest comes first.
    seconds: VecDeque<Second>,
    probation_until: Duration,
    probations: u32,
    last_hang: Option<Duration>,
}

impl Meter {
    pub(super) fn begin(&mut self, now: Duration) {
        self.waiting.push(now);
    }

    /// Ends a write whose latency does not count.
    pub(super) fn forget(&mut self, began: Duration) {
        if let Some(at) = self.waiting.iter().position(|other| *other == began) {
            self.waiting.swap_remove(at);
        }
    }

    pub(super) fn end(&mut self, began: Duration, now: Duration) {
        self.forget(began);
        let (number, took) = (now.as_secs(), now.saturating_sub(began));
        match self.seconds.front_mut().filter(|second| second.number == number) {
            Some(second) => (second.writes, second.total) = (second.writes + 1, second.total + took),
            None => self.seconds.push_front(Second { number, writes: 1, total: took }),
        }
        self.seconds.truncate(KEPT_SECONDS as usize);
    }

    /// Notes that a leadership was given up because this disk was slow. A disk at its limit may look fast as soon as it only follows, so
    /// without a probation the leadership could circle among equal disks.
    pub(super) fn begin_probation(&mut self, now: Duration) {
        if now >= self.probation_until {
            self.probation_until = now + PROBATION * (1 << self.probations);
            self.probations = DOUBLINGS_MAX.min(self.probations + 1);
        }
    }

    pub(super) fn note_hang(&mut self, now: Duration) {
        self.last_hang = Some(now);
    }

    /// The figures, without the disk's name.
    pub(super) fn report(&self, now: Duration) -> MetadataDisk {
        let waiting = self.waiting.iter().min().map_or(Duration::ZERO, |began| now.saturating_sub(*began));
        let kept = self.seconds.iter().take_while(|second| second.number + KEPT_SECONDS > now.as_secs());
        let means = kept.map(|second| second.total / second.writes);
        let mut recent: Vec<Duration> = means.clone().take(SECONDS_MAX).collect();
        recent.sort_unstable();
        let latency = (recent.len() >= SECONDS_MIN).then(|| recent[(recent.len() - 1) / 2]);
        let state = if waiting >= HUNG_AFTER {
            MetadataDiskState::Hung
        } else if latency >= Some(SLOW) && means.filter(|mean| *mean >= SLOW).count() >= SLOW_SECONDS {
            MetadataDiskState::Slow
        } else {
            MetadataDiskState::Ok
        };
        MetadataDisk {
            state,
            latency_microseconds: latency.map(|latency| latency.as_micros() as u64),
            waiting_ms: waiting.as_millis() as u64,
            on_probation: now < self.probation_until,
            has_hung: self.last_hang.is_some_and(|at| now < at + PROBATION),
            ..MetadataDisk::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MetadataDiskState as State, Meter};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_lasting_slowness_counts_and_it_is_forgotten() {
        let (mut meter, mut now) = (Meter::default(), Duration::ZERO);
        let mut run = |seconds: u32, writes: &[u32]| {
            for _ in 0..seconds {
                now += SECOND;
                for ms in writes {
                    meter.begin(now);
                    meter.end(now, now + SECOND / 1_000 * *ms);
                }
            }
            let report = meter.report(now);
            (report.state, report.latency_microseconds.map(|micros| micros / 1_000))
        };
        assert_eq!(run(7, &[1]), (State::Ok, None));
        assert_eq!(run(7, &[900]), (State::Ok, Some(1)), "a burst");
        assert_eq!(run(15, &[1, 1, 148]), (State::Ok, Some(50)), "a throttle");
        assert_eq!(run(15, &[50]), (State::Slow, Some(50)));
        assert_eq!(run(8, &[1]), (State::Ok, Some(1)));
        assert_eq!(run(60, &[]), (State::Ok, None));
    }

    #[test]
    fn one_waiting_write_is_a_hang_whatever_other_partitions_finish() {
        let mut meter = Meter::default();
        meter.begin(SECOND);
        meter.begin(2 * SECOND);
        meter.end(2 * SECOND, 3 * SECOND);
        assert_eq!([5, 6].map(|now| meter.report(now * SECOND).is_hung()), [false, true]);
        meter.end(SECOND, 7 * SECOND);
        assert!(!meter.report(7 * SECOND).is_hung());
    }

    #[test]
    fn each_probation_is_twice_as_long_as_the_last() {
        let mut meter = Meter::default();
        for (from, until) in [(0, 600), (1, 600), (700, 1_900), (2_000, 4_400)] {
            meter.begin_probation(from * SECOND);
            assert_eq!([until - 1, until].map(|now| meter.report(now * SECOND).on_probation), [true, false]);
        }
    }
}
