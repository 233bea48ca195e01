//! Requests of administrators to the scrub, and its status.

use std::sync::Arc;

use clock::Clock;
use status::ScrubReport;
use status::admin::{AdminAnswer, JobEvent};
use status::scrub::{ScrubPhase, ScrubRequest, ScrubStatus};
use tokio::sync::{Mutex, Notify, watch};
use types::Feature;

use super::schedule::{DAY_SECONDS, Schedule, Settings, Turn};
use super::{ScrubState, stored};
use crate::Driver;

/// The key of the record with the [`Settings`].
const SETTINGS: &str = "scrub/settings";

/// The number of changes that are remembered.
const HISTORY_MAX: usize = 20;

/// A handle that shows and controls a running scrub.
#[derive(Clone)]
pub struct ScrubControl(pub(super) Arc<Shared>);

/// What the task and the handles share.
pub(super) struct Shared {
    pub driver: Arc<Driver>,
    pub clock: Arc<dyn Clock>,
    default_days: u16,
    /// The progress, and what a due pass is waiting for.
    pub shown: watch::Sender<(ScrubState, Option<String>)>,
    /// Wakes the task after a change of the settings.
    pub changed: Notify,
    /// Locked while the settings are changed.
    changing: Mutex<()>,
}

impl Shared {
    pub fn new(driver: Arc<Driver>, clock: Arc<dyn Clock>, default_days: u16, state: ScrubState) -> Shared {
        let shown = watch::Sender::new((state, None));
        Shared { driver, clock, default_days, shown, changed: Notify::new(), changing: Mutex::new(()) }
    }

    fn settings(&self) -> Settings {
        self.driver.record(SETTINGS).unwrap_or_default()
    }

    pub fn schedule(&self) -> Schedule {
        let settings = self.settings();
        let days = settings.period_days.unwrap_or(self.default_days);
        Schedule { settings, days, stored: stored(&self.driver.snapshot()) }
    }

    /// Seconds since 1970.
    pub fn now(&self) -> u64 {
        self.clock.now().unix_secs()
    }

    pub fn report(&self) -> ScrubReport {
        let Settings { paused, period_days, .. } = self.settings();
        let period_seconds = u64::from(period_days.unwrap_or(self.default_days)) * DAY_SECONDS;
        let ScrubState { passes, last_pass, bad_in_pass, skipped_disks, fragments, bytes, .. } =
            self.shown.borrow().0;
        ScrubReport {
            passes,
            last_pass,
            bad: bad_in_pass,
            fragments,
            bytes,
            skipped_disks,
            paused,
            period_seconds,
        }
    }
}

impl ScrubControl {
    /// Carries out a request of the user `by`. A change is durable on return; a request that changes nothing writes nothing.
    #[border::boxed]
    pub async fn handle(&self, by: &str, request: ScrubRequest) -> AdminAnswer {
        if request == ScrubRequest::Show {
            return AdminAnswer::Scrub(self.status());
        }
        let shared = &self.0;
        let _changing = shared.changing.lock().await;
        let (mut settings, passes) = (shared.settings(), shared.shown.borrow().0.passes);
        if request == ScrubRequest::Start && settings.paused {
            return AdminAnswer::refused("the scrub is paused; run `holdfast scrub resume` first");
        }
        let changes = apply(&mut settings, request, passes);
        if !changes.is_empty() {
            settings.history.push(JobEvent {
                at: shared.now(),
                by: by.to_string(),
                action: changes.join(", "),
            });
            settings.history.drain(..settings.history.len().saturating_sub(HISTORY_MAX));
            let stored = async {
                shared.driver.require(Feature::Jobs).await?;
                shared.driver.put_record(SETTINGS, &settings).await
            };
            if let Err(error) = stored.await {
                return AdminAnswer::later(format!("cannot change the scrub: {error}"));
            }
            shared.changed.notify_one();
        }
        AdminAnswer::Scrub(self.status())
    }

    fn status(&self) -> ScrubStatus {
        let (schedule, now) = (self.0.schedule(), self.0.now());
        let (progress, waiting) = self.0.shown.borrow().clone();
        let turn = schedule.turn(&progress, now);
        let Schedule { settings: Settings { window, intensity, history, .. }, days, stored } = schedule;
        let (state, message, next_pass) = match turn {
            Turn::Read if waiting.is_some() => (ScrubPhase::Waiting, waiting, None),
            Turn::Read => (ScrubPhase::Running, None, None),
            Turn::Paused => (ScrubPhase::Paused, None, None),
            Turn::NotDue(seconds) => (ScrubPhase::Idle, None, Some(now + seconds)),
            Turn::OutsideWindow(_) => {
                (ScrubPhase::Waiting, Some(format!("waiting for the window {window} UTC")), None)
            }
        };
        let (period_days, stored_bytes, progress) = (days, stored.values().sum(), self.0.report());
        ScrubStatus {
            state,
            message,
            period_days,
            window,
            intensity,
            next_pass,
            stored_bytes,
            progress,
            history,
        }
    }
}

/// Applies a request to the scrub's settings, and describes the changes. `passes` is the number of completed scrubs.
fn apply(settings: &mut Settings, request: ScrubRequest, passes: u64) -> Vec<String> {
    fn set<T: PartialEq>(field: &mut T, value: T, text: impl Into<String>) -> Option<String> {
        let is_new = *field != value;
        *field = value;
        is_new.then(|| text.into())
    }
    let mut changes = Vec::new();
    match request {
        ScrubRequest::Show => {}
        ScrubRequest::Start => changes.extend(set(&mut settings.started_pass, Some(passes + 1), "started")),
        ScrubRequest::Pause => changes.extend(set(&mut settings.paused, true, "paused")),
        ScrubRequest::Resume => changes.extend(set(&mut settings.paused, false, "resumed")),
        ScrubRequest::Set { period_days, window, intensity } => {
            changes.extend(period_days.and_then(|days| match days {
                0 => set(&mut settings.period_days, None, "period set to the default"),
                1 => set(&mut settings.period_days, Some(1), "period set to 1 day"),
                _ => set(&mut settings.period_days, Some(days), format!("period set to {days} days")),
            }));
            changes.extend(
                window.and_then(|new| set(&mut settings.window, new, format!("window set to {new}"))),
            );
            changes.extend(
                intensity
                    .and_then(|new| set(&mut settings.intensity, new, format!("intensity set to {new}"))),
            );
        }
    }
    changes
}
