//! Directory quotas (projects): counting and limiting the usage of a directory tree.
//!
//! Each inode has a project *label*: the nearest enclosing directory with a quota, which may be the inode itself, or
//! none. The inode counts toward that quota and toward all that enclose it. A new inode gets the label of its
//! directory, and a rename or link from one project into another fails with `EXDEV`, as on XFS. Usage can therefore be
//! updated together with the inode, without walking the tree.
//!
//! # The quota walk
//!
//! Setting or removing a quota on a directory that has entries does need a walk, to relabel the inodes below it. The
//! walk runs in bounded steps, and keeps its queue of unvisited directories in rows. A volume has one walk at a time.
//! Each relabeled inode moves its usage from the old project to the new one, so the counts always match the labels. A
//! nested quota is moved as a whole, by changing its `outer`.
//!
//! The volume stays writable during a walk, so the tree has both the old and the new label. An inode that is renamed
//! into the finished part gets the new label immediately, and a directory is queued. A file with one link that is
//! renamed the other way gets the old label back.
//! Any other rename that would need a change of label fails with `EXDEV`.
//!
//! # Hard links
//!
//! A file with links both inside and outside a new quota keeps its outer label, and so does a file with more than
//! `LINKS_MAX` links. Such a file is a *stray*. The projects that contain it have `has_strays` set, so that later walks
//! descend into them instead of moving them only as a whole.
//!
//! Walks find only linked inodes. An unlinked inode keeps its label, so a removed quota's row remains until its last
//! inode is gone.

use alloc::format;
use alloc::vec::Vec;
use types::{Errno, Ino};

use crate::command::Reply;
use crate::keys::{self, KeyReader, class, kind};
use crate::query::{FileKind, QuotaState};
use crate::row;
use crate::row::Empty;
use crate::row::names::Dentry;
use crate::row::project::{NONE, Project, UNLIMITED, Unvisited, Use};
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};

/// The attribute of the root that marks its inode quota as a cap. It has the cap in decimal, so any other quota is none.
pub const CAP_XATTR: &[u8] = b"trusted.holdfast.cap";

/// The most directory entries that one command may process.
const STEPS_MAX: usize = 1_000;

/// The most hard links of one file that a walk examines. A file with more does not count toward a quota that is set
/// later.
const LINKS_MAX: usize = 1_000;

/// The project with this label and all projects that enclose it, innermost first.
pub(crate) fn chain(
    rows: &dyn Rows,
    volume: types::VolumeId,
    label: Ino,
) -> Result<Vec<(Ino, Project)>, RowsError> {
    let mut chain: Vec<(Ino, Project)> = Vec::new();
    let mut at = label;
    while at != NONE {
        let row: Option<Project> = row::get(rows, &keys::of_inode(volume, kind::PROJECT, at))?;
        let Some(project) = row.filter(|_| chain.iter().all(|(seen, _)| *seen != at)) else {
            return Err(RowsError(format!("quota project {label} has a missing or cyclic ancestor {at}")));
        };
        chain.push((at, project));
        at = project.outer;
    }
    Ok(chain)
}

/// Whether the project `label` is `outer` or is nested in it. Everything lies in `NONE`.
fn lies_in(tx: &Tx<'_, '_>, label: Ino, outer: Ino) -> Result<bool, RowsError> {
    Ok(outer == NONE || chain(tx.over, tx.id, label)?.iter().any(|(at, _)| *at == outer))
}

/// Adds and subtracts usage in the project `label` and in all that enclose it. With `refuse`, growth beyond any of
/// their limits is `EDQUOT`.
pub(crate) fn count(tx: &mut Tx<'_, '_>, label: Ino, added: Use, removed: Use, refuse: bool) -> Outcome<()> {
    for (at, mut project) in chain(tx.over, tx.id, label)? {
        project.add(added);
        project.sub(removed);
        let bytes = added.bytes > removed.bytes && project.bytes > project.limit_bytes;
        let inodes = added.inodes > removed.inodes && project.inodes > project.limit_inodes;
        if refuse && (bytes || inodes) {
            return Err(Errno::EDQUOT.into());
        }
        store(tx, at, &project);
    }
    Ok(())
}

/// Stores a project row, or deletes it if the quota was removed and its last inode is gone.
fn store(tx: &mut Tx<'_, '_>, at: Ino, project: &Project) {
    let key = keys::of_inode(tx.id, kind::PROJECT, at);
    if project.state == QuotaState::Removed && project.inodes == 0 {
        tx.over.delete(key);
    } else {
        tx.put(key, project);
    }
}

fn load(tx: &Tx<'_, '_>, at: Ino) -> Result<Option<Project>, RowsError> {
    tx.get(&keys::of_inode(tx.id, kind::PROJECT, at))
}

/// Moves usage from the project `from` to the project `to`. Projects that enclose both do not change.
fn transfer(tx: &mut Tx<'_, '_>, from: Ino, to: Ino, used: Use) -> Outcome<()> {
    let (old, new) = (chain(tx.over, tx.id, from)?, chain(tx.over, tx.id, to)?);
    let among = |all: &[(Ino, Project)], at: Ino| all.iter().any(|(other, _)| *other == at);
    for (at, mut project) in new.iter().copied().filter(|(at, _)| !among(&old, *at)) {
        project.add(used);
        store(tx, at, &project);
    }
    for (at, mut project) in old.iter().copied().filter(|(at, _)| !among(&new, *at)) {
        project.sub(used);
        store(tx, at, &project);
    }
    Ok(())
}

/// Gives an inode another project label, and moves its usage there.
fn relabel(tx: &mut Tx<'_, '_>, ino: Ino, to: Ino) -> Outcome<()> {
    let inode = tx.edit(ino)?;
    let (from, used) = (inode.project, Use { bytes: inode.allocated, inodes: 1 });
    inode.project = to;
    transfer(tx, from, to, used)
}

/// Nests the project `at` in the project `to`, and moves its usage there.
fn set_outer(tx: &mut Tx<'_, '_>, at: Ino, to: Ino) -> Outcome<()> {
    let Some(mut project) = load(tx, at)? else { return Ok(()) };
    let from = core::mem::replace(&mut project.outer, to);
    store(tx, at, &project);
    transfer(tx, from, to, project.used())
}

/// Sets a directory's limits, or the volume's if `dir` is the root. `None` keeps a limit. A new quota starts a walk.
/// `EBUSY` if another walk is running, and `EINVAL` if no limit is given.
pub(crate) fn set(tx: &mut Tx<'_, '_>, dir: Ino, bytes: Option<u64>, inodes: Option<u64>) -> Outcome<Reply> {
    if bytes.is_none() && inodes.is_none() {
        return Err(Errno::EINVAL.into());
    }
    let around = tx.dir(dir)?.project;
    if dir == Ino::ROOT {
        tx.volume.quota_bytes = bytes.unwrap_or(tx.volume.quota_bytes);
        tx.volume.quota_inodes = inodes.unwrap_or(tx.volume.quota_inodes);
        return Ok(Reply::Left(0));
    }
    // Two-way volumes have no directory quotas, because their merge must be able to move any file anywhere.
    if !tx.is_prediction && !tx.answered && crate::two_way::is_two_way(tx.over, tx.id)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let known = load(tx, dir)?;
    let (limit_bytes, limit_inodes) = (bytes.unwrap_or(UNLIMITED), inodes.unwrap_or(UNLIMITED));
    let project = match known {
        Some(project) if matches!(project.state, QuotaState::Set | QuotaState::Counting) => {
            let limit_bytes = bytes.unwrap_or(project.limit_bytes);
            let limit_inodes = inodes.unwrap_or(project.limit_inodes);
            store(tx, dir, &Project { limit_bytes, limit_inodes, ..project });
            return Ok(Reply::Left(unvisited(tx)?));
        }
        _ if tx.volume.counting != NONE => return Err(Errno::EBUSY.into()),
        // Reuse the row of a removed quota, which unlinked inodes still count toward.
        Some(project) => {
            set_outer(tx, dir, around)?;
            Project { outer: around, limit_bytes, limit_inodes, state: QuotaState::Counting, ..project }
        }
        None => Project {
            outer: around,
            limit_bytes,
            limit_inodes,
            bytes: 0,
            inodes: 0,
            state: QuotaState::Counting,
            has_strays: false,
        },
    };
    store(tx, dir, &project);
    begin(tx, dir, dir)
}

/// Removes a directory's quota, or the volume's if `dir` is the root. `ENODATA` if there is none, and `EBUSY` if
/// another walk is running.
pub(crate) fn remove(tx: &mut Tx<'_, '_>, dir: Ino) -> Outcome<Reply> {
    tx.dir(dir)?;
    if dir == Ino::ROOT {
        if (tx.volume.quota_bytes, tx.volume.quota_inodes) == (UNLIMITED, UNLIMITED) {
            return Err(Errno::ENODATA.into());
        }
        (tx.volume.quota_bytes, tx.volume.quota_inodes) = (UNLIMITED, UNLIMITED);
        return Ok(Reply::Left(0));
    }
    let project = match load(tx, dir)? {
        None | Some(Project { state: QuotaState::Removed, .. }) => return Err(Errno::ENODATA.into()),
        Some(Project { state: QuotaState::Removing, .. }) => return Ok(Reply::Left(unvisited(tx)?)),
        Some(_) if tx.volume.counting != NONE => return Err(Errno::EBUSY.into()),
        Some(project) => project,
    };
    let limits = (UNLIMITED, UNLIMITED);
    let (limit_bytes, limit_inodes) = limits;
    store(tx, dir, &Project { limit_bytes, limit_inodes, state: QuotaState::Removing, ..project });
    begin(tx, dir, project.outer)
}

/// Starts a walk: gives the directory the label `to`, and processes as much of its tree as one command may.
fn begin(tx: &mut Tx<'_, '_>, dir: Ino, to: Ino) -> Outcome<Reply> {
    tx.volume.counting = dir;
    relabel(tx, dir, to)?;
    to_be_visited(tx, dir);
    #[cfg(not(test))]
    let steps = STEPS_MAX as u32;
    #[cfg(test)]
    let steps = crate::tests::projects::steps_at_once();
    step(tx, steps).map(Reply::Left)
}

fn to_be_visited(tx: &mut Tx<'_, '_>, dir: Ino) {
    let key = keys::reclaim(tx.id, class::UNVISITED, dir.0);
    tx.put(key, &Unvisited { cursor: 0 });
}

/// The number of directories in the walk's queue, capped at `STEPS_MAX`.
fn unvisited(tx: &Tx<'_, '_>) -> Result<u32, RowsError> {
    let rows = keys::reclaim_class(tx.id, class::UNVISITED);
    let mut count = 0;
    tx.over.scan(&rows, &keys::after(&rows), false, &mut |_, _| {
        count += 1;
        (count as usize) < STEPS_MAX
    })?;
    Ok(count)
}

/// The running quota walk, which relabels inodes from the project `from` to the project `to`.
#[derive(Clone, Copy)]
struct Walk {
    from: Ino,
    to: Ino,
    is_removal: bool,
}

fn walk(tx: &Tx<'_, '_>) -> Result<Option<Walk>, RowsError> {
    let dir = tx.volume.counting;
    if dir == NONE {
        return Ok(None);
    }
    Ok(load(tx, dir)?.and_then(|project| match project.state {
        QuotaState::Counting => Some(Walk { from: project.outer, to: dir, is_removal: false }),
        QuotaState::Removing => Some(Walk { from: dir, to: project.outer, is_removal: true }),
        // The quota's directory was removed during the walk, so there is nothing left to relabel.
        QuotaState::Set | QuotaState::Removed => None,
    }))
}

/// Advances the walk by at most `steps` directory entries. Returns a lower bound on the number of directories left.
pub(crate) fn step(tx: &mut Tx<'_, '_>, steps: u32) -> Outcome<u32> {
    let mut left = (steps as usize).min(STEPS_MAX);
    let rows = keys::reclaim_class(tx.id, class::UNVISITED);
    while left > 0 {
        let Some((key, Unvisited { cursor })) = tx.first(&rows, &keys::after(&rows))? else {
            finish(tx)?;
            break;
        };
        let dir = Ino(keys::last_u64(&key));
        let (looked, next) = match walk(tx)? {
            Some(walk) => visit(tx, walk, dir, cursor, left)?,
            None => (0, None),
        };
        match next {
            Some(cursor) => tx.put(key, &Unvisited { cursor }),
            None => tx.over.delete(key),
        }
        left = left.saturating_sub(looked + 1);
    }
    let unvisited = unvisited(tx)?;
    if unvisited == 0 {
        finish(tx)?;
    }
    Ok(unvisited)
}

/// Relabels up to `max` entries of a directory after the cookie `cursor`. Returns the work done, in which a file counts
/// once for each link, and the next cursor if the budget ran out.
fn visit(
    tx: &mut Tx<'_, '_>,
    walk: Walk,
    dir: Ino,
    cursor: u64,
    max: usize,
) -> Outcome<(usize, Option<u64>)> {
    let from = keys::dentry(tx.id, dir, cursor.saturating_add(1));
    let to = keys::after(&keys::of_inode(tx.id, kind::DENTRY, dir));
    let mut names = Vec::new();
    row::scan(tx.over, &from, &to, false, &mut |key, Dentry { ino, .. }| {
        names.push((keys::last_u64(key), ino));
        names.len() < max
    })?;
    if names.is_empty() {
        // Return before reading the directory's inode, which may have been removed since it was queued.
        return Ok((0, None));
    }
    let label = tx.inode(dir)?.project;
    let mut looked = 0;
    for (cookie, ino) in names {
        adopt(tx, walk, ino, label)?;
        let inode = tx.inode(ino)?;
        looked += if inode.is_dir() { 1 } else { (inode.nlink as usize).min(LINKS_MAX) };
        if looked >= max {
            return Ok((looked, Some(cookie)));
        }
    }
    Ok((looked, None))
}

/// Gives an inode the walk's new label if it has the old one, and queues it if it is a directory to visit. `within` is
/// the label of its parent directory.
fn adopt(tx: &mut Tx<'_, '_>, walk: Walk, ino: Ino, within: Ino) -> Outcome<()> {
    let inode = tx.inode(ino)?;
    let (label, is_dir, nlink) = (inode.project, inode.is_dir(), inode.nlink);
    if is_dir && (label == walk.from || label != walk.to && has_strays(tx, label)?) {
        to_be_visited(tx, ino);
    }
    if label == ino {
        return match load(tx, ino)? {
            Some(project) if project.outer == walk.from => set_outer(tx, ino, walk.to),
            _ => Ok(()),
        };
    }
    // A file with a link outside the new quota keeps its label. So a file's label always encloses all of its links.
    let stays =
        label != walk.from || nlink > 1 && !is_dir && !walk.is_removal && !named_only_in(tx, ino, walk.to)?;
    if !stays {
        relabel(tx, ino, walk.to)?;
    }
    if is_dir { Ok(()) } else { note_stray(tx, ino, within) }
}

/// Whether the project's directories may contain files that count toward an enclosing project instead.
fn has_strays(tx: &Tx<'_, '_>, label: Ino) -> Result<bool, RowsError> {
    Ok(load(tx, label)?.is_some_and(|project| project.has_strays))
}

/// For a file with a link in the project `within`: if it counts toward an enclosing project, sets `has_strays` on the
/// projects in between, so that walks search them.
fn note_stray(tx: &mut Tx<'_, '_>, ino: Ino, within: Ino) -> Outcome<()> {
    let label = tx.inode(ino)?.project;
    if label == within {
        return Ok(());
    }
    for (at, project) in chain(tx.over, tx.id, within)?.into_iter().take_while(|(at, _)| *at != label) {
        if !project.has_strays {
            store(tx, at, &Project { has_strays: true, ..project });
        }
    }
    Ok(())
}

/// Whether all links of a file are inside the project `label`. `false` if it has more than `LINKS_MAX`.
fn named_only_in(tx: &mut Tx<'_, '_>, ino: Ino, label: Ino) -> Outcome<bool> {
    let inode = tx.inode(ino)?;
    let mut dirs = Vec::new();
    match inode.nlink as usize {
        1 => dirs.push(inode.parent),
        ..=LINKS_MAX => {
            let prefix = keys::of_inode(tx.id, kind::PARENT, ino);
            row::scan(tx.over, &prefix, &keys::after(&prefix), false, &mut |key, _: Empty| {
                let dir =
                    KeyReader::open(key).and_then(|(_, _, mut rest)| rest.u64().and_then(|_| rest.u64()));
                dirs.extend(dir.map(Ino));
                true
            })?;
        }
        _ => return Ok(false),
    }
    for dir in dirs {
        let project = tx.inode(dir)?.project;
        if !lies_in(tx, project, label)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Rechecks a file after its links have changed. While a new quota is counted, the file joins it once it has no link
/// outside.
pub(crate) fn names_changed(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
    let Some(walk) = walk(tx)?.filter(|walk| !walk.is_removal) else { return Ok(()) };
    let inode = tx.inode(ino)?;
    if inode.project == walk.from && !inode.is_dir() && named_only_in(tx, ino, walk.to)? {
        relabel(tx, ino, walk.to)?;
    }
    Ok(())
}

/// Ends the walk, and marks its quota as set or removed.
fn finish(tx: &mut Tx<'_, '_>) -> Outcome<()> {
    let dir = core::mem::replace(&mut tx.volume.counting, NONE);
    if let Some(project) = load(tx, dir)? {
        let state = match project.state {
            QuotaState::Counting => QuotaState::Set,
            QuotaState::Removing => QuotaState::Removed,
            state => state,
        };
        store(tx, dir, &Project { state, ..project });
    }
    Ok(())
}

/// Removes the quota of a directory that is being removed, if it has one.
pub(crate) fn drop_dir(tx: &mut Tx<'_, '_>, dir: Ino) -> Outcome<()> {
    if tx.inode(dir)?.project == dir
        && let Some(project) = load(tx, dir)?
    {
        let (limit_bytes, limit_inodes) = (UNLIMITED, UNLIMITED);
        store(tx, dir, &Project { limit_bytes, limit_inodes, state: QuotaState::Removed, ..project });
    }
    Ok(())
}

/// Checks a rename of an inode from a directory with the label `from` to one with the label `to`, and relabels it if a
/// walk requires that. `EXDEV` if it would move to another quota.
pub(crate) fn rename(tx: &mut Tx<'_, '_>, ino: Ino, from: Ino, to: Ino) -> Outcome<()> {
    let inode = tx.inode(ino)?;
    let (label, is_dir, nlink) = (inode.project, inode.kind == FileKind::Directory, inode.nlink);
    let counts_in = match label == ino {
        true => load(tx, ino)?.map_or(NONE, |project| project.outer),
        false => label,
    };
    let Some(walk) = walk(tx)? else {
        // A stray file, which counts toward an outer project, may still be renamed within the inner one.
        return if counts_in == to || from == to { Ok(()) } else { Err(Errno::EXDEV.into()) };
    };
    // Inside a nested quota, the walk may have visited the destination but not yet the source, and would miss the
    // inode.
    let is_below = ![walk.from, walk.to].contains(&to) && lies_in(tx, to, walk.to)?;
    if is_below && is_dir && has_strays(tx, to)? {
        to_be_visited(tx, ino);
    }
    if counts_in == to {
        Ok(())
    } else if counts_in == walk.from && (to == walk.to || is_below && from == to) {
        adopt(tx, walk, ino, to)
    } else if from == to {
        Ok(())
    } else if counts_in == walk.to && to == walk.from && !is_dir && nlink == 1 {
        relabel(tx, ino, to)
    } else {
        Err(Errno::EXDEV.into())
    }
}

/// Checks a new hard link in a directory with the label `to`. `EXDEV` if the file counts toward another quota.
pub(crate) fn link(tx: &mut Tx<'_, '_>, ino: Ino, to: Ino) -> Outcome<()> {
    let inode = tx.inode(ino)?;
    let (label, nlink) = (inode.project, inode.nlink as usize);
    if label == to {
        return Ok(());
    }
    if nlink == 0 {
        // Walks do not reach unlinked files, so this one may still have the label of a removed quota.
        let around = chain(tx.over, tx.id, label)?;
        let lasting = around.iter().find(|(_, project)| project.state != QuotaState::Removed);
        return match lasting.map_or(NONE, |(at, _)| *at) == to {
            true => relabel(tx, ino, to),
            false => Err(Errno::EXDEV.into()),
        };
    }
    if nlink > LINKS_MAX && lies_in(tx, to, label)? {
        return note_stray(tx, ino, to);
    }
    match walk(tx)? {
        // The walk has relabeled the directory but not yet the file, so relabel the file now.
        Some(walk) if label == walk.from && to == walk.to && named_only_in(tx, ino, to)? => {
            relabel(tx, ino, to)
        }
        // The walk has relabeled the file but not yet the directory. Only directories that it will still reach have the
        // old label.
        Some(walk) if label == walk.to && to == walk.from && walk.is_removal => Ok(()),
        _ => Err(Errno::EXDEV.into()),
    }
}
