//! Which nodes take new claims of a StorageClass, and up to which size.
//!
//! The rules are the metadata leader's, in `feasibility.rs` of the crate `placement`. Volumes are thin, so a node takes a claim of the
//! total size of its disks for as long as one of them has room. Wherever this module knows less than the leader, it admits the claim.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use kube::ResourceExt;
use status::DiskState;
use status::admin::NodeState;
use types::{DeviceClass, OptionStorage, VolumeLocality, VolumeOption, VolumeOptions};

use crate::admin::objects::parameter;
use crate::cluster::Report;

/// The annotation of a StorageClass that, if false, lets the scheduler choose any node.
const TRACKING: &str = "holdfast.io/track-capacity";

/// The label by which nodes are selected. The cluster autoscaler gives a simulated node a new value of it, but copies the driver's.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// The size that admits every claim.
const UNLIMITED: u64 = 1 << 60;

/// The usage from which the leader gives a disk no new strict volume.
const FULL_PERCENT: u128 = 85;

/// Some nodes, and the largest claim that they take.
pub struct Offer {
    pub nodes: LabelSelector,
    pub bytes: u64,
}

/// The disks that can get new volumes.
pub struct Storage {
    /// By node.
    disks: HashMap<String, Vec<Disk>>,
    /// The labels of the storage nodes.
    selector: BTreeMap<String, String>,
    default_class: Option<DeviceClass>,
}

struct Disk {
    class: Option<DeviceClass>,
    bytes: u64,
    has_room: bool,
}

impl Disk {
    fn suits(&self, class: Option<DeviceClass>) -> bool {
        class.zip(self.class).is_none_or(|(wanted, own)| wanted == own)
    }
}

impl Storage {
    pub fn new(cluster: &Cluster, Report { disks: reported, placement, .. }: &Report) -> Storage {
        let leaving = placement.nodes.iter().filter(|node| node.state != NodeState::Active);
        let leaving: HashSet<&String> = leaving.map(|node| &node.name).collect();
        let emptied: HashSet<_> = placement.draining_disks.iter().chain(&placement.drained_disks).collect();
        let mut disks = HashMap::<String, Vec<Disk>>::new();
        for disk in reported {
            let works =
                disk.is_measured() && disk.state != Some(DiskState::Failed) && !emptied.contains(&disk.uuid);
            let Some(node) = disk.node.as_ref().filter(|node| works && !leaving.contains(node)) else {
                continue;
            };
            let used = u128::from(disk.data_bytes.saturating_sub(disk.free_bytes));
            disks.entry(node.clone()).or_default().push(Disk {
                class: disk.class.as_deref().and_then(DeviceClass::parse),
                bytes: disk.data_bytes.saturating_add(disk.ceded_bytes),
                has_room: used * 100 < u128::from(disk.data_bytes) * FULL_PERCENT,
            });
        }
        Storage {
            disks,
            selector: cluster
                .spec
                .storage
                .as_ref()
                .map(|storage| storage.node_selector.clone())
                .unwrap_or_default(),
            default_class: cluster.spec.device_class.as_deref().and_then(DeviceClass::parse),
        }
    }

    /// The largest strict volume with these options that a node takes; 0 if it takes none.
    fn limit(&self, node: &str, options: &VolumeOptions) -> u64 {
        let disks = self.disks.get(node).map_or(&[][..], Vec::as_slice);
        let has_room = disks.iter().any(|disk| disk.has_room && disk.suits(options.device_class()));
        let has_classes = options.classes().all(|class| disks.iter().any(|disk| disk.suits(class)));
        let used = disks.iter().filter(|disk| options.classes().any(|class| disk.suits(class)));
        match has_room && has_classes {
            false => 0,
            true if options.tier.offloads() => UNLIMITED,
            true => used.map(|disk| disk.bytes).fold(0, u64::saturating_add),
        }
    }

    /// The options of a class whose volumes are on the node that the scheduler selects. For any other class, all nodes are alike.
    fn local_options(&self, class: &StorageClass) -> Option<VolumeOptions> {
        let mut options = VolumeOptions::default();
        for option in VolumeOption::stored_in(OptionStorage::Volume) {
            if let Some(value) = parameter(class, option.name) {
                options.set(option.name, value).ok()?;
            }
        }
        options.set_cluster_defaults(self.default_class);
        let is_tracked =
            class.annotations().get(TRACKING).and_then(|text| types::spelling::boolean(text)) != Some(false);
        (is_tracked && options.locality() == VolumeLocality::Strict && options.node().is_none())
            .then_some(options)
    }
}

/// The offers for a class. `storage` is `None`, and `nodes` empty, if they are unknown.
///
/// The largest nodes have no limit, nor has any node if none has room. A claim that fits nowhere thus reaches the leader, whose refusal
/// says why. Storage nodes that are not known yet have no limit either, so that an autoscaler adds them.
pub fn of(class: &StorageClass, storage: Option<&Storage>, nodes: &[Arc<Node>]) -> Vec<Offer> {
    let everywhere = || vec![Offer { nodes: LabelSelector::default(), bytes: UNLIMITED }];
    let Some((storage, options)) = storage.and_then(|storage| Some((storage, storage.local_options(class)?)))
    else {
        return everywhere();
    };
    // The limit of each host name, and whether the selector of the storage nodes covers it.
    let mut hosts = BTreeMap::<&String, (u64, bool)>::new();
    for node in nodes {
        let Some(host) = node.labels().get(HOSTNAME) else { continue };
        let is_selected = storage.selector.iter().all(|(key, value)| node.labels().get(key) == Some(value));
        let known = hosts.entry(host).or_default();
        *known = (storage.limit(&node.name_any(), &options), is_selected).max(*known);
    }
    let Some(largest) = hosts.values().map(|(bytes, _)| *bytes).max().filter(|bytes| *bytes > 0) else {
        return everywhere();
    };
    let (mut excluded, mut by_size) = (Vec::new(), BTreeMap::<u64, Vec<String>>::new());
    for (host, (bytes, is_selected)) in hosts {
        if is_selected && bytes == largest {
            continue;
        }
        excluded.extend(is_selected.then(|| host.clone()));
        if bytes > 0 {
            by_size.entry(if bytes == largest { UNLIMITED } else { bytes }).or_default().push(host.clone());
        }
    }
    let select = |operator: &str, hosts: Vec<String>| LabelSelector {
        match_expressions: (!hosts.is_empty()).then(|| {
            vec![LabelSelectorRequirement {
                key: HOSTNAME.into(),
                operator: operator.into(),
                values: Some(hosts),
            }]
        }),
        match_labels: None,
    };
    let others = LabelSelector { match_labels: Some(storage.selector.clone()), ..select("NotIn", excluded) };
    let sized = by_size.into_iter().map(|(bytes, hosts)| Offer { nodes: select("In", hosts), bytes });
    sized.chain([Offer { nodes: others, bytes: UNLIMITED }]).collect()
}
