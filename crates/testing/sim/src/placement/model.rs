//! The model: which files were acknowledged, where copies of their extents lie, and why the last one disappeared.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use namespace::ExtentRow;
use types::{BLOCK, BlockSet, ExtentId, FragmentId, Ino, VolumeId};

use super::contents::Contents;

/// The cluster cannot be blamed for a decision that it takes this soon after a fault, which it may not have noticed yet.
pub(super) const UNNOTICED: Duration = Duration::from_secs(2);

/// The extent and the number of a file. Deduplicated files share their extent.
type FileKey = (ExtentId, u64);

/// A file of one extent.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) ino: Ino,
    /// The number in its name.
    pub(super) number: u64,
    pub(super) contents: Contents,
    /// Its row when it was committed or deduplicated.
    pub(super) row: ExtentRow,
    /// Whether it uses only the middle of its extent.
    pub(super) is_partial: bool,
}

impl File {
    pub(super) fn key(&self) -> FileKey {
        (self.row.id, self.number)
    }

    /// The bytes of its extent that it uses.
    pub(super) fn range(&self) -> Range<u32> {
        let len = self.row.plain_len;
        let quarter = if self.is_partial { len / 4 / BLOCK as u32 * BLOCK as u32 } else { 0 };
        quarter..len - quarter
    }
}

/// Why a copy disappears.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    /// An injected fault destroyed it, or the administrator accepted its loss.
    Fault,
    /// The cluster deleted it, with a call that was sent at this time.
    Deleted { sent: Duration },
    /// Its disk was destroyed after the cluster had declared that safe.
    Released,
}

#[derive(Default)]
struct Copies {
    /// Disks and names.
    at: BTreeSet<(usize, FragmentId)>,
    /// When a fault last destroyed one.
    harmed: Option<Duration>,
    /// What the cluster did wrong, if it is to blame that there is none.
    blame: Option<String>,
}

impl Copies {
    /// Whether there is a whole copy, or enough different shards of one location.
    fn suffice(&self) -> bool {
        self.at.iter().any(|(_, one)| {
            let siblings = self.at.iter().filter(|(_, id)| FragmentId { index: one.index, ..*id } == *one);
            siblings.map(|(_, id)| id.index).collect::<BTreeSet<u8>>().len() >= one.kind.needed().into()
        })
    }
}

/// What must be readable.
#[derive(Default)]
pub(super) struct Model {
    /// The files that were acknowledged and not deleted.
    pub(super) files: BTreeMap<FileKey, File>,
    /// The carrier of each extent that was repacked.
    pub(super) carriers: BTreeMap<ExtentId, ExtentId>,
    copies: BTreeMap<ExtentId, Copies>,
    /// The blocks that each damaged extent has kept in any of its fragments, and the extents for which those are not all.
    pub(super) surviving: BTreeMap<ExtentId, BlockSet>,
    pub(super) incomplete: BTreeSet<ExtentId>,
}

impl Model {
    pub(super) fn files_of(&self, volume: VolumeId) -> Vec<File> {
        self.files.values().filter(|file| file.row.id.volume == volume).copied().collect()
    }

    /// The extent that has the bytes of another: its carrier, or itself.
    pub(super) fn holder(&self, extent: ExtentId) -> ExtentId {
        self.carriers.get(&extent).copied().unwrap_or(extent)
    }

    /// The extents that have the bytes of files.
    pub(super) fn extents(&self) -> BTreeSet<ExtentId> {
        self.files.keys().map(|(extent, _)| self.holder(*extent)).collect()
    }

    /// Whether the map of a file names an extent.
    pub(super) fn is_mapped(&self, extent: ExtentId) -> bool {
        self.files.range((extent, 0)..=(extent, u64::MAX)).next().is_some()
    }

    /// Whether a file needs the fragments with this ID.
    pub(super) fn is_used(&self, extent: ExtentId) -> bool {
        self.is_mapped(extent) && self.holder(extent) == extent
            || self.carriers.iter().any(|(member, carrier)| *carrier == extent && self.is_mapped(*member))
    }

    pub(super) fn stored(&mut self, disk: usize, id: FragmentId) {
        let copies = self.copies.entry(id.extent).or_default();
        copies.at.insert((disk, id));
        if copies.suffice() {
            copies.blame = None;
        }
    }

    /// Fails if that was the last copy of a file or one shard too many, and no fault explains it.
    pub(super) fn removed(
        &mut self,
        disk: usize,
        id: FragmentId,
        cause: Cause,
        now: Duration,
    ) -> Result<(), String> {
        let copies = self.copies.entry(id.extent).or_default();
        if matches!(cause, Cause::Fault) {
            copies.harmed = Some(now);
        }
        let did_suffice = copies.suffice();
        if !copies.at.remove(&(disk, id)) || !did_suffice || copies.suffice() {
            return Ok(());
        }
        copies.blame = match cause {
            Cause::Fault => None,
            Cause::Deleted { sent } if copies.harmed.is_some_and(|harmed| harmed + UNNOTICED > sent) => None,
            Cause::Deleted { .. } => Some(format!("the cluster deleted the last copy {id} from disk {disk}")),
            Cause::Released => {
                Some(format!("the cluster released disk {disk}, which had the last copy {id}"))
            }
        };
        match copies.blame.clone() {
            Some(blame) if self.is_used(id.extent) => Err(format!("data lost: {blame}")),
            _ => Ok(()),
        }
    }

    /// Fails if the extent has lost all copies since it was written, and no fault explains it.
    pub(super) fn committed(&mut self, file: File) -> Result<(), String> {
        self.files.insert(file.key(), file);
        self.check_new(self.holder(file.row.id))
    }

    /// The same for a carrier.
    pub(super) fn moved(&mut self, member: ExtentId, carrier: ExtentId) -> Result<(), String> {
        self.carriers.insert(member, carrier);
        self.check_new(carrier)
    }

    fn check_new(&self, extent: ExtentId) -> Result<(), String> {
        match self.copies.get(&extent) {
            Some(Copies { blame: Some(blame), .. }) => Err(format!("data lost before its commit: {blame}")),
            Some(copies) if copies.harmed.is_some() || copies.suffice() => Ok(()),
            _ => Err(format!("data lost before its commit: extent {extent} was never whole")),
        }
    }

    /// The copies of an extent or of its carrier, on any disk and under any name.
    pub(super) fn copies(&self, extent: ExtentId) -> impl Iterator<Item = (usize, FragmentId)> {
        self.copies.get(&self.holder(extent)).into_iter().flat_map(|copies| copies.at.iter().copied())
    }

    pub(super) fn survives(&self, extent: ExtentId) -> bool {
        self.copies.get(&self.holder(extent)).is_some_and(Copies::suffice)
    }
}
