//! Which volumes have changed, so that background tasks can skip idle ones.
//!
//! This is kept in memory beside the rows and is not replicated. A caller whose mark is unknown lists all volumes instead.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::VolumeId;

use crate::keys::{self, KeyReader};
use crate::placement::{PlacementAnswer, PlacementQuery};
use crate::query::{Answer, Query, VolumeInfo};
use crate::row;
use crate::row::volume::Volume;
use crate::rows::{Batch, Rows, RowsError};
use crate::wire::wire_struct;

/// The most volumes that a [`ChangeLog`] remembers, and so the most in one answer.
const REMEMBERED_MAX: usize = 4_096;

/// A position in the changes of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ChangeMark {
    /// Identifies the [`ChangeLog`]. It differs between replicas, partitions and starts.
    pub log: u64,
    /// The number of changes up to this position.
    pub number: u64,
}

/// The volumes of one partition that have changed since a mark.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeChanges {
    /// The mark for the next query.
    pub mark: ChangeMark,
    /// Each changed volume, with its description as in [`Query::Volumes`] unless it is gone. The whole list is `None`
    /// if the mark is unknown or too old.
    pub volumes: Option<Vec<(VolumeId, Option<VolumeInfo>)>>,
}

wire_struct!(ChangeMark { log, number });
wire_struct!(VolumeChanges { mark, volumes });

/// An in-memory list of the most recently changed volumes.
#[derive(Debug, Default)]
pub struct ChangeLog {
    last: u64,
    /// Changes up to this number may have been evicted, so older marks are unusable.
    forgotten: u64,
    by_volume: BTreeMap<VolumeId, u64>,
    by_number: BTreeMap<u64, VolumeId>,
}

impl ChangeLog {
    /// The volumes that a batch changes.
    pub fn volumes_in(batch: &Batch) -> Vec<VolumeId> {
        let mut volumes = Vec::new();
        for (volume, ..) in batch.iter().filter_map(|(key, _)| KeyReader::open(key)) {
            if volume != keys::CLUSTER && volumes.last() != Some(&volume) {
                volumes.push(volume);
            }
        }
        volumes
    }

    /// Records that these volumes have changed. The new rows must be visible already, or a caller could read the old
    /// rows and then skip the volume for good.
    pub fn note(&mut self, volumes: Vec<VolumeId>) {
        for volume in volumes {
            self.last += 1;
            if let Some(earlier) = self.by_volume.insert(volume, self.last) {
                self.by_number.remove(&earlier);
            }
            self.by_number.insert(self.last, volume);
            if self.by_number.len() > REMEMBERED_MAX
                && let Some((number, oldest)) = self.by_number.pop_first()
            {
                self.by_volume.remove(&oldest);
                self.forgotten = number;
            }
        }
        debug_assert_eq!(self.by_volume.len(), self.by_number.len(), "both maps list the same volumes");
    }

    /// Invalidates all earlier marks. Call it after the rows were replaced as a whole.
    pub fn forget(&mut self) {
        let last = self.last + 1;
        *self = ChangeLog { last, forgotten: last, ..ChangeLog::default() };
    }

    /// The volumes that have changed since the one of `marks` that belongs to this log. `log` is this log's
    /// [`ChangeMark::log`].
    pub fn since(&self, log: u64, marks: &[ChangeMark]) -> Changed {
        let known = self.forgotten..=self.last;
        let since = marks.iter().find(|mark| mark.log == log && known.contains(&mark.number));
        let after = |mark: &ChangeMark| self.by_number.range(mark.number + 1..).map(|(_, id)| *id).collect();
        Changed { mark: ChangeMark { log, number: self.last }, volumes: since.map(after) }
    }

    /// As [`query`](crate::query), but answers `ChangedVolumes` from this log. It suits a service with one partition
    /// and one thread.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub fn query(&self, rows: &dyn Rows, query: &Query) -> Result<Answer, RowsError> {
        let Query::Placement(PlacementQuery::ChangedVolumes { since }) = query else {
            return crate::query(rows, query);
        };
        let changed = self.since(1, since);
        Ok(match crate::query(rows, &changed.query())? {
            Answer::Rows(rows) => {
                Answer::Placement(PlacementAnswer::ChangedVolumes(Vec::from([changed.with_rows(&rows)?])))
            }
            other => other,
        })
    }
}

/// The result of [`ChangeLog::since`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changed {
    /// The current position, to pass as the mark of the next query.
    pub mark: ChangeMark,
    /// The volumes that have changed, or `None` if that is unknown and the caller must check all.
    pub volumes: Option<Vec<VolumeId>>,
}

impl Changed {
    /// The query for the rows that [`Changed::with_rows`] needs.
    pub fn query(&self) -> Query {
        Query::RowsAt { keys: self.volumes.iter().flatten().map(|id| keys::volume(*id)).collect() }
    }

    /// Describes the volumes, from the answer to [`Changed::query`].
    ///
    /// # Errors
    /// A row is damaged.
    pub fn with_rows(&self, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<VolumeChanges, RowsError> {
        let mut rows = rows.iter().peekable();
        let mut describe = |id: &VolumeId| {
            let row = rows.next_if(|(key, _)| *key == keys::volume(*id));
            let volume = row.map(|(key, value)| row::parse::<Volume>(key, value)).transpose()?;
            Ok((*id, volume.map(|volume| volume.info(*id))))
        };
        let volumes = self.volumes.as_ref().map(|ids| ids.iter().map(&mut describe).collect());
        Ok(VolumeChanges { mark: self.mark, volumes: volumes.transpose()? })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::{ChangeLog, ChangeMark, REMEMBERED_MAX, VolumeId};

    #[test]
    fn a_mark_gives_each_later_change_once_or_is_unknown() {
        let mut log = ChangeLog::default();
        let start = log.since(7, &[]);
        assert_eq!(start.volumes, None);
        log.note(vec![VolumeId(1), VolumeId(2)]);
        let middle = log.since(7, &[start.mark]).mark;
        log.note(vec![VolumeId(1)]);
        let foreign = ChangeMark { log: 8, ..middle };
        assert_eq!(log.since(7, &[foreign, start.mark]).volumes, Some(vec![VolumeId(2), VolumeId(1)]));
        assert_eq!(log.since(7, &[middle]).volumes, Some(vec![VolumeId(1)]));
        assert_eq!(log.since(7, &[foreign]).volumes, None);

        log.note((3..).take(REMEMBERED_MAX - 1).map(VolumeId).collect());
        assert_eq!(log.since(7, &[start.mark]).volumes, None, "the change of volume 2 is forgotten");
        let last = log.since(7, &[middle]);
        assert_eq!(last.volumes.map(|volumes| volumes.len()), Some(REMEMBERED_MAX));
        assert_eq!(log.since(7, &[last.mark]).volumes, Some(vec![]));
        log.forget();
        assert_eq!(log.since(7, &[last.mark]).volumes, None);
    }
}
