//! Carries replies and warnings from the I/O threads to the rest of the process, and ends calls that take too long.
//!
//! An I/O thread can neither wake a task nor log, because both write to descriptors that it does not have. It leaves its reply
//! here, and the relay thread, which never touches the disk, delivers it.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use device::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::{CacheError, WarmOutcome};

/// How often deadlines are checked while calls are waiting.
const TICK: Duration = Duration::from_millis(50);

/// Identifies a call. Later calls have higher numbers.
pub(crate) type CallId = u64;

pub(crate) enum Reply {
    Read(Option<Bytes>),
    Warmed(WarmOutcome),
    Dropped(Result<u64, CacheError>),
    Done,
}

/// When a call fails for lack of a reply.
#[derive(Clone, Copy)]
struct Deadline {
    began: Instant,
    within: Duration,
    /// Whether the time begins anew whenever the writer makes progress.
    follows_writer: bool,
}

impl Deadline {
    fn has_passed(self, now: Instant, progressed: Option<Instant>) -> bool {
        let since = progressed.filter(|_| self.follows_writer).map_or(self.began, |at| at.max(self.began));
        since + self.within <= now
    }
}

#[derive(Default)]
pub(crate) struct Relay {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    last: CallId,
    waiting: HashMap<CallId, (Deadline, oneshot::Sender<Reply>)>,
    /// When the writer last made progress.
    progressed: Option<Instant>,
    replies: Vec<(CallId, Reply)>,
    warnings: Vec<String>,
    /// Whether the thread waits without a timeout.
    is_asleep: bool,
    is_closed: bool,
}

impl Relay {
    /// Begins a call. The receiver fails if no reply comes `within` this time.
    pub(crate) fn call(&self, within: Duration) -> (CallId, oneshot::Receiver<Reply>) {
        self.begin(Deadline { began: Instant::now(), within, follows_writer: false })
    }

    /// Begins a call that may take any time, unless the writer makes no progress `within` this one.
    pub(crate) fn call_writer(&self, within: Duration) -> (CallId, oneshot::Receiver<Reply>) {
        self.begin(Deadline { began: Instant::now(), within, follows_writer: true })
    }

    pub(crate) fn note_progress(&self) {
        self.state.lock().progressed = Some(Instant::now());
    }

    fn begin(&self, deadline: Deadline) -> (CallId, oneshot::Receiver<Reply>) {
        let ((sender, receiver), state) = (oneshot::channel(), &mut *self.state.lock());
        state.last += 1;
        state.waiting.insert(state.last, (deadline, sender));
        if std::mem::take(&mut state.is_asleep) {
            self.changed.notify_one();
        }
        (state.last, receiver)
    }

    pub(crate) fn reply(&self, call: CallId, reply: Reply) {
        self.state.lock().replies.push((call, reply));
        self.changed.notify_one();
    }

    pub(crate) fn warn(&self, warning: String) {
        self.state.lock().warnings.push(warning);
        self.changed.notify_one();
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// The relay thread.
    pub(crate) fn run(&self, dir: &Path) {
        let (mut state, mut tick) = (self.state.lock(), Instant::now());
        while !state.is_closed {
            let State { waiting, progressed, replies, warnings, .. } = &mut *state;
            let ready: Vec<_> = replies
                .drain(..)
                .filter_map(|(call, reply)| Some((waiting.remove(&call)?.1, reply)))
                .collect();
            let (warnings, now, mut expired) = (std::mem::take(warnings), Instant::now(), Vec::new());
            let is_tick = now >= tick;
            if is_tick {
                tick = now + TICK;
                expired.extend(waiting.extract_if(|_, (deadline, _)| deadline.has_passed(now, *progressed)));
            }
            if !(ready.is_empty() && warnings.is_empty() && expired.is_empty()) {
                MutexGuard::unlocked(&mut state, || {
                    ready.into_iter().for_each(|(sender, reply)| drop(sender.send(reply)));
                    drop(expired);
                    for warning in warnings {
                        tracing::warn!(dir = %dir.display(), "{warning}");
                    }
                });
            } else if is_tick && state.waiting.is_empty() {
                state.is_asleep = true;
                self.changed.wait(&mut state);
            } else {
                self.changed.wait_until(&mut state, tick);
            }
        }
        // The last owner of the relay may be an I/O thread, which must find no waker in it.
        let _waiting = std::mem::take(&mut state.waiting);
    }
}

#[cfg(test)]
mod tests {
    use super::{Deadline, Duration, Instant};

    #[test]
    fn progress_postpones_only_the_calls_that_wait_for_the_writer() {
        let (start, within) = (Instant::now(), Duration::from_secs(30));
        let at = |seconds| start + Duration::from_secs(seconds);
        let has_passed = |follows_writer, now, progressed| {
            Deadline { began: at(100), within, follows_writer }.has_passed(at(now), Some(at(progressed)))
        };
        assert!(!has_passed(true, 129, 0) && has_passed(true, 130, 0));
        assert!(!has_passed(true, 500, 490) && has_passed(true, 520, 490));
        assert!(has_passed(false, 130, 129));
    }
}
