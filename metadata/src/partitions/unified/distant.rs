//! A partition as the bucket sync uses it in a cluster with several sets of servers: a [`Follower`], and the reads that it orders.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meta_client::{CallError, MetaFuture};
use namespace::{Answer, Query};
use remote::ServerCall;

use super::follower::{Follower, Upstream};
use super::observed::Visit;
use super::unreadable;
use crate::Replica;
use crate::partitions::link::{Contact, Link};
use crate::partitions::source::{Frozen, Indexed, Need, Source};

/// The timeout of a poll.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The servers of a partition, by the main leader's table.
struct Servers {
    main: Arc<Replica>,
    link: Arc<Link>,
}

impl Servers {
    fn source(&self) -> Source {
        self.main.source(self.link.number)
    }
}

impl Upstream for Servers {
    fn members(&self) -> Vec<String> {
        self.source().members()
    }

    fn poll(&self, address: &str, poll: Vec<u8>) -> MetaFuture<Vec<u8>> {
        let (source, address) = (self.source(), address.to_owned());
        Box::pin(async move { Ok(source.ask_at(&address, ServerCall::Batches, poll, TIMEOUT).await?) })
    }

    fn acknowledged(&self) -> MetaFuture<u64> {
        let (mut contact, partition, began) =
            (self.link.contact.subscribe(), self.link.number, Instant::now());
        let applied = move |now: &Contact| {
            now.standing.as_ref().filter(|(asked, _)| *asked > began).map(|(_, standing)| standing.applied)
        };
        Box::pin(async move {
            let reported = contact.wait_for(|now| applied(now).is_some()).await;
            reported.ok().and_then(|now| applied(&now)).ok_or_else(|| CallError::Lost(unreadable(partition)))
        })
    }
}

/// See the module.
#[derive(Clone)]
pub(super) struct Distant {
    servers: Arc<Servers>,
    pub(super) follower: Arc<Follower>,
}

impl Distant {
    /// `main` is the replica of partition 0. The follower does not run yet.
    pub(super) fn new(main: &Arc<Replica>, link: &Arc<Link>) -> Distant {
        let servers = Arc::new(Servers { main: Arc::clone(main), link: Arc::clone(link) });
        Distant { follower: Follower::new(link.number, servers.clone()), servers }
    }

    pub(super) async fn peek(self, query: Query) -> Result<Answer, CallError> {
        let source = self.servers.source();
        let peek = |least: u64| async move {
            let Indexed { index, value } = source.peek(Need::index(least), &query).await?;
            Ok((index, value))
        };
        self.follower.read(peek).await
    }

    pub(super) async fn freeze(&self) -> Result<Frozen, CallError> {
        let source = self.servers.source();
        let freeze = |least: u64| async move {
            let Indexed { index, value } = source.freeze(Need::index(least)).await?;
            Ok((index, value))
        };
        self.follower.read(freeze).await
    }

    /// The rows that have changed since a cut, if they are known. Their values are read during the visit, so
    /// [`Follower::pass_known`] must follow it.
    pub(super) async fn changed_since(&self, cut: u64) -> Option<Visit> {
        let need = Need::index(self.follower.least().await.ok()?);
        let changes = self.servers.source().changed_since(need, cut).await.ok()??;
        let follower = Arc::clone(&self.follower);
        Some(Box::new(move |each| {
            changes.visit(&mut |index, batch| {
                follower.note_applied(index);
                each(batch)
            })
        }))
    }
}
