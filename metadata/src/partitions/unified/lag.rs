//! How far this process's replicas are behind their leaders. A recovery point is no newer than the replica that it was taken from.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use status::bucket::{BucketReport, BucketState};

/// A replica counts as up to date for this long, because leaders report only twice a second.
const SLACK: Duration = Duration::from_secs(3);

/// What is known of one replica.
struct Lag {
    /// It has everything that was acknowledged before this time.
    current_at: Instant,
    /// A time, and the entry that its leader had applied by then. It stays until the replica has that entry, so that a replica that
    /// is always a little behind still makes progress.
    target: Option<(Instant, u64)>,
    /// The last time that it was behind: its `current_at` then, and when it caught up.
    gap: Option<(Instant, Instant)>,
    /// Why it is, or was, behind.
    cause: String,
}

impl Lag {
    fn is_behind(&self, now: Instant) -> bool {
        now > self.current_at + SLACK
    }

    /// The time of its rows in a recovery point that was taken at `point`, if that is earlier.
    fn earlier_than(&self, point: Instant, now: Instant) -> Option<Instant> {
        let gap = self.gap.filter(|(_, ended)| point < *ended).map(|(since, _)| since);
        gap.or(self.is_behind(now).then_some(self.current_at)).filter(|since| *since < point)
    }
}

/// The replicas of the partitions other than 0, for one leadership of partition 0.
#[derive(Default)]
pub(crate) struct Lags(Mutex<BTreeMap<u8, Lag>>);

impl Lags {
    /// Takes the last report of a partition's leader, and the entry that the local replica has applied.
    pub(super) fn note(
        &self,
        partition: u8,
        now: Instant,
        reported: Option<(Instant, u64)>,
        applied: Option<u64>,
        cause: impl FnOnce() -> String,
    ) {
        let mut all = self.0.lock();
        let new = || Lag { current_at: now, target: None, gap: None, cause: String::new() };
        let lag = all.entry(partition).or_insert_with(new);
        let (before, was_behind) = (lag.current_at, lag.is_behind(now));
        let is_reached = |(_, index): &(Instant, u64)| applied >= Some(*index);
        if let Some((time, _)) = reported.filter(is_reached).or(lag.target.filter(is_reached)) {
            (lag.current_at, lag.target) = (before.max(time), None);
        }
        lag.target = lag.target.or(reported.filter(|reported| !is_reached(reported)));
        if lag.is_behind(now) {
            lag.cause = cause();
        } else if was_behind {
            lag.gap = Some((before, now));
        }
    }

    /// For how long a replica has been behind, if it is.
    pub(super) fn of(&self, partition: u8, now: Instant) -> Option<Duration> {
        self.0.lock().get(&partition).filter(|lag| lag.is_behind(now)).map(|lag| now - lag.current_at)
    }

    /// Gives the recovery point the age of its oldest partition.
    pub(crate) fn amend(&self, report: &mut BucketReport, now: Instant) {
        let all = self.0.lock();
        if let Some(lag) = all.values().find(|lag| lag.is_behind(now) && !lag.cause.is_empty())
            && report.state == BucketState::Behind
        {
            report.error = Some(lag.cause.clone());
        }
        let Some(point) =
            report.recovery_point_age_seconds.and_then(|age| now.checked_sub(Duration::from_secs(age)))
        else {
            return;
        };
        let oldest = all.values().filter_map(|lag| Some((lag.earlier_than(point, now)?, &lag.cause))).min();
        let Some((since, cause)) = oldest else { return };
        let age = (now - since).as_secs();
        report.recovery_point_age_seconds = Some(age);
        if age > report.rpo_seconds && report.state == BucketState::Current {
            (report.state, report.error) =
                (BucketState::Behind, Some(cause.clone()).filter(|why| !why.is_empty()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use status::bucket::{BucketReport, BucketState};

    use super::Lags;

    #[test]
    fn the_recovery_point_is_as_old_as_its_oldest_partition() {
        let (lags, start) = (Lags::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let note = |now, (asked, index), applied| {
            lags.note(1, at(now), Some((at(asked), index)), Some(applied), || "slow".into());
        };
        let status = |now, age| {
            let (state, recovery_point_age_seconds) = (BucketState::Current, Some(age));
            let mut report =
                BucketReport { state, rpo_seconds: 10, recovery_point_age_seconds, ..Default::default() };
            lags.amend(&mut report, at(now));
            (report.state, report.recovery_point_age_seconds, report.error)
        };
        for now in 0..=20 {
            note(now, (now, 10 * now + 5), 10 * now);
        }
        assert_eq!(status(20, 0), (BucketState::Current, Some(0), None), "always a few entries behind");
        note(25, (25, 900), 200);
        assert_eq!(status(25, 0), (BucketState::Current, Some(6), None));
        note(40, (40, 900), 200);
        assert_eq!(status(40, 0), (BucketState::Behind, Some(21), Some("slow".into())));
        note(41, (41, 900), 900);
        assert_eq!(status(42, 2).1, Some(23), "the point was taken before the replica caught up");
        assert_eq!(status(43, 1), (BucketState::Current, Some(1), None));
    }
}
