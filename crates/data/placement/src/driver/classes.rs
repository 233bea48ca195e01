//! The classes of the disks: what their agents report, and what is recorded.

use store::DiskId;
use types::{DeviceClass, Feature};

use super::{Driver, DriverError};
use crate::presence::ClassReport;
use crate::records::{self, DiskRecord, disk_key};
use crate::view::{DiskView, View};

impl Driver {
    /// Notes the class that an agent has detected for a disk, or that its configuration states. Call it before the disk
    /// [arrives](Driver::arrived), so that its first groups are of the right class.
    pub fn note_class(&self, disk: DiskId, class: DeviceClass, is_stated: bool) {
        let report = ClassReport { class, is_stated };
        if self.presence().class(disk) == Some(report) {
            return;
        }
        let before = self.class_of(disk);
        self.presence().set_class(disk, report);
        if self.class_of(disk) != before {
            self.publish();
        }
    }

    /// The class of a disk, if it is known.
    pub fn class_of(&self, disk: DiskId) -> Option<DeviceClass> {
        let records = self.records();
        records::class_of(&records, &self.presence(), disk)
    }

    /// Records the reported classes. One machine needs that only once its volumes use classes, because its first plan runs before
    /// any class is reported. The caller holds `changing`.
    pub(super) async fn record_classes(&self, view: &View) -> Result<(), DriverError> {
        if !Feature::DeviceClasses.is_in(view.level) || (!view.is_cluster && view.classes.is_empty()) {
            return Ok(());
        }
        for disk in view.disks.iter().filter(|disk| disk.works) {
            let class = {
                let records = self.records();
                records::reported_class(&records, &self.presence(), disk.id).map(|class| class.to_string())
            };
            let known = self.disk_record(view, disk);
            if known.class != class {
                self.put_record(&disk_key(disk.id), &DiskRecord { class, ..known }).await?;
            }
        }
        Ok(())
    }

    /// The record of a disk with its current node, also if there is none yet.
    pub(crate) fn disk_record(&self, view: &View, disk: &DiskView) -> DiskRecord {
        let node = disk.node.map_or_else(|| disk.id.to_string(), |node| view.nodes[node].name.clone());
        let known = self.records().disks.get(&disk.id).cloned().unwrap_or_default();
        let may_be_followed = |from: &&String| {
            **from != node
                && (disk.pinned_slots > 0 || view.find_node(from).is_none())
                && self.schemes().demand.strict.iter().any(|(name, _)| name == *from)
        };
        let moved_from = known.moved_from.iter().chain([&known.node]).find(may_be_followed).cloned();
        DiskRecord { node, moved_from, ..known }
    }
}
