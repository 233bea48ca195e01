//! An unfinished backup, which is what a checkpoint stores, and the decision whether it is a synthetic full.

use std::collections::VecDeque;

use backup_format::{BackupId, ChunkRef, Manifest, ManifestName, PackList, VolumeManifest};
use namespace::backup_plans::Point;
use serde::{Deserialize, Serialize};
use types::VolumeId;

use super::Warning;
use super::gaps::Suspects;

/// The longest time between two synthetic fulls, in seconds.
const REBUILD_INTERVAL: u64 = 30 * 86_400;

/// What a backup tells its successor, in the manifest's field `writer`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// In the order of the manifest's volumes.
    pub(super) volumes: Vec<VolumeHistory>,
    pub(super) last_full: Size,
    pub(super) uploaded_bytes: u64,
    /// Only those that release 0.3 knows.
    pub(super) warnings: Vec<Warning>,
    #[serde(default)]
    pub(super) hidden_packs: u64,
    /// The volumes that this backup no longer has, each with the backup that is kept for it.
    #[serde(default)]
    pub(super) departures: Vec<(String, BackupId)>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct VolumeHistory {
    /// The volume's ID, which a rename does not change.
    pub(super) id: u32,
    pub(super) suspects: Suspects,
}

/// The size of a backup.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Size {
    /// The time of its snapshots, in Unix seconds.
    pub(super) time: u64,
    /// The bytes of all packs in its list.
    pub(super) packs: u64,
    /// The bytes of its files.
    pub(super) used: u64,
}

impl History {
    pub(super) fn of(manifest: &Manifest) -> Option<History> {
        History::deserialize(&manifest.writer)
            .ok()
            .filter(|history| history.volumes.len() == manifest.volumes.len())
    }
}

impl Size {
    pub(super) fn of(manifest: &Manifest, packs: &PackList) -> Size {
        let used = manifest.volumes.iter().map(|volume| volume.used).sum();
        Size { time: manifest.time, packs: packs.bytes(), used }
    }

    /// Whether a synthetic full is due, if the last one had the size `then`.
    fn calls_for_rebuild(self, then: Size, min_bytes: u64) -> bool {
        self.time.abs_diff(then.time) >= REBUILD_INTERVAL
            || self.packs.saturating_sub(then.packs) >= (then.packs / 4).max(min_bytes)
            || then.used.saturating_sub(self.used) >= (then.used / 4).max(min_bytes)
    }
}

/// The newest backup of the series.
pub(super) struct Previous {
    pub(super) name: ManifestName,
    pub(super) manifest: Manifest,
    pub(super) history: History,
    /// `None` if the list is damaged.
    pub(super) packs: Option<PackList>,
}

impl Previous {
    fn position(&self, volume: u32) -> Option<usize> {
        self.history.volumes.iter().position(|one| one.id == volume)
    }

    /// The root of a volume's index.
    pub(super) fn root(&self, volume: u32) -> Option<ChunkRef> {
        self.manifest.volumes[self.position(volume)?].root
    }

    /// The IDs of its volumes that `point` lacks.
    pub(super) fn volumes_beyond(&self, point: &Point) -> Vec<u32> {
        self.history.volumes.iter().map(|volume| volume.id).filter(|id| !point.has(VolumeId(*id))).collect()
    }
}

/// One stream of pages that is applied to a volume's index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Pass {
    /// All of the pending point, into an empty index.
    Full,
    /// All of the base, into an empty index, with references to the previous backup's data where that is worth keeping.
    Rebuild,
    /// The ranges of the base that the previous backup could not read.
    Retry,
    /// The difference between the base and the pending point.
    Changes,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Draft {
    /// The ID of the pending point.
    pub(super) point: u64,
    /// Its index roots and its list of packs are those of the last checkpoint.
    pub(super) manifest: Manifest,
    pub(super) history: History,
    /// The passes that remain, each with the position of its volume.
    pub(super) passes: VecDeque<(usize, Pass)>,
    /// The next page of the first pass; `None` after its last page.
    pub(super) cursor: Option<Vec<u8>>,
    /// The sequence number of the last logged write.
    pub(super) logged: u64,
    pub(super) records: u64,
    pub(super) read_bytes: u64,
    pub(super) total_bytes: Option<u64>,
}

/// What a new draft builds on.
pub(super) struct Basis<'a> {
    pub(super) previous: &'a Previous,
    /// The point that `previous` contains.
    pub(super) base: &'a Point,
    pub(super) is_damaged: bool,
}

impl Draft {
    /// Plans the passes for a manifest without roots and packs. `volumes` has the IDs of its volumes.
    pub(super) fn new(
        point: u64,
        mut manifest: Manifest,
        volumes: &[VolumeId],
        basis: Option<Basis<'_>>,
        rebuild_min_bytes: u64,
    ) -> Draft {
        let mut history = History::default();
        let mut is_incremental = false;
        if let Some(Basis { previous, is_damaged: false, .. }) = basis
            && let Some(packs) = &previous.packs
        {
            // The previous backup's size decides, because a synthetic full rebuilds the base. The age counts up to now.
            let size = Size { time: manifest.time, ..Size::of(&previous.manifest, packs) };
            is_incremental = !size.calls_for_rebuild(previous.history.last_full, rebuild_min_bytes);
            if is_incremental {
                (manifest.full, manifest.packs) = (previous.manifest.full, previous.manifest.packs.clone());
                history.last_full = previous.history.last_full;
            }
        }
        let mut passes = VecDeque::new();
        for (at, &volume) in volumes.iter().enumerate() {
            let mut suspects = Suspects::default();
            let known =
                basis.as_ref().filter(|basis| basis.base.has(volume) && basis.previous.packs.is_some());
            match known.and_then(|basis| Some((basis.previous, basis.previous.position(volume.0)?))) {
                None => passes.push_back((at, Pass::Full)),
                Some(_) if !is_incremental => passes.extend([(at, Pass::Rebuild), (at, Pass::Changes)]),
                Some((previous, position)) => {
                    manifest.volumes[at].root = previous.manifest.volumes[position].root;
                    suspects = previous.history.volumes[position].suspects.clone();
                    passes.extend((!suspects.is_empty()).then_some((at, Pass::Retry)));
                    passes.push_back((at, Pass::Changes));
                }
            }
            history.volumes.push(VolumeHistory { id: volume.0, suspects });
        }
        let is_full = passes.iter().all(|(_, pass)| *pass == Pass::Full);
        let total_bytes = is_full.then(|| manifest.volumes.iter().map(|volume| volume.used).sum());
        let cursor = Some(Vec::new());
        Draft { point, manifest, history, passes, cursor, logged: 0, records: 0, read_bytes: 0, total_bytes }
    }

    /// Whether it is a backup of exactly this point. A volume that is deleted for good disappears from a point.
    pub(super) fn is_of(&self, point: &Point) -> bool {
        let volumes = &self.history.volumes;
        self.point == point.id
            && volumes.len() == point.snapshots.len()
            && volumes.iter().all(|volume| point.has(VolumeId(volume.id)))
    }

    /// The volume of the first pass.
    pub(super) fn volume(&mut self) -> (&mut VolumeManifest, &mut VolumeHistory) {
        let (at, _) = self.passes[0];
        (&mut self.manifest.volumes[at], &mut self.history.volumes[at])
    }

    /// Ends the first pass.
    pub(super) fn next_pass(&mut self) {
        self.passes.pop_front();
        self.cursor = Some(Vec::new());
    }

    /// Discards the index that the first pass has rebuilt, and uploads its volume in full instead.
    pub(super) fn distrust_volume(&mut self) {
        let (at, _) = self.passes[0];
        let (volume, history) = self.volume();
        (volume.root, history.suspects) = (None, Suspects::default());
        let warning = Warning::IndexDiffered(volume.name.clone());
        tracing::error!("{warning}");
        self.history.warnings.push(warning);
        self.passes.retain(|(other, _)| *other != at);
        self.passes.push_front((at, Pass::Full));
        self.cursor = Some(Vec::new());
    }
}
