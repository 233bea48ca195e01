//! A round at the secondary: the decision about an offer, and the order of the pages.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use futures_util::future::{Either, select};
use namespace::replication::{Action, Member, Offer, Outline, Role, Stage};
use tokio::sync::{OnceCell, watch};
use types::{ByteSize, Errno};

use crate::error::text;
use crate::group::{Group, explain};
use crate::protocol::{Decision, Delivery, Peer, Response, WINDOW};
use crate::store::Writer;
use crate::{Error, ErrorKind, Replicator, gaps};

/// How long a page waits for the earlier ones.
const TURN_WAIT: Duration = Duration::from_secs(300);

const SPLIT_BRAIN: &str = "split brain: both sites are primary, and nothing is replicated; run `holdfast replication \
                           resync` at the site whose changes you want to set aside";

const NEEDS_RESYNC: &str = "the secondary has data but no snapshot in common with the primary; run `holdfast \
                            replication resync` at the secondary, which saves its data as a snapshot first. If the \
                            primary was restored from an older backup, instead run `holdfast replication promote \
                            --force` at the secondary, and resync the restored site";

/// One attempt of the peer to complete a transfer.
pub(crate) struct Attempt {
    id: u64,
    pub(crate) point: u64,
    pub(crate) group: Group,
    /// For each volume, from its first file data on.
    pub(crate) writers: Vec<OnceCell<Writer>>,
    order: watch::Sender<Order>,
}

struct Order {
    /// The number of the message that is applied next.
    next: u64,
    /// This message has failed, so no later one is applied.
    failed: u64,
    /// The messages that have arrived and are not applied yet.
    waiting: BTreeSet<u64>,
}

/// A message's place in the order. Dropping it before [`Turn::pass`] fails the later messages.
pub(crate) struct Turn<'a> {
    order: &'a watch::Sender<Order>,
    number: u64,
}

impl<'a> Turn<'a> {
    fn take(order: &'a watch::Sender<Order>, number: u64) -> Result<Turn<'a>, Error> {
        let is_taken = order.send_if_modified(|order| {
            (order.next..order.failed.min(order.next + WINDOW as u64)).contains(&number)
                && order.waiting.insert(number)
        });
        if is_taken { Ok(Turn { order, number }) } else { Err(Error::interrupted()) }
    }

    /// Waits until all earlier messages are applied.
    pub(crate) async fn wait(&self, clock: &dyn Clock) -> Result<(), Error> {
        let mut order = self.order.subscribe();
        let has_come = pin!(async {
            let decided = order.wait_for(|order| order.next == self.number || order.failed <= self.number);
            decided.await.is_ok_and(|order| order.failed > self.number)
        });
        match select(has_come, clock.sleep(TURN_WAIT)).await {
            Either::Left((true, _)) => Ok(()),
            _ => Err(Error::interrupted()),
        }
    }

    fn pass(self) {
        self.order.send_modify(|order| order.next += 1);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.order.send_modify(|order| {
            order.waiting.remove(&self.number);
            if order.next <= self.number {
                order.failed = order.failed.min(self.number);
            }
        });
    }
}

impl Replicator {
    pub(crate) async fn decide(&self, id: u64, offer: Offer) -> Result<Response, Error> {
        self.set_attempt(None);
        let role = if offer.is_final { Role::Demoting } else { Role::Primary };
        self.memory().status.peer = Some(Peer { role, epoch: offer.epoch });
        let point = offer.point;
        let refusal = self.begin(offer).await?;
        let group = self.group().await?;
        let this_site = Peer { role: group.state.role, epoch: group.state.epoch };
        let decision = match refusal {
            Some(error) => {
                self.memory().status.problem = Some(error.clone());
                Decision::Refused(error)
            }
            None if group.state.is_at(point) => Decision::Complete,
            None => self.accept(id, point, group).await?,
        };
        Ok(Response::Decided(this_site, decision))
    }

    /// Returns why the offer is refused, if it is.
    async fn begin(&self, offer: Offer) -> Result<Option<Error>, Error> {
        let group = self.group().await?;
        let is_known = group.state.is_at(offer.point) || group.state.is_receiving(offer.point);
        // The modes are always compared, because metadata replicas of release 0.2 cannot decode the outline of a block volume.
        let why = if is_known { None } else { mismatch(&group.members, &offer.volumes) };
        if let Some(why) = other_mode(&group.members, &offer.volumes).or(why) {
            return Ok(Some(Error::new(ErrorKind::Mismatch, why)));
        }
        match self.try_run(&group, Action::Begin(offer)).await? {
            Ok(_) => Ok(None),
            Err(Errno::EEXIST) => Ok(Some(Error::new(ErrorKind::SplitBrain, SPLIT_BRAIN))),
            Err(Errno::EUCLEAN) => Ok(Some(Error::new(ErrorKind::NeedsResync, NEEDS_RESYNC))),
            Err(errno) => Err(explain(errno)),
        }
    }

    async fn accept(&self, id: u64, point: u64, group: Group) -> Result<Decision, Error> {
        let incoming = group.state.incoming.as_ref().filter(|incoming| incoming.point.id == point);
        let is_full = incoming.ok_or_else(Error::interrupted)?.is_full;
        let cursor = |member: &Member| (member.stage != Stage::Imported).then(|| member.cursor.clone());
        let cursors = group.members.iter().map(cursor).collect();
        let gaps = if is_full { Vec::new() } else { self.gaps_to_retry(&group).await? };
        let writers = group.members.iter().map(|_| OnceCell::new()).collect();
        let order = watch::Sender::new(Order { next: 0, failed: u64::MAX, waiting: BTreeSet::new() });
        self.set_attempt(Some(Attempt { id, point, group, writers, order }));
        Ok(match gaps.iter().all(Vec::is_empty) {
            true => Decision::Accepted { is_full, cursors },
            false => Decision::AcceptedWithGaps { cursors, gaps },
        })
    }

    fn set_attempt(&self, attempt: Option<Attempt>) {
        if let Some(old) = std::mem::replace(&mut self.memory().attempt, attempt.map(Arc::new)) {
            old.order.send_modify(|order| order.failed = 0);
        }
    }

    /// Applies a page, or without one finishes the transfer.
    pub(crate) async fn receive(
        &self,
        id: u64,
        number: u64,
        page: Option<Delivery>,
    ) -> Result<Response, Error> {
        let attempt = self
            .memory()
            .attempt
            .clone()
            .filter(|attempt| attempt.id == id)
            .ok_or_else(Error::interrupted)?;
        let turn = Turn::take(&attempt.order, number)?;
        let mut response = Response::Done;
        if let Some(page) = page {
            self.store(&attempt, &turn, page).await?;
        } else {
            turn.wait(&*self.site.clock).await?;
            self.run(&attempt.group, Action::Finish(attempt.point)).await?;
            self.memory().status.rounds += 1;
            let incomplete = gaps::summary(&*self.site.service, &attempt.group).await?;
            if incomplete.count > 0 {
                response = Response::DoneWithGaps(incomplete);
            }
        }
        self.memory().status.problem = None;
        turn.pass();
        Ok(response)
    }
}

/// Names a volume that is a block volume at only one site.
fn other_mode(ours: &[Member], theirs: &[Outline]) -> Option<String> {
    let is_block = |at: usize| ours.get(at).is_some_and(|member| member.volume.options.is_block());
    let (_, their) = theirs.iter().enumerate().find(|(at, their)| their.is_block != is_block(*at))?;
    Some(format!(
        "the primary's volume {} is a {} volume, but the secondary has none at that position; create its volume like the primary's",
        text(&their.name),
        types::block::mode(their.is_block)
    ))
}

/// Why the volumes of the two sites do not fit together.
fn mismatch(ours: &[Member], theirs: &[Outline]) -> Option<String> {
    if ours.len() != theirs.len() {
        return Some(format!(
            "the primary has {} volumes and the secondary has {}; create the replication with the same volumes",
            theirs.len(),
            ours.len()
        ));
    }
    ours.iter().zip(theirs).find_map(|(Member { volume, size, .. }, their)| {
        let name = text(&volume.name);
        if volume.name != their.name && theirs.iter().any(|other| other.name == volume.name) {
            Some(format!("the sites list volume {name} at different positions; create the replication with one order"))
        } else if volume.options.is_encrypted() != their.is_encrypted {
            Some(format!("volume {name} is encrypted at only one site; create the secondary's volume like the primary's"))
        } else if their.used.min(their.size) > *size {
            let (used, wanted) = (ByteSize(their.used), ByteSize(their.size));
            Some(format!("the secondary's volume {name} is too small for {used} of files; resize it to {wanted}"))
        } else {
            None
        }
    })
}
