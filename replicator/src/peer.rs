//! The link to another site, and its heartbeat.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use identity::bundle::fingerprints;
use identity::{BundleError, Credentials, ForeignTrust, Role};
use message_kinds::{SITE_CALL, SITE_HELLO};
use one_way::BoxFuture;
use rpc::{CallError, Link, RetryPolicy};
use sites::protocol::Record;
use status::replication::{CLOCK_SKEW_MAX_SECONDS, LinkReport, ReplicationSpec, SiteIdentity, SiteSpec};
use status::text::span;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::throttle::Throttle;
use crate::wall_time;
use crate::wire::{self, Half, Hello};

/// The time between two heartbeats, and how long each may take.
const HEARTBEAT: Duration = Duration::from_millis(500);
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// The least time that each address gets for its handshake.
const CONNECTED_WITHIN: Duration = Duration::from_secs(3);

/// The most rounds with one site at a time, which bounds their memory.
const ROUNDS_MAX: usize = 16;

/// Another site.
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) identity: SiteIdentity,
    pub(crate) outgoing: Throttle,
    pub(crate) incoming: Throttle,
    pub(crate) rounds: Semaphore,
    pub(crate) contact: watch::Sender<Contact>,
    link: Arc<Link>,
    address: watch::Sender<Option<SocketAddr>>,
}

/// What the heartbeats have found.
#[derive(Default)]
pub(crate) struct Contact {
    /// The last answer.
    pub(crate) hello: Hello,
    answered_at: Option<u64>,
    skew_seconds: Option<i64>,
    /// Why the last heartbeat has failed.
    error: Option<String>,
    /// The error is more than the wait for the first heartbeat.
    has_failed: bool,
}

impl Peer {
    pub(crate) fn new(
        SiteSpec { name, identity, .. }: &SiteSpec,
        who: &Credentials,
    ) -> Result<Arc<Peer>, BundleError> {
        let trust = ForeignTrust::new([(identity.cluster, identity.ca_bundle.as_str())])?;
        let address = watch::Sender::default();
        let error = Some(format!("connecting to site {name}"));
        Ok(Arc::new(Peer {
            name: name.clone(),
            identity: identity.clone(),
            outgoing: Throttle::default(),
            incoming: Throttle::default(),
            rounds: Semaphore::new(ROUNDS_MAX),
            contact: watch::Sender::new(Contact { error, ..Contact::default() }),
            link: Link::new(address.subscribe(), Role::Replicator, who.for_sites(trust), wire::limits()),
            address,
        }))
    }

    pub(crate) fn set_limit(&self, bytes_per_second: Option<u64>) {
        self.outgoing.set_limit(bytes_per_second);
        self.incoming.set_limit(bytes_per_second);
    }

    /// Sends heartbeats. Never returns.
    pub(crate) async fn keep_contact(self: Arc<Self>) {
        for attempt in 0.. {
            let outcome = timeout(ANSWERED_WITHIN, self.heartbeat(attempt)).await;
            match outcome.unwrap_or_else(|_| Err("it does not answer".into())) {
                Ok(contact) => {
                    if self.contact.send_replace(contact).error.is_some() {
                        tracing::info!(site = self.name, "connected to a site");
                    }
                }
                Err(why) => {
                    let why = format!("cannot reach site {} at {}: {why}", self.name, self.identity.address);
                    self.contact
                        .send_modify(|contact| (contact.error, contact.has_failed) = (Some(why), true));
                }
            }
            tokio::time::sleep(HEARTBEAT).await;
        }
    }

    async fn heartbeat(&self, attempt: usize) -> Result<Contact, String> {
        if !*self.link.connected().borrow() {
            self.resolve(attempt).await?;
            // `meet` would at once repeat the refusal of the previous address.
            _ = timeout(CONNECTED_WITHIN, self.link.connected().wait_for(|connected| *connected)).await;
            self.link.meet().await?;
        }
        let sent = wall_time();
        let answer = self
            .link
            .call(wire::message(SITE_HELLO, Vec::new()), RetryPolicy::Once)
            .await
            .map_err(explain)?;
        let hello = serde_json::from_slice::<Hello>(&answer.head).ok();
        let hello = hello
            .filter(|hello| identity::check_node(&hello.your_name).is_ok())
            .ok_or("its heartbeat is malformed")?;
        let midway = (sent + wall_time()) / 2;
        let skew_seconds = Some(hello.time_ms.saturating_sub(midway.as_millis() as i64) / 1_000);
        Ok(Contact { hello, answered_at: Some(midway.as_secs()), skew_seconds, ..Contact::default() })
    }

    /// Tries the addresses of the site's name in turn.
    async fn resolve(&self, attempt: usize) -> Result<(), String> {
        let found =
            tokio::net::lookup_host(&self.identity.address).await.map_err(|error| error.to_string())?;
        let mut found: Vec<SocketAddr> = found.collect();
        found.sort();
        let next = attempt.checked_rem(found.len()).map(|index| found[index]);
        self.address.send_if_modified(|now| std::mem::replace(now, next) != next);
        Ok(())
    }

    /// The site's half of a replication, or why no round can run now.
    pub(crate) fn half(&self, record: &Record) -> Result<Half, String> {
        let (Contact { hello, error, .. }, ReplicationSpec { name, site, .. }) =
            (&*self.contact.borrow(), &record.spec);
        match (error, hello.replications.get(name)) {
            (Some(why), _) => Err(why.clone()),
            _ if !hello.has_metadata => Err(format!("the metadata service of site {site} is unavailable")),
            (_, None) => {
                Err(format!("site {site} has no replication {name} with this site; create it there"))
            }
            (_, Some(half)) if half.paused => Err(format!("it is paused at site {site}")),
            (_, Some(half)) if half.two_way != record.two_way => {
                Err("the roles do not match: a primary needs a secondary, and an arbiter needs a member"
                    .into())
            }
            (_, Some(half)) => half.mismatch(&record.spec).map_or_else(|| Ok(half.clone()), Err),
        }
    }

    /// Why the last heartbeat has failed, if one was sent.
    pub(crate) fn failure(&self) -> Option<String> {
        let contact = self.contact.borrow();
        contact.error.clone().filter(|_| contact.has_failed)
    }

    pub(crate) fn report(&self) -> LinkReport {
        let contact = self.contact.borrow();
        LinkReport {
            connected: contact.error.is_none(),
            last_contact: contact.answered_at,
            clock_skew_seconds: contact.skew_seconds,
            sent_bytes: self.outgoing.passed(),
            received_bytes: self.incoming.passed(),
            message: contact.error.clone().or_else(|| self.warning(&contact)),
        }
    }

    fn warning(&self, contact: &Contact) -> Option<String> {
        // The new CA is not adopted from the heartbeat: a stolen certificate could then extend its own life.
        let trusted = fingerprints(&self.identity.ca_bundle);
        if !contact.hello.authorities.iter().all(|authority| trusted.contains(authority)) {
            return Some("it has a new CA; before the next connection, run `holdfast site export` there and `holdfast site add` here".into());
        }
        let skew = contact.skew_seconds?.unsigned_abs();
        (skew > CLOCK_SKEW_MAX_SECONDS)
            .then(|| format!("its clock differs by {}; synchronize both sites with NTP", span(skew)))
    }
}

fn explain(error: CallError) -> String {
    match error {
        CallError::Refused(refused) => refused.why,
        CallError::TooLarge(error) => error.to_string(),
        CallError::NotSent | CallError::Lost | CallError::TimedOut => "the connection was lost".into(),
    }
}

/// The link as one replication uses it.
pub(crate) struct Channel {
    pub(crate) peer: Arc<Peer>,
    pub(crate) replication: String,
}

impl one_way::Link for Channel {
    /// A call has no timeout, because a bandwidth limit may delay it. It fails when the connection does.
    fn call(&self, mut request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let Peer { link, outgoing, incoming, .. } = &*self.peer;
            outgoing.pass(request.len()).await;
            wire::put_name(&mut request, &self.replication);
            // `fetch` leaves the link's other connection to the heartbeat.
            let answer =
                link.fetch(wire::message(SITE_CALL, request), RetryPolicy::Once).await.map_err(explain)?;
            incoming.pass(answer.head.len()).await;
            Ok(answer.head)
        })
    }
}
