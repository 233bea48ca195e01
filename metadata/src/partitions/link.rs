//! The main leader's calls to one other partition. They wait through an election, and fail at once while the partition is down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::time::Instant;

use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Command, Envelope, LeaseRequest, LeaseResponse, PlacementChange, Query, Reply};
use tokio::sync::watch;
use types::{LayoutId, VolumeId};

use super::exchange::Standing;
use super::{to_its_end, unexpected};

/// A client sends one command without a slot at a time, so a link spreads the volumes over this many clients.
const CLIENTS: usize = 8;

/// Whether a partition can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Phase {
    /// The main leader has only just begun to look for its leader.
    #[default]
    Unknown,
    Up,
    Down,
}

/// What the main leader knows of a partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Contact {
    pub(super) phase: Phase,
    /// How often it has come up.
    pub(super) returns: u64,
    /// The last answer of its leader, and when that was asked for.
    pub(super) standing: Option<(Instant, Standing)>,
    /// The last roster that a leader has reported.
    pub(super) roster: Option<meta_raft::Roster>,
    /// Why it cannot be used although it has a leader.
    pub(super) problem: Option<String>,
}

impl Contact {
    /// Why the partition has no space for a command, by its last answer.
    pub(super) fn refusal(&self, may_use_reserve: bool) -> Option<String> {
        let (_, standing) = self.standing.as_ref()?;
        if may_use_reserve { standing.out_of_room.clone() } else { standing.read_only.clone() }
    }
}

pub(super) struct Link {
    pub(super) number: u8,
    pub(super) contact: watch::Sender<Contact>,
    /// It may lack the last registration of a node.
    pub(super) lacks_nodes: AtomicBool,
    /// The set of servers that stores it, for messages.
    pub(super) set: AtomicU8,
    /// Its open layout is at least this one.
    layout: AtomicU32,
    /// Without and with fencing.
    clients: [[Arc<dyn MetaService>; CLIENTS]; 2],
}

impl Link {
    /// `connect` returns a new client of the partition, with fencing or without.
    pub(super) fn new(number: u8, connect: impl Fn(bool) -> Arc<dyn MetaService>) -> Arc<Link> {
        Arc::new(Link {
            number,
            contact: watch::Sender::default(),
            lacks_nodes: AtomicBool::new(true),
            set: AtomicU8::new(0),
            layout: AtomicU32::new(0),
            clients: [false, true].map(|fences| std::array::from_fn(|_| connect(fences))),
        })
    }

    pub(super) fn is_up(&self) -> bool {
        self.contact.borrow().phase == Phase::Up
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.contact.send_if_modified(|contact| {
            let is_new = std::mem::replace(&mut contact.phase, phase) != phase;
            contact.returns += u64::from(is_new && phase == Phase::Up);
            is_new
        });
    }

    /// The partition as a metadata service.
    pub(super) fn service(self: &Arc<Link>, fences: bool) -> Arc<dyn MetaService> {
        Arc::new(Guarded { link: Arc::clone(self), fences })
    }

    /// A client that waits however long the partition is down.
    pub(super) fn client(&self, fences: bool, volume: Option<VolumeId>) -> &Arc<dyn MetaService> {
        let spread = volume.map_or(0, |volume| volume.0 / u32::from(namespace::PARTITIONS_MAX));
        &self.clients[usize::from(fences)][spread as usize % CLIENTS]
    }

    /// Closes the layouts below this one in the partition too, unless that is done.
    pub(super) async fn open_layout(self: &Arc<Link>, layout: LayoutId) -> Result<(), CallError> {
        if self.layout.load(Ordering::Acquire) < layout.0 {
            let command = Command::Placement(PlacementChange::OpenLayout { layout });
            let reply = self.service(false).call_promised(Envelope { slot: None, command }).await?;
            reply.ensure_done("a request to open a layout").map_err(unexpected)?;
            self.layout.fetch_max(layout.0, Ordering::AcqRel);
        }
        Ok(())
    }

    pub(super) fn unavailable(&self) -> CallError {
        CallError::Lost(self.leaderless())
    }

    /// Says that it has no leader, and names its set unless that is set 0.
    pub(super) fn leaderless(&self) -> String {
        let why = format!("metadata partition {} has no leader", self.number);
        match self.set.load(Ordering::Relaxed) {
            0 => why,
            set => format!("{why} in set {set} of the metadata servers"),
        }
    }
}

struct Guarded {
    link: Arc<Link>,
    fences: bool,
}

impl Guarded {
    /// Sends a command. A client would retry for as long as the partition is out of space, while its caller may hold a lock.
    fn command(&self, envelope: Envelope, may_use_reserve: bool) -> MetaFuture<Reply> {
        let mut contact = self.link.contact.subscribe();
        // In a task, because the command holds its client's turn, and others must not depend on its caller's polling.
        to_its_end(self.send(envelope.volume(), move |client| {
            if let Some(why) = contact.borrow().refusal(may_use_reserve) {
                return Box::pin(std::future::ready(Err(CallError::ReadOnly(why))));
            }
            let reply = client.call_promised(envelope);
            Box::pin(async move {
                tokio::select! {
                    biased;
                    reply = reply => reply,
                    // It was sent, so it may still take effect.
                    Ok(full) = contact.wait_for(|now| now.refusal(true).is_some()) => {
                        Err(CallError::Lost(full.refusal(true).unwrap_or_default()))
                    }
                }
            })
        }))
    }

    fn send<T: Send + 'static>(
        &self,
        volume: Option<VolumeId>,
        send: impl FnOnce(&dyn MetaService) -> MetaFuture<T> + Send + 'static,
    ) -> MetaFuture<T> {
        let (link, fences) = (Arc::clone(&self.link), self.fences);
        Box::pin(async move {
            let mut contact = link.contact.subscribe();
            if contact.wait_for(|now| now.phase != Phase::Unknown).await.is_err() || !link.is_up() {
                return Err(link.unavailable());
            }
            tokio::select! {
                answer = send(link.client(fences, volume).as_ref()) => answer,
                _ = contact.wait_for(|now| now.phase == Phase::Down) => Err(link.unavailable()),
            }
        })
    }
}

impl MetaService for Guarded {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let is_essential = envelope.command.is_essential();
        self.command(envelope, is_essential)
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.command(envelope, true)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.send(None, |client| client.read(query))
    }

    fn lease(&self, request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        self.send(None, |client| client.lease(request))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use clock::SystemClock;
    use futures_util::FutureExt;
    use meta_client::protocol::Response;
    use meta_client::{Remote, Wire, WireFuture};
    use namespace::{Command, Envelope, Reply};

    use super::{Link, Phase};

    struct Slow;

    impl Wire for Slow {
        fn ask(&self, _: Vec<u8>) -> WireFuture {
            Box::pin(async {
                tokio::task::yield_now().await;
                Ok(Response::Reply { reply: Reply::Done, read_only: None }.to_bytes())
            })
        }
    }

    #[tokio::test]
    async fn a_command_that_is_no_longer_polled_does_not_block_the_next() {
        let link = Link::new(1, |_| Arc::new(Remote::new(Arc::new(Slow), Arc::new(SystemClock::new()))));
        link.set_phase(Phase::Up);
        let envelope = Envelope { slot: None, command: Command::RegisterNode { node: 1, incarnation: 1 } };
        let mut first = link.service(false).call(envelope.clone());
        assert!((&mut first).now_or_never().is_none());
        let second = tokio::time::timeout(Duration::from_secs(60), link.service(false).call(envelope));
        assert_eq!(second.await, Ok(Ok(Reply::Done)));
    }
}
