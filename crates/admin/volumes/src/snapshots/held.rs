//! The space that snapshots hold. Measuring it reads every old map row of a volume, so a request does that only for a few
//! thousand rows. Beyond them, it gets the result of the keeper's last measurement.

use std::collections::HashMap;
use std::sync::Arc;

use meta_client::MetaService;
use namespace::{HeldSpace, HeldTally, Query, SnapshotQuery};
use parking_lot::Mutex;
use tokio::time::Instant;
use types::VolumeId;

use super::catalog::{Entry, is_held};
use super::{Done, unavailable, unexpected};

/// Old versions that one query reads. Other tasks run between two queries.
const LOOK: usize = 1_024;

/// The most old versions that a request reads of one volume, and of all volumes.
pub(super) const VOLUME_ROWS_MAX: usize = 4 * LOOK;
const REQUEST_ROWS_MAX: usize = 4 * VOLUME_ROWS_MAX;

/// What the snapshots of a volume held at one time.
#[derive(Default)]
pub(crate) struct Measurement {
    pub(crate) space: HeldSpace,
    /// The bytes that count toward the snapshot limit, if the volume had one. Users cannot delete the snapshots of replications
    /// and backup plans, so those do not count.
    under_limit: Option<u64>,
    /// The numbers of the snapshots, ascending.
    numbers: Vec<u64>,
    pub(super) rows: usize,
}

impl Measurement {
    /// Measures a volume. `None` if that takes more than about `rows_max` rows.
    pub(super) async fn take(
        service: &dyn MetaService,
        entry: &Entry,
        rows_max: usize,
    ) -> Done<Option<Measurement>> {
        let (snapshots, volume) = (&entry.catalog.snapshots, entry.volume.id);
        let numbers: Vec<u64> = snapshots.iter().map(|snapshot| snapshot.number).collect();
        let counted = snapshots.iter().filter(|snapshot| !is_held(&snapshot.name));
        let counted = || HeldTally::new(counted.map(|snapshot| snapshot.number).collect());
        let mut under_limit = entry.catalog.retention.held_limit.is_some().then(counted);
        let (mut all, mut rows) = (HeldTally::new(numbers.clone()), 0);
        let mut next = (!numbers.is_empty()).then(Vec::new);
        while let Some(cursor) = next {
            if rows >= rows_max {
                return Ok(None);
            }
            let query = Query::Snapshots(SnapshotQuery::Held { volume, cursor, look: LOOK as u32 });
            let answer = service.read(query).await.map_err(unavailable)?;
            let (references, following) = answer.into_held().map_err(unexpected)?;
            rows += if following.is_some() { LOOK } else { references.len() };
            for reference in references {
                under_limit.iter_mut().chain([&mut all]).for_each(|tally| tally.add(reference));
            }
            next = following;
            tokio::task::yield_now().await;
        }
        let under_limit = under_limit.map(|tally| tally.finish().total);
        Ok(Some(Measurement { space: all.finish(), under_limit, numbers, rows }))
    }

    pub(crate) fn covers(&self, snapshot: u64) -> bool {
        self.numbers.binary_search(&snapshot).is_ok()
    }

    /// Whether one of its snapshots is gone, so that the volume may hold much less by now.
    fn has_lost_a_snapshot(&self, entry: &Entry) -> bool {
        let snapshots = entry.catalog.snapshots.iter();
        snapshots.filter(|snapshot| self.covers(snapshot.number)).count() < self.numbers.len()
    }
}

/// The keeper's last measurement of each volume with snapshots, and the last time at which it was known to be right.
#[derive(Default)]
pub struct Measurements(Mutex<HashMap<VolumeId, (Arc<Measurement>, Instant)>>);

impl Measurements {
    fn of(&self, volume: VolumeId) -> Option<(Arc<Measurement>, Instant)> {
        self.0.lock().get(&volume).cloned()
    }

    pub(super) fn record(&self, volume: VolumeId, measurement: Measurement, began: Instant) {
        self.0.lock().insert(volume, (Arc::new(measurement), began));
    }

    /// Notes that a volume had not changed at this time since its measurement. `false` if it has none.
    pub(super) fn confirm(&self, volume: VolumeId, at: Instant) -> bool {
        self.0.lock().get_mut(&volume).map(|(_, known)| *known = at).is_some()
    }

    pub(super) fn retain(&self, is_kept: impl Fn(&VolumeId) -> bool) {
        self.0.lock().retain(|volume, _| is_kept(volume));
    }

    pub(crate) fn total_of(&self, volume: VolumeId) -> u64 {
        self.of(volume).map_or(0, |(measurement, _)| measurement.space.total)
    }

    pub(super) fn total(&self) -> u64 {
        self.0.lock().values().map(|(measurement, _)| measurement.space.total).sum()
    }
}

/// A volume's figures for a listing.
#[derive(Default)]
pub(crate) struct Figures {
    /// `None` if the volume is too large for a request, and the keeper has not measured it yet.
    pub(crate) measurement: Option<Arc<Measurement>>,
    /// The age of the keeper's measurement; `None` if the request has made its own.
    pub(crate) age_seconds: Option<u64>,
}

/// Gets the figures for one request, at a bounded cost.
pub(crate) struct FigureReader<'a> {
    service: &'a dyn MetaService,
    kept: Option<&'a Measurements>,
    rows_left: usize,
}

impl<'a> FigureReader<'a> {
    pub(crate) fn new(service: &'a dyn MetaService, kept: Option<&'a Measurements>) -> FigureReader<'a> {
        FigureReader { service, kept, rows_left: REQUEST_ROWS_MAX }
    }

    pub(crate) async fn read(&mut self, entry: &Entry) -> Done<Figures> {
        let last = self.kept.and_then(|kept| kept.of(entry.volume.id));
        let is_large = last
            .as_ref()
            .is_some_and(|(last, _)| last.rows > VOLUME_ROWS_MAX && !last.has_lost_a_snapshot(entry));
        let rows_max = if is_large { 0 } else { self.rows_left.min(VOLUME_ROWS_MAX) };
        let now = Measurement::take(self.service, entry, rows_max).await?;
        self.rows_left = self.rows_left.saturating_sub(now.as_ref().map_or(rows_max, |now| now.rows));
        Ok(match (now, last) {
            (Some(now), _) => Figures { measurement: Some(Arc::new(now)), age_seconds: None },
            (None, Some((last, at))) => {
                Figures { measurement: Some(last), age_seconds: Some(at.elapsed().as_secs()) }
            }
            (None, None) => Figures::default(),
        })
    }
}

/// The bytes that count toward a volume's snapshot limit.
///
/// For a large volume, the keeper's measurement is used. But it refuses no snapshot once another one was deleted to make room.
pub(super) async fn under_limit(
    service: &dyn MetaService,
    kept: Option<&Measurements>,
    entry: &Entry,
    limit: u64,
) -> Done<u64> {
    if let Some((last, _)) = kept.and_then(|kept| kept.of(entry.volume.id))
        && let Some(bytes) = last.under_limit.filter(|_| last.rows > VOLUME_ROWS_MAX)
        && (bytes <= limit || !last.has_lost_a_snapshot(entry))
    {
        return Ok(bytes);
    }
    let now = Measurement::take(service, entry, usize::MAX).await?;
    Ok(now.and_then(|now| now.under_limit).unwrap_or(0))
}

#[cfg(test)]
mod tests;
