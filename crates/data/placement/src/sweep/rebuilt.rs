//! Disks whose index was rebuilt from their fragments. They may have lost fences, and deleted fragments have returned.

use futures_util::future::join_all;
use store::DiskId;

use crate::driver::Driver;

impl Driver {
    /// Call it when disks arrive, or their agent has restarted.
    pub(crate) fn note_rebuilt_indexes(&self, disks: &[DiskId]) {
        for disk in disks {
            let store = self.presence().store(*disk);
            if store.is_some_and(|store| store.has_rebuilt_index()) {
                self.hints().rebuilt.insert(*disk);
            }
        }
        if self.with_unread_headers().iter().any(|disk| disks.contains(disk)) {
            // Any volume may lack data, until its next check says otherwise.
            let volumes = Vec::from_iter(self.schemes().volumes.keys().copied());
            let mut hints = self.hints();
            for volume in volumes {
                hints.lacks_fragments.insert(volume);
                hints.missing_in.entry(volume).or_default();
            }
        }
    }

    /// The disks in use that may have fragments which they do not list.
    pub(crate) fn with_unread_headers(&self) -> Vec<DiskId> {
        let flagged = self.stores().into_iter().filter(|(_, store)| store.has_unread_headers());
        flagged.map(|(disk, _)| disk).filter(|disk| self.is_in_use(*disk)).collect()
    }

    /// Fences the noted disks, and returns those that are done. The others stay noted.
    pub(super) async fn fence_rebuilt_disks(&self) -> Vec<DiskId> {
        let (noted, mut fenced) = (self.hints().rebuilt.clone(), Vec::new());
        for disk in noted {
            if self.fence_again(disk).await.is_some() {
                self.hints().rebuilt.remove(&disk);
                fenced.push(disk);
            }
        }
        fenced
    }

    /// Fences each group that has a slot or fragments on a disk.
    async fn fence_again(&self, disk: DiskId) -> Option<()> {
        let usage = self.measure_disk(disk).await?;
        let (store, groups) = (self.presence().store(disk)?, self.snapshot());
        let fences: Vec<_> = groups
            .iter()
            .filter(|group| usage.contains_key(&group.id) || group.slots.iter().any(|slot| slot.disk == disk))
            .map(|group| store.fence(group.id, group.epoch))
            .collect();
        join_all(fences).await.iter().all(Result::is_ok).then_some(())
    }
}
