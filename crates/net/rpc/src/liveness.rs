//! Keepalive: when to ping, when a peer was last heard, and when its silence has lasted too long.

use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::Sleep;

/// After this many pings in a row, a connection counts as idle.
const IDLE_AFTER: u32 = 4;

/// So many idle connections ping at the same moment. They share one wake-up, and a large server still has no long burst.
const BATCH: u32 = 32;

/// The number of different moments in an interval.
const PHASES: u32 = 64;

/// The connections of this process.
static CONNECTIONS: AtomicU32 = AtomicU32::new(0);

/// Times the pings of one side. Any frame shows that its sender is alive, so a message postpones the next ping.
pub(crate) struct Pings {
    every: Duration,
    /// The offset of its batch within the interval.
    phase: Duration,
    in_a_row: u32,
    next: Pin<Box<Sleep>>,
}

impl Drop for Pings {
    fn drop(&mut self) {
        CONNECTIONS.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pings {
    pub(crate) fn new(every: Duration) -> Pings {
        let phase = every / PHASES * (CONNECTIONS.fetch_add(1, Ordering::Relaxed) / BATCH % PHASES);
        Pings { every, phase, in_a_row: 0, next: Box::pin(tokio::time::sleep(every)) }
    }

    /// Returns when a ping is due. Cancel safe.
    pub(crate) async fn due(&mut self) {
        self.next.as_mut().await;
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.next.as_mut().reset(match self.in_a_row < IDLE_AFTER {
            true => tokio::time::Instant::now() + self.every,
            false => clock::next_multiple(self.every, self.phase),
        });
    }

    /// Notes that a message was sent. The extra fifth lets a heartbeat or a poll, which comes after two intervals and a round
    /// trip, take the place of the second ping.
    pub(crate) fn postpone(&mut self) {
        self.in_a_row = 0;
        self.next.as_mut().reset(tokio::time::Instant::now() + self.every + self.every / 5);
    }
}

/// Notes when a peer was heard.
#[derive(Default)]
pub(crate) struct Liveness {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    heard: Option<Instant>,
    /// Set while this side is not reading, so the peer's silence does not count toward the timeout.
    deaf: bool,
}

impl Liveness {
    pub(crate) fn beat(&self) {
        let mut state = self.state.lock();
        *state = State { heard: Some(Instant::now()), deaf: false };
    }

    /// Suspends the keepalive timeout until the peer is next heard.
    pub(crate) fn pause(&self) {
        self.state.lock().deaf = true;
    }

    /// Time since the peer was heard; `None` if it never was.
    pub(crate) fn since(&self) -> Option<Duration> {
        self.heard().map(|at| at.elapsed())
    }

    /// When the peer was last heard.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.state.lock().heard
    }

    /// Returns once the peer was silent for `silence`, counted from the last beat.
    pub(crate) async fn stops(&self, silence: Duration) {
        loop {
            let since = {
                let state = self.state.lock();
                if state.deaf {
                    Duration::ZERO
                } else {
                    state.heard.map_or(Duration::ZERO, |at| at.elapsed())
                }
            };
            match silence.checked_sub(since) {
                Some(left) if !left.is_zero() => tokio::time::sleep(left).await,
                _ => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, timeout_at};

    use super::Pings;

    #[tokio::test(start_paused = true)]
    async fn one_ping_lies_between_two_heartbeats() {
        let mut pings = Pings::new(Duration::from_millis(500));
        for (pause, expected) in [(1_020, &[600][..]), (1_020, &[600]), (2_000, &[600, 1_100, 1_600])] {
            let (sent, mut times) = (Instant::now(), Vec::new());
            pings.postpone();
            while timeout_at(sent + Duration::from_millis(pause), pings.due()).await.is_ok() {
                times.push(sent.elapsed().as_millis() / 10 * 10);
            }
            assert_eq!(times, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_ping_together_and_never_later_than_their_interval() {
        let (every, began) = (Duration::from_millis(500), Instant::now());
        let connection = |number: u64| async move {
            tokio::time::sleep(Duration::from_millis(37 * number)).await;
            let (mut pings, mut last) = (Pings::new(every), Instant::now());
            // Other tests have connections too.
            pings.phase = Duration::ZERO;
            while last < began + 10 * every {
                pings.due().await;
                assert!(last.elapsed() <= every + Duration::from_millis(2));
                last = Instant::now();
            }
            last
        };
        let (first, second, third) = tokio::join!(connection(0), connection(3), connection(11));
        assert_eq!([second, third], [first; 2]);
    }
}
