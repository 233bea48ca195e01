//! When a plan is due, and when it is overdue. Times are seconds since 1970.
//!
//! The crate `backup-calendar` explains the slots in which backups are due.

use backup_calendar::{Calendar, MIDNIGHT_UTC};
use status::volume_backup::LastBackup;
use types::Schedule;

use crate::protocol::Taken;
use crate::records::PlanRecord;
use crate::state::shortened;

/// The intervals of a stored schedule, shortest first.
fn intervals(schedule: &str) -> impl Iterator<Item = u64> + use<> {
    schedule.parse::<Schedule>().unwrap_or_default().0.into_iter().map(|(interval, _)| interval.0.into())
}

impl PlanRecord {
    /// Its shortest interval.
    pub(crate) fn interval(&self) -> Option<u64> {
        intervals(&self.spec.schedule).next()
    }

    /// When its next scheduled backup is due, which may be in the past; `None` if it takes none.
    pub(crate) fn next(&self, now: u64) -> Option<u64> {
        let schedule: Schedule = self.spec.schedule.parse().unwrap_or_default();
        let shortest = self.interval().filter(|_| !self.spec.paused)?;
        match self.scheduled {
            // A backup from the future shows that the clock was set back.
            Some(last) if last <= now + shortest => {
                self.due.or_else(|| MIDNIGHT_UTC.next_after(last, &schedule))
            }
            _ => Some(self.since.min(now)),
        }
    }

    /// Whether it has no complete backup from the last two intervals, or from the last two times of its cron line.
    pub(crate) fn is_overdue(&self, now: u64) -> bool {
        let Some(interval) = self.interval() else { return false };
        let times = || self.last_complete.iter().map(|backup| backup.taken).chain([self.since]);
        // Times far in the future are ignored, so that a clock that was wrong cannot hide missing backups.
        match self.overdue_after.filter(|_| times().all(|time| time <= now + 2 * interval)) {
            Some(after) => now > after,
            None => times().all(|time| time.abs_diff(now) > 2 * interval),
        }
    }

    /// Computes the times that depend on its calendar. Call this after every change of its settings or backups.
    pub(crate) fn reschedule(&mut self) {
        let (at, zone) = (self.spec.at.as_deref(), self.spec.time_zone.as_deref());
        (self.due, self.overdue_after) = (None, None);
        if at.or(zone).is_some() {
            let (calendar, schedule) =
                (Calendar::of_stored(at, zone), self.spec.schedule.parse().unwrap_or_default());
            let after = |time| calendar.next_after(time, &schedule);
            let last = self.last_complete.as_ref().map_or(self.since, |backup| backup.taken.max(self.since));
            self.due = self.scheduled.and_then(after);
            self.overdue_after = Some(last).filter(|_| calendar.has_cron()).and_then(after).and_then(after);
        }
    }

    /// Changes its schedule. A plan that must now run more often gets two of the new intervals before it is overdue.
    pub(crate) fn set_schedule(&mut self, schedule: String, now: u64) {
        let before = self.interval().unwrap_or(u64::MAX);
        self.spec.schedule = schedule;
        if self.interval().is_some_and(|interval| interval < before) {
            self.since = now;
        }
    }

    /// If the deleted backup `id` was its last complete one, replaces that by `remaining`, and returns true.
    pub(crate) fn note_deletion(&mut self, id: &str, remaining: Option<LastBackup>) -> bool {
        let was_last = self.last_complete.as_ref().is_some_and(|last| last.id == id);
        if was_last {
            self.last_complete = remaining;
            self.reschedule();
        }
        was_last
    }

    /// Whether a backup has a warning that the one before it did not have.
    pub(crate) fn is_warning_new(&self, taken: &Taken) -> bool {
        taken.warning.as_deref().is_some_and(|warning| Some(shortened(warning)) != self.warning)
    }

    /// Records a backup of a task that was started at `started`.
    pub(crate) fn note(&mut self, taken: &Taken, started: u64, now: u64) {
        let Taken { backup, series, is_manual, is_resumed, request, warning, .. } = taken;
        if !is_manual {
            // The snapshot has the time of another clock. If that is behind, the same slot must not be due again.
            self.scheduled =
                Some(if *is_resumed { backup.taken } else { backup.taken.max(started) }.min(now));
        }
        // A resumed snapshot may lack what was written just before the request.
        let is_fresh = |request: &u64| *is_manual && (!is_resumed || backup.taken > request / 1_000);
        if let Some(request) = request.filter(is_fresh) {
            (self.manual.finished, self.manual_backup) = (request, Some(backup.clone()));
        }
        if backup.unreadable_files == 0 {
            self.last_complete = Some(backup.clone());
        }
        (self.series, self.newest, self.warning) = (Some(*series), Some(backup.clone()), warning.clone());
        self.reschedule();
    }
}

#[cfg(test)]
mod tests {
    use backup_format::SeriesId;
    use status::volume_backup::LastBackup;

    use crate::protocol::Taken;
    use crate::records::PlanRecord;

    const HOUR: u64 = 3_600;
    const START: u64 = 2_400 * HOUR;

    fn plan(schedule: &str) -> PlanRecord {
        let mut plan = PlanRecord::default();
        plan.set_schedule(schedule.into(), START);
        plan
    }

    fn taken(at: u64) -> Taken {
        let backup = LastBackup { taken: at, ..LastBackup::default() };
        Taken { backup, series: SeriesId(1), ..Taken::default() }
    }

    #[test]
    fn a_backup_is_due_at_once_and_then_in_each_slot_of_each_interval() {
        let (mut plan, mut hours) = (plan("2h:2,3h:2"), Vec::new());
        for now in (START..START + 7 * HOUR).step_by(60) {
            if plan.next(now).is_some_and(|due| due <= now) {
                // The clock of the snapshots is a little behind.
                plan.note(&taken(now - 5), now, now + 1);
                hours.push((now - START) as f64 / HOUR as f64);
            }
        }
        assert_eq!(hours, [0.0, 2.0, 3.0, 4.0, 6.0]);
        assert_eq!(plan.next(START - 9 * HOUR), Some(START - 9 * HOUR), "the clock was set back");
        plan.spec.paused = true;
        assert_eq!((plan.next(START), self::plan("none").next(START)), (None, None));
    }

    #[test]
    fn a_plan_with_a_cron_line_is_overdue_only_when_it_has_missed_two_of_its_times() {
        // The plan begins on a Saturday.
        let (mut plan, mut hours) = (plan("1d:5"), Vec::new());
        plan.spec.at = Some("0 3 * * mon-fri".into());
        for hour in 0..80 {
            let now = START + hour * HOUR;
            assert!(!plan.is_overdue(now), "{hour}");
            if plan.next(now).is_some_and(|due| due <= now) {
                plan.note(&taken(now), now, now);
                hours.push(hour);
            }
        }
        assert_eq!(hours, [0, 51, 75]);
        assert_eq!([123, 124].map(|hour| plan.is_overdue(START + hour * HOUR)), [false, true]);
    }

    #[test]
    fn a_warning_is_new_only_once() {
        let (mut plan, warned) = (plan("1h:2"), Taken { warning: Some("damaged".into()), ..taken(START) });
        assert!(plan.is_warning_new(&warned) && !plan.is_warning_new(&taken(START)));
        plan.note(&warned, START, START);
        assert!(!plan.is_warning_new(&warned));
    }

    #[test]
    fn only_a_complete_backup_keeps_a_plan_from_being_overdue() {
        let mut plan = plan("1h:2,1d:2");
        let overdue =
            |plan: &PlanRecord, hours: u64| [0, 1].map(|more| plan.is_overdue(START + hours * HOUR + more));
        assert_eq!(overdue(&plan, 2), [false, true]);
        plan.note(&taken(START + 3 * HOUR), START, START + 3 * HOUR);
        let mut partial = taken(START + 4 * HOUR);
        partial.backup.unreadable_files = 1;
        plan.note(&partial, START, START + 4 * HOUR);
        plan.spec.paused = true;
        assert_eq!(overdue(&plan, 5), [false, true]);
        assert!(plan.is_overdue(START - 9 * HOUR), "the clock was set back");
        plan.set_schedule("1h:9".into(), START + 6 * HOUR);
        assert_eq!(overdue(&plan, 6), [true, true]);
        plan.set_schedule("30min:9".into(), START + 6 * HOUR);
        assert_eq!(overdue(&plan, 7), [false, true]);
        assert!(!self::plan("none").is_overdue(2 * START));
    }

    #[test]
    fn a_request_is_finished_only_by_a_manual_snapshot_that_was_taken_after_it() {
        let request = START * 1_000 + 500;
        let cases = [
            (true, false, START - 5, true),
            (true, true, START, false),
            (true, true, START + 1, true),
            (false, true, START + 1, false),
        ];
        for (is_manual, is_resumed, at, is_finished) in cases {
            let mut plan = plan("1h:2");
            plan.manual.requested = request;
            plan.note(
                &Taken { is_manual, is_resumed, request: Some(request), ..taken(at) },
                START,
                START + 9,
            );
            assert_eq!(plan.request().is_none(), is_finished, "{is_manual} {is_resumed} {at}");
            assert_eq!(plan.scheduled.is_none(), is_manual);
        }
    }

    #[test]
    fn a_schedule_that_was_stored_with_m_keeps_its_minutes() {
        let stored = serde_json::to_vec(&plan("30m:9")).expect("JSON");
        let read: PlanRecord = serde_json::from_slice(&stored).expect("a record");
        assert_eq!((read.spec.schedule.as_str(), read.interval()), ("30min:9", Some(1_800)));
    }
}
