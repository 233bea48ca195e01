//! Tells a background task which volumes have changed, so that it does no work for idle ones.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{AnswerError, ChangeMark, PlacementQuery, Query, VolumeChanges, VolumeInfo};
use types::VolumeId;

use crate::{CallError, MetaService};

/// The volumes that one background task still has to examine. At first, and after a change of leader, these
/// are all volumes.
#[derive(Debug, Default)]
pub struct VolumeWatch {
    /// The position up to which changes were read, for each partition.
    marks: Vec<ChangeMark>,
    existing: BTreeSet<VolumeId>,
    pending: BTreeMap<VolumeId, Option<VolumeInfo>>,
}

impl VolumeWatch {
    /// The volumes in which any row has changed since they were [`done`](VolumeWatch::done), in the order of their IDs. Each is
    /// described as by [`Query::Volumes`], unless it is gone. Usually this costs one query. Cancel safe.
    pub async fn changed(
        &mut self,
        service: &dyn MetaService,
    ) -> Result<Vec<(VolumeId, Option<VolumeInfo>)>, CallError> {
        let query = Query::Placement(PlacementQuery::ChangedVolumes { since: self.marks.clone() });
        let partitions = service.read(query).await?.into_changed_volumes().map_err(refused)?;
        if self.marks.is_empty() || partitions.iter().any(|changes| changes.volumes.is_none()) {
            let all = service.read(Query::Volumes).await?.into_volumes().map_err(refused)?;
            self.marks = partitions.iter().map(|changes| changes.mark).collect();
            self.pending.extend(std::mem::take(&mut self.existing).into_iter().map(|id| (id, None)));
            all.into_iter().for_each(|volume| self.note(volume.id, Some(volume)));
        } else {
            // A partition that has not answered keeps its mark.
            for VolumeChanges { mark, volumes } in partitions {
                self.marks.retain(|earlier| earlier.log != mark.log);
                self.marks.push(mark);
                volumes.into_iter().flatten().for_each(|(id, volume)| self.note(id, volume));
            }
        }
        Ok(self.pending.iter().map(|(id, volume)| (*id, volume.clone())).collect())
    }

    /// Marks a volume as handled, so that it is not returned until it changes again.
    pub fn done(&mut self, volume: VolumeId) {
        self.pending.remove(&volume);
    }

    fn note(&mut self, id: VolumeId, volume: Option<VolumeInfo>) {
        match volume {
            Some(_) => self.existing.insert(id),
            None => self.existing.remove(&id),
        };
        self.pending.insert(id, volume);
    }
}

fn refused(error: AnswerError) -> CallError {
    CallError::Refused(error.to_string())
}

#[cfg(test)]
mod tests {
    use namespace::Command;

    use super::{VolumeId, VolumeWatch};
    use crate::memory::MemoryService;

    /// Returns the changed volumes with their size limits, and marks them as done.
    async fn take(watch: &mut VolumeWatch, service: &MemoryService) -> Vec<(VolumeId, Option<u64>)> {
        let changed = watch.changed(service).await.expect("an answer");
        changed.iter().for_each(|(id, _)| watch.done(*id));
        changed.into_iter().map(|(id, volume)| (id, volume.map(|volume| volume.limit))).collect()
    }

    #[tokio::test]
    async fn no_change_is_missed_through_lost_answers_and_a_new_leader() {
        let (service, mut watch) = (MemoryService::new(), VolumeWatch::default());
        let [a, b, c] = ["a", "b", "c"].map(|name| service.create_volume(name, 1));
        let purge = |volume| {
            service.run(Command::DeleteVolume { volume });
            service.run(Command::Reclaim { volume, steps: 100 });
        };
        assert_eq!(take(&mut watch, &service).await, [a, b, c].map(|id| (id, Some(1))));
        assert_eq!(take(&mut watch, &service).await, []);

        service.run(Command::SetLimit { volume: b, limit: 2 });
        service.lose_reads(1);
        assert!(watch.changed(&service).await.is_err());
        assert_eq!(watch.changed(&service).await.map(|changed| changed.len()), Ok(1));
        purge(a);
        assert_eq!(take(&mut watch, &service).await, [(a, None), (b, Some(2))], "b was not done");

        purge(c);
        service.start();
        assert_eq!(take(&mut watch, &service).await, [(b, Some(2)), (c, None)]);
    }
}
