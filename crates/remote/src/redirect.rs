//! The RPC entry of a metadata replica: the leader serves clients, agents and operators; followers redirect them to the leader.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use device::IoVec;
use identity::{Name, Role};
use rpc::{Later, Message, Refused, RefusedCode, Rejection, Serve};

use crate::agent_server::unknown;
use crate::kind;
use crate::metadata_server::MetadataServer;

/// The replica behind the entry.
pub trait Replica: Send + Sync + 'static {
    /// Answers a Raft message of another replica; `None` once this one has stopped.
    fn answer(&self, request: Vec<u8>) -> Later<Option<Vec<u8>>>;

    /// The address of the leader as `HOST:PORT`, if it is known.
    fn leader(&self) -> Option<String>;

    /// Counts a connection or call that was refused.
    fn rejected(&self, why: Rejection);
}

/// The entry: dispatches calls by the role of the peer, and by whether this replica leads.
pub struct Redirect {
    me: Weak<Redirect>,
    replica: Arc<dyn Replica>,
    /// The server, while this replica leads.
    door: Mutex<Option<Arc<MetadataServer>>>,
}

impl Redirect {
    /// An entry of a follower.
    pub fn new(replica: Arc<dyn Replica>) -> Arc<Redirect> {
        Arc::new_cyclic(|me| Redirect { me: Weak::clone(me), replica, door: Mutex::default() })
    }

    /// Sets the server after an election; `None` when the replica has lost leadership.
    pub fn set_door(&self, door: Option<Arc<MetadataServer>>) {
        *self.door.lock().unwrap_or_else(PoisonError::into_inner) = door;
    }

    fn door(&self) -> Option<Arc<MetadataServer>> {
        self.door.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn elsewhere(&self) -> Refused {
        Refused { code: RefusedCode::Elsewhere, why: self.replica.leader().unwrap_or_default() }
    }

    /// Passes a Raft message on.
    fn replica(&self, call: Message) -> Later<Result<Message, Refused>> {
        let answer = self.replica.answer(call.head);
        Box::pin(async move {
            match answer.await {
                Some(head) => Ok(Message { kind: kind::REPLICA, head, bulk: IoVec::new() }),
                None => Err(Refused { code: RefusedCode::Busy, why: "the replica has stopped".into() }),
            }
        })
    }
}

impl Serve for Redirect {
    fn begins(&self, peer: &Arc<Name>) -> Option<Arc<dyn Serve>> {
        let gate = self.me.upgrade()?;
        let door = if peer.role == Role::Metadata { None } else { self.door() };
        Some(Arc::new(Connection { gate, door }))
    }

    fn call(&self, _: &Arc<Name>, _: Message) -> Later<Result<Message, Refused>> {
        // Each connection has a server of its own, see `begins`.
        let refused = self.elsewhere();
        Box::pin(std::future::ready(Err(refused)))
    }

    fn rejected(&self, why: Rejection) {
        self.replica.rejected(why);
    }
}

/// A connection, bound to the leadership in which it began. A late request over an old connection may have been run by another
/// leader since, and must not be run again by this one.
struct Connection {
    gate: Arc<Redirect>,
    door: Option<Arc<MetadataServer>>,
}

impl Serve for Connection {
    fn call(&self, peer: &Arc<Name>, call: Message) -> Later<Result<Message, Refused>> {
        if peer.role == Role::Metadata {
            return match call.kind {
                kind::REPLICA => self.gate.replica(call),
                other => Box::pin(std::future::ready(Err(unknown(other)))),
            };
        }
        let now = self.gate.door();
        match self.door.as_ref().filter(|door| now.as_ref().is_some_and(|now| Arc::ptr_eq(now, door))) {
            Some(door) => door.call(peer, call),
            None => {
                let refused = self.gate.elsewhere();
                Box::pin(std::future::ready(Err(refused)))
            }
        }
    }

    fn rejected(&self, why: Rejection) {
        self.gate.replica.rejected(why);
    }
}
