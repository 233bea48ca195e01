//! fsck of the stores: the offline check of extent rows against fragments.
//!
//! It is read-only. The caller reads the rows, which no other process may have open.

use std::collections::{BTreeSet, HashMap};

use checksum::{block_crcs, content_crc};
use extents::Group;
use namespace::{ExtentRow, SlotState};
use store::{DiskId, Examined, FragmentInfo, ListError, ReadError, Salvaged};
use types::{BlockSet, ExtentId, FragmentId, GroupId};

use crate::copies;
use crate::damage::carry::expected_of;

/// Fragments that are listed at once.
const BATCH: usize = 4096;

/// What is wrong with a fragment that a live extent needs.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Problem {
    /// None of the disks of its group is present.
    #[error("extent {extent} is in placement group {group}, whose disks are all missing")]
    NoGroup {
        /// The affected extent.
        extent: ExtentId,
        /// The extent's group.
        group: GroupId,
    },
    /// A disk whose slot is Filling or Absent has no copy yet; others have.
    #[error("disk {disk} lacks a copy of extent {extent}")]
    Lacks {
        /// The affected extent.
        extent: ExtentId,
        /// The affected disk.
        disk: DiskId,
    },
    /// A disk that should have a copy is missing.
    #[error("disk {disk}, which holds a copy of extent {extent}, is missing")]
    Away {
        /// The affected extent.
        extent: ExtentId,
        /// The affected disk.
        disk: DiskId,
    },
    /// The fragment is missing, or its checksums are wrong.
    #[error("cannot read fragment {fragment} of a live extent")]
    Unreadable {
        /// The affected fragment.
        fragment: FragmentId,
        /// The read error.
        source: ReadError,
    },
    /// The fragment is intact, but its checksum is not that of its extent's row.
    #[error("the content of fragment {fragment} does not match the extent's metadata")]
    OtherContent {
        /// The affected fragment.
        fragment: FragmentId,
    },
}

impl Problem {
    /// Whether a fragment is there, but cannot be used.
    pub fn is_corruption(&self) -> bool {
        match self {
            Problem::Unreadable { source, .. } => !matches!(source, ReadError::NotFound(_)),
            Problem::OtherContent { .. } => true,
            Problem::NoGroup { .. } | Problem::Lacks { .. } | Problem::Away { .. } => false,
        }
    }

    /// Whether a disk has failed to read a fragment that it has. That may pass.
    pub fn is_read_error(&self) -> bool {
        matches!(self, Problem::Unreadable { source: ReadError::Io(_), .. })
    }
}

/// Garbage: fragments that no live extent needs, of dead extents or of writers that died. It is reclaimed when the cluster runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Garbage {
    /// The number of garbage fragments.
    pub fragments: u64,
    /// The stored bytes of the garbage fragments.
    pub bytes: u64,
}

/// Reads every copy or shard of a live extent and compares it with the extent's row.
#[border::boxed]
pub async fn extent(groups: &[Group], row: &ExtentRow) -> Vec<Problem> {
    if row.is_offloaded() {
        return Vec::new();
    }
    let Some(group) = groups.iter().find(|group| group.id == row.group) else {
        return vec![Problem::NoGroup { extent: row.id, group: row.group }];
    };
    let mut problems = Vec::new();
    for (index, slot) in group.slots.iter().enumerate() {
        let (extent, disk) = (row.id, slot.disk);
        let fragment = group.fragment(extent, row.layout, index);
        let Some(store) = slot.store.as_ref().filter(|_| slot.is_present()) else {
            let is_held = slot.state == SlotState::In;
            problems.push(match is_held {
                true => Problem::Away { extent, disk },
                false => Problem::Lacks { extent, disk },
            });
            continue;
        };
        match store.read(fragment, 0..fragment.kind.len_for(row.stored_len)).await {
            Err(ReadError::NotFound(_)) if slot.state == SlotState::Filling => {
                problems.push(Problem::Lacks { extent, disk });
            }
            Err(source) => problems.push(Problem::Unreadable { fragment, source }),
            Ok(_) if group.redundancy().is_coded() => {}
            Ok(verified) => {
                if content_crc(&block_crcs(&verified.to_vec().unwrap_or_default())) != row.content_crc {
                    problems.push(Problem::OtherContent { fragment });
                }
            }
        }
    }
    let wrong = copies::wrong_shards(group, row).await.into_iter();
    problems.extend(
        wrong.map(|index| Problem::OtherContent { fragment: group.fragment(row.id, row.layout, index) }),
    );
    problems
}

/// The blocks of an extent's stored bytes that none of its fragments has. `None` if the extent cannot be read at all.
#[border::boxed]
pub async fn lost_blocks(group: &Group, row: &ExtentRow) -> Option<BlockSet> {
    let mut fragments = Vec::new();
    for source in copies::sources_in(group, row.id, row.layout) {
        fragments.extend(Examined::read(&source, expected_of(row)).await.ok());
    }
    Salvaged::of(&fragments, expected_of(row)).map(|salvaged| salvaged.lost)
}

/// Counts the garbage in `groups`. `live` returns the rows of live extents, for at most 4,096 ids per call.
pub async fn garbage<E: From<ListError>>(
    groups: &[Group],
    mut live: impl FnMut(Vec<ExtentId>) -> Result<Vec<ExtentRow>, E>,
) -> Result<Garbage, E> {
    let mut garbage = Garbage::default();
    for group in groups {
        let stores = group.present().filter_map(|(_, slot)| slot.store.as_ref());
        for store in stores {
            let mut after = None;
            loop {
                let listed = store.list(group.id, after, BATCH).await?;
                let Some(last) = listed.last() else { break };
                after = Some(last.id);
                let ids: BTreeSet<ExtentId> = listed.iter().map(|fragment| fragment.id.extent).collect();
                let rows: HashMap<ExtentId, ExtentRow> =
                    live(ids.into_iter().collect())?.into_iter().map(|row| (row.id, row)).collect();
                for fragment in listed.iter().filter(|fragment| !is_needed(fragment, &rows)) {
                    garbage.fragments += 1;
                    garbage.bytes += u64::from(fragment.stored_len);
                }
            }
        }
    }
    Ok(garbage)
}

fn is_needed(fragment: &FragmentInfo, rows: &HashMap<ExtentId, ExtentRow>) -> bool {
    let FragmentId { group, extent, layout, .. } = fragment.id;
    rows.get(&extent).is_some_and(|row| row.group == group && row.layout == layout)
}
