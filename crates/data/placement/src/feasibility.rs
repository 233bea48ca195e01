//! Decides whether the cluster's disks allow the placement that a volume asks for.
//!
//! Contradictions among the options need no cluster, and are found by [`VolumeOptions::check_placement`].

use extents::Room;
use namespace::Unplaceable;
use status::admin::NodeState;
use status::problem::{Code, Problem};
use types::{DeviceClass, Redundancy, VolumeLocality, VolumeOptions};

use crate::demand::{Pool, strict_node};
use crate::driver::Driver;
use crate::plan::{can_be_written, can_form_group, groups_max};
use crate::view::{DiskView, View};

/// The reason and the advice, for a volume with these options. The code is [`Code::Full`] if more disks or another node would help.
pub fn explain_unplaceable(why: Unplaceable, options: &VolumeOptions) -> Problem {
    let node = options.node().unwrap_or_default();
    let too_few = |class: Option<DeviceClass>, redundancy: Option<Redundancy>| {
        let needs = match redundancy {
            Some(redundancy) if redundancy.width() == 1 => format!("{redundancy} needs one"),
            Some(redundancy) => {
                format!("{redundancy} needs {}, spread over nodes and zones", redundancy.width())
            }
            None => "each copy needs one, on a node of its own".to_owned(),
        };
        format!(
            "too few {} disks are available: {needs}; add disks or choose another class, or correct a class in `holdfast disk \
             list` with `holdfast disk class`",
            class.map_or("", DeviceClass::as_str)
        )
    };
    let message = match why {
        Unplaceable::Unsettled => "the metadata leader has not heard from all disks yet; try again".into(),
        Unplaceable::NoNodes => "one machine has no nodes, and all its data is local; leave out strict locality and the node".into(),
        Unplaceable::NodeWithoutDisk => {
            let is_needed = |class: &DeviceClass| match options.locality() {
                VolumeLocality::Strict => true,
                VolumeLocality::Preferred => false,
                VolumeLocality::None => options.device_class() == Some(*class),
            };
            let classes = options.classes().flatten().filter(is_needed);
            let classes: Vec<&str> = classes.map(|class| class.as_str()).collect();
            let of_class = if classes.is_empty() { String::new() } else { format!(" of class {}", classes.join(" or ")) };
            format!("node {node:?} has no working disk{of_class} that takes data; `holdfast disk list` shows the disks and their nodes")
        }
        Unplaceable::NodeLeaving => format!("node {node} is being drained; choose another node, or return it to service"),
        Unplaceable::NodeFull => format!("node {node} has no room: its disks are at least 85% full; choose another node, or add a disk"),
        Unplaceable::ClassTooSmall => too_few(options.device_class(), options.redundancy),
        Unplaceable::ColdClassTooSmall => {
            let class = options.cold_device_class().or(options.device_class());
            format!("for its cold data, {}", too_few(class, options.cold_redundancy.or(options.redundancy)))
        }
        Unplaceable::TooManyGroups => format!(
            "it needs new placement groups, but the cluster has reached the limit of {}; use a redundancy and a class that \
             other volumes have",
            namespace::GROUPS_MAX
        ),
        Unplaceable::NotStretchable => {
            "in stretch mode, half of the copies must fit on the working nodes of each data center, and erasure codes are not \
             supported; use replica:4".into()
        }
    };
    let code = match why {
        Unplaceable::Unsettled => Code::Unavailable,
        Unplaceable::NoNodes | Unplaceable::NotStretchable => Code::Invalid,
        _ => Code::Full,
    };
    Problem::new(code, message)
}

/// The disks of a node that can get data.
fn disks_of<'a>(view: &'a View, node: &str) -> impl Iterator<Item = &'a DiskView> {
    let node = view.find_node(node);
    let is_usable = |disk: &DiskView| disk.works && !disk.is_leaving() && view.is_in_data_zone(disk);
    view.disks.iter().filter(move |disk| node.is_some() && disk.node == node && is_usable(disk))
}

/// A lack of disks is certain only once all have reported.
fn if_settled(view: &View, why: Unplaceable) -> Unplaceable {
    if view.is_settled { why } else { Unplaceable::Unsettled }
}

fn check_group_limit(view: &View) -> Result<(), Unplaceable> {
    if view.groups.len() < groups_max(view) { Ok(()) } else { Err(Unplaceable::TooManyGroups) }
}

/// Whether a node can stay a volume's home. It can while it is away, because its data may return with it.
pub(crate) fn can_stay(view: &View, disks: &[&DiskView], class: Option<DeviceClass>) -> bool {
    disks.iter().any(|disk| {
        let is_released = matches!(view.node_state(disk), NodeState::Drained | NodeState::Removed);
        disk.suits(class) && !disk.is_retired && !disk.is_leaving() && !is_released && !view.is_avoided(disk)
    })
}

/// Whether a node with these disks has none of this class that could return.
pub(crate) fn has_left(view: &View, disks: &[&DiskView], class: Option<DeviceClass>) -> bool {
    !disks
        .iter()
        .any(|disk| disk.suits(class) && !disk.is_retired && view.node_state(disk) != NodeState::Removed)
}

/// Checks that the option `node` names a storage node. That node may be away.
///
/// Without locality, the node must be able to keep the data. The leader would otherwise choose another one in its place.
pub(crate) fn check_node(view: &View, options: &VolumeOptions) -> Result<(), Unplaceable> {
    let Some(node) = options.node() else { return Ok(()) };
    if !view.is_cluster {
        return Err(Unplaceable::NoNodes);
    }
    let at = view.find_node(node).ok_or(if_settled(view, Unplaceable::NodeWithoutDisk))?;
    if options.locality() != VolumeLocality::None
        || can_stay(view, &view.disks_by_node()[at], options.device_class())
    {
        Ok(())
    } else if view.nodes[at].record.state == NodeState::Drained {
        Err(Unplaceable::NodeLeaving)
    } else {
        Err(if_settled(view, Unplaceable::NodeWithoutDisk))
    }
}

/// Checks that a node can take a new strict volume.
fn check_strict_node(view: &View, node: &str, options: &VolumeOptions) -> Result<(), Unplaceable> {
    check_node(view, options)?;
    let is_of_class = |disk: &&DiskView| options.device_class().is_none_or(|class| disk.class == Some(class));
    let disks: Vec<&DiskView> = disks_of(view, node).filter(is_of_class).collect();
    let first = disks.first().ok_or(if_settled(view, Unplaceable::NodeWithoutDisk))?;
    if view.node_state(first) != NodeState::Active {
        return Err(Unplaceable::NodeLeaving);
    }
    if !disks.iter().any(|disk| !disk.is_full && Room::of(disk.space) == Room::Ample) {
        return Err(Unplaceable::NodeFull);
    }
    if disks.iter().any(|disk| disk.pinned_slots > 0) { Ok(()) } else { check_group_limit(view) }
}

impl Driver {
    /// Checks that there are disks for the volume's class and its cold class.
    pub(crate) fn check_classes(&self, view: &View, options: &VolumeOptions) -> Result<(), Unplaceable> {
        if let Some(node) = strict_node(options) {
            let has_all = options
                .classes()
                .flatten()
                .all(|class| disks_of(view, node).any(|disk| disk.class == Some(class)));
            return if has_all { Ok(()) } else { Err(if_settled(view, Unplaceable::NodeWithoutDisk)) };
        }
        let default = Redundancy::copies(self.default_copies());
        let [own, cold] = Pool::of_volume(options, default);
        for (pool, why) in [(own, Unplaceable::ClassTooSmall), (cold, Unplaceable::ColdClassTooSmall)] {
            if pool.class.is_none() {
                continue;
            }
            // A class that has groups takes new volumes also while one of its nodes reboots.
            let is_usable = match view.is_short(pool) {
                true => self.is_degraded(view, pool, default),
                false => view.groups_of(pool).any(|group| !group.is_closed),
            };
            if is_usable {
                continue;
            }
            if !can_form_group(view, pool) {
                return Err(if_settled(view, why));
            }
            if view.groups_of(pool).next().is_none() {
                check_group_limit(view)?;
            }
        }
        Ok(())
    }

    /// Whether a short pool has only lost some of its disks. Its volumes go on with copies on other disks, and so can a new one.
    fn is_degraded(&self, view: &View, pool: Pool, default: Redundancy) -> bool {
        let uses_pool = |options: &VolumeOptions| {
            !options.is_read_only
                && strict_node(options).is_none()
                && Pool::of_volume(options, default).contains(&pool)
        };
        view.disks.iter().any(|disk| pool.has_disk(disk) && disk.works && view.is_in_use(disk))
            && can_be_written(view, Pool::any(pool.scheme.as_copies()))
            && self.schemes().volumes.values().any(uses_pool)
    }

    /// Checks the placement of a new volume. A clone inherits the node of its source, which may be gone by now.
    pub(crate) fn check_new_volume(
        &self,
        options: &VolumeOptions,
        is_clone: bool,
    ) -> Result<(), Unplaceable> {
        if options.is_read_only {
            return Ok(());
        }
        if options.redundancies().flatten().any(|redundancy| self.check_stretch(redundancy).is_err()) {
            return Err(Unplaceable::NotStretchable);
        }
        if options.redundancies().flatten().any(|redundancy| self.waits_for_zone(redundancy)) {
            return Err(if_settled(&self.view(), Unplaceable::NotStretchable));
        }
        if options.node().is_none() && options.classes().all(|class| class.is_none()) {
            return Ok(());
        }
        let view = self.view();
        match strict_node(options) {
            Some(node) => check_strict_node(&view, node, options)?,
            None if is_clone => {}
            None => check_node(&view, options)?,
        }
        self.check_classes(&view, options)
    }

    /// Lowers a default number of copies if nodes have been removed, and such a volume could not be written without them.
    pub fn placeable_copies(&self, wanted: u8) -> u8 {
        let view = self.view();
        let remains = |disk: &&DiskView| !disk.is_retired && view.node_state(disk) != NodeState::Removed;
        let nodes = view.disks_by_node().iter().filter(|disks| disks.iter().any(remains)).count();
        match u8::try_from(nodes) {
            Ok(nodes @ 1..)
                if nodes < wanted && !can_be_written(&view, Pool::any(Redundancy::copies(wanted))) =>
            {
                nodes
            }
            _ => wanted,
        }
    }

    /// The total size of the disks that a strict volume with these options may use. `None` for other volumes, and if there are no
    /// such disks.
    pub fn strict_capacity(&self, options: &VolumeOptions) -> Option<u64> {
        let (node, view) = (strict_node(options)?, self.view());
        let is_used = |disk: &&DiskView| options.classes().any(|class| disk.suits(class));
        // Other programs may soon return what they take from a disk file.
        let size = |disk: &DiskView| disk.store.as_ref().map_or(disk.space, |store| store.space()).total;
        disks_of(&view, node).filter(is_used).map(size).reduce(u64::saturating_add)
    }
}
