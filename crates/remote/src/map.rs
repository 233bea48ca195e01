//! The cluster map on a client: placement groups and disks, kept current by long polling.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use device::IoVec;
use extents::{BadCopy, Discarded, Group, MetadataFeatures, Placement, Sharing, Slot};
use identity::{Credentials, Role};
use namespace::{FEATURE_LEVEL, SlotState};
use prost::Message as _;
use rpc::{CallError, Limits, Link, Message, Repeat};
use store::{DiskId, FragmentStore, StoreFuture};
use tokio::sync::{mpsc, watch};
use types::{Epoch, GroupId};

use crate::free_space::Activity;
use crate::messages::{
    BadCopyCall, GroupHead, LostCall, Malformed, MapCall, MapDone, address, decode, disk_id,
};
use crate::remote_store::{RemoteStore, Said};
use crate::{Uplink, discard, kind};

/// The queue of bad copies to report. One that does not fit is found again by the next read.
const BAD_COPIES: usize = 256;

/// The backoff after a request that failed.
const PAUSE: Duration = Duration::from_secs(1);

/// The connection to a node that is in the map.
struct Node {
    to: watch::Sender<Option<SocketAddr>>,
    link: Arc<Link>,
}

#[derive(Default)]
struct Known {
    life: u64,
    number: u64,
    nodes: BTreeMap<String, Node>,
    stores: BTreeMap<DiskId, Arc<RemoteStore>>,
    /// Those of them that only the map of an earlier leader had.
    kept: BTreeSet<DiskId>,
    features: MetadataFeatures,
    is_offloading: bool,
}

/// The cluster map, as the metadata service publishes it.
pub struct Map {
    me: Weak<Map>,
    metadata: Arc<Link>,
    who: Arc<Credentials>,
    limits: Limits,
    known: Mutex<Known>,
    activity: Mutex<Activity>,
    uplink: Arc<Uplink>,
    groups: watch::Sender<Arc<Vec<Group>>>,
    bad_copies: mpsc::Sender<BadCopy>,
    /// Notified at each answer of the metadata service, at least once a second.
    beats: watch::Sender<()>,
    /// When the last completed refresh began. Locked during a refresh, so that concurrent ones share a request.
    refreshed: tokio::sync::Mutex<Option<Instant>>,
}

impl Map {
    /// Fetches the map, however long it takes, and keeps it current in the tokio runtime until it is dropped.
    pub async fn follow(
        metadata: Arc<Link>,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> Result<Arc<Map>, CallError> {
        let (bad_copies, mut heard) = mpsc::channel(BAD_COPIES);
        let map = Arc::new_cyclic(|me| Map {
            me: Weak::clone(me),
            metadata: Arc::clone(&metadata),
            who,
            limits,
            known: Mutex::default(),
            activity: Mutex::default(),
            uplink: Arc::default(),
            groups: watch::Sender::new(Arc::default()),
            bad_copies,
            beats: watch::Sender::new(()),
            refreshed: tokio::sync::Mutex::default(),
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
                // Not retried: the next read finds it again.
                let _ = metadata.call(call, Repeat::Once).await;
            }
        });
        Ok(map)
    }

    /// The figures and requests that travel with the long poll.
    pub fn uplink(&self) -> Arc<Uplink> {
        Arc::clone(&self.uplink)
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The request for a map other than this one.
    fn call(&self, life: u64, number: u64) -> MapCall {
        MapCall {
            life,
            number,
            level: FEATURE_LEVEL,
            is_idle: self.activity().report_idle(Instant::now()),
            uplink: None,
        }
    }

    /// Long poll for a newer map; returns after about a second if there is none.
    async fn ask(&self) -> Result<(), CallError> {
        let call = {
            let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
            self.call(known.life, known.number)
        };
        let call = MapCall { uplink: Some(self.uplink.take_call()), ..call };
        let call = Message { kind: kind::MAP, head: call.encode_to_vec(), bulk: IoVec::new() };
        let answer = self.metadata.call(call, Repeat::UntilAnswered).await?;
        self.take(&answer.head);
        self.uplink.note(&answer.head);
        self.beats.send_replace(());
        Ok(())
    }

    /// Fetches the leader's map without waiting for a change, unless a request that began after `since` has done so.
    async fn fetch(&self, since: Instant) {
        let mut refreshed = self.refreshed.lock().await;
        if refreshed.is_some_and(|began| began > since) {
            return;
        }
        let began = Instant::now();
        // No leader has life 0, so its map counts as new and is sent at once.
        let head = self.call(0, 0).encode_to_vec();
        match self
            .metadata
            .call(Message { kind: kind::MAP, head, bulk: IoVec::new() }, Repeat::UntilAnswered)
            .await
        {
            Ok(answer) => {
                self.take(&answer.head);
                *refreshed = Some(began);
            }
            Err(error) => tracing::error!(%error, "cannot fetch the cluster map"),
        }
    }

    fn take(&self, head: &[u8]) {
        if let Err(error) = decode(head).and_then(|map| self.apply(map)) {
            tracing::error!(%error, "cannot decode the cluster map");
        }
    }

    fn apply(&self, mut map: MapDone) -> Result<(), Malformed> {
        map.groups.append(&mut map.coded_groups);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        // A late answer has an older map.
        if map.life == known.life && map.number <= known.number {
            return Ok(());
        }
        let is_other_leader = map.life != known.life;
        let Known { nodes, stores, kept, .. } = &mut *known;
        for node in &map.nodes {
            let at = address(&node.at)?;
            let there = nodes.entry(node.name.clone()).or_insert_with(|| {
                let (to, now) = watch::channel(Some(at));
                Node { to, link: Link::new(now, Role::Agent, Arc::clone(&self.who), self.limits.clone()) }
            });
            there.to.send_if_modified(|now| now.replace(at) != Some(at));
        }
        let mut here = BTreeMap::new();
        for disk in &map.disks {
            let id = disk_id(&disk.disk)?;
            let node = map.nodes.get(disk.node as usize).and_then(|node| nodes.get(&node.name));
            let node = node.ok_or_else(|| Malformed(format!("disk {id} is on an unknown node")))?;
            let said = Said { space: disk.space(), grown: disk.grown_space(), failed: disk.failed, level: 0 };
            let store = match stores.get(&id).filter(|store| Arc::ptr_eq(store.link(), &node.link)) {
                Some(store) => Arc::clone(store),
                None => RemoteStore::for_client(id, Arc::clone(&node.link), said),
            };
            store.says(said);
            here.insert(id, store);
        }
        // A new leader has not heard of all disks yet. Those that a slot needs stay: they are written as before, and one that is gone
        // fails a put, which tells the leader sooner than its silence would.
        let needed = map
            .groups
            .iter()
            .flat_map(|group| &group.slots)
            .filter(|slot| slot.state == SlotState::In as u32);
        let needed = needed.map(|slot| disk_id(&slot.disk)).collect::<Result<BTreeSet<_>, _>>()?;
        kept.retain(|disk| needed.contains(disk));
        if is_other_leader {
            kept.extend(&needed);
        }
        kept.retain(|disk| !here.contains_key(disk) && stores.contains_key(disk));
        here.extend(kept.iter().map(|disk| (*disk, Arc::clone(&stores[disk]))));
        let mut groups: Vec<Group> =
            map.groups.iter().map(|one| group(one, &here)).collect::<Result<_, _>>()?;
        groups.sort_by_key(|group| group.id);
        let is_used = |node: &Node| here.values().any(|store| Arc::ptr_eq(store.link(), &node.link));
        nodes.retain(|name, node| map.nodes.iter().any(|node| node.name == *name) || is_used(node));
        (known.life, known.number, known.stores) = (map.life, map.number, here);
        known.features = MetadataFeatures { level: map.level, intents: map.intents };
        known.is_offloading = map.is_offloading;
        self.activity().note_map(map.clients, map.idle_clients);
        // Waiters are notified of changed groups only, not of the free space of disks.
        self.groups.send_if_modified(|now| {
            let is_new = !are_same(now, &groups);
            if is_new {
                *now = Arc::new(groups);
            }
            is_new
        });
        Ok(())
    }
}

fn group(head: &GroupHead, stores: &BTreeMap<DiskId, Arc<RemoteStore>>) -> Result<Group, Malformed> {
    let mut slots = Vec::new();
    for slot in &head.slots {
        let disk = disk_id(&slot.disk)?;
        let state = [SlotState::In, SlotState::Filling, SlotState::Absent];
        let state = state.into_iter().find(|state| *state as u32 == slot.state);
        let state = state.ok_or_else(|| Malformed(format!("unknown slot state {}", slot.state)))?;
        let store = stores.get(&disk).map(|store| Arc::clone(store) as Arc<dyn FragmentStore>);
        slots.push(Slot { disk, state, store });
    }
    let is_code = |needed: &u8| {
        *needed == 1 || (usize::from(*needed) < slots.len() && slots.len() <= types::SHARDS_MAX.into())
    };
    let needed = u8::try_from(head.data_shards.max(1)).ok().filter(is_code);
    let needed = needed.ok_or_else(|| Malformed(format!("group {} has an invalid erasure code", head.id)))?;
    Ok(Group { id: GroupId(head.id), epoch: Epoch(head.epoch), slots, needed })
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
        let call = LostCall { disks: disks.into_iter().map(|disk| disk.0.to_vec()).collect() };
        let call = Message { kind: kind::LOST, head: call.encode_to_vec(), bulk: IoVec::new() };
        let (asked, me) = (self.metadata.call(call, Repeat::UntilAnswered), Weak::clone(&self.me));
        Box::pin(async move {
            match (asked.await, me.upgrade()) {
                // The answer has the map after the decision.
                (Ok(answer), Some(map)) => map.take(&answer.head),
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
        let sent = self.metadata.call(call, Repeat::Once);
        tokio::spawn(async move {
            // Release 0.1 refuses the call.
            if let Err(error) = sent.await {
                tracing::debug!(%error, "cannot report discarded extents; the sweep will free them");
            }
        });
    }

    fn metadata_features(&self) -> MetadataFeatures {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).features
    }

    fn gateways(&self) -> Option<Vec<(DiskId, Arc<dyn store::Gateway>)>> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let available = known.stores.iter().filter(|(_, store)| !store.has_failed());
        Some(available.filter_map(|(disk, store)| Some((*disk, Arc::clone(store).gateway()?))).collect())
    }

    fn is_offloading(&self) -> bool {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).is_offloading
    }

    fn sharing(&self) -> Sharing {
        self.activity().sharing()
    }

    fn note_write(&self) {
        self.activity().note_write();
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
