//! Compares what the metadata export would list with the copies, also in the middle of a rollback, a flattening or a deletion.

use std::collections::BTreeMap;

use anyhow::ensure;
use namespace::{FileKind, Inventory, MemoryRows};
use types::{BLOCK, VolumeId};

use crate::tree::Tree;

/// `copies` has each volume in the order of their IDs, with whether it is in the trash.
pub(crate) fn compare(rows: &MemoryRows, copies: &[(VolumeId, bool, &Tree)]) -> anyhow::Result<()> {
    let needed = rows.0.iter().filter(|(key, _)| Inventory::needs(key));
    let needed = MemoryRows(needed.map(|(key, value)| (key.clone(), value.clone())).collect());
    let all = Inventory::all(&needed)?;
    let listed = all.iter().map(|one| (one.volume.id, one.trashed.is_some()));
    ensure!(
        listed.eq(copies.iter().map(|(id, is_trashed, _)| (*id, *is_trashed))),
        "the inventory has other volumes"
    );
    for (one, (id, _, tree)) in all.iter().zip(copies) {
        let (mut names, mut sizes) = (BTreeMap::new(), Vec::new());
        one.names(|dir, name, ino| {
            ensure!(names.insert((dir, name.to_vec()), ino).is_none(), "a name is listed twice");
            Ok(())
        })?;
        one.inodes(|attr| {
            sizes.push((attr.ino, if attr.kind == FileKind::File { attr.size / BLOCK } else { 0 }));
            anyhow::Ok(())
        })?;
        let expected = tree.inodes.iter().map(|(ino, inode)| (*ino, inode.len));
        ensure!(
            names == tree.names && expected.eq(sizes),
            "the inventory of volume {id} differs from its copy"
        );
    }
    Ok(())
}
