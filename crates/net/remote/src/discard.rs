//! Garbage that clients report: extents that they have stored and will never commit.
//!
//! Clients may not delete fragments. The metadata service does it for them, after the same check that the sweep makes, so a
//! false report can delete nothing that a file needs.

use std::collections::{BTreeMap, BTreeSet};

use extents::{Discarded, Group, find_group};
use prost::Message as _;
use types::{ExtentId, FragmentId, GroupId, LayoutId};

use crate::messages::{DiscardCall, DiscardedHead, Malformed, decode as decode_head};
use crate::metadata_server::Metadata;

/// The most extents of one call that are handled. The others are left to the sweep.
const EXTENTS_MAX: usize = 4_096;

pub(crate) fn encode(extents: &[Discarded]) -> Vec<u8> {
    let head = |one: &Discarded| DiscardedHead { extent: one.extent.to_bytes().to_vec(), group: one.group.0 };
    DiscardCall { extents: extents.iter().map(head).collect() }.encode_to_vec()
}

pub(crate) fn decode(head: &[u8]) -> Result<Vec<Discarded>, Malformed> {
    let discarded = |one: &DiscardedHead| {
        let id = one.extent.as_slice().try_into();
        let id = id.map_err(|_| Malformed("an extent ID must be 16 bytes long".into()))?;
        Ok(Discarded { extent: ExtentId::from_bytes(id), group: GroupId(one.group) })
    };
    decode_head::<DiscardCall>(head)?.extents.iter().take(EXTENTS_MAX).map(discarded).collect()
}

/// Deletes the fragments of those extents that are garbage. What cannot be deleted now is left to the sweep.
pub(crate) async fn delete(metadata: &dyn Metadata, groups: &[Group], reported: Vec<Discarded>) {
    let garbage = metadata.garbage(reported.iter().map(|one| one.extent).collect()).await;
    let garbage: BTreeSet<ExtentId> = garbage.into_iter().collect();
    let mut by_disk: BTreeMap<_, (_, Vec<FragmentId>)> = BTreeMap::new();
    for one in reported.iter().filter(|one| garbage.contains(&one.extent)) {
        let Some(group) = find_group(groups, one.group) else { continue };
        for (index, slot) in group.present() {
            let Some(store) = &slot.store else { continue };
            // Only committed extents are relocated, so an uncommitted extent still has layout 0.
            let fragment = group.fragment(one.extent, LayoutId(0), index);
            by_disk.entry(slot.disk).or_insert((store, Vec::new())).1.push(fragment);
        }
    }
    for (disk, (store, fragments)) in by_disk {
        if let Err(error) = store.delete(fragments).await {
            tracing::debug!(%disk, %error, "cannot delete discarded extents; the sweep will free them");
        }
    }
}
