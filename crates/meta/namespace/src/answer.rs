//! Queries, answered from the rows.

use alloc::vec::Vec;
use types::{Errno, ExtentId, Ino, SessionId, VolumeId};

use crate::cycle::CycleDetector;
use crate::deletion;
use crate::journal;
use crate::keys::{self, KeyReader, kind};
use crate::leaving;
use crate::limits::INLINE_MAX;
use crate::locks::answer as locks;
use crate::map;
use crate::names;
use crate::packing;
use crate::placement;
use crate::projects;
use crate::query::{Answer, DirEntry, DiskRow, ExtentRow, FileKind, GroupRow, MapSegment, Query, QuotaState};
use crate::restored;
use crate::row;
use crate::row::Empty;
use crate::row::cluster::{Counters, Disk, Group, VolumeName};
use crate::row::data::{Extent, Inline, MapData};
use crate::row::inode::{self, Inode};
use crate::row::names::{Dentry, Target, Xattr};
use crate::row::project::Project;
use crate::row::session::{Pinned, Session};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::scattered::scattered;
use crate::snapshots::{self, layered::Layered};
use crate::tx::{Fail, Outcome, live_inode};
use crate::xattrs;

/// Answers a query from the rows. A volume that is being rolled back shows the files that it will have.
///
/// # Errors
/// A row cannot be read or decoded. An invalid query is never the cause.
pub fn query(rows: &dyn Rows, query: &Query) -> Result<Answer, RowsError> {
    let Some(volume) = query.volume_of_files() else { return query_present(rows, query) };
    if !query.reads_tree() {
        return query_present(&Layered::present(rows, volume)?, query);
    }
    match query_present(&Layered::after_rollback(rows, volume)?, query) {
        // A deletion removes rows in key order, so those that remain refer to missing ones.
        Err(_) if rows.get(&keys::deletion(volume))?.is_some() => Ok(Answer::Failed(Errno::ESTALE)),
        answer => answer,
    }
}

/// As [`query`], over rows that already include what a clone inherits, as those in a mount's cache do.
///
/// # Errors
/// As [`query`].
pub fn query_present(rows: &dyn Rows, query: &Query) -> Result<Answer, RowsError> {
    match answer(rows, query) {
        Ok(answer) => Ok(answer),
        Err(Fail::Errno(errno)) => Ok(Answer::Failed(errno)),
        Err(Fail::Fenced) => Ok(Answer::Failed(Errno::ESTALE)),
        Err(Fail::Rows(error)) => Err(error),
    }
}

fn answer(rows: &dyn Rows, query: &Query) -> Outcome<Answer> {
    match query {
        Query::Lookup { volume, parent, name } => lookup(rows, *volume, *parent, name),
        Query::LookupMany { volume, parent, names, xattr } => {
            lookup_many(rows, *volume, *parent, names, xattr)
        }
        Query::GetAttr { volume, ino } => Ok(Answer::Attr(live(rows, *volume, *ino)?.attr(*ino))),
        Query::Parent { volume, ino } => {
            let inode = live(rows, *volume, *ino)?;
            match inode.parent {
                Ino(0) if inode.is_dir() || inode.nlink == 0 => Err(Errno::ENOENT.into()),
                Ino(0) => Ok(Answer::Parent(first_place(rows, *volume, *ino)?.0)),
                parent => Ok(Answer::Parent(parent)),
            }
        }
        Query::ReadDir { volume, ino, after, max, attrs } => {
            read_dir(rows, *volume, *ino, *after, *max as usize, *attrs)
        }
        Query::ReadLink { volume, ino } => {
            if live(rows, *volume, *ino)?.kind != FileKind::Symlink {
                return Err(Errno::EINVAL.into());
            }
            let key = keys::of_inode(*volume, kind::SYMLINK, *ino);
            let target: Target = row::get(rows, &key)?.ok_or_else(|| lost("target", *ino))?;
            Ok(Answer::Bytes(target.path))
        }
        Query::GetXattr { volume, ino, name } => {
            let inode = live(rows, *volume, *ino)?;
            xattrs::check(name)?;
            // `ls -l` sends this query for every file. With this shortcut, a mount that has cached the inode needs no
            // other row.
            if inode.xattr_bytes == 0 {
                return Err(Errno::ENODATA.into());
            }
            let row: Option<Xattr> = row::get(rows, &keys::xattr(*volume, *ino, name))?;
            Ok(Answer::Bytes(row.ok_or(Errno::ENODATA)?.value))
        }
        Query::ListXattr { volume, ino } => list_xattr(rows, *volume, *ino),
        Query::Map { volume, ino, start, end, max } => {
            file_map(rows, *volume, *ino, *start..*end, *max as usize)
        }
        Query::VolumeByName { name } => {
            let VolumeName { volume } = row::get(rows, &keys::volume_name(name))?.ok_or(Errno::ENOENT)?;
            volume_info(&Layered::present(rows, volume)?, volume)
        }
        Query::Volume { volume } => volume_info(rows, *volume),
        Query::Volumes => volumes(rows),
        Query::VolumesAfter { after, max } => volumes_after(rows, *after, *max as usize),
        Query::Quotas { volume, after, max } => quotas(rows, *volume, *after, *max as usize),
        Query::QuotasOf { volume, ino } => {
            let chain = projects::chain(rows, *volume, live(rows, *volume, *ino)?.project)?;
            Ok(Answer::Quotas(chain.iter().map(|(dir, project)| project.info(*dir)).collect()))
        }
        Query::Path { volume, ino } => {
            let (path, _) = path_end(rows, *volume, *ino, usize::MAX)?;
            Ok(Answer::Bytes(if path.is_empty() { b"/".to_vec() } else { path }))
        }
        Query::PathEnd { max: 0, .. } => Err(Errno::EINVAL.into()),
        Query::PathEnd { volume, ino, max } => {
            let (path, above) = path_end(rows, *volume, *ino, *max as usize)?;
            Ok(Answer::PathEnd { path, above })
        }
        Query::Groups => Ok(Answer::Groups(groups(rows)?)),
        Query::Disks => Ok(Answer::Disks(disks(rows)?)),
        Query::Placement(query) => Ok(Answer::Placement(placement::answer::answer(rows, query)?)),
        Query::Snapshots(query) => snapshots::answer::answer(rows, query).map(Answer::Snapshots),
        Query::Sessions { volume } => sessions(rows, *volume),
        Query::NextSession { volume } => Ok(Answer::NextSession(volume_row(rows, *volume)?.next_session)),
        Query::Pinned { volume, session, after, max } => {
            pinned(rows, *volume, *session, *after, *max as usize)
        }
        Query::TestLock { volume, ino, session, owner, range } => {
            locks::test(rows, *volume, *ino, (*session, *owner), *range)
        }
        Query::LockRows { volume, ino } => Ok(crate::locks::leased::rows_of_file(rows, *volume, *ino)?),
        Query::Locks { volume, after, max } => locks::list(rows, *volume, *after, *max as usize),
        Query::DeadExtents { volume, max } => dead_extents(rows, *volume, *max as usize),
        Query::Scattered { volume, ino, start, look } => {
            scattered(rows, *volume, (*ino, *start), *look as usize)
        }
        Query::Garbage { ids } => garbage(rows, ids),
        Query::ExtentRows { ids } => extent_rows(rows, ids),
        Query::RowsAt { keys } => {
            let mut found = Vec::new();
            for key in keys {
                found.extend(rows.get(key)?.map(|value| (key.clone(), value)));
            }
            Ok(Answer::Rows(found))
        }
        Query::Rows { from, to, max } => stored_rows(rows, from, to, *max as usize),
        Query::Time => Ok(Answer::Time(journal::applied_time(rows)?)),
    }
}

fn live(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Outcome<Inode> {
    Ok(live_inode(rows, volume, ino)?.ok_or(Errno::ESTALE)?)
}

fn dir(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Outcome<Inode> {
    let inode = live(rows, volume, ino)?;
    if inode.is_dir() { Ok(inode) } else { Err(Errno::ENOTDIR.into()) }
}

fn volume_row(rows: &dyn Rows, volume: VolumeId) -> Outcome<Volume> {
    Ok(row::get(rows, &keys::volume(volume))?.ok_or(Errno::ENOENT)?)
}

/// The error for a missing row that another row implies, which means that the metadata is corrupt.
pub(crate) fn lost(what: &str, ino: Ino) -> RowsError {
    RowsError(alloc::format!("inode {ino} has no {what} row"))
}

fn lookup(rows: &dyn Rows, volume: VolumeId, parent: Ino, name: &[u8]) -> Outcome<Answer> {
    dir(rows, volume, parent)?;
    names::check(name)?;
    let (_, dentry) =
        names::find(rows, volume, &volume_row(rows, volume)?, parent, name)?.ok_or(Errno::ENOENT)?;
    Ok(Answer::Attr(named(rows, volume, dentry.ino)?.attr(dentry.ino)))
}

fn lookup_many(
    rows: &dyn Rows,
    volume: VolumeId,
    parent: Ino,
    wanted: &[Vec<u8>],
    xattr: &[u8],
) -> Outcome<Answer> {
    /// The answer ends once its attribute values exceed this many bytes, so that it fits a message.
    const VALUES_MAX: usize = 1 << 20;

    dir(rows, volume, parent)?;
    xattrs::check(xattr)?;
    let settings = volume_row(rows, volume)?;
    let (mut found, mut bytes) = (Vec::new(), 0);
    for name in wanted {
        names::check(name)?;
        let Some((_, Dentry { ino, .. })) = names::find(rows, volume, &settings, parent, name)? else {
            found.push(None);
            continue;
        };
        let inode = named(rows, volume, ino)?;
        let row: Option<Xattr> = match inode.xattr_bytes {
            0 => None,
            _ => row::get(rows, &keys::xattr(volume, ino, xattr))?,
        };
        bytes += row.as_ref().map_or(0, |row| row.value.len());
        found.push(Some((inode.attr(ino), row.map(|row| row.value))));
        if bytes > VALUES_MAX {
            break;
        }
    }
    Ok(Answer::Found(found))
}

fn named(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Result<Inode, RowsError> {
    row::get(rows, &keys::inode(volume, ino))?.ok_or_else(|| lost("inode", ino))
}

fn read_dir(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    after: u64,
    max: usize,
    attrs: bool,
) -> Outcome<Answer> {
    dir(rows, volume, ino)?;
    let mut entries = Vec::new();
    if max > 0 && after < u64::MAX {
        let from = keys::dentry(volume, ino, after.max(2) + 1);
        let to = keys::after(&keys::of_inode(volume, kind::DENTRY, ino));
        row::scan(rows, &from, &to, false, &mut |key, Dentry { ino, kind, name }| {
            entries.push(DirEntry { cookie: keys::last_u64(key), ino, kind, name, attr: None });
            entries.len() < max
        })?;
    }
    if attrs {
        for entry in &mut entries {
            entry.attr = Some(named(rows, volume, entry.ino)?.attr(entry.ino));
        }
    }
    Ok(Answer::Entries(entries))
}

fn list_xattr(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Outcome<Answer> {
    if live(rows, volume, ino)?.xattr_bytes == 0 {
        return Ok(Answer::Names(Vec::new()));
    }
    let prefix = keys::of_inode(volume, kind::XATTR, ino);
    let mut names = Vec::new();
    rows.scan(&prefix, &keys::after(&prefix), false, &mut |key, _| {
        names.push(key[prefix.len()..].to_vec());
        true
    })?;
    Ok(Answer::Names(names))
}

fn file_map(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    range: core::ops::Range<u64>,
    max: usize,
) -> Outcome<Answer> {
    let inode = live(rows, volume, ino)?;
    match inode.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(Errno::EISDIR.into()),
        _ => return Err(Errno::EINVAL.into()),
    }
    let attr = inode.attr(ino);
    let mut prefix = Vec::new();
    if inode.has(inode::INLINE) {
        let key = keys::of_inode(volume, kind::INLINE, ino);
        prefix = row::get::<Inline>(rows, &key)?.ok_or_else(|| lost("inline", ino))?.bytes;
    }
    if inode.size == 0 || (inode.has(inode::INLINE) && inode.size <= INLINE_MAX) {
        prefix.resize(inode.size as usize, 0);
        return Ok(Answer::Inline { bytes: prefix, attr });
    }
    let segments = segments(rows, volume, ino, &inode, range, max)?;
    Ok(Answer::Map { prefix, segments, attr })
}

/// Up to `max` segments of a file that overlap `range`, without the map rows that were truncated away.
pub(crate) fn segments(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    inode: &Inode,
    range: core::ops::Range<u64>,
    max: usize,
) -> Outcome<Vec<MapSegment>> {
    if !inode.may_have_map() {
        return Ok(Vec::new());
    }
    let tail = map::tail(rows, volume, ino, inode)?;
    let mut segments = Vec::new();
    let mut from = range.start;
    // Truncated rows are skipped, so one read may not yield enough segments.
    while segments.len() < max {
        let wanted = max - segments.len();
        let found = map::touching(rows, volume, ino, from, range.end, wanted)?;
        for (start, row) in &found {
            from = start + row.len;
            if tail.has(*start, row) {
                continue;
            }
            let data = match row.data {
                MapData::Unwritten => None,
                MapData::Extent { id, offset } => {
                    let extent: Extent =
                        row::get(rows, &keys::extent(id))?.ok_or_else(|| lost("extent", ino))?;
                    Some((packing::readable(rows, id, &extent)?, offset))
                }
            };
            segments.push(MapSegment { start: *start, len: row.len, data });
        }
        if found.len() < wanted {
            break;
        }
    }
    Ok(segments)
}

fn volume_info(rows: &dyn Rows, volume: VolumeId) -> Outcome<Answer> {
    Ok(Answer::Volume(leaving::count(rows, volume, volume_row(rows, volume)?.info(volume))?))
}

fn volumes(rows: &dyn Rows) -> Outcome<Answer> {
    let prefix = keys::prefix(keys::CLUSTER, kind::NAME);
    let mut ids = Vec::new();
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |_, row: VolumeName| {
        ids.push(row.volume);
        true
    })?;
    let mut volumes = Vec::new();
    for id in ids {
        volumes.push(volume_row(rows, id)?.info(id));
    }
    Ok(Answer::Volumes(volumes))
}

fn volumes_after(rows: &dyn Rows, after: VolumeId, max: usize) -> Outcome<Answer> {
    let mut volumes = Vec::new();
    let mut last = after;
    while volumes.len() < max && last.0 < u32::MAX {
        // Seek to the first row of the next volume, instead of scanning all rows. A volume that has any row has its
        // volume row.
        let from = keys::prefix(VolumeId(last.0 + 1), 0);
        let mut next = None;
        rows.scan(&from, &keys::after(&[keys::NAMESPACE_TABLE]), false, &mut |key, _| {
            next = KeyReader::open(key).map(|(volume, ..)| volume);
            false
        })?;
        let Some(id) = next else { break };
        last = id;
        volumes.extend(row::get::<Volume>(rows, &keys::volume(id))?.map(|volume| volume.info(id)));
    }
    Ok(Answer::Volumes(volumes))
}

fn quotas(rows: &dyn Rows, volume: VolumeId, after: Ino, max: usize) -> Outcome<Answer> {
    let from = keys::of_inode(volume, kind::PROJECT, Ino(after.0.saturating_add(1)));
    let to = keys::after(&keys::prefix(volume, kind::PROJECT));
    let mut quotas = Vec::new();
    row::scan(rows, &from, &to, false, &mut |key, row: Project| {
        if quotas.len() < max && row.state != QuotaState::Removed {
            quotas.push(row.info(Ino(keys::last_u64(key))));
        }
        quotas.len() < max
    })?;
    Ok(Answer::Quotas(quotas))
}

/// The last `max` components of an inode's path, and the directory that contains the first of them. `EIO` if its
/// parents form a cycle.
pub(crate) fn path_end(rows: &dyn Rows, volume: VolumeId, ino: Ino, max: usize) -> Outcome<(Vec<u8>, Ino)> {
    let mut names: Vec<Vec<u8>> = Vec::new();
    let (mut at, mut cycle) = (ino, CycleDetector::default());
    while at != Ino::ROOT && names.len() < max {
        if cycle.is_repeated(at) {
            return Err(Errno::EIO.into());
        }
        let inode = live(rows, volume, at)?;
        if inode.nlink == 0 {
            return Err(Errno::ENOENT.into());
        }
        // A file with several hard links has a back-pointer row for each. Use the first.
        let (parent, cookie) = match inode.parent {
            Ino(0) => first_place(rows, volume, at)?,
            parent => (parent, inode.cookie),
        };
        let dentry: Option<Dentry> = row::get(rows, &keys::dentry(volume, parent, cookie))?;
        names.push(dentry.ok_or_else(|| lost("dentry", at))?.name);
        at = parent;
    }
    let mut path = Vec::new();
    for name in names.iter().rev() {
        path.push(b'/');
        path.extend_from_slice(name);
    }
    Ok((path, at))
}

/// The directory and the cookie of one of an inode's names.
fn first_place(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Result<(Ino, u64), RowsError> {
    let prefix = keys::of_inode(volume, kind::PARENT, ino);
    let mut place = None;
    rows.scan(&prefix, &keys::after(&prefix), false, &mut |key, _| {
        place = key[prefix.len()..]
            .first_chunk::<8>()
            .map(|dir| (Ino(u64::from_be_bytes(*dir)), keys::last_u64(key)));
        false
    })?;
    place.ok_or_else(|| lost("parent", ino))
}

pub(crate) fn groups(rows: &dyn Rows) -> Result<Vec<GroupRow>, RowsError> {
    let prefix = keys::prefix(keys::CLUSTER, kind::GROUP);
    let mut groups = Vec::new();
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, row: Group| {
        groups.push(GroupRow {
            id: keys::group_of(key),
            epoch: row.epoch,
            needed: row.needed(),
            slots: row.slots,
        });
        true
    })?;
    Ok(groups)
}

pub(crate) fn disks(rows: &dyn Rows) -> Result<Vec<DiskRow>, RowsError> {
    let prefix = keys::prefix(keys::CLUSTER, kind::DISK);
    let mut disks = Vec::new();
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, row: Disk| {
        let disk = key.last_chunk::<16>().copied().unwrap_or_default();
        disks.push(DiskRow { disk, bytes: row.bytes, retired: row.retired });
        true
    })?;
    Ok(disks)
}

fn sessions(rows: &dyn Rows, volume: VolumeId) -> Outcome<Answer> {
    let prefix = keys::prefix(volume, kind::SESSION);
    let mut sessions = Vec::new();
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, row: Session| {
        sessions.push(row.info(volume, SessionId(keys::last_u64(key))));
        true
    })?;
    Ok(Answer::Sessions(sessions))
}

fn pinned(rows: &dyn Rows, volume: VolumeId, session: SessionId, after: Ino, max: usize) -> Outcome<Answer> {
    let from = keys::of_inode(volume, kind::PINNED, Ino(after.0.saturating_add(1)));
    let end = keys::after(&keys::prefix(volume, kind::PINNED));
    let mut inodes = Vec::new();
    if max > 0 {
        row::scan(rows, &from, &end, false, &mut |key, row: Pinned| {
            if row.sessions.contains(&session) {
                inodes.push(Ino(keys::last_u64(key)));
            }
            inodes.len() < max
        })?;
    }
    Ok(Answer::Inodes(inodes))
}

fn dead_extents(rows: &dyn Rows, volume: VolumeId, max: usize) -> Outcome<Answer> {
    let prefix = keys::reclaim_class(volume, keys::class::DEAD_EXTENT);
    let mut ids = Vec::new();
    if max > 0 {
        row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, _: Empty| {
            ids.extend(key.last_chunk::<16>().map(ExtentId::from_bytes));
            ids.len() < max
        })?;
    }
    let mut extents: Vec<ExtentRow> = Vec::with_capacity(ids.len());
    for id in ids {
        extents.extend(row::get::<Extent>(rows, &keys::extent(id))?.map(|extent| extent.row(id)));
    }
    Ok(Answer::Extents(extents))
}

/// Selects the extents that an agent may delete from its disks. The agent must list them before it asks. An extent
/// without a row is kept while its session could still commit it.
fn garbage(rows: &dyn Rows, ids: &[ExtentId]) -> Outcome<Answer> {
    let restored = restored::row(rows)?;
    let next_volume = row::get::<Counters>(rows, &keys::counters())?.map_or(VolumeId(0), |next| next.volume);
    let (partitions, mut garbage) = (crate::partitions(rows)?, Vec::new());
    // Skip the extents of other partitions, which have no rows here even if they are alive.
    for id in ids.iter().filter(|id| partitions.owns(id.volume)) {
        let cannot_be_committed = match row::get::<Volume>(rows, &keys::volume(id.volume))? {
            Some(volume) => match row::get::<Session>(rows, &keys::session(id.volume, id.session))? {
                Some(session) => id.counter < session.settled,
                None => match packing::rows::if_begun(rows, id.volume)? {
                    Some(totals) if totals.session == id.session => id.counter < totals.settled,
                    // A closed session commits nothing more. If the session was never opened, the ID is suspect, so
                    // keep the extent.
                    _ => id.session.0 > 0 && id.session < volume.next_session,
                },
            },
            // The volume was deleted, or was created after the backup from which the metadata was restored.
            None => id.volume != keys::CLUSTER && id.volume < next_volume,
        };
        let kept = match &restored {
            Some(restored) => restored.keeps(rows, id.volume, id.session)?,
            None => false,
        };
        let is_vacated = |value: Vec<u8>| row::body::<Extent>(&value).is_ok_and(|extent| extent.is_vacated());
        if cannot_be_committed && !kept && rows.get(&keys::extent(*id))?.is_none_or(is_vacated) {
            garbage.push(*id);
        }
    }
    Ok(Answer::Garbage(garbage))
}

fn stored_rows(rows: &dyn Rows, from: &[u8], to: &[u8], max: usize) -> Outcome<Answer> {
    let mut found = Vec::new();
    if from < to && max > 0 {
        rows.scan(from, to, false, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < max
        })?;
    }
    Ok(Answer::Rows(found))
}

fn extent_rows(rows: &dyn Rows, ids: &[ExtentId]) -> Outcome<Answer> {
    let mut extents = Vec::new();
    for id in ids {
        let row = row::get::<Extent>(rows, &keys::extent(*id))?.filter(Extent::is_stored);
        if let Some(extent) = row
            && deletion::has_data(rows, id.volume)?
        {
            extents.push(extent.row(*id));
        }
    }
    Ok(Answer::Extents(extents))
}
