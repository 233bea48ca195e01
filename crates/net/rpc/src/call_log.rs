//! Logs each call with its request ID, on both sides: failed and slow calls as rate-limited warnings, others at debug level.

use std::fmt::Display;
use std::time::{Duration, Instant};

use identity::Name;
use message_kinds::{AGENT_HEARTBEAT, BACKUP_WORKER, MAP, REPLICA, SITE_CALL, name};
use request_id::{RequestId, SLOW, warn_limited};

use crate::lane::Lane;
use crate::message::{CallError, Message, Refused, RefusedCode};

/// The server holds a request for the map, and the check-in of the backup worker, for up to this long on purpose.
const LONG_POLL: Duration = Duration::from_secs(1);

fn is_slow(kind: u16, took: Duration) -> bool {
    // A transfer between sites is as slow as its link.
    kind != SITE_CALL && took > if matches!(kind, MAP | BACKUP_WORKER) { SLOW + LONG_POLL } else { SLOW }
}

/// A call in progress, on either side.
#[derive(Clone, Copy)]
pub(crate) struct CallLog {
    pub request_id: RequestId,
    pub kind: u16,
    pub began: Instant,
}

impl CallLog {
    /// Logs the end of a call on the server.
    pub(crate) fn served(self, peer: &Name, answer: &Result<Message, Refused>) {
        let CallLog { request_id, kind, began } = self;
        let (call, took) = (name(kind), began.elapsed());
        match answer {
            Err(error) if error.code != RefusedCode::Elsewhere => {
                warn_limited!(%request_id, call, %peer, ?took, %error, "refused a call");
            }
            _ if is_slow(kind, took) => {
                warn_limited!(%request_id, call, %peer, ?took, "served a call slowly")
            }
            _ => tracing::debug!(%request_id, call, %peer, ?took, "served a call"),
        }
    }

    /// Starts tracking a call on the client.
    pub(crate) fn sent(self, lane: &Lane) -> Sent<'_> {
        Sent { log: self, lane, has_ended: false }
    }
}

/// A call on the client. Dropping it before [`Sent::end`] logs the call as abandoned.
pub(crate) struct Sent<'a> {
    log: CallLog,
    lane: &'a Lane,
    has_ended: bool,
}

impl Sent<'_> {
    /// Logs the result and passes it on.
    pub(crate) fn end(mut self, answer: Result<Message, CallError>) -> Result<Message, CallError> {
        self.has_ended = true;
        self.write(answer.as_ref().err(), "answered");
        answer
    }

    fn write(&self, error: Option<&CallError>, outcome: &str) {
        let CallLog { request_id, kind, began } = self.log;
        let (call, took, peer) = (name(kind), began.elapsed(), self.lane as &dyn Display);
        // Heartbeats fail for as long as a peer is down, which the lane has logged. They would use up the rate limit.
        let is_noise = || matches!(kind, AGENT_HEARTBEAT | REPLICA) && !*self.lane.connected().borrow();
        match error {
            Some(error) if is_noise() => {
                tracing::debug!(%request_id, call, %peer, ?took, %error, "a call failed")
            }
            Some(error) => warn_limited!(%request_id, call, %peer, ?took, %error, "a call failed"),
            None if is_slow(kind, took) && !is_noise() => {
                warn_limited!(%request_id, call, %peer, ?took, outcome, "a call was slow");
            }
            None => tracing::debug!(%request_id, call, %peer, ?took, outcome, "a call ended"),
        }
    }
}

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.write(None, "abandoned");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use message_kinds::{BACKUP_WORKER, MAP, REPLICA};

    use super::is_slow;

    #[test]
    fn the_time_for_which_a_call_is_held_does_not_make_it_slow() {
        let slow =
            |millis| [MAP, BACKUP_WORKER, REPLICA].map(|kind| is_slow(kind, Duration::from_millis(millis)));
        assert_eq!([slow(1_100), slow(2_100)], [[false, false, true], [true; 3]]);
    }
}
