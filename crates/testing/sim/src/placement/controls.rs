//! Clusters whose volumes control their placement: their disks and volumes, and the capacity that they need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meta_client::MetaService;
use namespace::{Command, Envelope, Reply};
use placement::GroupProvisioner;
use store::{FragmentStore, Temperature};
use types::{DeviceClass, ExtentId, Redundancy, VolumeId, VolumeLocality, VolumeOptions};

use super::disk::Disk;
use super::meta::LeaderService;
use super::mount::ROOT;
use super::world::{State, World};

/// The names of the volumes: on SSDs; with a cold class; preferred; strict; narrow with one copy.
pub(super) const FAST: &str = "fast";
pub(super) const COOLING: &str = "cooling";
pub(super) const NEAR: &str = "near";
pub(super) const PINNED: &str = "pinned";
pub(super) const SINGLE: &str = "single";

/// The classes that volumes ask for.
pub(super) const CLASSES: [DeviceClass; 2] = [DeviceClass::Ssd, DeviceClass::Hdd];

/// The sizes of disks, by the copies that they hold.
const SIZES: [u64; 3] = [128, 192, 256];

/// What the model knows about placement.
#[derive(Default)]
pub(super) struct Controls {
    /// Disks have classes, and volumes have options for their placement.
    pub(super) are_used: bool,
    /// The cluster is stretched over two sites, which are its zones.
    pub(super) has_sites: bool,
    /// The node that mounts each volume. Other volumes are mounted on a node without disks.
    pub(super) mounted_on: BTreeMap<VolumeId, usize>,
    /// The node of each strict volume.
    pub(super) pinned: BTreeMap<VolumeId, usize>,
    /// The nodes on which a disk was given up. Strict data may leave them for a while, so that the disk can be retired.
    pub(super) unpinned: BTreeSet<usize>,
    /// A volume of which no fragment may even be written to a disk of another class.
    pub(super) confined: Option<(VolumeId, DeviceClass)>,
    /// The last placement job of each volume that was canceled, and the last one that was seen to finish.
    pub(super) canceled: BTreeMap<String, u64>,
    pub(super) finished: BTreeMap<String, u64>,
    /// What disks report about an extent. All others are warm.
    pub(super) temperatures: BTreeMap<ExtentId, Temperature>,
}

impl State {
    pub(super) fn volume(&self, name: &str) -> VolumeId {
        self.volumes.iter().find(|(_, known)| known == name).expect("the volume exists").0
    }

    /// Adds a node with one disk of each of these classes.
    pub(super) fn add_node_with(&mut self, zone: String, classes: &[Option<DeviceClass>]) -> usize {
        let node = self.add_node(zone, &[]);
        for class in classes {
            let fragments = self.random.pick(&SIZES);
            self.add_disk(node, fragments, *class);
        }
        node
    }

    /// Adds a node with disks of random classes. Some have a class that no volume asks for, or none.
    pub(super) fn add_node_with_classes(&mut self, zone: String) -> usize {
        let [nvme, ssd, hdd] = DeviceClass::ALL.map(Some);
        let kinds: [&[_]; 7] =
            [&[ssd, hdd], &[ssd, hdd], &[ssd, ssd, hdd], &[ssd], &[hdd], &[nvme, hdd], &[ssd, None]];
        let classes = self.random.pick(&kinds);
        self.add_node_with(zone, classes)
    }

    /// Adds the fewest nodes on which the widest redundancy fits into either class, and up to three more.
    pub(super) fn add_first_nodes(&mut self) {
        let [.., widest] = self.redundancies();
        for number in 0..widest.width() as u64 {
            let zone = number.checked_rem(self.zones).map(|zone| format!("zone-{zone}"));
            self.add_node_with(zone.unwrap_or_default(), &CLASSES.map(Some));
        }
        (0..self.random.below(4)).for_each(|_| _ = self.add_random_node());
    }

    /// The disks of a node that stay and have this class. `None` stands for any class.
    fn staying_disks(&self, node: usize, class: Option<DeviceClass>) -> impl Iterator<Item = &Disk> {
        let disks = self.nodes[node].disks.iter().map(|disk| &self.disks[*disk]);
        disks.filter(move |disk| {
            !disk.is_destroyed && !disk.is_leaving && (class.is_none() || disk.class == class)
        })
    }

    /// Whether a class cannot hold all files alone, with a third to spare. With two sites, each must hold half of the copies.
    pub(super) fn lacks_capacity_in_a_class(&self) -> bool {
        let [.., widest] = self.redundancies();
        let needed = (self.model.files.len() as u64 + 8) * self.copy_bytes() * 3 / 2 / widest.needed() as u64;
        let fits = |class: DeviceClass, zone: Option<&str>| {
            let (mut nodes, mut zones) = (Vec::new(), BTreeMap::<&str, u64>::new());
            for (at, node) in self.nodes.iter().enumerate() {
                if !node.is_leaving && zone.is_none_or(|zone| zone == node.zone) {
                    let size = self.staying_disks(at, Some(class)).map(|disk| disk.store.space().total).sum();
                    nodes.push(size);
                    *zones.entry(&node.zone).or_default() += size;
                }
            }
            let width = if zone.is_some() { widest.width() / 2 } else { widest.width() };
            let zones = extents::capacity(zones.into_values().collect(), self.zones.max(1) as usize);
            extents::capacity(nodes, width) >= needed && (zone.is_some() || zones >= needed)
        };
        let sites: &[_] = if self.controls.has_sites { &[Some("zone-0"), Some("zone-1")] } else { &[None] };
        !CLASSES.iter().all(|class| sites.iter().all(|zone| fits(*class, *zone)))
    }

    /// Adds a disk to each strict volume's node that lacks room for a second copy of that volume.
    pub(super) fn make_room_for_strict_volumes(&mut self) {
        for (volume, node) in self.controls.pinned.clone() {
            let class = self.options(volume).device_class();
            let free: u64 = self.staying_disks(node, class).map(|disk| disk.store.space().free).sum();
            let files = self.model.files_of(volume).len() as u64;
            if !self.nodes[node].is_destroyed && free < (files + 16) * self.copy_bytes() {
                self.event("disks added for a strict volume", node);
                self.add_disk(node, 256, class);
            }
        }
    }
}

/// Creates a volume as a client does, with the leader's checks and defaults. It is mounted on `node`.
pub(super) async fn create(world: &Arc<World>, name: &str, settings: &[(&str, &str)], node: Option<usize>) {
    let mut options = VolumeOptions::default();
    settings.iter().for_each(|(option, value)| options.set(option, value).expect("a valid option"));
    let is_strict = options.locality() == VolumeLocality::Strict;
    let create = Command::CreateWithOptions {
        options,
        name: name.into(),
        limit: 1 << 40,
        hash_key: [1; 16],
        mode: 0o755,
        cred: ROOT,
    };
    let service = Arc::new(LeaderService { world: Arc::clone(world), term: world.state().term });
    let provisioner = GroupProvisioner::new(service, world.driver().await);
    let reply = provisioner.call(Envelope { slot: None, command: create }).await;
    let Ok(Reply::Volume(volume)) = reply else { panic!("cannot create volume {name}: {reply:?}") };
    let mut state = world.state();
    state.volumes.push((volume, name.to_owned()));
    state.controls.mounted_on.extend(node.map(|node| (volume, node)));
    state.controls.pinned.extend(node.filter(|_| is_strict).map(|node| (volume, node)));
}

/// Creates one volume for each kind of placement.
pub(super) async fn create_volumes(world: &Arc<World>) {
    use VolumeOptions as Options;
    let [.., widest] = world.with(|state| state.redundancies());
    let [widest, one, two] = [widest, Redundancy::copies(1), Redundancy::copies(2)].map(|it| it.to_string());
    let [pod, database] = [(); 2].map(|()| world.with(State::pick_node).expect("there are nodes"));
    let home = world.state().nodes[database].name.clone();
    let spread = world.state().random.pick(&["narrow", "wide"]);

    let fast = [(Options::REDUNDANCY, &*widest), (Options::DEVICE_CLASS, "ssd"), (Options::SPREAD, spread)];
    create(world, FAST, &fast, None).await;
    let cooling =
        [(Options::REDUNDANCY, &*two), (Options::DEVICE_CLASS, "ssd"), (Options::COLD_DEVICE_CLASS, "hdd")];
    create(world, COOLING, &cooling, None).await;
    create(world, NEAR, &[(Options::REDUNDANCY, &two), (Options::LOCALITY, "preferred")], Some(pod)).await;
    let pinned = [(Options::REDUNDANCY, &*one), (Options::LOCALITY, "strict"), (Options::NODE, &*home)];
    create(world, PINNED, &pinned, Some(database)).await;
    create(world, SINGLE, &[(Options::REDUNDANCY, &one)], None).await;
}
