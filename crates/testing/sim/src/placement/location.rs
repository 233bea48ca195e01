//! Checks where copies lie, by the model's knowledge of the disks. They use neither the rule nor the leader's reports.

use std::collections::BTreeSet;

use anyhow::ensure;
use types::{ExtentId, FragmentId, VolumeId};

use super::disk::Disk;
use super::world::State;

impl State {
    /// Judges a fragment as it is written, so that even a short stay on a wrong disk is caught.
    pub(super) fn check_put(&mut self, at: usize, id: FragmentId) {
        let (Disk { node, class, .. }, volume) = (&self.disks[at], id.extent.volume);
        let home = self.controls.pinned.get(&volume).filter(|home| !self.controls.unpinned.contains(home));
        if home.is_some_and(|home| home != node) {
            self.violated(format!("misplaced: {id} of a strict volume was written to node {node}"));
        } else if self.controls.confined.is_some_and(|(it, wanted)| it == volume && *class != Some(wanted)) {
            self.violated(format!("misplaced: {id} was written to disk {at} of class {class:?}"));
        }
    }

    /// The extents of a volume that can be read.
    pub(super) fn readable(&self, volume: VolumeId) -> Vec<ExtentId> {
        let extents = self.model.files_of(volume).into_iter().map(|file| file.row.id);
        extents.filter(|extent| self.model.survives(*extent)).collect()
    }

    /// The disks that have a fragment of an extent, except those that the administrator has taken out of use.
    pub(super) fn disks_of(&self, extent: ExtentId) -> impl Iterator<Item = &Disk> {
        self.model.copies(extent).map(|(disk, _)| &self.disks[disk]).filter(|disk| !disk.is_leaving)
    }

    /// Whether a volume's last placement job may be a canceled one. No other one then starts by itself for a day.
    fn is_left_unplaced(&self, volume: &str) -> bool {
        // A restore may have undone the later job.
        let finished = self.controls.finished.get(volume).filter(|_| self.restores == 0);
        self.controls.canceled.get(volume) > finished
    }

    /// Checks the requirements of all volumes in a cluster that has settled and has room in every class.
    pub(super) fn check_locations(&self) -> anyhow::Result<()> {
        self.controls.pinned.iter().try_for_each(|(volume, node)| self.check_is_on(*volume, *node))?;
        for (volume, name) in self.volumes.iter().filter(|(_, name)| !self.is_left_unplaced(name)) {
            let options = self.options(*volume);
            let Some(class) = options.device_class() else { continue };
            for extent in self.readable(*volume) {
                let classes: BTreeSet<_> = self.disks_of(extent).map(|disk| disk.class).collect();
                let is_in = |class| classes.iter().all(|found| *found == Some(class));
                ensure!(
                    is_in(class) || options.cold_device_class().is_some_and(is_in),
                    "misplaced: extent {extent} of {name} is on {classes:?} instead of {class}"
                );
            }
        }
        if self.controls.has_sites { self.check_sites(|_| true) } else { Ok(()) }
    }

    /// Checks that neither site has more than half of the slots, rounded up, in the groups of these widths.
    pub(super) fn check_sites(&self, is_meant: impl Fn(usize) -> bool) -> anyhow::Result<()> {
        for group in self.placement().groups.iter().filter(|group| is_meant(group.slots.len())) {
            let nodes = group.slots.iter().map(|slot| self.disks[Disk::number(slot.disk)].node);
            let first = nodes.filter(|node| self.nodes[*node].zone == "zone-0").count();
            let second = group.slots.len() - first;
            ensure!(
                first.abs_diff(second) <= 1,
                "misplaced: group {} has {first} slots in one site and {second} in the other",
                group.id
            );
        }
        Ok(())
    }

    /// Checks that every extent of a volume has a copy on a node.
    pub(super) fn check_is_on(&self, volume: VolumeId, node: usize) -> anyhow::Result<()> {
        let mut away = self.readable(volume);
        away.retain(|extent| self.model.copies(*extent).all(|(disk, _)| self.disks[disk].node != node));
        ensure!(away.is_empty(), "misplaced: the extents {away:?} have no copy on node {node}");
        Ok(())
    }
}
