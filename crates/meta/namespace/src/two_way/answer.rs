//! Answers a [`TwoWayQuery`].

use alloc::vec::Vec;
use core::hash::Hasher;
use siphasher::sip::SipHasher24;
use types::{Errno, Ino, VolumeId};

use super::{
    At, Attributes, Name, Node, Piece, Source, TwoWayAnswer, TwoWayQuery, is_own_snapshot, is_two_way,
    ledger_key,
};
use crate::answer::{lost, segments};
use crate::command::NewKind;
use crate::keys::{self, PREFIX, kind};
use crate::query::{FileKind, MapSegment};
use crate::replication::changed::Pair;
use crate::row::data::Inline;
use crate::row::inode::{INLINE, Inode};
use crate::row::names::{Dentry, Target, Xattr};
use crate::row::{self, Empty};
use crate::rows::{Rows, RowsError};
use crate::snapshots::layered::Layered;
use crate::snapshots::{self, SnapshotId, catalog};
use crate::tx::{Outcome, live_inode};
use crate::wire::Wire;

/// An answer ends with the item that brings it to this many bytes.
const ANSWER_BYTES: usize = 1 << 20;

/// The list of a file's names in a snapshot is cut off at this many bytes, so that the answer fits a message. That is
/// still more than a site can send, so the sender skips such a file, and no merge sees an incomplete list.
const NAMES_BYTES: usize = 2 << 20;

/// The most map rows in an answer.
const PIECES_MAX: usize = 8_192;

pub(crate) fn answer(rows: &dyn Rows, volume: VolumeId, query: &TwoWayQuery) -> Outcome<TwoWayAnswer> {
    if !is_two_way(rows, volume)? {
        return Err(Errno::EPERM.into());
    }
    Ok(match query {
        TwoWayQuery::Get(keys) => {
            TwoWayAnswer::Values(first_of(keys.iter().map(|key| row::get(rows, &ledger_key(volume, key))))?)
        }
        TwoWayQuery::Scan(first, max) => scan(rows, volume, first, usize::from(*max))?,
        TwoWayQuery::Snapshots => {
            let mut all = snapshots::answer::describe(rows, volume)?.snapshots;
            all.retain(|snapshot| !snapshot.is_deleted && is_own_snapshot(&snapshot.name));
            TwoWayAnswer::Snapshots(all)
        }
        TwoWayQuery::Nodes(at, inos) => {
            let view = view(rows, volume, *at)?;
            TwoWayAnswer::Nodes(first_of(inos.iter().map(|ino| {
                let Some(inode) = linked(&view, volume, *ino)? else { return Ok(None) };
                let (mut node, mut bytes) = (node(&view, volume, *ino, &inode)?, 0);
                node.names.retain(|name| {
                    bytes += size_of::<Ino>() + size_of::<u32>() + name.name.len();
                    at.is_none() || bytes <= NAMES_BYTES
                });
                Ok(Some(node))
            }))?)
        }
        TwoWayQuery::Pieces(at, ino, start, max) => {
            pieces(&view(rows, volume, *at)?, volume, *ino, *start, usize::from(*max).clamp(1, PIECES_MAX))?
        }
        TwoWayQuery::Changed { from, to, cursor, look } => {
            changed(&Pair::of(rows, *from, SnapshotId { volume, number: *to })?, cursor, usize::from(*look))?
        }
    })
}

fn first_of<T: Wire>(items: impl Iterator<Item = Result<T, RowsError>>) -> Result<Vec<T>, RowsError> {
    let (mut first, mut bytes) = (Vec::new(), Vec::new());
    for item in items {
        let item = item?;
        item.write(&mut bytes);
        first.push(item);
        if bytes.len() >= ANSWER_BYTES {
            break;
        }
    }
    Ok(first)
}

fn scan(rows: &dyn Rows, volume: VolumeId, first: &[u8], max: usize) -> Outcome<TwoWayAnswer> {
    let end = keys::after(&ledger_key(volume, first.get(..1).ok_or(Errno::EINVAL)?));
    let (mut entries, mut bytes) = (Vec::new(), 0);
    row::scan(rows, &ledger_key(volume, first), &end, false, &mut |key, value: Vec<u8>| {
        bytes += key.len() + value.len();
        entries.push((key[PREFIX..].to_vec(), value));
        entries.len() < max && bytes < ANSWER_BYTES
    })?;
    Ok(TwoWayAnswer::Entries(entries))
}

fn view(rows: &dyn Rows, volume: VolumeId, at: At) -> Outcome<Layered<'_>> {
    let Some(number) = at else { return Ok(Layered::present(rows, volume)?) };
    catalog::visible(rows, SnapshotId { volume, number })?;
    Ok(Layered::at(rows, volume, &catalog::known_lineage(rows, volume)?, number)?)
}

fn linked(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Result<Option<Inode>, RowsError> {
    Ok(row::get::<Inode>(rows, &keys::inode(volume, ino))?.filter(|inode| inode.nlink > 0))
}

pub(super) fn node(rows: &dyn Rows, volume: VolumeId, ino: Ino, inode: &Inode) -> Result<Node, RowsError> {
    let Inode { mode, uid, gid, size, mtime, ctime, change, .. } = *inode;
    let attributes = Attributes { mode, uid, gid, xattrs: xattrs(rows, volume, ino, inode)? };
    let (kind, names) = (kind_of(rows, volume, ino, inode)?, names(rows, volume, ino, inode)?);
    let (mut bytes, mut hasher) = (Vec::new(), SipHasher24::new());
    names.write(&mut bytes);
    attributes.write(&mut bytes);
    hasher.write(&bytes);
    Ok(Node { ino, kind, names, attributes, size, mtime, ctime, change, digest: hasher.finish() })
}

fn kind_of(rows: &dyn Rows, volume: VolumeId, ino: Ino, inode: &Inode) -> Result<NewKind, RowsError> {
    Ok(match inode.kind {
        FileKind::File => NewKind::File,
        FileKind::Directory => NewKind::Directory,
        FileKind::Symlink => {
            let target: Option<Target> = row::get(rows, &keys::of_inode(volume, kind::SYMLINK, ino))?;
            NewKind::Symlink(target.ok_or_else(|| lost("target", ino))?.path)
        }
        FileKind::Fifo => NewKind::Fifo,
        FileKind::Socket => NewKind::Socket,
        FileKind::CharDevice => NewKind::CharDevice(inode.rdev),
        FileKind::BlockDevice => NewKind::BlockDevice(inode.rdev),
    })
}

fn names(rows: &dyn Rows, volume: VolumeId, ino: Ino, inode: &Inode) -> Result<Vec<Name>, RowsError> {
    let mut places = Vec::new();
    if inode.parent == Ino(0) {
        let prefix = keys::of_inode(volume, kind::PARENT, ino);
        row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, _: Empty| {
            places.push((Ino(keys::last_u64(&key[..key.len() - size_of::<u64>()])), keys::last_u64(key)));
            true
        })?;
    } else if ino != Ino::ROOT {
        places.push((inode.parent, inode.cookie));
    }
    let name = |(parent, cookie)| {
        let dentry: Option<Dentry> = row::get(rows, &keys::dentry(volume, parent, cookie))?;
        Ok(Name { parent, name: dentry.ok_or_else(|| lost("dentry", ino))?.name })
    };
    places.into_iter().map(name).collect()
}

/// Names and values.
type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

pub(super) fn xattrs(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    inode: &Inode,
) -> Result<Xattrs, RowsError> {
    let mut found = Vec::new();
    if inode.xattr_bytes > 0 {
        let prefix = keys::of_inode(volume, kind::XATTR, ino);
        row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, Xattr { value }| {
            found.push((key[prefix.len()..].to_vec(), value));
            true
        })?;
    }
    Ok(found)
}

fn pieces(rows: &dyn Rows, volume: VolumeId, ino: Ino, start: u64, max: usize) -> Outcome<TwoWayAnswer> {
    let inode = live_inode(rows, volume, ino)?.ok_or(Errno::ESTALE)?;
    let mut pieces = Vec::new();
    if inode.has(INLINE)
        && let Some(Inline { bytes }) = row::get(rows, &keys::of_inode(volume, kind::INLINE, ino))?
        && start < bytes.len() as u64
    {
        pieces.push(Piece { start: 0, len: bytes.len() as u64, source: Source::Inline(bytes) });
    }
    let end = if inode.may_have_map() { inode.size } else { 0 };
    let segments = segments(rows, volume, ino, &inode, start..end, max)?;
    let has_more = segments.len() == max;
    pieces.extend(segments.into_iter().map(|MapSegment { start, len, data }| {
        let source = data.map_or(Source::Unwritten, |(row, offset)| Source::Extent(row, offset));
        Piece { start, len, source }
    }));
    Ok(TwoWayAnswer::Pieces(pieces, has_more))
}

fn changed(pair: &Pair<'_>, cursor: &[u8], look: usize) -> Outcome<TwoWayAnswer> {
    // Compare change counters instead of rows, because reads and compaction change an inode's row too.
    let counter = |inode: Option<Inode>| inode.filter(|inode| inode.nlink > 0).map(|inode| inode.change);
    let (rows, next) = pair.changed(kind::INODE, cursor, look)?;
    let mut inos = Vec::new();
    for row in rows {
        let (old, new) = row.bodies()?;
        if counter(old) != counter(new) {
            inos.push((Ino(keys::last_u64(&row.key)), row.cursor));
        }
    }
    Ok(TwoWayAnswer::Changed(inos, next))
}
