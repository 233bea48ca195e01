//! The disk space that a change of redundancy needs.
//!
//! It is measured from the extent rows, so snapshots, compression and shared extents count as they are stored. The rows of a very large
//! volume take too long to read: the result for the first ones is then scaled to the volume's stored size.

use std::collections::BTreeMap;
use std::time::Duration;

use namespace::{ExtentRow, PathPolicies, PlacementQuery};
use status::problem::Problem;
use types::{BLOCK, ByteSize, ExtentId, PathSummary, Redundancy, VolumeId};

use super::later;
use crate::driver::{Driver, DriverError};
use crate::family::Rules;
use crate::jobs::labels;
use crate::paths::Paths;
use crate::records::{Goal, Job};
use crate::view::{DiskView, View};

/// Additional copies fill a disk only this far. The rest is for applications.
pub(crate) const FILLED_MAX_PERCENT: u64 = 90;

/// How long a request reads map rows, and then extent rows.
const READ_FOR: Duration = Duration::from_secs(2);

/// Extent rows per query.
const LOOK: u32 = 2_048;

/// The bytes of a disk that additional copies may still take.
pub(crate) fn room_for_copies(disk: &DiskView) -> u64 {
    // A disk in a file grows as it fills, but only as far as its filesystem allows.
    let space = disk.store.as_ref().map_or(disk.space, |store| store.grown_space());
    let used = disk.usage.as_ref().map_or(space.total, |usage| usage.values().sum());
    let kept = space.total.min(used + space.free) / 100 * (100 - FILLED_MAX_PERCENT);
    if disk.is_full { 0 } else { space.free.saturating_sub(kept + disk.incoming) }
}

/// The disk space of one fragment of an extent: whole blocks, and one of header.
pub(crate) fn fragment_size(row: &ExtentRow, scheme: Redundancy) -> u64 {
    BLOCK + u64::from(scheme.fragment_len(row.stored_len)).next_multiple_of(BLOCK)
}

/// The disk space of all fragments of an extent.
pub(crate) fn stored_size(row: &ExtentRow, scheme: Redundancy) -> u64 {
    fragment_size(row, scheme) * scheme.width() as u64
}

/// The extents that a change moves.
#[derive(Default)]
struct Moves {
    /// The size of the extents before replication.
    bytes: u64,
    /// The disk space that the extents need after the change.
    needed: u64,
    /// The disk space that the extents use now, by node.
    released: BTreeMap<Option<usize>, u64>,
}

impl Moves {
    /// Adds an extent, unless it has this redundancy already.
    fn add(&mut self, view: &View, row: &ExtentRow, to: Redundancy) {
        let to = to.for_extent(row.stored_len);
        let Some(group) = view.find_group(row.group).filter(|group| group.redundancy() != to) else { return };
        self.bytes += u64::from(row.stored_len);
        self.needed += stored_size(row, to);
        for disk in group.disks() {
            *self.released.entry(view.disks[disk].node).or_default() +=
                fragment_size(row, group.redundancy());
        }
    }

    fn scale(&mut self, factor: f64) {
        for bytes in [&mut self.bytes, &mut self.needed].into_iter().chain(self.released.values_mut()) {
            *bytes = (*bytes as f64 * factor) as u64;
        }
    }
}

impl Driver {
    /// Refuses to give a volume the redundancy `own` and these path policies if the disks are too small for that. `changed` is the
    /// redundancy that the request is about. Returns the bytes to convert, before replication.
    pub(super) async fn check_space(
        &self,
        volume: VolumeId,
        (own, policies): (Redundancy, PathPolicies),
        changed: Redundancy,
    ) -> Result<u64, Problem> {
        let view = self.view();
        let mut schemes: Vec<Redundancy> = policies.values().filter_map(|policy| policy.redundancy).collect();
        schemes.extend(self.schemes().of_clones.get(&volume).into_iter().flatten());
        schemes.sort();
        schemes.dedup();
        let rules = Rules { own, cold: None, paths: PathSummary { schemes, ..PathSummary::default() } };
        let relabeled = self.relabeled(&view, volume, &rules, policies).await?;
        let mut moves = self.moves_by_label(&view, volume, &rules, &relabeled).await?;
        relabeled.values().for_each(|(row, to)| moves.add(&view, row, *to));

        let released: u64 = moves.released.values().sum();
        let mut nodes = BTreeMap::<Option<usize>, u64>::new();
        let classes: Vec<_> =
            self.schemes().volumes.get(&volume).map_or(vec![None], |options| options.classes().collect());
        let is_allowed = |disk: &DiskView| classes.contains(&None) || classes.contains(&disk.class);
        for disk in view.disks.iter().filter(|disk| disk.works && view.is_in_use(disk) && is_allowed(disk)) {
            let released = moves.released.get(&disk.node).copied().unwrap_or(0);
            *nodes.entry(disk.node).or_insert(released) += room_for_copies(disk);
        }
        // No node may have two fragments of an extent.
        let fits = extents::capacity(nodes.into_values().collect(), changed.width()) * changed.width() as u64;
        let fits = fits.saturating_sub(self.promised_space(volume));
        if moves.needed > fits.max(released) {
            let (needed, free) = (ByteSize(moves.needed - released), ByteSize(fits.saturating_sub(released)));
            return Err(later(format!(
                "the additional copies need {needed}, but only {free} fit before the disks are \
                 {FILLED_MAX_PERCENT}% full; add disks, or delete files or snapshots"
            )));
        }
        Ok(moves.bytes)
    }

    /// The disk space that the running conversions of other volumes will still take.
    fn promised_space(&self, volume: VolumeId) -> u64 {
        let more = |job: &Job| match job.goal {
            Goal::Redundancy { volume: other, from, to } if other != volume.0 && job.is_running() => {
                let left = job.report.total_bytes.saturating_sub(job.report.done_bytes);
                to.raw_bytes(left).saturating_sub(from.raw_bytes(left))
            }
            _ => 0,
        };
        self.records().active_jobs().map(more).sum()
    }

    /// The extents of a volume's files that will get another label, with their redundancy afterwards.
    async fn relabeled(
        &self,
        view: &View,
        volume: VolumeId,
        rules: &Rules,
        policies: PathPolicies,
    ) -> Result<BTreeMap<ExtentId, (ExtentRow, Redundancy)>, DriverError> {
        let mut relabeled = BTreeMap::new();
        if rules.paths.schemes.is_empty() && self.ancestors(volume).await?.is_empty() {
            return Ok(relabeled);
        }
        let (mut paths, end) = (Paths::of(self, volume).await?, self.elapsed() + READ_FOR);
        paths.own = policies;
        let mut next = Some(labels::START);
        while let Some(from) = next.filter(|_| self.elapsed() < end) {
            let wishes;
            (wishes, next) = labels::wishes(self, (volume, rules.own), &mut paths, from).await?;
            for wish in wishes.into_iter().filter(|wish| !wish.row.is_offloaded()) {
                let (row, to) = (wish.row, wish.label.unwrap_or(rules.own));
                let Some(has) = view.find_group(row.group).map(|group| group.redundancy()) else { continue };
                let changes = match row.id.volume == volume {
                    true => to != rules.scheme(row.codec.label()),
                    false => to.tolerated() > has.tolerated() && !self.is_cold_scheme(&row, has),
                };
                relabeled.extend(changes.then_some((row.id, (row, to))));
            }
        }
        Ok(relabeled)
    }

    /// The moves of the other extents that the volume has written, including those that only snapshots hold.
    async fn moves_by_label(
        &self,
        view: &View,
        volume: VolumeId,
        rules: &Rules,
        relabeled: &BTreeMap<ExtentId, (ExtentRow, Redundancy)>,
    ) -> Result<Moves, DriverError> {
        let (mut moves, mut seen, mut after) = (Moves::default(), 0, None);
        let end = self.elapsed() + READ_FOR;
        loop {
            let (rows, next) =
                self.ask(PlacementQuery::Extents { volume, after, look: LOOK }).await?.into_extents()?;
            for row in rows.iter().filter(|row| !row.is_offloaded()) {
                let Some(has) = view.find_group(row.group).map(|group| group.redundancy()) else { continue };
                // The meter counts no headers.
                seen += stored_size(row, has) - BLOCK * has.width() as u64;
                if !relabeled.contains_key(&row.id) && !self.is_cold_scheme(row, has) {
                    moves.add(view, row, rules.scheme(row.codec.label()));
                }
            }
            after = next;
            if after.is_none() {
                return Ok(moves);
            }
            if self.elapsed() >= end {
                let stored = self.hints().meter.as_ref().and_then(|meter| meter(volume));
                moves.scale((stored.unwrap_or(0) as f64 / seen.max(1) as f64).max(1.0));
                return Ok(moves);
            }
            tokio::task::yield_now().await;
        }
    }
}
