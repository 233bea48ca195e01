//! Applies a page of records. They come from another cluster, so an invalid one must be refused like an invalid system call.

use types::{Errno, Ino, Nanos};

use super::content::{self, Payload};
use super::staging::Staging;
use super::{
    Attributes, CURSOR_MAX, Gap, Import, RECORDS_MAX, Record, Replication, Stage, gaps, quotas, stored,
};
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::row::inode::Inode;
use crate::row::names::Target;
use crate::row::project::UNLIMITED;
use crate::row::volume::AttributeBytes;
use crate::tx::{Fail, Outcome, Tx};
use crate::{Cred, NewKind, Reply, XattrMode, acl, block, footprint, names, owners, truncate, xattrs};

/// During a transfer, a volume contains parts of two states, so it may use this multiple of its size.
const OVERDRAFT: u64 = 2;

/// A cap on the volume size in these calculations, so that no sum of bytes overflows.
const SIZE_MAX: u64 = 1 << 60;

pub(super) fn apply(over: &mut Overlay<'_>, now: Nanos, state: &Replication, page: &Import) -> Outcome<()> {
    let mut membership = stored::membership(over, page.volume)?;
    let is_expected = state.is_receiving(page.point) && state.volumes.contains(&page.volume);
    if !is_expected || membership.stage != Stage::Importing || membership.cursor != page.cursor {
        return Err(Fail::Fenced);
    }
    if page.records.len() > RECORDS_MAX || page.next.as_ref().is_some_and(|next| next.len() > CURSOR_MAX) {
        return Err(Errno::E2BIG.into());
    }
    let staging = Staging(membership.staging);
    crate::apply::with(over, now, page.volume, |tx| apply_page(tx, staging, page).map(|()| Reply::Done))?;
    match &page.next {
        Some(next) => membership.cursor.clone_from(next),
        None => membership.enter(Stage::Imported),
    }
    stored::put_membership(over, page.volume, &membership);
    Ok(())
}

fn apply_page(tx: &mut Tx<'_, '_>, staging: Staging, page: &Import) -> Outcome<()> {
    // Skip quota checks, which the primary has done. Only this volume's size limits what the peer can send.
    tx.answered = true;
    let size = tx.volume.limit.min(SIZE_MAX);
    let bytes_max = tx.volume.used.max(OVERDRAFT * tx.volume.space_limit(size).min(SIZE_MAX));
    let inodes_max = tx.volume.inodes.max(OVERDRAFT * footprint::inode_limit(size, UNLIMITED));
    let attributes = tx.get::<AttributeBytes>(&footprint::key(tx.id))?.map_or(0, |row| row.bytes);
    let attributes_left = (OVERDRAFT * footprint::attribute_limit(size)).saturating_sub(attributes);

    let payload = Payload::bring_in(tx, &page.extents)?;
    for record in &page.records {
        apply_record(tx, staging, &payload, record)?;
        if let Record::Data { ino, offset, len, at } = *record
            && payload.is_placeholder(at)
        {
            gaps::note(tx, page.point, Gap { ino, offset, len })?;
        }
        if tx.volume.used > bytes_max
            || tx.volume.inodes > inodes_max
            || tx.attributes_added.saturating_sub(tx.attributes_removed) > attributes_left
        {
            return Err(Errno::ENOSPC.into());
        }
    }
    payload.check_used(tx)?;
    if page
        .records
        .iter()
        .any(|record| matches!(record, Record::Intent { .. } | Record::EncryptedIntent { .. }))
    {
        content::check_intent_bytes(tx)?;
    }
    if page.next.is_some() {
        return Ok(());
    }
    if tx.volume.is_block() && block::find_file(tx.over, tx.id, &tx.volume)?.is_none() {
        return Err(Errno::EINVAL.into());
    }
    staging.delete(tx)
}

fn apply_record(
    tx: &mut Tx<'_, '_>,
    staging: Staging,
    payload: &Payload<'_>,
    record: &Record,
) -> Outcome<()> {
    match *record {
        Record::Unlink { dir, ref name } => staging.unlink(tx, dir, name),
        Record::Remove { ino } => staging.remove(tx, ino),
        Record::Inode { ino, ref attributes } => set_inode(tx, staging, ino, attributes),
        Record::Link { dir, ref name, ino } => staging.link(tx, dir, name, ino),
        Record::Xattr { ino, ref name, ref value } => set_xattr(tx, staging, ino, name, value.as_deref()),
        Record::Inline { ino, ref bytes } => content::File::open(tx, staging, ino)?.set_inline(tx, bytes),
        Record::Data { ino, offset, len, at } => {
            content::File::open(tx, staging, ino)?.write(tx, offset, &payload.slice(at, len)?)
        }
        Record::Zero { ino, offset, len, is_allocated } => {
            content::File::open(tx, staging, ino)?.zero(tx, offset, len, is_allocated)
        }
        Record::DropIntents { ino } => content::File::open(tx, staging, ino)?.drop_intents(tx),
        Record::Intent { ino, ref writes } => content::File::open(tx, staging, ino)?.log(tx, writes, None),
        Record::EncryptedIntent { ino, ref writes, cipher, repeated: 0 } => {
            content::File::open(tx, staging, ino)?.log(tx, writes, Some(cipher))
        }
        Record::EncryptedIntent { .. } | Record::DecryptedIntent { .. } | Record::Unreadable(_) => {
            Err(Errno::EINVAL.into())
        }
        Record::Quota { dir, limits } => {
            if limits.is_some() && !staging.inode(tx, dir)?.is_dir() {
                return Err(Errno::ENOTDIR.into());
            }
            quotas::set(tx, dir, limits)
        }
        Record::OwnerQuota { owner, ref limits } => quotas::set_owner(tx, owner, limits.as_ref()),
    }
}

fn set_inode(tx: &mut Tx<'_, '_>, staging: Staging, ino: Ino, new: &Attributes) -> Outcome<()> {
    let (kind, rdev) = names::kind_and_device(&new.kind);
    match tx.stored_inode(ino)?.map(|inode| inode.nlink) {
        None => staging.add(tx, ino, kind)?,
        // A rollback at the primary has brought back a file that is not reclaimed here yet.
        Some(0) => return Err(Errno::EAGAIN.into()),
        Some(_) => {}
    }
    let old = staging.inode(tx, ino)?;
    if old.kind != kind || new.mode > 0o7777 {
        return Err(Errno::EINVAL.into());
    }
    let former_owners = old.owners();
    match &new.kind {
        NewKind::File => truncate::truncate(tx, ino, new.size)?,
        NewKind::Symlink(path) => set_target(tx, ino, path)?,
        _ => {}
    }
    let &Attributes { mode, uid, gid, atime, mtime, ctime, btime, .. } = new;
    let inode = tx.edit(ino)?;
    *inode = Inode { mode, uid, gid, rdev, atime, mtime, btime, ..*inode };
    inode.touch_ctime(ctime);
    owners::transfer(tx, ino, former_owners)?;
    acl::follow_mode(tx, ino)
}

fn set_target(tx: &mut Tx<'_, '_>, ino: Ino, path: &[u8]) -> Outcome<()> {
    let len = names::target_len(&tx.volume, path)?;
    let old_len = core::mem::replace(&mut tx.edit(ino)?.size, len as u64);
    if old_len > 0 {
        tx.attributes_removed += footprint::of_row(old_len as usize);
    }
    tx.attributes_added += footprint::of_row(len);
    tx.put(keys::of_inode(tx.id, kind::SYMLINK, ino), &Target { path: path.to_vec() });
    Ok(())
}

fn set_xattr(
    tx: &mut Tx<'_, '_>,
    staging: Staging,
    ino: Ino,
    name: &[u8],
    value: Option<&[u8]>,
) -> Outcome<()> {
    let ctime = staging.inode(tx, ino)?.ctime;
    match value {
        Some(value) => xattrs::set(tx, ino, name, value, XattrMode::Set, Cred { uid: 0, gid: 0 })?,
        None => xattrs::remove(tx, ino, name)?,
    };
    tx.edit(ino)?.ctime = ctime;
    Ok(())
}
