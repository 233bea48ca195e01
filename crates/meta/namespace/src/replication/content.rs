//! Imports the file data of replicated records.

use alloc::vec::Vec;
use types::{Dseq, Errno, FILE_SIZE_MAX, Feature, Ino};

use super::staging::Staging;
use crate::level::has_feature;
use crate::limits::INLINE_MAX;
use crate::map::MapEdit;
use crate::row::data::{Extent, MapData};
use crate::row::inode::{self, Inode};
use crate::rows::Rows;
use crate::tx::{Fail, Outcome, Tx};
use crate::{ExtentRow, FileKind, Intent, IntentCipher, LoggedWrite, commit, intent, keys};

/// The bounds of the limit on a volume's intent rows, which is otherwise the volume's size. Each mount logs less than 2
/// MiB at a time, and is flushed before a snapshot unless it is lost. The upper bound limits the scan for each page.
const INTENT_BYTES_LEAST: u64 = 32 << 20;
const INTENT_BYTES_MOST: u64 = 256 << 20;

/// The extents that contain a page's payload.
pub(super) struct Payload<'a>(&'a [ExtentRow]);

impl<'a> Payload<'a> {
    /// Stores the rows of the payload's new extents. Its other extents must be alive in this volume.
    pub(super) fn bring_in(tx: &mut Tx<'_, '_>, extents: &'a [ExtentRow]) -> Outcome<Payload<'a>> {
        let (may_share, mut new) = (has_feature(tx.over, Feature::ArrivalPolicies)?, Vec::new());
        for row in extents {
            let is_shared = may_share
                && row.id.volume == tx.id
                && tx.get::<Extent>(&keys::extent(row.id))?.is_some_and(|known| {
                    known.plain_len == row.plain_len && known.may_be_mapped(0, row.plain_len.into())
                });
            new.extend((!is_shared).then_some(*row));
        }
        if let Some(first) = new.first() {
            tx.over.get(&keys::session(tx.id, first.id.session))?.ok_or(Fail::Fenced)?;
            commit::bring_in(tx, first.id.session, &new)?;
        }
        Ok(Payload(extents))
    }

    /// Maps a range of the payload to parts of its extents, each with its length.
    pub(super) fn slice(&self, mut at: u32, mut len: u32) -> Result<Vec<(u64, MapData)>, Errno> {
        let mut pieces = Vec::new();
        for extent in self.0 {
            let here = extent.plain_len.saturating_sub(at).min(len);
            if here > 0 {
                pieces.push((here.into(), MapData::Extent { id: extent.id, offset: at }));
            }
            (at, len) = (at.saturating_sub(extent.plain_len), len - here);
            if len == 0 {
                return Ok(pieces);
            }
        }
        Err(Errno::EINVAL)
    }

    /// Whether this position lies in a placeholder, which is always the last extent.
    pub(super) fn is_placeholder(&self, at: u32) -> bool {
        self.0.split_last().is_some_and(|(last, others)| {
            last.codec.is_placeholder()
                && u64::from(at) >= others.iter().map(|extent| u64::from(extent.plain_len)).sum::<u64>()
        })
    }

    /// `EINVAL` if one of the extents is unused: no record refers to it, or later records have overwritten all of it.
    pub(super) fn check_used(&self, tx: &Tx<'_, '_>) -> Outcome<()> {
        for ExtentRow { id, .. } in self.0 {
            let is_unused = tx.get::<Extent>(&keys::extent(*id))?.is_none_or(|extent| extent.refs == 0);
            if is_unused || tx.over.get(&keys::dead_extent(*id))?.is_some() {
                return Err(Errno::EINVAL.into());
            }
        }
        Ok(())
    }
}

/// A regular file that one record changes.
pub(super) struct File {
    ino: Ino,
    inode: Inode,
}

impl File {
    pub(super) fn open(tx: &mut Tx<'_, '_>, staging: Staging, ino: Ino) -> Outcome<File> {
        let inode = staging.inode(tx, ino)?.clone();
        if inode.kind == FileKind::File { Ok(File { ino, inode }) } else { Err(Errno::EINVAL.into()) }
    }

    pub(super) fn set_inline(self, tx: &mut Tx<'_, '_>, bytes: &[u8]) -> Outcome<()> {
        check_unencrypted(tx)?;
        if bytes.len() as u64 > self.inode.size.min(INLINE_MAX) {
            return Err(Errno::EINVAL.into());
        }
        let mut edit = MapEdit::begin(tx, self.ino)?;
        if !bytes.is_empty() {
            edit.clear(tx, 0, INLINE_MAX)?;
        }
        commit::set_inline(tx, &mut edit, self.ino, bytes)?;
        edit.finish(tx)
    }

    pub(super) fn write(self, tx: &mut Tx<'_, '_>, offset: u64, pieces: &[(u64, MapData)]) -> Outcome<()> {
        let end = end_of(offset, pieces.iter().map(|(len, _)| len).sum(), self.inode.size)?;
        self.replace(tx, offset, end, pieces)
    }

    pub(super) fn zero(self, tx: &mut Tx<'_, '_>, offset: u64, len: u64, is_allocated: bool) -> Outcome<()> {
        let piece = is_allocated.then_some((len, MapData::Unwritten));
        self.replace(tx, offset, end_of(offset, len, FILE_SIZE_MAX)?, piece.as_slice())
    }

    fn replace(self, tx: &mut Tx<'_, '_>, mut at: u64, end: u64, pieces: &[(u64, MapData)]) -> Outcome<()> {
        if !pieces.is_empty() && at < INLINE_MAX && self.inode.has(inode::INLINE) {
            return Err(Errno::EINVAL.into());
        }
        let mut edit = MapEdit::begin(tx, self.ino)?;
        edit.clear(tx, at, end)?;
        for &(len, data) in pieces {
            edit.put(tx, at, len, data);
            at += len;
        }
        edit.finish(tx)
    }

    pub(super) fn drop_intents(self, tx: &mut Tx<'_, '_>) -> Outcome<()> {
        Ok(intent::retire(tx, self.ino, self.inode.applied, Dseq(u64::MAX))?)
    }

    pub(super) fn log(
        self,
        tx: &mut Tx<'_, '_>,
        writes: &[LoggedWrite],
        cipher: Option<IntentCipher>,
    ) -> Outcome<()> {
        if cipher.is_none() {
            check_unencrypted(tx)?;
        }
        let last = intent::last_before(tx.over, tx.id, self.ino, self.inode.applied, Dseq(u64::MAX))?;
        let renumber = |(write, dseq): (&LoggedWrite, u64)| LoggedWrite { dseq: Dseq(dseq), ..write.clone() };
        let writes = writes.iter().zip(last.0 + 1..).map(renumber).collect();
        intent::log(tx, None, &Intent { ino: self.ino, grant: self.inode.grant, writes, cipher }).map(drop)
    }
}

/// `E2BIG` if the volume has too many intents. They take space in the metadata store, and count toward no other limit.
pub(super) fn check_intent_bytes(tx: &Tx<'_, '_>) -> Outcome<()> {
    let max = match crate::feature_level(tx.over)? {
        0 | 1 => INTENT_BYTES_LEAST,
        _ => tx.volume.limit.clamp(INTENT_BYTES_LEAST, INTENT_BYTES_MOST),
    };
    let (prefix, mut bytes) = (keys::prefix(tx.id, keys::kind::INTENT), 0);
    tx.over.scan(&prefix, &keys::after(&prefix), false, &mut |key, value| {
        bytes += (key.len() + value.len()) as u64;
        bytes <= max
    })?;
    if bytes <= max { Ok(()) } else { Err(Errno::E2BIG.into()) }
}

/// The end of a range, which must not be empty or reach beyond `limit`.
fn end_of(offset: u64, len: u64, limit: u64) -> Result<u64, Errno> {
    offset.checked_add(len).filter(|end| len > 0 && *end <= limit).ok_or(Errno::EINVAL)
}

/// Rows are not encrypted, so an encrypted volume keeps no plaintext in them.
fn check_unencrypted(tx: &Tx<'_, '_>) -> Result<(), Errno> {
    let is_encrypted = tx.volume.options.0.as_ref().is_some_and(|options| options.is_encrypted());
    if is_encrypted { Err(Errno::EINVAL) } else { Ok(()) }
}
