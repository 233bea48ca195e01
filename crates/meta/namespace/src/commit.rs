//! Commits: adding the data that a mount has buffered and stored to a file.
//!
//! A mount accepts writes into its own memory, stores them as extents on the disks, and only then sends a commit. The
//! commit adds the rows of the new extents and points ranges of the file at them. For a small file, it carries the
//! bytes themselves, which are stored inline.
//!
//! The checks below keep a late or repeated commit from damaging the file:
//!
//! - A commit names the *write grant* under which the data was accepted. A newer grant on the file fences it.
//! - A commit names the sequence number of its last write. If the inode has reached that number, the commit is a
//!   duplicate, and is acknowledged without any effect.
//! - A new extent must belong to the sending session, and must not be below the session's settled mark. Below the mark,
//!   an agent may already have deleted its fragments as garbage.
//! - An existing extent must still have references and all pages of the segment, because dead ones may already be deleted.
//! - Every new extent must be used by a segment. Otherwise it would have no references and yet never be reclaimed.
//!
//! No space limit refuses a commit, because the application was told long ago that its writes succeeded. A commit also
//! deletes the intents that it includes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{EXTENT_MAX, Errno, ExtentId, FILE_SIZE_MAX, Feature, GroupId, Ino, SessionId};

use crate::attrs;
use crate::command::{Commit, Content, Reply, Segment};
use crate::intent;
use crate::keys;
use crate::limits::INLINE_MAX;
use crate::map::MapEdit;
use crate::query::{ExtentRow, FileKind};
use crate::row::cluster::Group;
use crate::row::data::{Extent, Inline};
use crate::row::inode;
use crate::row::session::{Session, Writer};
use crate::time::is_far_ahead;
use crate::tx::{Outcome, Tx};

/// Applies a commit. A repeat with the same grant and sequence number has no effect.
pub(crate) fn commit(tx: &mut Tx<'_, '_>, session: SessionId, commit: &Commit) -> Outcome<Reply> {
    let Commit { ino, grant, applied, .. } = *commit;
    let inode = tx.inode(ino)?.clone();
    if inode.kind != FileKind::File {
        return Err(Errno::EINVAL.into());
    }
    if inode.grant != grant || !may_commit(tx, session, commit)? {
        return Err(Errno::ESTALE.into());
    }
    if applied <= inode.applied {
        return Ok(Reply::Attr(inode.attr(ino)));
    }
    if commit.size > FILE_SIZE_MAX {
        return Err(Errno::EFBIG.into());
    }
    if commit.size < inode.size {
        return Err(Errno::EINVAL.into());
    }
    let mut edit = MapEdit::begin(tx, ino)?;
    match &commit.content {
        Content::Inline(bytes) => {
            if bytes.len() as u64 != commit.size || commit.size > INLINE_MAX {
                return Err(Errno::EINVAL.into());
            }
            edit.clear(tx, 0, INLINE_MAX)?;
            set_inline(tx, &mut edit, ino, bytes)?;
        }
        Content::Segments { extents, segments } => {
            check_segments(segments, commit.size)?;
            // A group whose disks are given up can be removed between a write and its commit. Refusing a commit that the mount
            // has acknowledged would end the mount. So the extent is recorded, and `fsck` lists its file.
            let needs_groups = !(tx.answered && tx.has(Feature::LateCommits)?);
            let known = add_extents(tx, session, extents, needs_groups)?;
            check_extents(tx, &known, segments)?;
            replace_inline(tx, &mut edit, ino, segments)?;
            edit.overwrite(tx, segments)?;
        }
    }
    edit.finish_promised(tx)?;
    intent::retire(tx, ino, inode.applied, applied)?;
    let now = tx.now;
    let resets_ctime = is_far_ahead(inode.ctime, now) && tx.has(Feature::ClockSteps)?;
    let inode = tx.edit(ino)?;
    if resets_ctime {
        // The ctime comes from a clock that was far ahead. If it stayed, no write would change it until that time.
        inode.ctime = commit.mtime.map_or(now, |mtime| mtime.min(now));
    }
    inode.applied = applied;
    inode.size = commit.size;
    // The writer's clock may be skewed. Never move the mtime backward, except to clamp a time in the future to now.
    let written = commit.mtime.map_or(inode.ctime, |mtime| mtime.min(now));
    if commit.mtime.is_some() {
        inode.mtime = written.max(inode.mtime).min(now);
    }
    // Use the time of the write for the ctime: the mount has already shown that change, and committing it is not a
    // second one.
    inode.touch_ctime(written.max(inode.ctime));
    if commit.kill_priv {
        attrs::kill_priv(tx, ino)?;
    }
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

/// Whether the session holds the commit's grant. From feature level 1 on, an exclusive session holds the current grant of every
/// file: the one that an earlier session logged intents under, and grant 0, which a file has when it is created.
/// A write lease gives a shared session the same right for its file.
fn may_commit(tx: &Tx<'_, '_>, session: SessionId, commit: &Commit) -> Outcome<bool> {
    if (tx.is_under_lease || !tx.may_be_shared) && tx.has(Feature::ImplicitGrants)? {
        return Ok(true);
    }
    let writer: Option<Writer> = tx.get(&keys::of_inode(tx.id, keys::kind::WRITER, commit.ino))?;
    Ok(writer == Some(Writer { session, grant: commit.grant }))
}

/// Replaces the file's inline bytes. Empty `bytes` delete the inline row.
pub(crate) fn set_inline(tx: &mut Tx<'_, '_>, edit: &mut MapEdit, ino: Ino, bytes: &[u8]) -> Outcome<()> {
    let inode = tx.edit(ino)?;
    let (had, has) = (inode.has(inode::INLINE), !bytes.is_empty());
    inode.set(inode::INLINE, has);
    edit.count_inline(had, has);
    let key = keys::of_inode(tx.id, keys::kind::INLINE, ino);
    if has {
        tx.put(key, &Inline { bytes: bytes.to_vec() });
    } else if had {
        tx.over.delete(key);
    }
    Ok(())
}

/// Reads the file's inline bytes. They are empty if it has no inline row.
pub(crate) fn inline(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<Vec<u8>> {
    if !tx.inode(ino)?.has(inode::INLINE) {
        return Ok(Vec::new());
    }
    let row: Option<Inline> = tx.get(&keys::of_inode(tx.id, keys::kind::INLINE, ino))?;
    Ok(row.map(|row| row.bytes).unwrap_or_default())
}

/// Deletes the inline row if a segment touches the first block. `EINVAL` unless the segments cover all inline bytes.
fn replace_inline(tx: &mut Tx<'_, '_>, edit: &mut MapEdit, ino: Ino, segments: &[Segment]) -> Outcome<()> {
    if segments.first().is_none_or(|first| first.start >= INLINE_MAX) {
        return Ok(());
    }
    let bytes = inline(tx, ino)?.len() as u64;
    if bytes == 0 {
        return Ok(());
    }
    let mut covered = 0;
    for segment in segments {
        if segment.start > covered {
            break;
        }
        covered = segment.start + u64::from(segment.len);
    }
    if covered < bytes {
        return Err(Errno::EINVAL.into());
    }
    set_inline(tx, edit, ino, &[])
}

/// Checks that the segments are ascending, do not overlap, end within `size`, and have valid lengths for map rows.
pub(crate) fn check_segments(segments: &[Segment], size: u64) -> Result<(), Errno> {
    let mut at = 0;
    for segment in segments {
        let end = segment.start.checked_add(u64::from(segment.len)).ok_or(Errno::EINVAL)?;
        if segment.start < at || end > size || segment.len == 0 || u64::from(segment.len) > EXTENT_MAX {
            return Err(Errno::EINVAL);
        }
        at = end;
    }
    Ok(())
}

/// Validates new extents and stores their rows, without references yet. Returns each extent's plaintext length, with a
/// flag that [`check_extents`] sets when a segment uses it.
pub(crate) fn bring_in(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    extents: &[ExtentRow],
) -> Outcome<BTreeMap<ExtentId, (u32, bool)>> {
    add_extents(tx, session, extents, true)
}

fn add_extents(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    extents: &[ExtentRow],
    needs_groups: bool,
) -> Outcome<BTreeMap<ExtentId, (u32, bool)>> {
    let settled = tx.get::<Session>(&keys::session(tx.id, session))?.map_or(u64::MAX, |row| row.settled);
    let mut known = BTreeMap::new();
    for new in extents {
        let id = new.id;
        if id.volume != tx.id || id.session != session || id.counter == 0 || id.counter >= 1 << 48 {
            return Err(Errno::EINVAL.into());
        }
        if id.counter < settled {
            return Err(Errno::ESTALE.into());
        }
        let has_bad_length =
            new.plain_len == 0 || u64::from(new.plain_len) > EXTENT_MAX || new.stored_len == 0;
        let key = keys::extent(id);
        if has_bad_length
            || (needs_groups && lacks_group(tx, new.group)?)
            || tx.get::<Extent>(&key)?.is_some()
        {
            return Err(Errno::EINVAL.into());
        }
        // A mount does not cache backup rows, so its prediction skips them.
        if known.is_empty() && !tx.is_prediction {
            crate::backups::holds::mark(tx.over, id)?;
        }
        tx.put(key, &Extent::new(new));
        known.insert(id, (new.plain_len, false));
    }
    Ok(known)
}

/// Whether a placement group is known not to exist. Only partition 0 has the groups; for the others, `fsck` checks them.
fn lacks_group(tx: &Tx<'_, '_>, group: GroupId) -> Outcome<bool> {
    // A mount's prediction can always check, because it reads group rows from partition 0.
    Ok(tx.get::<Group>(&keys::group(group))?.is_none()
        && (tx.is_prediction || crate::partitions(tx.over)?.own == 0))
}

/// Checks that every segment lies within a new or live extent, and that every new extent is used by a segment.
pub(crate) fn check_extents(
    tx: &Tx<'_, '_>,
    new: &BTreeMap<ExtentId, (u32, bool)>,
    segments: &[Segment],
) -> Outcome<()> {
    let mut known = new.clone();
    for segment in segments {
        let id = segment.extent;
        let plain_len = match known.get_mut(&id) {
            Some((plain_len, named)) => {
                *named = true;
                *plain_len
            }
            None if id.volume == tx.id => {
                let row: Extent = tx.get(&keys::extent(id))?.ok_or(Errno::EINVAL)?;
                if !row.may_be_mapped(segment.offset, segment.len.into()) {
                    return Err(Errno::ESTALE.into());
                }
                row.plain_len
            }
            None => return Err(Errno::EINVAL.into()),
        };
        if segment.offset.checked_add(segment.len).is_none_or(|end| end > plain_len) {
            return Err(Errno::EINVAL.into());
        }
    }
    if known.values().all(|(_, named)| *named) { Ok(()) } else { Err(Errno::EINVAL.into()) }
}
