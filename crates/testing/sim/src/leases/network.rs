//! A node's outages, and an engine's connection to the metadata service.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use lease_server::LeaseServer;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Envelope, LeaseRequest, LeaseResponse, Query, Reply};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::service::Service;
use super::{Dice, World};

/// Of 100 requests, and of 100 responses, so many are lost. As many requests arrive twice.
const LOSS_PERCENT: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outage {
    /// The engine is stopped, while its kernel and the applications continue.
    Pause,
    /// The engine reaches the agents, but not the metadata service.
    NoMetadata,
    /// The engine reaches the metadata service, but no agent.
    NoAgents,
    /// The engine reaches neither.
    NoNetwork,
}

/// The machine of a mount.
pub(super) struct Node {
    pub(super) number: u64,
    began: Instant,
    pub(super) dice: Dice,
    outage: Mutex<Option<Outage>>,
    /// The tasks that wait for the end of an outage.
    paused: Mutex<Vec<Waker>>,
    /// The end of the last time in which no engine ran.
    pub(super) stopped_until: Mutex<Option<Instant>>,
}

impl Node {
    pub(super) fn new(world: &World, number: u64) -> Arc<Node> {
        let (began, dice) = (world.began, Dice::new(world.dice.draw()));
        let (outage, paused, stopped_until) = Default::default();
        Arc::new(Node { number, began, dice, outage, paused, stopped_until })
    }

    /// Logs an event for `HOLDFAST_LOG=sim=trace`.
    pub(super) fn trace(&self, event: fmt::Arguments<'_>) {
        tracing::trace!("{:.3} s, node {}: {event}", self.began.elapsed().as_secs_f64(), self.number);
    }

    pub(super) async fn suffer(&self, outage: Outage, span: Duration) {
        self.trace(format_args!("{outage:?} for {span:?}"));
        *self.outage.lock() = Some(outage);
        if outage == Outage::Pause {
            *self.stopped_until.lock() = Some(Instant::now() + span);
        }
        sleep(span).await;
        *self.outage.lock() = None;
        // A process that resumes runs its tasks in any order.
        let mut paused = std::mem::take(&mut *self.paused.lock());
        while !paused.is_empty() {
            paused.swap_remove(self.dice.below(paused.len() as u64) as usize).wake();
        }
    }

    fn has(&self, outage: Outage) -> bool {
        *self.outage.lock() == Some(outage)
    }

    pub(super) fn reaches_agents(&self) -> bool {
        !self.has(Outage::NoAgents) && !self.has(Outage::NoNetwork)
    }

    pub(super) async fn wait_for_agents(&self) {
        poll_fn(|context| {
            if self.reaches_agents() {
                return Poll::Ready(());
            }
            self.paused.lock().push(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Runs work of the engine, which makes no progress during a pause. The tasks that the engine spawns itself stop at their
    /// next message or notice.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            if self.has(Outage::Pause) {
                self.paused.lock().push(context.waker().clone());
                return Poll::Pending;
            }
            work.as_mut().poll(context)
        })
        .await
    }
}

/// The connection of one engine. Clones are the same connection.
#[derive(Clone)]
pub(super) struct Link {
    node: Arc<Node>,
    service: Arc<Service>,
    is_dead: Arc<AtomicBool>,
}

impl Link {
    pub(super) fn new(node: Arc<Node>, service: Arc<Service>) -> Link {
        Link { node, service, is_dead: Arc::default() }
    }

    /// The engine has died. Its requests that are on their way still arrive.
    pub(super) fn kill(&self) {
        self.is_dead.store(true, Ordering::Relaxed);
    }

    /// Waits until the engine runs, which a dead one never does.
    pub(super) async fn running(&self) {
        self.node.run(async {}).await;
        if self.is_dead.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    }

    fn is_lost(&self) -> bool {
        self.node.has(Outage::NoMetadata)
            || self.node.has(Outage::NoNetwork)
            || self.node.dice.percent(LOSS_PERCENT)
    }

    /// Carries a request to the leader, `late` or at once, and its response back. `None` if either is lost.
    async fn exchange<R: Clone + fmt::Debug, T: fmt::Debug>(
        self,
        late: Duration,
        request: R,
        serve: fn(&LeaseServer, R) -> MetaFuture<T>,
    ) -> Option<Result<T, CallError>> {
        let mut response = None;
        if let Some(leader) = self.service.leader().filter(|_| !self.is_lost()) {
            sleep(late).await;
            self.node.dice.delay(1, 100).await;
            let served = serve(&leader, request.clone()).await;
            self.node.trace(format_args!("{request:?} -> {served:?}"));
            response = Some(served).filter(|_| !self.is_lost());
        }
        let (usual, rare) = if response.is_some() { (2, 100) } else { (200, 500) };
        self.node.dice.delay(usual, rare).await;
        response
    }

    fn send<R: Clone + fmt::Debug + Send + Sync + 'static, T: fmt::Debug + Send + 'static>(
        &self,
        request: R,
        serve: fn(&LeaseServer, R) -> MetaFuture<T>,
    ) -> MetaFuture<T> {
        let link = self.clone();
        Box::pin(async move {
            link.running().await;
            // In tasks of their own, because messages travel on while the engine is paused.
            if link.node.dice.percent(LOSS_PERCENT) {
                tokio::spawn(link.clone().exchange(link.node.dice.millis(3_000), request.clone(), serve));
            }
            let exchange = tokio::spawn(link.clone().exchange(Duration::ZERO, request, serve));
            let response = exchange.await.expect("the service does not panic");
            link.running().await;
            match response {
                // A client looks for the next leader.
                None | Some(Err(CallError::Stopped(_))) => Err(CallError::Lost("no response".into())),
                Some(response) => response,
            }
        })
    }
}

impl MetaService for Link {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.send(envelope, LeaseServer::call)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.send(query, LeaseServer::read)
    }

    fn lease(&self, request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        self.send(request, LeaseServer::lease)
    }
}
