//! Produces the replication stream of a volume: the records that turn one snapshot into a later one.
//!
//! The stream is a fixed sequence of passes, each over one kind of rows that differ between the two snapshots. Their
//! order makes every record valid when the receiver applies it:
//!
//! 1. The old intents are dropped.
//! 2. All old names are removed. The receiver parks an inode without a name in a staging directory.
//! 3. Deleted inodes are removed. Deleted directories are empty by now.
//! 4. Inodes are created or get their new attributes, which includes truncation.
//! 5. All new names are added. No name can be taken twice, and no directory can move into itself.
//! 6. File data is sent: first where no changed map row reveals the difference, and then for the changed map rows.
//! 7. The new intents and the quotas follow.
//!
//! The sender keeps no state between pages. A cursor names the pass, the row, and a position among that row's records
//! or bytes, and the snapshots are immutable. A transfer can therefore resume at any page. A page ends when it is full
//! or has read too many rows, so it may be empty although more pages follow.

use alloc::vec::Vec;
use core::ops::Range;
use types::{Dseq, Errno, Ino};

use super::changed::{Changed, Listing, Pair};
use super::inodes::{Survivor, is_named};
use super::page::Builder;
use super::ranges::{Maps, Piece};
use super::{CURSOR_MAX, Gap, Page, RECORDS_MAX, Record, quotas};
use crate::keys::{self, kind};
use crate::owners::rows::{is_index_key, owner_of_key};
use crate::row::data::{Map, MapData};
use crate::row::inode::Inode;
use crate::row::names::Dentry;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::{Reader, Wire, wire_struct};
use crate::{Account, Intent, intent, row};

/// The most rows that are listed at once.
const LISTED_MAX: usize = 128;

/// The rows that a pass visits.
#[derive(Clone, Copy)]
enum Visit {
    /// The rows that differ between the snapshots.
    Changed,
    /// The rows that differ, but none in a full copy.
    Incremental,
    /// All rows of the earlier snapshot.
    Old,
    /// All rows of the later snapshot.
    New,
}

/// The result of emitting a row's records. It is `Some` if the page is full, with the position within the row at which
/// the next page starts.
type Stop = Result<Option<u64>, RowsError>;

/// A function that adds the records for one row to a page, starting at a position within the row.
type Emit = fn(&Pair<'_>, &mut Builder, &Changed, u64) -> Stop;

/// The passes, in order. All old names are removed before any new one is added, so no name is taken twice and no
/// directory moves into itself.
const PASSES: [(Visit, u8, Emit); 11] = [
    (Visit::Old, kind::LOGGED, old_intents),
    (Visit::Incremental, kind::DENTRY, old_name),
    (Visit::Incremental, kind::INODE, removed_inode),
    (Visit::Changed, kind::INODE, inode),
    (Visit::Changed, kind::DENTRY, new_name),
    (Visit::Changed, kind::INODE, unindexed_data),
    (Visit::Incremental, kind::MAP, indexed_data),
    (Visit::New, kind::INTENT, new_intent),
    (Visit::Changed, kind::PROJECT, directory_quota),
    (Visit::Changed, kind::SUSPENDED_QUOTA, suspended_quota),
    (Visit::Changed, kind::ACCOUNT, owner_quota),
];

/// A position in the stream.
#[derive(Default)]
struct Cursor {
    pass: u8,
    row: Vec<u8>,
    within: u64,
}
wire_struct!(Cursor { pass, row, within });

pub(crate) fn page(pair: &Pair<'_>, cursor: &[u8], records_max: usize) -> Outcome<Page> {
    let mut page = Builder::new(records_max);
    let cursor = match cursor.len() {
        0 => {
            page.push(Record::Quota {
                dir: Ino::ROOT,
                limits: Some((pair.row.quota_bytes, pair.row.quota_inodes)),
            });
            Cursor::default()
        }
        1..=CURSOR_MAX => Reader::new(cursor).whole().map_err(|_| Errno::EINVAL)?,
        _ => return Err(Errno::EINVAL.into()),
    };
    let next = fill(pair, &mut page, cursor)?.map(|next| {
        let mut bytes = Vec::new();
        next.write(&mut bytes);
        bytes
    });
    page.finish(&pair.new, next)
}

/// The data that the later snapshot of a full `pair` has in a range.
pub(crate) fn page_of_gap(pair: &Pair<'_>, gap: Gap) -> Outcome<Page> {
    let mut page = Builder::new(RECORDS_MAX);
    if let Some(file) = Survivor::read(pair, gap.ino)?.filter(|file| file.new.may_have_map()) {
        let has_data = |(_, data): &Piece| matches!(data, Some(MapData::Extent { .. }));
        add_pieces(&mut page, &Maps::of(pair, &file)?, gap.range(), has_data)?;
    }
    page.finish(&pair.new, None)
}

fn fill(pair: &Pair<'_>, page: &mut Builder, mut at: Cursor) -> Result<Option<Cursor>, RowsError> {
    let max = page.records_max.min(LISTED_MAX);
    while let Some(&(visit, kind, emit)) = PASSES.get(usize::from(at.pass)) {
        let (rows, next) = match visit {
            Visit::Incremental if pair.is_full() => Listing::default(),
            Visit::Changed | Visit::Incremental => pair.changed(kind, &at.row, max)?,
            Visit::Old => pair.all(&pair.old, kind, &at.row, max)?,
            Visit::New => pair.all(&pair.new, kind, &at.row, max)?,
        };
        for row in rows {
            if let Some(within) = emit(pair, page, &row, core::mem::take(&mut at.within))? {
                return Ok(Some(Cursor { pass: at.pass, row: row.cursor, within }));
            }
        }
        at = Cursor { pass: at.pass + u8::from(next.is_none()), row: next.unwrap_or_default(), within: 0 };
        if !page.count_rows(max) {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// Adds records to the page until it is full, skipping the first `skip`.
fn add(page: &mut Builder, records: impl IntoIterator<Item = Record>, skip: u64) -> Stop {
    let mut rest = records.into_iter().zip(0..).filter(|(_, index)| *index >= skip);
    Ok(rest.find_map(|(record, index)| (!page.push(record)).then_some(index)))
}

/// The inode or directory with which a row's key begins.
fn ino_of(row: &Changed) -> Ino {
    keys::map_ino(&row.key)
}

fn old_name(_: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    add(page, row.bodies()?.0.map(|Dentry { name, .. }| Record::Unlink { dir: ino_of(row), name }), skip)
}

fn new_name(_: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    add(
        page,
        row.bodies()?.1.map(|Dentry { name, ino, .. }| Record::Link { dir: ino_of(row), name, ino }),
        skip,
    )
}

fn removed_inode(_: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    let (old, new) = row.bodies::<Inode>()?;
    let [old, new] = [old, new].map(|inode| inode.filter(is_named).map(|inode| inode.kind));
    if old.is_none() || old == new {
        return Ok(None);
    }
    let stop = add(page, [Record::Remove { ino: ino_of(row) }], skip);
    if new.is_some() {
        // The receiver must reclaim the inode before a later page creates another one with its number.
        page.close();
    }
    stop
}

fn inode(pair: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    let Some(inode) = Survivor::of(ino_of(row), row.bodies()?) else { return Ok(None) };
    add(page, inode.records(pair)?, skip)
}

/// Emits the file data that the change index does not reveal: all data of a new file, and the data beyond a truncation.
fn unindexed_data(pair: &Pair<'_>, page: &mut Builder, row: &Changed, from: u64) -> Stop {
    let has_map = |file: &Survivor| file.old.iter().chain([&file.new]).any(Inode::may_have_map);
    let Some(file) = Survivor::of(ino_of(row), row.bodies()?).filter(has_map) else { return Ok(None) };
    let maps = Maps::of(pair, &file)?;
    add_pieces(page, &maps, from.max(maps.unindexed_from())..u64::MAX, |_| true)
}

/// For a changed map row, emits the data in its new range, and the holes in its old range.
fn indexed_data(pair: &Pair<'_>, page: &mut Builder, row: &Changed, from: u64) -> Stop {
    let Some(file) = Survivor::read(pair, ino_of(row))? else { return Ok(None) };
    let (maps, start, (old, new)) = (Maps::of(pair, &file)?, keys::last_u64(&row.key), row.bodies::<Map>()?);
    let [old_end, new_end] = [old, new].map(|row| start + row.map_or(0, |row| row.len));
    let range = from.max(start)..old_end.max(new_end).min(maps.unindexed_from());
    add_pieces(page, &maps, range, |(range, data)| {
        range.start < if data.is_some() { new_end } else { old_end }
    })
}

fn add_pieces(
    page: &mut Builder,
    maps: &Maps<'_>,
    mut range: Range<u64>,
    is_wanted: impl Fn(&Piece) -> bool,
) -> Stop {
    while !range.is_empty() {
        let window = maps.compare(range.clone())?;
        let mut wanted = window.pieces.iter().filter(|piece| is_wanted(piece));
        if let Some((left_out, _)) = wanted.find(|piece| !page.push_piece(maps.ino, piece)) {
            return Ok(Some(left_out.start));
        }
        range.start = window.end;
        if !page.count_rows(window.rows) {
            return Ok(Some(range.start));
        }
    }
    Ok(None)
}

/// Drops a file's old intents. The intent log is small and short-lived, so each transfer replaces all of it.
fn old_intents(pair: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    let ino = ino_of(row);
    let inode = row::get(&pair.old, &keys::inode(pair.volume, ino))?.filter(is_named);
    add(page, inode.map(|_| Record::DropIntents { ino }), skip)
}

fn new_intent(pair: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    let inode = row::get(&pair.new, &keys::inode(pair.volume, ino_of(row)))?.filter(is_named);
    let (Some(inode), Some(Intent { ino, mut writes, cipher, .. })) = (inode, row.bodies()?.1) else {
        return Ok(None);
    };
    let known =
        intent::last_before(&pair.new, pair.volume, ino, inode.applied, Dseq(keys::last_u64(&row.key)))?;
    let repeated = writes.partition_point(|write| write.dseq <= known);
    writes.iter_mut().for_each(|write| write.dseq = Dseq(0));
    let record = match cipher {
        Some(cipher) => Record::EncryptedIntent { ino, writes, cipher, repeated: repeated as u32 },
        None => Record::Intent { ino, writes: writes.split_off(repeated) },
    };
    add(page, [record], skip)
}

fn directory_quota(pair: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    let dir = ino_of(row);
    let (old, limits) =
        (quotas::limits(&pair.old, pair.volume, dir)?, quotas::limits(&pair.new, pair.volume, dir)?);
    add(page, (old != limits).then_some(Record::Quota { dir, limits }), skip)
}

/// Emits a suspended quota. A directory can have an active quota row too; a full copy must then list it only once,
/// because a verification adds up the records.
fn suspended_quota(pair: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    let is_listed =
        pair.is_full() && pair.new.get(&keys::of_inode(pair.volume, kind::PROJECT, ino_of(row)))?.is_some();
    if is_listed { Ok(None) } else { directory_quota(pair, page, row, skip) }
}

fn owner_quota(_: &Pair<'_>, page: &mut Builder, row: &Changed, skip: u64) -> Stop {
    let Some(owner) = owner_of_key(&row.key).filter(|_| !is_index_key(&row.key)) else { return Ok(None) };
    let (old, new) = row.bodies::<Account>()?;
    let [old, limits] = [old, new].map(|account| account.and_then(quotas::owner_limits));
    add(page, (old != limits).then_some(Record::OwnerQuota { owner, limits }), skip)
}
