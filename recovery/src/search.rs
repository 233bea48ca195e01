//! The search for extents that are not where their rows say.

use node_agent::NodeAgent;
use placement::check::offline::Faults;
use types::ExtentId;

/// Looks on all disks for the faulty extents, which may have moved. Those that `is_corrupt` are left out: an index would find their
/// bad copies.
pub(crate) fn search_disks(faults: &mut Faults, agent: &NodeAgent, is_corrupt: impl Fn(ExtentId) -> bool) {
    if faults.is_empty() {
        return;
    }
    for disk in agent.disks() {
        disk.store().each_fragment(&mut |id, _| {
            if !is_corrupt(id.extent) {
                faults.note_fragment(*id);
            }
        });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use namespace::ExtentRow;
    use types::{BlobRef, Codec, ExtentId, GroupId, LayoutId, ObjectId, SessionId, VolumeId};

    /// An extent of 4 KiB that stores one byte, on the disks and in the bucket.
    pub(crate) fn uploaded_extent(codec: Codec) -> ExtentRow {
        ExtentRow {
            id: ExtentId { volume: VolumeId(1), session: SessionId(1), counter: 1 },
            group: GroupId(1),
            layout: LayoutId(0),
            codec,
            plain_len: 4_096,
            stored_len: 1,
            content_crc: 0,
            blob: Some(BlobRef { object: ObjectId(1), offset: 0 }),
            packed: None,
        }
    }
}
