//! The scrub's settings, and the schedule and rate that follow from them. Times are in seconds since 1970.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use status::admin::JobEvent;
use status::scrub::{ScrubIntensity, ScrubWindow};
use store::DiskId;

use super::ScrubState;

/// The minimum rate of a disk in bytes per second, so that a nearly empty disk is done in minutes.
const RATE_MIN: u64 = 1 << 20;

pub(super) const DAY_SECONDS: u64 = 86_400;

/// What administrators have set.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    /// `None` for the default period.
    pub period_days: Option<u16>,
    pub window: ScrubWindow,
    pub intensity: ScrubIntensity,
    pub paused: bool,
    /// The number of the pass that was started by hand, counting from 1.
    pub started_pass: Option<u64>,
    /// The latest changes, oldest first.
    pub history: Vec<JobEvent>,
}

/// What the scrub should do now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Turn {
    Read,
    Paused,
    /// The next pass begins in this many seconds.
    NotDue(u64),
    /// The window opens in this many seconds.
    OutsideWindow(u64),
}

/// The settings applied to a cluster.
pub(super) struct Schedule {
    pub settings: Settings,
    /// The period in effect.
    pub days: u16,
    /// The bytes that a pass reads on each disk.
    pub stored: BTreeMap<DiskId, u64>,
}

/// The rate in bytes per second that reads `stored` bytes within `seconds`.
fn rate(stored: u64, seconds: u64) -> u64 {
    // A tenth faster, since reading takes time too, and the machine may be off for a while.
    (stored / 10 * 11 / seconds.max(1)).max(RATE_MIN)
}

impl Schedule {
    /// The bytes per second of a disk that holds `stored` bytes, while the window is open; `None` for no limit.
    fn rate(&self, stored: u64) -> Option<u64> {
        let normal = rate(stored, u64::from(self.days) * self.settings.window.seconds());
        match self.settings.intensity {
            ScrubIntensity::Low => Some(normal / 2),
            ScrubIntensity::Normal => Some(normal),
            ScrubIntensity::High => None,
        }
    }

    /// The pause of a disk after a step that read `bytes` and took `took`.
    pub fn pause(&self, disk: DiskId, bytes: u64, took: Duration) -> Duration {
        let Some(rate) = self.rate(self.stored.get(&disk).copied().unwrap_or(0)) else { return took };
        let allotted = Duration::from_secs_f64(bytes as f64 / rate as f64);
        // The step's own time counts toward the rate, but a disk that can hardly keep up still rests.
        allotted.saturating_sub(took).max(allotted.min(took))
    }

    pub fn turn(&self, state: &ScrubState, now: u64) -> Turn {
        let Settings { paused, started_pass, window, .. } = self.settings;
        if paused {
            return Turn::Paused;
        }
        if started_pass == Some(state.passes + 1) {
            return Turn::Read;
        }
        match (self.due_in(state, now), window.opens_in(now)) {
            (0, 0) => Turn::Read,
            (0, opens_in) => Turn::OutsideWindow(opens_in),
            (due_in, _) => Turn::NotDue(due_in + window.opens_in(now + due_in)),
        }
    }

    /// The seconds until the next pass must begin in order to end a period after the last one.
    fn due_in(&self, state: &ScrubState, now: u64) -> u64 {
        // A pass that ended in the future indicates a wrong clock, so its real age is unknown.
        let Some(last) = state.last_pass.filter(|last| state.is_between_passes() && *last <= now) else {
            return 0;
        };
        let fullest = self.stored.values().copied().max().unwrap_or(0);
        let reading = self.rate(fullest).map_or(0, |rate| fullest / rate);
        let takes = reading.saturating_mul(DAY_SECONDS) / self.settings.window.seconds();
        (u64::from(self.days) * DAY_SECONDS).saturating_sub(takes).saturating_sub(now - last)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use status::scrub::ScrubIntensity::{High, Low, Normal};

    use super::{DAY_SECONDS, DiskId, Schedule, ScrubState, Settings, Turn};

    #[test]
    fn a_pass_waits_for_its_time_and_its_window_unless_it_was_started_by_hand() {
        let settings = Settings { window: "22:00-06:00".parse().expect("a window"), ..Settings::default() };
        let mut schedule = Schedule { settings, days: 7, stored: Default::default() };
        let (noon, hours) = (DAY_SECONDS / 2, 3_600);
        let done = ScrubState { passes: 1, last_pass: Some(noon), ..ScrubState::default() };
        let begun = ScrubState { group: 3, ..done.clone() };
        assert_eq!(schedule.turn(&done, noon), Turn::NotDue(7 * DAY_SECONDS + 10 * hours));
        assert_eq!(schedule.turn(&done, noon + 7 * DAY_SECONDS + 10 * hours), Turn::Read);
        assert_eq!(schedule.turn(&begun, noon), Turn::OutsideWindow(10 * hours));
        schedule.settings.started_pass = Some(2);
        assert_eq!(schedule.turn(&done, noon), Turn::Read);
        assert!(matches!(schedule.turn(&ScrubState { passes: 2, ..done.clone() }, noon), Turn::NotDue(_)));
        schedule.settings.paused = true;
        assert_eq!(schedule.turn(&done, noon), Turn::Paused);
    }

    #[test]
    fn the_rate_follows_the_window_and_the_intensity() {
        let pause = |window: &str, intensity| {
            let settings =
                Settings { window: window.parse().expect("a window"), intensity, ..Settings::default() };
            let schedule =
                Schedule { settings, days: 1, stored: [(DiskId([1; 16]), DAY_SECONDS * 10_000_000)].into() };
            schedule.pause(DiskId([1; 16]), 44_000_000, Duration::from_secs(9)).as_secs()
        };
        let pauses = [
            pause("always", Normal),
            pause("00:00-06:00", Normal),
            pause("always", Low),
            pause("always", High),
        ];
        assert_eq!(pauses, [4, 1, 8, 9]);
    }

    #[test]
    fn each_disk_has_the_rate_that_reads_it_within_the_period() {
        let disks = [1, 2, 3].map(|n| DiskId([n; 16]));
        let stored =
            disks.into_iter().zip([10_000_000, 40_000_000, 1].map(|rate| rate * DAY_SECONDS)).collect();
        let schedule = Schedule { settings: Settings::default(), days: 1, stored };
        let pauses = disks.map(|disk| schedule.pause(disk, 440_000_000, Duration::from_secs(1)).as_secs());
        assert_eq!(pauses, [39, 9, 418]);
    }
}
