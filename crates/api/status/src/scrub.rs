//! Control of the scrub: requests, settings and the answer.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ScrubReport;
use crate::admin::JobEvent;

const DAY_SECONDS: u64 = 86_400;

/// A request to the scrub. Each is answered with a [`ScrubStatus`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum ScrubRequest {
    /// Changes nothing.
    Show,
    /// Runs the current or the next pass now, even outside the window.
    Start,
    /// Stops reading until [`ScrubRequest::Resume`].
    Pause,
    /// Continues where the scrub was paused.
    Resume,
    /// Changes settings. `None` leaves a setting as it is.
    Set {
        /// The days from the end of one pass to the end of the next; 0 for the server's `--scrub-days`.
        period_days: Option<u16>,
        /// The time of day at which the scrub may run.
        window: Option<ScrubWindow>,
        /// How fast it reads.
        intensity: Option<ScrubIntensity>,
    },
}

states! {
    /// What the scrub is doing.
    ScrubPhase {
        /// The next pass is not due yet.
        Idle = "idle",
        /// It is reading.
        Running = "running",
        /// A pass is due, and waits for the reason in the message.
        Waiting = "waiting",
        /// It was paused.
        Paused = "paused",
    }
}

/// How fast the scrub reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ScrubIntensity {
    /// At half the normal rate, so a pass can take two periods.
    Low,
    /// Just fast enough to finish a pass within the period.
    #[default]
    Normal,
    /// At full speed for half of the time.
    High,
}

impl fmt::Display for ScrubIntensity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            ScrubIntensity::Low => "low",
            ScrubIntensity::Normal => "normal",
            ScrubIntensity::High => "high",
        })
    }
}

impl FromStr for ScrubIntensity {
    type Err = String;

    fn from_str(text: &str) -> Result<ScrubIntensity, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "low" => Ok(ScrubIntensity::Low),
            "normal" => Ok(ScrubIntensity::Normal),
            "high" => Ok(ScrubIntensity::High),
            _ => Err("expected low, normal or high".to_string()),
        }
    }
}

/// A daily window in UTC, written as `22:00-06:00` or `always`. It may wrap midnight. The default is `always`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ScrubWindow {
    /// Minutes after midnight. Both are 0 for `always`, and they differ otherwise.
    start: u16,
    end: u16,
}

impl ScrubWindow {
    /// The seconds of each day during which it is open: 60 to 86,400.
    pub fn seconds(self) -> u64 {
        match (u64::from(self.end) * 60 + DAY_SECONDS - u64::from(self.start) * 60) % DAY_SECONDS {
            0 => DAY_SECONDS,
            seconds => seconds,
        }
    }

    /// The seconds from `now`, in seconds since 1970, until it opens; 0 while it is open.
    pub fn opens_in(self, now: u64) -> u64 {
        let since_start = (now % DAY_SECONDS + DAY_SECONDS - u64::from(self.start) * 60) % DAY_SECONDS;
        if since_start < self.seconds() { 0 } else { DAY_SECONDS - since_start }
    }
}

impl fmt::Display for ScrubWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ScrubWindow { start, end } = self;
        match start == end {
            true => f.write_str("always"),
            false => write!(f, "{:02}:{:02}-{:02}:{:02}", start / 60, start % 60, end / 60, end % 60),
        }
    }
}

impl FromStr for ScrubWindow {
    type Err = String;

    fn from_str(text: &str) -> Result<ScrubWindow, String> {
        if text.trim().eq_ignore_ascii_case("always") {
            return Ok(ScrubWindow::default());
        }
        match text.split_once('-').and_then(|(start, end)| minute_of_day(start).zip(minute_of_day(end))) {
            Some((start, end)) if start != end => Ok(ScrubWindow { start, end }),
            _ => Err("expected two different times in UTC, such as 22:00-06:00, or `always`".to_string()),
        }
    }
}

/// Parses `HH:MM`; `24:00` is midnight.
fn minute_of_day(text: &str) -> Option<u16> {
    let (hours, minutes) = text.trim().split_once(':').filter(|(_, minutes)| minutes.len() == 2)?;
    let (hours, minutes) = (u16::from(hours.parse::<u8>().ok()?), minutes.parse::<u16>().ok()?);
    let minute = hours * 60 + minutes;
    (minutes < 60 && minute <= 1_440).then_some(minute % 1_440)
}

impl TryFrom<String> for ScrubWindow {
    type Error = String;

    fn try_from(text: String) -> Result<ScrubWindow, String> {
        text.parse()
    }
}

impl From<ScrubWindow> for String {
    fn from(window: ScrubWindow) -> String {
        window.to_string()
    }
}

/// The settings and the progress of the scrub.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// What it is doing.
    pub state: ScrubPhase,
    /// What it is waiting for.
    pub message: Option<String>,
    /// The period in effect.
    pub period_days: u16,
    /// The time of day at which it may run.
    pub window: ScrubWindow,
    /// How fast it reads.
    pub intensity: ScrubIntensity,
    /// While it is idle: when the next pass begins, in seconds since 1970.
    pub next_pass: Option<u64>,
    /// The space used on all reachable disks, which is about what a pass reads.
    pub stored_bytes: u64,
    /// Its counters.
    pub progress: ScrubReport,
    /// The latest changes, oldest first.
    pub history: Vec<JobEvent>,
}

#[cfg(test)]
mod tests {
    use super::{ScrubIntensity, ScrubRequest, ScrubWindow};
    use crate::admin::AdminRequest;

    #[test]
    fn a_window_may_wrap_midnight() {
        let night: ScrubWindow = "22:00-6:30".parse().expect("a window");
        assert_eq!((night.to_string().as_str(), night.seconds()), ("22:00-06:30", 30_600));
        let at = |hours: u64, minutes: u64| night.opens_in(5 * 86_400 + hours * 3_600 + minutes * 60);
        assert_eq!([at(21, 59), at(22, 0), at(0, 0), at(6, 29), at(6, 30)], [60, 0, 0, 0, 55_800]);
        let always: ScrubWindow = "always".parse().expect("a window");
        assert_eq!((always.seconds(), always.opens_in(86_399)), (86_400, 0));
        assert_eq!("20:00-24:00".parse::<ScrubWindow>().expect("a window").seconds(), 14_400);
        for bad in ["", "22:00", "22-06", "1:00-1:00", "24:01-01:00", "01:60-03:00", "999:00-01:00"] {
            assert!(bad.parse::<ScrubWindow>().is_err(), "{bad}");
        }
    }

    #[test]
    fn settings_ignore_case_and_blanks() {
        assert_eq!(" High ".parse(), Ok(ScrubIntensity::High));
        assert_eq!("Always".parse(), Ok(ScrubWindow::default()));
        assert_eq!(" 22:00 - 6:00 ".parse::<ScrubWindow>().map(String::from).as_deref(), Ok("22:00-06:00"));
    }

    #[test]
    fn a_request_is_one_flat_document() {
        let text = r#"{"type":"scrub","action":"set","window":"01:00-05:00"}"#;
        let set =
            ScrubRequest::Set { period_days: None, window: "01:00-05:00".parse().ok(), intensity: None };
        assert_eq!(serde_json::from_str::<AdminRequest>(text).expect("a request"), AdminRequest::Scrub(set));
        let show = serde_json::to_string(&AdminRequest::Scrub(ScrubRequest::Show)).expect("JSON");
        assert_eq!(show, r#"{"type":"scrub","action":"show"}"#);
    }
}
