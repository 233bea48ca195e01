//! A rate limit for warnings that every request could cause.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Each call site logs at most this many warnings in a window.
const BURST: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);

/// Logs like `tracing::warn!`, at most 10 times in 10 s for each call site. Further events are logged at debug level,
/// and the next warning has their number in the field `suppressed`.
#[macro_export]
macro_rules! warn_limited {
    ($($event:tt)+) => {{
        static THROTTLE: $crate::Throttle = $crate::Throttle::new();
        match THROTTLE.admit(::std::time::Instant::now()) {
            Some(count) => ::tracing::warn!(suppressed = (count > 0).then_some(count), $($event)+),
            None => ::tracing::debug!($($event)+),
        }
    }};
}

/// The state of one [`warn_limited`] call site.
#[derive(Default)]
pub struct Throttle(Mutex<Window>);

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    admitted: u32,
    suppressed: u64,
}

impl Throttle {
    /// A throttle that has seen no event.
    pub const fn new() -> Throttle {
        Throttle(Mutex::new(Window { began: None, admitted: 0, suppressed: 0 }))
    }

    /// If an event may be logged, returns how many were suppressed since the last one.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut window = self.0.lock();
        if window.began.is_none_or(|began| now.duration_since(began) >= WINDOW) {
            (window.began, window.admitted) = (Some(now), 0);
        }
        if window.admitted == BURST {
            window.suppressed += 1;
            return None;
        }
        window.admitted += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{Throttle, WINDOW};

    #[test]
    fn a_flood_is_cut_off_and_counted() {
        let (throttle, now) = (Throttle::new(), Instant::now());
        assert_eq!((0..100).filter_map(|_| throttle.admit(now)).collect::<Vec<_>>(), [0; 10]);
        assert_eq!([throttle.admit(now + WINDOW), throttle.admit(now + WINDOW)], [Some(90), Some(0)]);
    }
}
