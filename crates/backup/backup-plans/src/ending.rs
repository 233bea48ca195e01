//! When the backups of deleted volumes expire. Only a plan with `keep_after_deletion_seconds` gives its series an end.
//!
//! The time is counted down in steps of about a day, and no step counts for more than two. So a clock that jumps ahead deletes nothing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::records::{PlanRecord, backup_id};

const STEP: u64 = 86_400;

/// The end of a series whose plan is deleted or has lost all its volumes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ending {
    /// The time runs while all of these are deleted.
    pub(crate) volume_ids: Vec<u32>,
    /// The number of the plan's last backup.
    pub(crate) through: u64,
    keep_seconds: u64,
    seconds_left: u64,
    /// When `seconds_left` was last lowered; `None` while a volume exists.
    counted: Option<u64>,
}

impl Ending {
    /// The end that a plan asks for. It continues `known` if that has the same settings.
    pub(crate) fn of(plan: &PlanRecord, known: Option<&Ending>) -> Option<Ending> {
        let (keep_seconds, volume_ids) = (plan.spec.keep_after_deletion_seconds?, plan.volume_ids.clone());
        let through = backup_id(&plan.newest.as_ref()?.id)?.number;
        let is_same = |known: &&Ending| {
            (known.keep_seconds, known.through, &known.volume_ids) == (keep_seconds, through, &volume_ids)
        };
        let known = known.filter(is_same).cloned();
        known.or(Some(Ending {
            volume_ids,
            through,
            keep_seconds,
            seconds_left: keep_seconds,
            counted: None,
        }))
    }

    /// Counts the time that has passed. `volumes` has `None` for those that are deleted, and lacks those whose partition is down.
    pub(crate) fn advance(mut self, volumes: &BTreeMap<u32, Option<String>>, now: u64) -> Ending {
        let names = || self.volume_ids.iter().map(|id| volumes.get(id));
        if names().any(|name| matches!(name, Some(Some(_)))) {
            (self.seconds_left, self.counted) = (self.keep_seconds, None);
        } else if names().all(|name| name.is_some()) && !self.is_over() {
            match self.counted.and_then(|counted| now.checked_sub(counted)) {
                None => self.counted = Some(now),
                Some(passed) if passed >= self.seconds_left.min(STEP) => {
                    (self.seconds_left, self.counted) =
                        (self.seconds_left.saturating_sub(passed.min(2 * STEP)), Some(now));
                }
                Some(_) => {}
            }
        }
        self
    }

    pub(crate) fn is_over(&self) -> bool {
        self.counted.is_some() && self.seconds_left == 0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use status::volume_backup::LastBackup;

    use super::{Ending, STEP};
    use crate::records::PlanRecord;

    fn plan(days: Option<u64>) -> PlanRecord {
        let newest = Some(LastBackup { id: "0000000000000007-3".into(), ..LastBackup::default() });
        let mut plan = PlanRecord { newest, volume_ids: vec![1, 2], ..PlanRecord::default() };
        plan.spec.keep_after_deletion_seconds = days.map(|days| days * STEP);
        plan
    }

    /// The first hour at which a series of 5 days is over. `second` tells whether the second volume exists, if that is known.
    fn end(second: impl Fn(u64) -> Option<bool>, clock: impl Fn(u64) -> u64) -> Option<u64> {
        let mut ending = None;
        (0..1_000).find(|hour| {
            let mut volumes = BTreeMap::from([(1, None)]);
            volumes.extend(second(*hour).map(|exists| (2, exists.then(String::new))));
            ending = Ending::of(&plan(Some(5)), ending.as_ref())
                .map(|one| one.advance(&volumes, clock(*hour) * 3_600));
            ending.as_ref().is_some_and(Ending::is_over)
        })
    }

    #[test]
    fn a_series_ends_only_on_request_and_after_all_its_volumes_have_been_gone_for_the_whole_time() {
        assert_eq!(Ending::of(&plan(None), None), None);
        assert_eq!(end(|_| Some(false), |hour| hour), Some(120));
        assert_eq!([Some(true), None].map(|second| end(|_| second, |hour| hour)), [None, None]);
        assert_eq!(end(|hour| Some(hour == 100), |hour| hour), Some(221), "it was recovered from the trash");
        assert_eq!(
            end(|_| Some(false), |hour| if hour == 0 { 0 } else { hour + 9_000 }),
            Some(73),
            "the clock has jumped"
        );
    }
}
