//! Answers the queries about all volumes without reading the rows of idle ones.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use meta_client::CallError;
use meta_raft::LsmRows;
use namespace::{
    Answer, ChangeMark, Changed, PlacementAnswer, PlacementQuery, Query, VolumeChanges, VolumeInfo,
};
use parking_lot::Mutex;
use types::VolumeId;

use crate::running::Leading;

/// The changes of a partition's volumes, and the list of them that follows from those.
pub(crate) struct ChangedVolumes {
    rows: Arc<LsmRows>,
    /// Random, so that the marks of other replicas and of earlier starts are unknown here.
    log: u64,
    list: Mutex<List>,
}

#[derive(Default)]
struct List {
    mark: Option<ChangeMark>,
    by_name: BTreeMap<Vec<u8>, VolumeInfo>,
    names: BTreeMap<VolumeId, Vec<u8>>,
}

impl ChangedVolumes {
    pub(crate) fn new(rows: Arc<LsmRows>) -> ChangedVolumes {
        ChangedVolumes { rows, log: RandomState::new().hash_one(0), list: Mutex::default() }
    }

    /// The volumes that have changed after this partition's mark among `marks`.
    pub(crate) fn since(&self, marks: &[ChangeMark]) -> Changed {
        self.rows.changes().since(self.log, marks)
    }

    /// As [`Leading::look`].
    pub(crate) fn look(&self, leading: &Leading, query: &Query) -> Result<Answer, CallError> {
        match query {
            Query::Placement(PlacementQuery::ChangedVolumes { since }) => {
                Ok(Answer::Placement(PlacementAnswer::ChangedVolumes(vec![self.describe(leading, since)?])))
            }
            Query::Volumes => {
                let mut all = Vec::new();
                self.each(leading, &mut |volume| all.push(volume.clone()))?;
                Ok(Answer::Volumes(all))
            }
            query => leading.look(query),
        }
    }

    fn describe(&self, leading: &Leading, marks: &[ChangeMark]) -> Result<VolumeChanges, CallError> {
        let changed = self.since(marks);
        let rows = leading.look(&changed.query())?.into_rows().map_err(CallError::of_answer)?;
        changed.with_rows(&rows).map_err(|error| CallError::Stopped(error.to_string()))
    }

    /// Visits all volumes by name. `visit` runs under a lock, so it must not list volumes itself.
    pub(crate) fn each(
        &self,
        leading: &Leading,
        visit: &mut dyn FnMut(&VolumeInfo),
    ) -> Result<(), CallError> {
        let mut list = self.list.lock();
        let VolumeChanges { mark, volumes } = self.describe(leading, list.mark.as_slice())?;
        let volumes = match volumes {
            Some(changed) => changed,
            None => {
                let all = leading.look(&Query::Volumes)?.into_volumes().map_err(CallError::of_answer)?;
                *list = List::default();
                all.into_iter().map(|volume| (volume.id, Some(volume))).collect()
            }
        };
        // All old names go first, because a name may have passed to another volume.
        for (id, _) in &volumes {
            if let Some(name) = list.names.remove(id) {
                list.by_name.remove(&name);
            }
        }
        let mut is_consistent = true;
        for volume in volumes.into_iter().filter_map(|(_, volume)| volume) {
            list.names.insert(volume.id, volume.name.clone());
            is_consistent &= list.by_name.insert(volume.name.clone(), volume).is_none();
        }
        list.mark = is_consistent.then_some(mark);
        if !is_consistent {
            // The rows are newer than the mark, and have given away the name of a volume that is not among the changes yet.
            let all = leading.look(&Query::Volumes)?.into_volumes().map_err(CallError::of_answer)?;
            all.iter().for_each(visit);
            return Ok(());
        }
        list.by_name.values().for_each(visit);
        Ok(())
    }
}
