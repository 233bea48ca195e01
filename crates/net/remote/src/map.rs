//! The cluster map on a client: placement groups and disks, kept current by long polling.

pub(crate) mod known;
pub(crate) mod locality;
mod place;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use device::IoVec;
use extents::{BadCopy, CopySelector, Discarded, Group, MetadataFeatures, Placement, Sharing, Slot};
use identity::Credentials;
use namespace::FEATURE_LEVEL;
use parking_lot::Mutex;
use prost::Message as _;
use rpc::{CallError, ExtraLanes, Limits, Link, Message, RetryPolicy};
use store::{DiskId, FragmentStore, StoreFuture};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::free_space::Activity;
use crate::map::known::{Applied, Known};
use crate::map::locality::ClientZone;
use crate::map_delta::MapVersion;
use crate::messages::{BadCopyCall, LostCall, Malformed, MapCall, MapDone, decode};
use crate::{Uplink, discard, kind};

/// The queue of bad copies to report. One that does not fit is found again by the next read.
const BAD_COPIES: usize = 256;

/// The backoff after a request that failed.
const PAUSE: Duration = Duration::from_secs(1);

/// The cluster map, as the metadata service publishes it.
pub struct Map {
    me: Weak<Map>,
    metadata: Arc<Link>,
    /// Runs the links to agents. Answers are also applied on threads without a runtime.
    runtime: Handle,
    /// The limit on further connections to agents, which falls with the number of clients.
    extra_lanes: ExtraLanes,
    known: Mutex<Known>,
    selector: CopySelector,
    activity: Mutex<Activity>,
    uplink: Arc<Uplink>,
    groups: watch::Sender<Arc<Vec<Group>>>,
    bad_copies: mpsc::Sender<BadCopy>,
    /// Notified at each answer of the metadata service, at least once a second.
    beats: watch::Sender<()>,
    /// When the last completed refresh began. Locked during a refresh, so that concurrent ones share a request.
    refreshed: tokio::sync::Mutex<Option<Instant>>,
    created: Instant,
}

impl Map {
    /// Fetches the map, however long it takes, and keeps it current in the tokio runtime until it is dropped.
    pub async fn follow(
        metadata: Arc<Link>,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> Result<Arc<Map>, CallError> {
        let (bad_copies, mut heard) = mpsc::channel(BAD_COPIES);
        let limits = Limits { extra_lanes: ExtraLanes::default(), ..limits };
        let map = Arc::new_cyclic(|me| Map {
            me: Weak::clone(me),
            metadata: Arc::clone(&metadata),
            runtime: Handle::current(),
            extra_lanes: limits.extra_lanes.clone(),
            known: Mutex::new(Known::new(who, limits)),
            selector: CopySelector::new(Handle::current()),
            activity: Mutex::default(),
            uplink: Arc::default(),
            groups: watch::Sender::new(Arc::default()),
            bad_copies,
            beats: watch::Sender::new(()),
            refreshed: tokio::sync::Mutex::default(),
            created: Instant::now(),
        });
        map.ask().await?;
        let follower = Arc::downgrade(&map);
        tokio::spawn(async move {
            while let Some(map) = follower.upgrade() {
                // The task has a weak reference: it keeps the map alive only during a request.
                if let Err(error) = map.ask().await {
                    tracing::error!(%error, "cannot fetch the cluster map; retrying");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        });
        tokio::spawn(async move {
            while let Some(copy) = heard.recv().await {
                let call = Message {
                    kind: kind::BAD_COPY,
                    head: bad_copy(copy).encode_to_vec(),
                    bulk: IoVec::new(),
                };
                // The report is not retried: the next read finds the bad copy again.
                let _ = metadata.call(call, RetryPolicy::Once).await;
            }
        });
        Ok(map)
    }

    /// The figures and requests that travel with the long poll.
    pub fn uplink(&self) -> Arc<Uplink> {
        Arc::clone(&self.uplink)
    }

    #[cfg(test)]
    pub(crate) fn open_links(&self) -> usize {
        self.known.lock().stores.values().filter(|store| store.link().is_open()).count()
    }

    #[cfg(test)]
    pub(crate) fn localities(&self) -> Vec<extents::Locality> {
        self.known.lock().localities().into_values().collect()
    }

    /// The request for a map other than this one.
    fn call(&self, MapVersion { life, number }: MapVersion) -> MapCall {
        let known = self.known.lock().base();
        MapCall {
            life,
            number,
            known,
            level: FEATURE_LEVEL,
            is_idle: self.activity.lock().report_idle(Instant::now()),
            uplink: None,
        }
    }

    /// Long poll for a newer map; returns after about a second if there is none.
    async fn ask(&self) -> Result<(), CallError> {
        let seen = self.known.lock().version;
        let call = MapCall { uplink: Some(self.uplink.take_call()), ..self.call(seen) };
        let call = Message { kind: kind::MAP, head: call.encode_to_vec(), bulk: IoVec::new() };
        let answer = self.metadata.call(call, RetryPolicy::UntilAnswered).await?;
        self.take(&answer.head);
        self.note_zone(&answer.head);
        self.uplink.note(&answer.head);
        self.beats.send_replace(());
        Ok(())
    }

    /// Takes this client's zone from the answer to a long poll.
    fn note_zone(&self, head: &[u8]) {
        let mut known = self.known.lock();
        if let Ok(ClientZone { zone: Some(zone) }) = ClientZone::decode(head)
            && zone != known.own_location.zone
        {
            tracing::info!(zone, "this node's zone has changed; reads prefer the copies in it");
            known.own_location.zone = zone;
            self.selector.set_localities(&known.localities());
        }
    }

    /// Fetches the leader's map without waiting for a change, unless a request that began after `since` has done so.
    async fn fetch(&self, since: Instant) {
        let mut refreshed = self.refreshed.lock().await;
        if refreshed.is_some_and(|began| began > since) {
            return;
        }
        let began = Instant::now();
        loop {
            // No leader has the run ID 0, so the leader treats its map as newer and responds at once.
            let head = self.call(MapVersion::default()).encode_to_vec();
            let call = Message { kind: kind::MAP, head, bulk: IoVec::new() };
            match self.metadata.call(call, RetryPolicy::UntilAnswered).await {
                Ok(answer) if self.take(&answer.head) => break *refreshed = Some(began),
                Ok(_) => {}
                Err(error) => break tracing::error!(%error, "cannot fetch the cluster map"),
            }
        }
    }

    /// Applies an answer. `false` if it has deltas to a map that was replaced meanwhile, so that asking again helps.
    fn take(&self, head: &[u8]) -> bool {
        decode(head).and_then(|map| self.apply(map)).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot decode the cluster map");
            true
        })
    }

    fn apply(&self, map: MapDone) -> Result<bool, Malformed> {
        let (clients, idle_clients) = (map.clients, map.idle_clients);
        let (_entered, mut known) = (self.runtime.enter(), self.known.lock());
        match known.apply(map)? {
            Applied::Nothing => return Ok(true),
            Applied::Unusable => return Ok(false),
            Applied::Figures => {}
            // Waiters are notified of changed groups only, not of the free space of disks.
            Applied::Layout(groups) => {
                self.selector.set_localities(&known.localities());
                if !are_same(&self.groups(), &groups) {
                    self.groups.send_replace(Arc::new(groups));
                }
            }
        }
        self.extra_lanes.set_clients(clients);
        self.activity.lock().note_map(clients, idle_clients);
        Ok(true)
    }
}

fn are_same(one: &[Group], other: &[Group]) -> bool {
    let same_store = |a: &Slot, b: &Slot| match (&a.store, &b.store) {
        (Some(a), Some(b)) => Arc::ptr_eq(a, b),
        (None, None) => true,
        _ => false,
    };
    let same_slot = |(a, b): (&Slot, &Slot)| a.disk == b.disk && a.state == b.state && same_store(a, b);
    let same = |(a, b): (&Group, &Group)| {
        a.id == b.id
            && a.epoch == b.epoch
            && a.place == b.place
            && a.slots.len() == b.slots.len()
            && a.slots.iter().zip(&b.slots).all(same_slot)
    };
    one.len() == other.len() && one.iter().zip(other).all(same)
}

fn bad_copy(copy: BadCopy) -> BadCopyCall {
    BadCopyCall {
        disk: copy.disk.0.to_vec(),
        index: copy.index as u32,
        extent: copy.row.id.to_bytes().to_vec(),
        group: copy.row.group.0,
        layout: copy.row.layout.0,
        codec: copy.row.codec.id,
        plain_len: copy.row.plain_len,
        stored_len: copy.row.stored_len,
        content_crc: copy.row.content_crc,
    }
}

impl Placement for Map {
    fn groups(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.groups.borrow())
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        let call = LostCall {
            disks: disks.into_iter().map(|disk| disk.0.to_vec()).collect(),
            known: self.known.lock().base(),
        };
        let call = Message { kind: kind::LOST, head: call.encode_to_vec(), bulk: IoVec::new() };
        let (asked, me) = (self.metadata.call(call, RetryPolicy::UntilAnswered), Weak::clone(&self.me));
        Box::pin(async move {
            match (asked.await, me.upgrade()) {
                // The answer has the map after the decision.
                (Ok(answer), Some(map)) => {
                    if !map.take(&answer.head) {
                        map.fetch(Instant::now()).await;
                    }
                }
                (Err(error), _) => {
                    tracing::error!(%error, "cannot report a failed disk to the metadata service")
                }
                (Ok(_), None) => {}
            }
        })
    }

    fn bad_copy(&self, copy: BadCopy) {
        // If the queue is full, the next read finds it again.
        let _ = self.bad_copies.try_send(copy);
    }

    fn discard(&self, extents: Vec<Discarded>) {
        let call = Message { kind: kind::DISCARD, head: discard::encode(&extents), bulk: IoVec::new() };
        let sent = self.metadata.call(call, RetryPolicy::Once);
        tokio::spawn(async move {
            // Release 0.1 refuses the call.
            if let Err(error) = sent.await {
                tracing::debug!(%error, "cannot report discarded extents; the sweep will free them");
            }
        });
    }

    fn selector(&self) -> Option<&CopySelector> {
        Some(&self.selector)
    }

    fn metadata_features(&self) -> MetadataFeatures {
        self.known.lock().features
    }

    fn movers(&self) -> Option<Vec<(DiskId, Arc<dyn store::BucketMover>)>> {
        let known = self.known.lock();
        let level = known.features.level;
        let available = known.stores.iter().filter(|(_, store)| !store.has_failed());
        Some(available.filter_map(|(disk, store)| Some((*disk, Arc::clone(store).mover(level)?))).collect())
    }

    fn is_offloading(&self) -> bool {
        self.known.lock().is_offloading
    }

    fn sharing(&self) -> Sharing {
        self.activity.lock().sharing()
    }

    fn note_write(&self) {
        self.activity.lock().note_write();
    }

    fn node(&self) -> Option<Arc<str>> {
        Some(self.known.lock().own_location.node.as_str().into())
    }

    fn now(&self) -> Option<Duration> {
        Some(self.created.elapsed())
    }

    fn refresh(&self) -> StoreFuture<()> {
        let (me, since) = (Weak::clone(&self.me), Instant::now());
        Box::pin(async move {
            if let Some(map) = me.upgrade() {
                map.fetch(since).await;
            }
        })
    }

    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        let (mut groups, seen, mut beats) =
            (self.groups.subscribe(), Arc::clone(seen), self.beats.subscribe());
        Box::pin(async move {
            // Both waits are cancel safe. A disk that did not answer may recover without a change of the groups.
            tokio::select! {
                _ = groups.wait_for(|now| !Arc::ptr_eq(now, &seen)) => {}
                _ = beats.changed() => {}
            }
            true
        })
    }
}
