//! A client's copy of the cluster map, joined with its links to the agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use extents::{Group, Locality, MetadataFeatures, Slot};
use identity::Credentials;
use namespace::SlotState;
use rpc::Limits;
use store::{DiskId, FragmentStore};
use types::GroupId;

use crate::agent_link::AgentLink;
use crate::map::locality::Location;
use crate::map_delta::{Contents, MapVersion, NodeDisks, missing_deltas};
use crate::messages::{DiskHead, GroupHead, Malformed, MapDone, address, disk_id};
use crate::remote_store::{RemoteStore, Said};

type Stores = BTreeMap<DiskId, Arc<RemoteStore>>;

pub(crate) struct Known {
    who: Arc<Credentials>,
    limits: Limits,
    pub(crate) version: MapVersion,
    /// `None` before the first map and after a malformed one. The next map must then be complete, not a delta.
    contents: Option<Contents>,
    links: BTreeMap<String, Arc<AgentLink>>,
    pub(crate) stores: Stores,
    /// Where each of the stores is.
    locations: BTreeMap<DiskId, Location>,
    /// Where this client is.
    pub(crate) own_location: Location,
    /// The stores that only the map of an earlier leader had.
    kept: BTreeSet<DiskId>,
    pub(crate) features: MetadataFeatures,
    pub(crate) is_offloading: bool,
}

/// What an answer of the leader has changed.
pub(crate) enum Applied {
    /// Nothing changed, because this version is already known.
    Nothing,
    /// Nothing changed, because the deltas apply to a map that was replaced meanwhile.
    Unusable,
    /// Only counts, flags, addresses or disk states changed.
    Figures,
    /// The layout may have changed. These are the current groups, sorted by ID.
    Layout(Vec<Group>),
}

impl Known {
    pub(crate) fn new(who: Arc<Credentials>, limits: Limits) -> Known {
        let (version, contents, links, stores, locations, kept, features) = Default::default();
        let own_location = Location { node: who.name().node.clone(), zone: String::new() };
        Known {
            who,
            limits,
            version,
            contents,
            links,
            stores,
            locations,
            own_location,
            kept,
            features,
            is_offloading: false,
        }
    }

    /// The locality of each store.
    pub(crate) fn localities(&self) -> BTreeMap<DiskId, Locality> {
        self.own_location.localities(&self.locations)
    }

    /// The version to which deltas can be applied.
    pub(crate) fn base(&self) -> Option<MapVersion> {
        self.contents.as_ref().map(|_| self.version)
    }

    pub(crate) fn apply(&mut self, map: MapDone) -> Result<Applied, Malformed> {
        let is_other_leader = map.life != self.version.life;
        // A late answer has an older map.
        if !is_other_leader && map.number <= self.version.number {
            return Ok(Applied::Nothing);
        }
        let version = MapVersion { life: map.life, number: map.number };
        let features = MetadataFeatures {
            level: map.level,
            intents: map.intents,
            extended_intents: map.extended_intents,
        };
        let is_offloading = map.is_offloading;
        let mut keeps_layout = map.is_delta;
        let contents = if map.is_delta {
            let Some(mut contents) = self.contents.take_if(|_| !is_other_leader) else {
                return Ok(Applied::Unusable);
            };
            for delta in missing_deltas(self.version.number, map)? {
                keeps_layout = keeps_layout && contents.keeps_layout(&delta);
                if keeps_layout {
                    delta.nodes.iter().try_for_each(|node| self.update_node(node).map(drop))?;
                }
                contents.apply(delta);
            }
            contents
        } else {
            self.contents = None;
            Contents::of(map)?
        };
        let applied = match keeps_layout {
            true => Applied::Figures,
            false => Applied::Layout(self.join(&contents, is_other_leader)?),
        };
        (self.version, self.contents) = (version, Some(contents));
        (self.features, self.is_offloading) = (features, is_offloading);
        Ok(applied)
    }

    /// Updates the address of a node and the state of its disks. Returns their stores, new ones included.
    fn update_node(&mut self, node: &NodeDisks) -> Result<Vec<(DiskId, Arc<RemoteStore>)>, Malformed> {
        let at = address(&node.at)?;
        let new = || AgentLink::new(at, Arc::clone(&self.who), self.limits.clone());
        let link = &*self.links.entry(node.name.clone()).or_insert_with(new);
        link.set_address(at);
        link.set_storage(crate::storage_link::from_wire(&node.storage));
        let store = |disk: &DiskHead| {
            let id = disk_id(&disk.disk)?;
            let said = Said {
                space: disk.space(),
                grown: disk.grown_space(),
                failed: disk.failed,
                level: disk.level,
                ..Said::default()
            };
            let store = match self.stores.get(&id).filter(|store| Arc::ptr_eq(store.link(), link)) {
                Some(store) => Arc::clone(store),
                None => RemoteStore::for_client(id, Arc::clone(link), said),
            };
            store.says(said);
            Ok((id, store))
        };
        node.disks.iter().map(store).collect()
    }

    /// Updates the links and stores to match `contents`, and returns its groups.
    fn join(&mut self, contents: &Contents, is_other_leader: bool) -> Result<Vec<Group>, Malformed> {
        let mut here = Stores::new();
        for node in contents.nodes.values() {
            for (disk, store) in self.update_node(node)? {
                self.locations.insert(disk, Location::of(node));
                here.insert(disk, store);
            }
        }
        // A new leader has not heard from all disks yet, so keep the disks that slots still need. Writes to them
        // continue, and a failed put tells the leader about a dead disk sooner than a heartbeat timeout.
        if is_other_leader || !self.kept.is_empty() {
            let slots = contents.groups.values().flat_map(|group| &group.slots);
            let needed = slots.filter(|slot| slot.state == SlotState::In as u32);
            let mut needed = needed.map(|slot| disk_id(&slot.disk)).collect::<Result<BTreeSet<_>, _>>()?;
            needed.retain(|disk| is_other_leader || self.kept.contains(disk));
            needed.retain(|disk| !here.contains_key(disk) && self.stores.contains_key(disk));
            here.extend(needed.iter().map(|disk| (*disk, Arc::clone(&self.stores[disk]))));
            self.kept = needed;
        }
        let nodes =
            self.locations.iter().map(|(disk, location)| (*disk, location.node.as_str().into())).collect();
        let groups =
            contents.groups.values().map(|head| group(head, &here, &nodes)).collect::<Result<_, _>>()?;
        let kept: BTreeSet<_> = self.kept.iter().map(|disk| Arc::as_ptr(here[disk].link())).collect();
        self.links
            .retain(|name, link| contents.nodes.contains_key(name) || kept.contains(&Arc::as_ptr(link)));
        self.locations.retain(|disk, _| here.contains_key(disk));
        self.stores = here;
        Ok(groups)
    }
}

fn group(head: &GroupHead, stores: &Stores, nodes: &BTreeMap<DiskId, Arc<str>>) -> Result<Group, Malformed> {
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
    let place = head.place(slots.iter().filter_map(|slot| nodes.get(&slot.disk).cloned()).collect());
    Ok(Group { id: GroupId(head.id), epoch: head.writers_epoch(), slots, needed, place })
}
