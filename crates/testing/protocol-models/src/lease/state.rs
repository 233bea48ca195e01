//! A state of the model, and its messages.

use std::collections::BTreeSet;
use std::time::Duration;

use namespace::{Downgrade, Lease};
use types::{Ino, SessionId};

use crate::lease::mount::Mount;
use crate::lease::scope::{Faults, MOUNTS, Op, Scope};
use crate::lease::service::Service;

pub(crate) const FILE: Ino = Ino(2);

/// A set of writes, one bit for each.
pub(crate) type Writes = u8;

/// A request. Its sender repeats it until it has a response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Ask {
    Poll {
        generation: u64,
        after: u64,
        sent: Duration,
    },
    Join {
        generation: u64,
        leader: u8,
        sent: Duration,
    },
    /// `call` tells the requests of different calls apart.
    Acquire {
        generation: u64,
        lease: Lease,
        is_alone: bool,
        call: usize,
    },
    Release {
        generation: u64,
        returned: Downgrade,
    },
    Read {
        call: usize,
    },
    Write(Writes),
    Journal(Writes),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Response {
    Done,
    Fenced,
    Reset {
        leader: u8,
    },
    Recalls(Vec<Downgrade>),
    /// It includes the file, which a real mount fetches under the lease.
    Granted {
        inos: Vec<Ino>,
        serial: u64,
        file: Writes,
    },
    File(Writes),
}

/// A request with the number of its mount.
pub(crate) type Sent = (usize, Ask);

/// Everything that can differ between two moments.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(crate) now: Duration,
    pub(crate) mounts: [Mount; MOUNTS],
    pub(crate) service: Service,
    pub(crate) requests: BTreeSet<Sent>,
    pub(crate) responses: BTreeSet<(Sent, Response)>,
    pub(crate) faults: Faults,
    /// How often time has passed because nothing else could happen, under this leader.
    pub(crate) waits: u8,
    /// The properties that a step has broken.
    pub(crate) broken: BTreeSet<&'static str>,
}

pub(crate) fn session(mount: usize) -> SessionId {
    SessionId(mount as u64 + 1)
}

pub(crate) fn other(mount: usize) -> usize {
    1 - mount
}

impl State {
    /// The mounts that use leases have joined, and their polls wait at the service.
    pub(crate) fn new(Scope { scripts, faults }: Scope) -> State {
        let (now, mounts, service, requests, responses, broken) = Default::default();
        let mut state = State { now, mounts, service, requests, responses, faults, waits: 0, broken };
        let is_direct = |op: &Op| matches!(op, Op::ReadDirectly | Op::WriteDirectly);
        for mount in (0..MOUNTS).filter(|mount| !scripts[*mount].iter().all(is_direct)) {
            state.reset(mount, 0);
            state.continue_returns(mount);
        }
        while let Some(sent) = state.requests.pop_first() {
            state.serve(sent);
            while let Some((sent, response)) = state.responses.pop_first() {
                state.receive(sent, response);
            }
        }
        state
    }

    pub(crate) fn require(&mut self, property: &'static str, holds: bool) {
        if !holds {
            self.broken.insert(property);
        }
    }

    /// Removes choices that would only multiply the states. Responses that no mount waits for are dropped. Polls arrive at once,
    /// which ends the service's term soonest; their responses can still be late.
    pub(crate) fn simplify(&mut self) {
        while let Some(poll) = self.requests.iter().copied().find(|(_, ask)| matches!(ask, Ask::Poll { .. }))
        {
            self.requests.remove(&poll);
            self.serve(poll);
        }
        let mounts = &self.mounts;
        self.responses.retain(|((mount, ask), _)| mounts[*mount].awaited.contains(ask));
    }
}
