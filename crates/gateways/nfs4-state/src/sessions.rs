//! Sessions, their slots and the reply cache (RFC 8881, sections 2.10.6, 18.36 and 18.46).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

use crate::clients::Phase;
use crate::{CLIENTS_MAX, ClientId, Result, SessionId, State, Status};

const SESSIONS_MAX: usize = 2 * CLIENTS_MAX;
const SESSIONS_PER_CLIENT: usize = 8;
const CONNECTIONS_PER_SESSION: usize = 32;

/// Once there are this many sessions, new ones get [`FEW_SLOTS`]. This keeps the reply cache below 200 MiB.
const MANY_SESSIONS: usize = 512;
const FEW_SLOTS: u32 = 4;

/// An RPC message with nothing but a SEQUENCE needs about this many bytes.
const MESSAGE_MIN: u32 = 80;

/// The limits of a session. Sizes are in bytes, and include the RPC header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Channel {
    /// The size of a request.
    pub request: u32,
    /// The size of a reply.
    pub reply: u32,
    /// The size of a reply that is cached.
    pub cached: u32,
    /// The operations of a COMPOUND.
    pub operations: u32,
    /// The requests in progress.
    pub slots: u32,
}

impl Channel {
    /// The most that the server grants: 1 MiB of data, and room for the operations around it.
    pub const MAX: Channel = Channel {
        request: (1 << 20) + 4096,
        reply: (1 << 20) + 4096,
        cached: 2048,
        operations: 64,
        slots: 64,
    };

    fn is_too_small(&self) -> bool {
        self.request.min(self.reply) < MESSAGE_MIN
    }

    fn limited(self, slots: u32) -> Channel {
        Channel {
            request: self.request.min(Channel::MAX.request),
            reply: self.reply.min(Channel::MAX.reply),
            cached: self.cached.min(Channel::MAX.cached),
            operations: self.operations.min(Channel::MAX.operations),
            slots: self.slots.clamp(1, slots),
        }
    }
}

/// The result of CREATE_SESSION.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewSession {
    /// The session.
    pub id: SessionId,
    /// The limits of requests.
    pub fore: Channel,
    /// The limits of callbacks, which this server never sends.
    pub back: Channel,
}

/// A COMPOUND that begins with SEQUENCE.
#[derive(Clone, Copy, Debug)]
pub struct Sequence {
    /// The session.
    pub session: SessionId,
    /// The slot.
    pub slot: u32,
    /// Counts the requests of the slot.
    pub sequence: u32,
    /// The number of operations.
    pub operations: u32,
    /// The size of the request in bytes.
    pub size: usize,
    /// The user ID of the request, if it has one.
    pub principal: Option<u32>,
    /// The connection that carried the request.
    pub connection: u64,
}

/// What to do with a COMPOUND.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admission {
    /// Run it within these limits, and then call [`State::finish`].
    Run(Channel),
    /// It has run before, with this reply.
    Replay(Box<[u8]>),
    /// It has run before, and the reply was too large to keep.
    Uncached(Channel),
}

#[derive(Clone, Default)]
struct Slot {
    sequence: u32,
    /// The principal and the number of operations of the last request, which a retry must repeat.
    request: Option<(Option<u32>, u32)>,
    is_running: bool,
    reply: Option<Box<[u8]>>,
}

pub(crate) struct Session {
    limits: Channel,
    slots: Vec<Slot>,
    connections: VecDeque<u64>,
}

impl Session {
    fn bind(&mut self, connection: u64) {
        if !self.connections.contains(&connection) {
            self.connections.truncate(CONNECTIONS_PER_SESSION - 1);
            self.connections.push_front(connection);
        }
    }

    fn admit(&mut self, request: &Sequence) -> Result<Admission> {
        if request.operations > self.limits.operations {
            return Err(Status::TooManyOps);
        }
        if request.size > self.limits.request as usize {
            return Err(Status::ReqTooBig);
        }
        let slot = self.slots.get_mut(request.slot as usize).ok_or(Status::BadSlot)?;
        let shape = Some((request.principal, request.operations));
        match request.sequence.wrapping_sub(slot.sequence) {
            0 | 1 if slot.is_running => Err(Status::Delay),
            0 if slot.request == shape => {
                Ok(slot.reply.clone().map_or(Admission::Uncached(self.limits), Admission::Replay))
            }
            0 if slot.request.is_some() => Err(Status::SeqFalseRetry),
            1 => {
                *slot = Slot { sequence: request.sequence, request: shape, is_running: true, reply: None };
                Ok(Admission::Run(self.limits))
            }
            _ => Err(Status::SeqMisordered),
        }
    }
}

impl<H> State<H> {
    /// CREATE_SESSION. A client with too many sessions loses its oldest.
    pub fn create_session(
        &mut self,
        id: ClientId,
        sequence: u32,
        principal: Option<u32>,
        [fore, back]: [Channel; 2],
    ) -> Result<NewSession> {
        let client = self.clients.get(id)?;
        let number = client.next_session();
        if sequence != number as u32 {
            return client
                .last_session
                .filter(|last| last.id.number as u32 == sequence)
                .ok_or(Status::SeqMisordered);
        }
        if client.phase == Phase::Unconfirmed && client.identity.principal != principal {
            return Err(Status::ClidInUse);
        }
        if fore.is_too_small() || back.is_too_small() {
            return Err(Status::TooSmall);
        }
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(Status::Delay);
        }
        let fore =
            fore.limited(if self.sessions.len() < MANY_SESSIONS { Channel::MAX.slots } else { FEW_SLOTS });
        let new = NewSession { id: SessionId { client: id, number }, fore, back };
        client.last_session = Some(new);
        client.renewed = self.now;
        self.confirm(id)?;
        let surplus = self.sessions_of(id).nth_back(SESSIONS_PER_CLIENT - 1);
        if let Some(oldest) = surplus {
            self.sessions.remove(&oldest);
        }
        let slots = vec![Slot::default(); fore.slots as usize];
        self.sessions.insert(new.id, Session { limits: fore, slots, connections: VecDeque::new() });
        Ok(new)
    }

    /// BIND_CONN_TO_SESSION.
    pub fn bind(&mut self, session: SessionId, connection: u64) -> Result {
        self.session(session).map(|session| session.bind(connection))
    }

    /// DESTROY_SESSION.
    pub fn destroy_session(&mut self, session: SessionId, connection: u64) -> Result {
        if !self.session(session)?.connections.contains(&connection) {
            return Err(Status::ConnNotBoundToSession);
        }
        self.sessions.remove(&session);
        Ok(())
    }

    /// SEQUENCE: takes a slot and renews the client's lease.
    pub fn begin(&mut self, request: &Sequence) -> Result<Admission> {
        let session = self.session(request.session)?;
        session.bind(request.connection);
        let admission = session.admit(request)?;
        let client = self.clients.get(request.session.client)?;
        client.renewed = self.now;
        client.running += usize::from(matches!(admission, Admission::Run(_)));
        Ok(admission)
    }

    /// Frees the slot of a request that has run, and keeps its reply for a retry.
    pub fn finish(&mut self, request: &Sequence, reply: Option<Box<[u8]>>) {
        if let Some(client) = self.clients.records.get_mut(&request.session.client) {
            client.running -= 1;
            client.renewed = self.now;
        }
        if let Ok(session) = self.session(request.session) {
            let slot = &mut session.slots[request.slot as usize];
            (slot.is_running, slot.reply) = (false, reply);
        }
    }

    fn session(&mut self, id: SessionId) -> Result<&mut Session> {
        self.sessions.get_mut(&id).ok_or(Status::BadSession)
    }

    pub(crate) fn sessions_of(&self, client: ClientId) -> impl DoubleEndedIterator<Item = SessionId> {
        let (first, last) = (SessionId { client, number: 0 }, SessionId { client, number: u64::MAX });
        self.sessions.range(first..=last).map(|(id, _)| *id)
    }
}
