//! Follows the sessions of all volumes, to learn which extents have become final: committed, or garbage for good.
//!
//! An extent is final once its session has settled it or has ended. Whatever a crash or a failed put leaves on the disks
//! therefore has an ID that is reported here once.

use std::collections::{BTreeMap, BTreeSet};

use meta_client::{MetaService, VolumeWatch};
use namespace::Query;
use types::{SessionId, VolumeId};

use super::ranges::{NUMBER_MAX, Ranges};
use crate::cleanup::SweepError;
use crate::driver::DriverError;

#[derive(Default)]
pub(super) struct Sessions {
    watch: VolumeWatch,
    /// The volumes that this leader has found at its start, and not read yet. Their past is an earlier leader's.
    inherited: Option<BTreeSet<VolumeId>>,
    volumes: BTreeMap<VolumeId, Known>,
}

#[derive(Default)]
struct Known {
    /// All sessions with a lower number have ended or are in `open`.
    next: u64,
    open: BTreeMap<SessionId, Marks>,
}

#[derive(Clone, Copy)]
struct Marks {
    /// The counters below this were reported.
    reported: u64,
    settled: u64,
}

impl Sessions {
    /// Reads the sessions of the volumes that have changed, and adds the extents that were not reported yet to `ended` if their
    /// session or their volume is gone. Returns the number of volumes read. One that fails is left for the next call.
    pub(super) async fn refresh(
        &mut self,
        service: &dyn MetaService,
        ended: &mut Ranges,
    ) -> Result<u32, SweepError> {
        let changed = self.watch.changed(service).await?;
        let inherited = self.inherited.get_or_insert_with(|| changed.iter().map(|(id, _)| *id).collect());
        let mut read = 0;
        for (id, volume) in changed.into_iter().filter(|(id, _)| service.is_reachable(*id)) {
            if volume.is_none() {
                self.volumes.remove(&id);
                ended.add_sessions(id, 0..=NUMBER_MAX);
            } else {
                read += 1;
                let Ok((next, open)) = sessions_of(service, id).await else { continue };
                let known = self.volumes.entry(id).or_default();
                if inherited.remove(&id) {
                    let marks = |settled: &u64| Marks { reported: *settled, settled: *settled };
                    *known = Known { next, open: open.iter().map(|(id, at)| (*id, marks(at))).collect() };
                } else {
                    known.update(id, next, &open, ended);
                }
            }
            self.watch.done(id);
            tokio::task::coop::consume_budget().await;
        }
        Ok(read)
    }

    /// The extents that open sessions have settled since the last call.
    pub(super) fn take_settled(&mut self) -> Ranges {
        let mut ranges = Ranges::default();
        for (volume, known) in &mut self.volumes {
            // The first counter is 1.
            for (session, marks) in known.open.iter_mut().filter(|(_, marks)| marks.settled > 1) {
                ranges.add_counters(*volume, *session, marks.reported..=marks.settled - 1);
                marks.reported = marks.settled;
            }
        }
        ranges
    }

    /// The extents of open sessions that were not reported yet, including future ones.
    pub(super) fn unreported(&self) -> Ranges {
        let mut ranges = Ranges::default();
        for (volume, known) in &self.volumes {
            for (session, marks) in &known.open {
                ranges.add_counters(*volume, *session, marks.reported..=NUMBER_MAX);
            }
        }
        ranges
    }
}

impl Known {
    fn update(&mut self, volume: VolumeId, next: u64, open: &BTreeMap<SessionId, u64>, ended: &mut Ranges) {
        let mut before = std::mem::take(&mut self.open);
        for (session, settled) in open {
            let reported = before.remove(session).map_or(0, |marks| marks.reported);
            self.open.insert(*session, Marks { reported, settled: *settled });
        }
        for (session, marks) in before {
            ended.add_counters(volume, session, marks.reported..=NUMBER_MAX);
        }
        // Sessions that have begun and ended since the last call lie between the new open ones. The first session is 1.
        let mut from = self.next.max(1);
        for end in open.range(SessionId(from)..).map(|(session, _)| session.0).chain([next.max(1)]) {
            ended.add_sessions(volume, from..=end - 1);
            from = end + 1;
        }
        self.next = next;
    }
}

/// The number of a volume's next session, and the settled marks of the open sessions below it.
async fn sessions_of(
    service: &dyn MetaService,
    volume: VolumeId,
) -> Result<(u64, BTreeMap<SessionId, u64>), SweepError> {
    // In this order, a session below `next` that is not listed has ended.
    let next =
        service.read(Query::NextSession { volume }).await?.into_next_session().map_err(DriverError::from)?;
    let rows = service.read(namespace::sessions_of(volume)).await?.into_rows().map_err(DriverError::from)?;
    let open = namespace::open_sessions(volume, &rows).map_err(DriverError::from)?;
    let marks = open.iter().map(|open| (open.info.session, open.settled));
    Ok((next.0, marks.filter(|(session, _)| *session < next).collect()))
}
