//! The model of one FUSE connection and the applications that use it. The connection outlives every engine.

use crate::failover::file::Answer;
use crate::failover::history::History;
use crate::failover::scope::{APPS, CALLS_MAX, Op, Scope};

/// A FUSE request ID. IDs are never reused and never 0, and an engine may not rely on their order.
pub(crate) type Unique = u8;

/// One more than the largest `unique`.
pub(crate) const UNIQUES: usize = APPS * CALLS_MAX + 1;

/// The system call of the request with this ID.
pub(crate) fn op_of(scope: &Scope, unique: Unique) -> Op {
    let index = unique as usize - 1;
    scope.scripts[index / CALLS_MAX][index % CALLS_MAX]
}

/// A request that has been read and waits for its reply.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Request {
    pub(crate) unique: Unique,
    /// Whether a resend has put the request back in the kernel's queue. Otherwise an engine has read it.
    pub(crate) is_queued: bool,
}

/// The kernel's state. Requests that were never read are omitted, because that is equivalent to the application not
/// having called yet.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Kernel {
    pub(crate) requests: [Option<Request>; APPS],
    /// How many calls of each application were answered.
    pub(crate) answered: [u8; APPS],
    pub(crate) history: History,
}

impl Kernel {
    pub(crate) fn new() -> Kernel {
        Kernel { requests: [None; APPS], answered: [0; APPS], history: History::new() }
    }

    /// Whether resent requests are waiting to be read. The kernel queues them ahead of all others.
    pub(crate) fn has_resent(&self) -> bool {
        self.requests.iter().flatten().any(|request| request.is_queued)
    }

    /// Whether an engine can now read a request of this application from the device.
    pub(crate) fn can_read(&self, scope: &Scope, app: usize) -> bool {
        match self.requests[app] {
            Some(request) => request.is_queued,
            None => usize::from(self.answered[app]) < scope.scripts[app].len() && !self.has_resent(),
        }
    }

    /// Models read(2) on the device. Returns the request ID, and whether the request is marked as resent.
    pub(crate) fn read(&mut self, scope: &Scope, app: usize) -> (Unique, bool) {
        if let Some(request) = &mut self.requests[app] {
            request.is_queued = false;
            return (request.unique, true);
        }
        let unique = (app * CALLS_MAX) as Unique + self.answered[app] + 1;
        self.requests[app] = Some(Request { unique, is_queued: false });
        self.history.call(app, op_of(scope, unique));
        (unique, false)
    }

    /// Whether a request was read and is unanswered. A real engine learns this by replying to the request's
    /// FUSE_INTERRUPT, which has no other effect.
    pub(crate) fn waits_for(&self, unique: Unique) -> bool {
        let waits = |request: &Request| request.unique == unique && !request.is_queued;
        self.requests.iter().flatten().any(waits)
    }

    /// Models write(2) of a reply. Returns `false` if no caller waits for it, in which case the kernel refuses it.
    pub(crate) fn reply(&mut self, unique: Unique, answer: Answer) -> bool {
        let waits =
            |request: &Option<Request>| request.is_some_and(|it| it.unique == unique && !it.is_queued);
        let Some(app) = self.requests.iter().position(waits) else { return false };
        self.requests[app] = None;
        self.answered[app] += 1;
        self.history.tell(app, answer);
        true
    }

    /// Models FUSE_NOTIFY_RESEND, which requeues all requests that were read but not answered.
    pub(crate) fn resend(&mut self) {
        self.requests.iter_mut().flatten().for_each(|request| request.is_queued = true);
    }

    /// Whether every call of every application was answered.
    pub(crate) fn is_done(&self, scope: &Scope) -> bool {
        (0..APPS).all(|app| usize::from(self.answered[app]) == scope.scripts[app].len())
    }
}
