//! Changes the option `node` of volumes whose node cannot hold their data, and changes it back when it can again.
//!
//! A narrow volume with one copy that is drained off its node takes the node to which the drain has brought its data, so nothing is
//! copied twice. Its former homes are recorded, and it returns to the oldest one that has room. Without that, a round of reboots would
//! gather all such volumes on the last nodes.
//!
//! If no former home is left, the volumes that have come from one node move together to a node that has no other such volume, as soon
//! as there is one. They were apart from all others before, and so are again. Only then are their records deleted: a node that stays
//! off for long is forgotten, and may still return.
//!
//! A strict volume changes its node only to follow its disks, once its node has none left.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{PlacementChange, PlacementQuery};
use serde::{Deserialize, Serialize};
use status::admin::NodeState;
use store::Space;
use types::{ByteSize, DeviceClass, Errno, VolumeId, VolumeOptions};

use super::homes::{is_valid, needs_home, spaces};
use super::{BY_CLUSTER, Driver, DriverError, Schemes};
use crate::demand::strict_node;
use crate::feasibility::{can_stay, has_left};
use crate::jobs::HOME_FILLED_MAX_PERCENT;
use crate::view::{DiskView, View};

/// What the key of a [`Homes`] record begins with. The volume's ID follows.
const HOMES: &str = "homes/";

/// The most nodes in a record. The first one always stays.
const HOMES_MAX: usize = 8;

/// The most volumes that get another node in one round.
const PER_ROUND: usize = 64;

/// The extents that are read to see where a volume's data is.
const SAMPLE: u32 = 256;

/// The record of a volume that is not on its first node. It is written before the option `node`, which says which entry is current.
#[derive(Serialize, Deserialize)]
struct Homes {
    /// Its nodes, the oldest first.
    nodes: Vec<String>,
}

/// A narrow volume with one copy that is away from its first node, or needs another one.
struct Displaced {
    id: VolumeId,
    class: Option<DeviceClass>,
    /// The disk space that it needs on a node.
    bytes: u64,
    /// Its former homes, the oldest first, and then the present one. Empty if it never had one.
    nodes: Vec<String>,
}

/// The storage nodes, as homes.
struct Nodes<'a> {
    view: &'a View,
    disks: Vec<Vec<&'a DiskView>>,
    /// The space of each node that can take data, by class.
    spaces: BTreeMap<Option<DeviceClass>, Vec<Space>>,
    /// The nodes from which a drain has yet to take data with one copy.
    emptying: BTreeSet<usize>,
}

impl<'a> Nodes<'a> {
    fn of(view: &'a View) -> Nodes<'a> {
        let classes = DeviceClass::ALL.map(Some).into_iter().chain([None]);
        let sole = view.groups.iter().filter(|group| group.slots.len() == 1 && !group.place.is_pinned);
        let sources = sole.filter(|group| group.bytes > 0).flat_map(|group| view.sources(group));
        let leaving = sources.filter(|disk| {
            disk.is_leaving() || view.is_avoided(disk) || view.node_state(disk) == NodeState::Drained
        });
        Nodes {
            view,
            disks: view.disks_by_node(),
            spaces: classes.map(|class| (class, spaces(view, class))).collect(),
            emptying: leaving.filter_map(|disk| disk.node).collect(),
        }
    }

    fn disks(&self, name: &str) -> &[&'a DiskView] {
        self.view.find_node(name).map_or(&[], |node| self.disks[node].as_slice())
    }

    fn space(&self, name: &str, class: Option<DeviceClass>) -> Space {
        self.view.find_node(name).map(|node| self.spaces[&class][node]).unwrap_or_default()
    }

    /// Whether a job could bring all of a volume to a node.
    fn has_room(&self, name: &str, volume: &Displaced) -> bool {
        let Space { total, free } = self.space(name, volume.class);
        total.saturating_sub(free).saturating_add(volume.bytes) < total / 100 * HOME_FILLED_MAX_PERCENT
    }

    /// Whether a node takes data of this class, or will once it has a zone. In stretch mode, a renamed node lacks one at first.
    fn may_keep(&self, name: &str, class: Option<DeviceClass>) -> bool {
        let awaits_zone = |disk: &&DiskView| disk.works && self.view.zone_name(disk).is_empty();
        self.space(name, class).total > 0
            || (self.view.stretch.is_some()
                && self.disks(name).iter().any(awaits_zone)
                && can_stay(self.view, self.disks(name), class))
    }

    /// Why a volume does not return to a former home.
    fn obstacle(&self, name: &str, volume: &Displaced) -> String {
        let condition = match self.space(name, volume.class).total {
            0 => "that node is back in use".to_owned(),
            _ => format!(
                "its {} fit there before the disks are {HOME_FILLED_MAX_PERCENT}% full",
                ByteSize(volume.bytes)
            ),
        };
        format!("it had to leave node {name}, and returns once {condition}")
    }

    /// Whether a volume needs another node now. While a drain is moving its data, it is too early to say which.
    fn must_leave(&self, name: &str, class: Option<DeviceClass>) -> bool {
        !can_stay(self.view, self.disks(name), class)
            && !self.view.find_node(name).is_some_and(|node| self.emptying.contains(&node))
    }
}

/// How many narrow volumes with one copy each node is the home of, and how many of those have come from each first node.
struct Census {
    all: BTreeMap<String, u64>,
    by_origin: BTreeMap<(String, String), u64>,
}

impl Census {
    fn of(schemes: &Schemes, displaced: &[Displaced]) -> Census {
        let (mut all, mut by_origin) = (BTreeMap::new(), BTreeMap::new());
        let volumes = schemes.volumes.iter().filter(|(id, _)| !schemes.heirs.contains_key(*id));
        for node in volumes.filter_map(|(_, options)| options.node().filter(|_| needs_home(options))) {
            *all.entry(node.to_owned()).or_default() += 1;
        }
        for volume in displaced {
            if let [origin, .., node] = &volume.nodes[..] {
                *by_origin.entry((node.clone(), origin.clone())).or_default() += 1;
            }
        }
        Census { all, by_origin }
    }

    fn count(&self, node: &str, origin: &str) -> u64 {
        self.by_origin.get(&(node.to_owned(), origin.to_owned())).copied().unwrap_or(0)
    }

    /// Whether a node is the home of any volume that has not come from `origin`. Any one may belong to the same database, so a
    /// move to a node that merely has fewer could bring two members together.
    fn has_others(&self, node: &str, origin: &str) -> bool {
        self.all.get(node).is_some_and(|all| *all > self.count(node, origin))
    }

    fn note_move(&mut self, origin: &str, from: &str, to: &str) {
        for (node, change) in [(from, -1), (to, 1)] {
            let all = self.all.entry(node.to_owned()).or_default();
            let of_origin = self.by_origin.entry((node.to_owned(), origin.to_owned())).or_default();
            (*all, *of_origin) = (all.saturating_add_signed(change), of_origin.saturating_add_signed(change));
        }
    }
}

fn key(volume: VolumeId) -> String {
    format!("{HOMES}{}", volume.0)
}

impl Driver {
    /// Takes one round. The caller holds `changing`, and has just read the volumes' options.
    pub(super) async fn rehome_volumes(&self, view: &View) -> Result<(), DriverError> {
        if !view.is_settled {
            return Ok(());
        }
        let nodes = Nodes::of(view);
        self.follow_moved_disks(&nodes).await?;
        let displaced = self.displaced(&nodes).await?;
        if displaced.is_empty() {
            self.hints().displacements.clear();
            return Ok(());
        }
        let (mut census, mut changed) = (Census::of(&self.schemes(), &displaced), 0);
        // The first nodes of the volumes that are not apart on their last node yet.
        let mut unsettled = BTreeSet::new();
        let mut obstacles = BTreeMap::new();
        for volume in &displaced {
            let origin = volume.nodes.first().map_or("", String::as_str);
            let (home, former) =
                volume.nodes.split_last().map_or((None, &[][..]), |(home, former)| (Some(home), former));
            let Some(home) = home.filter(|home| !nodes.must_leave(home, volume.class)) else {
                unsettled.insert(origin);
                changed += usize::from(changed < PER_ROUND && self.displace(&nodes, volume).await?);
                continue;
            };
            let is_gone = |name: &String| has_left(view, nodes.disks(name), volume.class);
            let are_all_gone = former.iter().all(is_gone);
            if are_all_gone && !census.has_others(home, origin) {
                continue;
            }
            unsettled.insert(origin);
            let (homes, why) = match former.iter().position(|name| nodes.has_room(name, volume)) {
                Some(at) => (former[..=at].to_vec(), "the volume returns to its node"),
                None if are_all_gone => {
                    let names = view.nodes.iter().map(|node| &node.name).filter(|name| is_valid(name));
                    let free =
                        names.filter(|name| nodes.has_room(name, volume) && !census.has_others(name, origin));
                    let Some(best) = free.max_by_key(|name| census.count(name, origin)) else {
                        let why = format!(
                            "its node {origin} is gone, and it shares node {home} with other one-copy volumes; it moves \
                             once a node with room has none, or choose its node with `holdfast policy set --node`"
                        );
                        obstacles.insert(volume.id, why);
                        continue;
                    };
                    (former.iter().chain([best]).cloned().collect(), "the volume's node was replaced")
                }
                None => {
                    let awaited = former.iter().find(|name| !is_gone(name));
                    obstacles.extend(awaited.map(|name| (volume.id, nodes.obstacle(name, volume))));
                    continue;
                }
            };
            if !self.may_start_placement() {
                obstacles.insert(
                    volume.id,
                    format!("it had to leave node {origin}, and moves again after other placement jobs"),
                );
                continue;
            }
            let Some(info) = self.volume_with_data(volume.id).await? else { continue };
            // The job comes first, so that a leader failure cannot leave the new node without it.
            let (name, started) =
                (String::from_utf8_lossy(&info.name), (BY_CLUSTER, format!("started: {why}")));
            self.start_placement((volume.id, &name), false, info.used, started).await?;
            census.note_move(origin, home, homes.last().unwrap_or(home));
            self.set_homes(volume, homes).await?;
        }
        self.hints().displacements = obstacles;
        for volume in &displaced {
            if volume.nodes.first().is_some_and(|origin| !unsettled.contains(origin.as_str())) {
                self.forget_homes(volume.id).await?;
            }
        }
        Ok(())
    }

    /// The volumes that have a record or need a node. Deletes the records that no longer apply.
    async fn displaced(&self, nodes: &Nodes<'_>) -> Result<Vec<Displaced>, DriverError> {
        let parsed = |(id, homes): (String, Homes)| Some((VolumeId(id.parse().ok()?), homes.nodes));
        let mut records: BTreeMap<VolumeId, Vec<String>> =
            self.records_under::<Homes>(HOMES).into_iter().filter_map(parsed).collect();
        let mut displaced = Vec::new();
        {
            let schemes = self.schemes();
            for (id, options) in schemes.volumes.iter().filter(|(_, options)| needs_home(options)) {
                if schemes.heirs.contains_key(id) {
                    continue;
                }
                let (class, home) = (options.device_class(), options.node());
                let at = records
                    .get(id)
                    .and_then(|known| known.iter().position(|node| Some(node.as_str()) == home));
                let homes = match at.filter(|at| *at > 0) {
                    Some(at) => records.remove(id).into_iter().flatten().take(at + 1).collect(),
                    None if home.is_none_or(|home| nodes.must_leave(home, class)) => {
                        Vec::from_iter(home.map(str::to_owned))
                    }
                    None => continue,
                };
                displaced.push(Displaced { id: *id, class, bytes: 0, nodes: homes });
            }
        }
        for id in records.into_keys().filter(|id| self.service().is_reachable(*id)) {
            // The volumes of a partition that has just returned are not known yet.
            let is_known = self.schemes().volumes.contains_key(&id);
            if is_known || self.volume_with_data(id).await?.is_none() {
                self.forget_homes(id).await?;
            }
        }
        displaced.retain(|volume| self.service().is_reachable(volume.id));
        for volume in &mut displaced {
            let sources = self.schemes().sources_following(volume.id);
            volume.bytes =
                sources.into_iter().chain([volume.id]).map(|id| self.footprint(id, volume.class)).sum();
        }
        Ok(displaced)
    }

    /// The disk space that the extents of a volume need on disks of a class. Until its first check, the size of its files stands in.
    fn footprint(&self, volume: VolumeId, class: Option<DeviceClass>) -> u64 {
        let by_class = self.hints().footprints.get(&volume).cloned();
        match by_class {
            Some(all) => {
                all.iter().filter(|(of, _)| class.is_none() || **of == class).map(|(_, bytes)| bytes).sum()
            }
            None => self.schemes().used.get(&volume).copied().unwrap_or(0),
        }
    }

    /// Gives a volume the node that has most of its data, or else any that can take it. Returns whether there is one.
    async fn displace(&self, nodes: &Nodes<'_>, volume: &Displaced) -> Result<bool, DriverError> {
        if nodes.spaces[&volume.class].iter().all(|space| space.total == 0) {
            return Ok(false);
        }
        let holder = if volume.nodes.is_empty() { None } else { self.holder(nodes, volume).await? };
        let Some(home) = holder.or_else(|| self.next_home(nodes.view, volume.class)) else {
            return Ok(false);
        };
        let mut homes: Vec<String> = volume.nodes.iter().take_while(|node| **node != home).cloned().collect();
        if homes.len() >= HOMES_MAX {
            homes.remove(1);
        }
        homes.push(home);
        self.set_homes(volume, homes).await.map(|()| true)
    }

    /// The node with most of a sample of the volume's data, among those that may keep it.
    async fn holder(&self, nodes: &Nodes<'_>, volume: &Displaced) -> Result<Option<String>, DriverError> {
        let query = PlacementQuery::Extents { volume: volume.id, after: None, look: SAMPLE };
        let (rows, _) = self.ask(query).await?.into_extents()?;
        let mut bytes = BTreeMap::<&str, u64>::new();
        for row in rows.iter().filter(|row| !row.is_offloaded()) {
            if let Some([node]) = nodes.view.find_group(row.group).map(|group| &group.place.nodes[..]) {
                *bytes.entry(node).or_default() += u64::from(row.stored_len);
            }
        }
        bytes.retain(|node, _| is_valid(node) && nodes.may_keep(node, volume.class));
        Ok(bytes.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(node, _)| node.to_owned()))
    }

    /// Makes the last of these nodes the volume's home, and the others its former ones. A return needs no new record.
    async fn set_homes(&self, volume: &Displaced, nodes: Vec<String>) -> Result<(), DriverError> {
        let Some(home) = nodes.last().cloned() else { return Ok(()) };
        if nodes.len() > 1 && !volume.nodes.starts_with(&nodes) {
            self.put_record(&key(volume.id), &Homes { nodes }).await?;
        }
        self.set_node(volume.id, &home).await
    }

    /// Keeps a volume from returning to its former homes. The caller holds `changing`.
    pub(crate) async fn forget_homes(&self, volume: VolumeId) -> Result<(), DriverError> {
        self.hints().displacements.remove(&volume);
        let exists = self.records().has(&key(volume));
        if exists { self.delete_record(&key(volume)).await } else { Ok(()) }
    }

    async fn set_node(&self, volume: VolumeId, node: &str) -> Result<(), DriverError> {
        let changes = vec![(VolumeOptions::NODE.into(), node.into())];
        match self.change(PlacementChange::SetOptions { volume, changes }).await {
            Err(DriverError::Refused(Errno::ENOENT)) => Ok(()),
            done => done.inspect(|()| tracing::info!(%volume, node, "a volume with one copy has a new node")),
        }
    }

    /// Gives each strict volume whose node has no disk left the node to which its disks were moved.
    async fn follow_moved_disks(&self, nodes: &Nodes<'_>) -> Result<(), DriverError> {
        let view = nodes.view;
        let moved: Vec<(String, &DiskView)> = {
            let records = self.records();
            let working = view.disks.iter().filter(|disk| disk.works);
            working
                .filter_map(|disk| Some((records.disks.get(&disk.id)?.moved_from.clone()?, disk)))
                .collect()
        };
        if moved.is_empty() {
            return Ok(());
        }
        let new_node = |options: &VolumeOptions| {
            let class = options.device_class();
            let old = strict_node(options).filter(|old| has_left(view, nodes.disks(old), class))?;
            let disks = moved.iter().filter(|(from, disk)| from == old && disk.suits(class));
            let node = disks.map(|(_, disk)| disk).max_by_key(|disk| disk.used())?.node?;
            Some(view.nodes[node].name.as_str()).filter(|name| is_valid(name))
        };
        let mut changes: Vec<(VolumeId, &str)> = {
            let schemes = self.schemes();
            let volumes = schemes.volumes.iter().filter(|(id, _)| !schemes.heirs.contains_key(*id));
            volumes.filter_map(|(id, options)| Some((*id, new_node(options)?))).collect()
        };
        changes.retain(|(id, _)| self.service().is_reachable(*id));
        changes.truncate(PER_ROUND);
        for (volume, node) in changes {
            self.set_node(volume, node).await?;
        }
        Ok(())
    }
}
