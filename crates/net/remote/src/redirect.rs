//! The RPC entry of a metadata replica: the leader serves clients, agents and operators; followers redirect them to the leader.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Instant;

use device::IoVec;
use identity::{Name, Role};
use parking_lot::Mutex;
use rpc::{BoxFuture, Message, Refused, RefusedCode, Rejection, Serve};
use tokio::sync::watch;

use crate::agent_server::unknown;
use crate::metadata_server::MetadataServer;
use crate::partition_calls::PartitionCall;
use crate::{kind, limited, old_clients};

/// The replica behind the entry.
pub trait Replica: Send + Sync + 'static {
    /// Answers a Raft message of another replica; `None` once this one has stopped.
    fn answer(&self, request: Vec<u8>) -> BoxFuture<Option<Vec<u8>>>;

    /// Answers a call to another partition, which came over a connection that began at `connected`.
    fn partition(
        &self,
        peer: &Arc<Name>,
        connected: Instant,
        call: PartitionCall,
    ) -> BoxFuture<Result<Vec<u8>, Refused>>;

    /// The address of the leader as `HOST:PORT`, if it is known.
    fn leader(&self) -> Option<String>;

    /// True while it does not lead and cannot finish the calls that it has begun, because its disk hangs.
    fn stalled(&self) -> watch::Receiver<bool>;

    /// Whether stretch mode is on, by this replica's own rows.
    fn is_stretched(&self) -> bool;

    /// Counts a connection or call that was refused.
    fn rejected(&self, why: Rejection);
}

/// Begins a call to a leader, but sends the caller to another replica as soon as `stalled` is true; see [`Replica::stalled`]. The call
/// may still take effect, as after a lost connection.
pub fn unless_stalled<T: Send + 'static>(
    mut stalled: watch::Receiver<bool>,
    begin: impl FnOnce() -> BoxFuture<Result<T, Refused>>,
) -> BoxFuture<Result<T, Refused>> {
    let elsewhere = || Err(Refused { code: RefusedCode::Elsewhere, why: String::new() });
    if *stalled.borrow() {
        return Box::pin(std::future::ready(elsewhere()));
    }
    let mut call = begin();
    Box::pin(async move {
        tokio::select! {
            biased;
            answer = &mut call => return answer,
            true = async { stalled.wait_for(|is| *is).await.is_ok() } => {}
        }
        // Its command may be queued, so it keeps what it holds until that is decided.
        tokio::spawn(call);
        elsewhere()
    })
}

/// The entry: dispatches calls by the role of the peer, and by whether this replica leads.
pub struct Redirect {
    me: Weak<Redirect>,
    replica: Arc<dyn Replica>,
    /// The server, while this replica leads.
    server: Mutex<Option<Arc<MetadataServer>>>,
}

impl Redirect {
    /// An entry of a follower.
    pub fn new(replica: Arc<dyn Replica>) -> Arc<Redirect> {
        Arc::new_cyclic(|me| Redirect { me: Weak::clone(me), replica, server: Mutex::default() })
    }

    /// Sets the server after an election; `None` when the replica has lost leadership.
    pub fn set_server(&self, server: Option<Arc<MetadataServer>>) {
        *self.server.lock() = server;
    }

    fn server(&self) -> Option<Arc<MetadataServer>> {
        self.server.lock().clone()
    }

    fn elsewhere(&self) -> Refused {
        Refused { code: RefusedCode::Elsewhere, why: self.replica.leader().unwrap_or_default() }
    }

    /// Passes a Raft message on.
    fn replica(&self, call: Message) -> BoxFuture<Result<Message, Refused>> {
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
    fn begins(&self, peer: &Arc<Name>, volumes: BTreeSet<u32>) -> Option<Arc<dyn Serve>> {
        let redirect = self.me.upgrade()?;
        let server = if peer.role == Role::Metadata { None } else { self.server() };
        Some(Arc::new(Connection { redirect, server, began: Instant::now(), volumes }))
    }

    fn call(&self, _: &Arc<Name>, _: Message) -> BoxFuture<Result<Message, Refused>> {
        // Each connection has a server of its own, see `begins`.
        let refused = self.elsewhere();
        Box::pin(std::future::ready(Err(refused)))
    }

    fn rejected(&self, why: Rejection) {
        self.replica.rejected(why);
    }
}

/// A connection, bound to the leadership term in which it began. A delayed request on an old connection may already
/// have been executed by another leader, and must not be executed again.
struct Connection {
    redirect: Arc<Redirect>,
    server: Option<Arc<MetadataServer>>,
    began: Instant,
    /// The volumes that the peer's certificate limits it to.
    volumes: BTreeSet<u32>,
}

impl Connection {
    fn refuse_opening(
        &self,
        peer: &Name,
        kind: u16,
        request: &[u8],
    ) -> Option<BoxFuture<Result<Message, Refused>>> {
        let head = limited::refusal(peer, &self.volumes, request)?;
        Some(Box::pin(std::future::ready(Ok(Message { kind, head, bulk: IoVec::new() }))))
    }

    fn partition(
        &self,
        peer: &Arc<Name>,
        head: Vec<u8>,
    ) -> Result<BoxFuture<Result<Message, Refused>>, Refused> {
        let call = PartitionCall::parse(head)?;
        if !call.is_allowed(peer.role) {
            let why = format!("{peer} is not authorized to send this call to a metadata partition");
            return Err(Refused { code: RefusedCode::NotAllowed, why });
        }
        if let Some(refusal) = self.refuse_opening(peer, kind::PARTITION, &call.body) {
            return Ok(refusal);
        }
        let answer = self.redirect.replica.partition(peer, self.began, call);
        Ok(Box::pin(
            async move { Ok(Message { kind: kind::PARTITION, head: answer.await?, bulk: IoVec::new() }) },
        ))
    }
}

impl Serve for Connection {
    fn call(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        if call.kind == kind::PARTITION {
            return self
                .partition(peer, call.head)
                .unwrap_or_else(|refused| Box::pin(std::future::ready(Err(refused))));
        }
        if peer.role == Role::Metadata {
            return match call.kind {
                kind::REPLICA => self.redirect.replica(call),
                kind::ADMIN => match self.redirect.server() {
                    Some(server) => {
                        unless_stalled(self.redirect.replica.stalled(), || server.call(peer, call))
                    }
                    None => self.redirect.call(peer, call),
                },
                kind::MEMBER => {
                    self.redirect.server().iter().for_each(|server| server.note_replica(peer, &call.head));
                    Box::pin(std::future::ready(Ok(Message { kind: kind::MEMBER, ..Message::default() })))
                }
                other => Box::pin(std::future::ready(Err(unknown(other)))),
            };
        }
        if call.kind == kind::METADATA
            && let Some(refusal) = self.refuse_opening(peer, call.kind, &call.head)
        {
            return refusal;
        }
        let now = self.redirect.server();
        match self.server.as_ref().filter(|server| now.as_ref().is_some_and(|now| Arc::ptr_eq(now, server))) {
            Some(server) => unless_stalled(self.redirect.replica.stalled(), || server.call(peer, call)),
            None => {
                let refused = self.redirect.elsewhere();
                Box::pin(std::future::ready(Err(refused)))
            }
        }
    }

    fn call_from_old_release(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let replica = Arc::clone(&self.redirect.replica);
        old_clients::call(self, peer, call, move || replica.is_stretched())
    }

    fn rejected(&self, why: Rejection) {
        self.redirect.replica.rejected(why);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::{RefusedCode, unless_stalled, watch};

    #[tokio::test]
    async fn a_stalled_replica_sends_waiting_and_new_callers_elsewhere() {
        let (tell, stalled) = watch::channel(false);
        assert_eq!(unless_stalled(stalled.clone(), || Box::pin(ready(Ok(7)))).await.ok(), Some(7));
        let waiting = unless_stalled::<()>(stalled.clone(), || Box::pin(pending()));
        tell.send_replace(true);
        for call in [waiting, unless_stalled(stalled, || panic!("a new call was begun"))] {
            assert_eq!(call.await.map_err(|refused| refused.code), Err(RefusedCode::Elsewhere));
        }
    }
}
