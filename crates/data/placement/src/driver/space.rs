//! The space that volumes can use: that of all disks, and of each class and node to which some are confined.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use store::Space;
use types::{DeviceClass, VolumeOptions};

use super::Driver;
use crate::demand::strict_node;
use crate::view::{DiskView, View};

/// A volume counts as having data on a node if at least this fraction (1/n) of it is expected there.
const SPREAD_MAX: u64 = 8;

/// A client counts as a writer for this long after it has said so. It repeats that every second.
const WRITER_FOR: Duration = Duration::from_secs(3);

/// Disks that fill up independently of the others. The default is all disks.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Area {
    /// The node, for that of strict volumes.
    pub node: Option<String>,
    /// The class of the disks.
    pub class: Option<DeviceClass>,
}

/// The space of an [`Area`].
#[derive(Clone, Debug, Default)]
pub struct UsableSpace {
    /// Which disks it covers.
    pub area: Area,
    /// The space of the working ones, as the volumes with the most copies can use it.
    pub available: Space,
    /// Whether those are all that hold data.
    pub has_all_disks: bool,
    /// How many bytes must be deleted before more is free, because disk files return them to their filesystems.
    pub shortfall: u64,
    /// How much more would be free if disk files did not leave space to other programs.
    pub ceded: u64,
    /// The nodes whose clients write, or try to. For a node, only its own client counts.
    pub writers: u64,
    /// The nodes whose free space limits `available`.
    pub limiting: BTreeSet<String>,
    /// For a node, the fraction (1/n) of a widely spread volume that it has a copy of.
    pub spread: u64,
}

impl UsableSpace {
    /// About how much more is available once a volume with `used` bytes is gone.
    pub fn gain_from(&self, options: &VolumeOptions, used: u64) -> u64 {
        let class = self.area.class;
        match strict_node(options) {
            _ if !options.classes().any(|own| own.is_none() || class.is_none() || own == class) => 0,
            Some(node) if !self.limiting.contains(node) => 0,
            None if self.spread > SPREAD_MAX => 0,
            None => used / self.spread.max(1),
            Some(_) => used,
        }
    }
}

impl Driver {
    /// The space of all disks.
    pub fn usable_space(&self) -> UsableSpace {
        self.with_writers(of_class(&self.view(), None))
    }

    /// Notes that the client on a node writes, or waits for space to do so.
    pub fn note_writer(&self, node: &str) {
        let now = self.elapsed();
        self.hints().writers.insert(node.to_owned(), now);
    }

    fn with_writers(&self, space: UsableSpace) -> UsableSpace {
        let (now, mut hints) = (self.elapsed(), self.hints());
        hints.writers.retain(|_, at| now.saturating_sub(*at) < WRITER_FOR);
        let writers = match &space.area.node {
            Some(node) => u64::from(hints.writers.contains_key(node)),
            None => hints.writers.len() as u64,
        };
        UsableSpace { writers, ..space }
    }

    /// The bytes that all fragments on the working disks take.
    pub fn used_bytes(&self) -> u64 {
        self.view().disks.iter().filter(|disk| disk.works).map(DiskView::used).sum()
    }

    /// The space of all disks, followed by the space of each class that volumes ask for, and of each node with strict volumes.
    pub fn usable_spaces(&self) -> Vec<UsableSpace> {
        let (view, demand) = (self.view(), std::sync::Arc::clone(&self.schemes().demand));
        let classes: BTreeSet<_> = view.pools.iter().map(|pool| pool.class).chain([None]).collect();
        let (by_node, spread) = (view.disks_by_node(), view.nodes.len().div_ceil(widest(&view, None)) as u64);
        let nodes = demand.strict.iter().filter_map(|(name, class)| {
            let disks = by_node[view.find_node(name)?].iter().copied().filter(|disk| disk.suits(*class));
            // Strict volumes go on writing while their node is drained.
            let space = measure(&view, disks, |disk| disk.works && !disk.is_leaving(), 1);
            Some(UsableSpace { area: Area { node: Some(name.clone()), class: *class }, spread, ..space })
        });
        let all = classes.into_iter().map(|class| of_class(&view, class)).chain(nodes);
        all.map(|space| self.with_writers(space)).collect()
    }
}

/// The most whole copies that volumes keep on a class.
fn widest(view: &View, class: Option<DeviceClass>) -> usize {
    let pools =
        view.pools.iter().filter(|pool| !pool.scheme.is_coded() && (class.is_none() || pool.class == class));
    pools.map(|pool| pool.scheme.width()).fold(1, usize::max)
}

fn of_class(view: &View, class: Option<DeviceClass>) -> UsableSpace {
    let disks = view.disks.iter().filter(|disk| disk.suits(class));
    let space = measure(view, disks, |disk| disk.works && view.is_in_use(disk), widest(view, class));
    UsableSpace { area: Area { node: None, class }, ..space }
}

fn measure<'a>(
    view: &View,
    disks: impl Iterator<Item = &'a DiskView>,
    is_usable: impl Fn(&DiskView) -> bool,
    copies: usize,
) -> UsableSpace {
    let (mut nodes, mut has_all_disks) = (BTreeMap::new(), true);
    let mut with_ceded = BTreeMap::<Option<usize>, u64>::new();
    for disk in disks {
        if !is_usable(disk) {
            has_all_disks &= disk.in_slots == 0 || disk.is_abandoned();
            continue;
        }
        let (total, free, shortfall) = nodes.entry(disk.node).or_insert((0, 0, u64::MAX));
        *total += disk.space.total;
        *free += disk.space.free;
        *shortfall = disk.store.as_ref().map_or(0, |store| store.shortfall()).min(*shortfall);
        let ceded =
            disk.store.as_ref().map_or(0, |store| store.space().total.saturating_sub(disk.space.total));
        *with_ceded.entry(disk.node).or_default() += disk.space.free + ceded;
    }
    let copies = copies.min(nodes.len());
    let (totals, free, mut shortfalls): (Vec<u64>, Vec<u64>, Vec<u64>) = nodes.values().copied().collect();
    let available = Space { total: extents::capacity(totals, copies), free: extents::capacity(free, copies) };
    let ceded =
        extents::capacity(Vec::from_iter(with_ceded.into_values()), copies).saturating_sub(available.free);
    // A node with more free space than is available has room for a copy of all of it.
    let limiting = nodes.iter().filter(|(_, (_, free, _))| *free <= available.free);
    let limiting = limiting.filter_map(|(node, _)| Some(view.nodes[(*node)?].name.clone())).collect();
    shortfalls.sort_unstable();
    let shortfall = shortfalls.into_iter().take(copies).max().unwrap_or(0);
    UsableSpace { available, has_all_disks, shortfall, ceded, limiting, ..UsableSpace::default() }
}
