//! Keepalive: when a peer was last heard, and when its silence has lasted too long.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Notes when a peer was heard.
#[derive(Default)]
pub(crate) struct Liveness {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    heard: Option<Instant>,
    /// Nothing is read now, so that silence says nothing.
    deaf: bool,
}

impl Liveness {
    pub(crate) fn beat(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        *state = State { heard: Some(Instant::now()), deaf: false };
    }

    /// Silence does not count until the next beat.
    pub(crate) fn pause(&self) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).deaf = true;
    }

    /// Time since the peer was heard; `None` if it never was.
    pub(crate) fn since(&self) -> Option<Duration> {
        self.heard().map(|at| at.elapsed())
    }

    /// When the peer was last heard.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).heard
    }

    /// Returns once the peer was silent for `silence`, counted from the last beat.
    pub(crate) async fn stops(&self, silence: Duration) {
        loop {
            let since = {
                let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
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
