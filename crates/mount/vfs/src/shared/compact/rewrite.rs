//! Rewrites a window of a file as one extent, while other mounts continue to write to it.
//! Only the parts that are still unchanged are committed; see `compact/unchanged.rs`.

use futures_util::future::join_all;
use namespace::{Answer, Command, ExtentRow, MapSegment, Query, Reply, Segment};
use types::{EXTENT_MAX, Errno, Ino};

use crate::compact::{COMMITS, Replacement, range_of};
use crate::errno;
use crate::pack;
use crate::vfs::Vfs;

/// The most map rows that one rewrite replaces.
const ROWS: u32 = 8_192;

/// The most pieces that are read at once.
const READS: usize = 32;

/// A map row, and the extent that it refers to.
struct Piece {
    row: Segment,
    source: ExtentRow,
}

impl Vfs {
    /// Rewrites the map rows that begin in the window at `start`. What cannot be read or stored now is left as it is.
    pub(super) async fn rewrite_window(&self, ino: Ino, start: u64) -> Result<(), Errno> {
        let rows = self.rows_with_data(ino, start, start + EXTENT_MAX).await?;
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        for (row, source) in rows {
            // The last row may reach far into the next window.
            if u64::from(bytes + row.len) > EXTENT_MAX {
                self.join_pieces(ino, &std::mem::take(&mut pieces)).await?;
                bytes = 0;
            }
            pieces.push(Piece { row, source });
            bytes += row.len;
        }
        self.join_pieces(ino, &pieces).await
    }

    /// The map rows that begin in `start..end` and refer to an extent. Empty if the file is deleted.
    async fn rows_with_data(
        &self,
        ino: Ino,
        start: u64,
        end: u64,
    ) -> Result<Vec<(Segment, ExtentRow)>, Errno> {
        let segments =
            match self.ask(Query::Map { volume: self.volume.id(), ino, start, end, max: ROWS }).await {
                Ok(Answer::Map { segments, .. }) => segments,
                Ok(Answer::Inline { .. }) | Err(Errno::ESTALE) => Vec::new(),
                Ok(other) => return Err(errno::of_wrong_answer(&other)),
                Err(error) => return Err(error),
            };
        let with_data = |segment: MapSegment| {
            let (extent, offset) = segment.data.filter(|_| segment.start >= start)?;
            Some((
                Segment { start: segment.start, len: segment.len as u32, extent: extent.id, offset },
                extent,
            ))
        };
        Ok(segments.into_iter().filter_map(with_data).collect())
    }

    /// Copies sorted pieces into one new extent, and commits it.
    async fn join_pieces(&self, ino: Ino, pieces: &[Piece]) -> Result<(), Errno> {
        if pieces.len() < 2 && pieces.iter().all(|piece| piece.row.len == piece.source.plain_len) {
            return Ok(());
        }
        let mut plain = Vec::new();
        for pieces in pieces.chunks(READS) {
            let reads = pieces
                .iter()
                .map(|Piece { row, source }| self.volume.read(source, row.offset..row.offset + row.len));
            for read in join_all(reads).await {
                // Either the piece was overwritten, and its writer will compact the window, or it is damaged,
                // which read(2) reports.
                let Ok(read) = read else { return Ok(()) };
                plain.extend_from_slice(&read);
            }
        }
        let Some(_room) =
            self.room.take(self.space.scope(), plain.len() as u64, || self.volume.extents.space())
        else {
            return Ok(());
        };
        let policy = self.volume.policy_for_write(ino).await;
        let Ok(extent) = self.volume.extents.seal_as(policy, &plain).await else { return Ok(()) };
        if let Some(first) = pieces.first() {
            self.volume.duplicates.note(
                &self.volume.extents,
                (ino, policy),
                first.row.start,
                &extent,
                &plain,
            );
        }
        let committed = self.commit_unchanged(ino, pieces, extent).await;
        match committed {
            Ok(true) => {
                self.volume.extents.committed(extent.id);
                self.compaction.count_rewritten(plain.len() as u64);
            }
            // It is unknown whether the commit took effect. The garbage sweep frees the fragments if no row
            // refers to them.
            Err(_) if self.is_over() => {}
            _ => self.volume.extents.discard(&extent).await,
        }
        committed.map(drop)
    }

    /// Maps the bytes of `pieces` that are still in the file to `extent`. `false` if too few are left, or the commit is refused.
    async fn commit_unchanged(&self, ino: Ino, pieces: &[Piece], extent: ExtentRow) -> Result<bool, Errno> {
        let (Some(first), Some(last)) = (pieces.first(), pieces.last()) else { return Ok(false) };
        let from: Vec<Segment> = pieces.iter().map(|piece| piece.row).collect();
        let to = pack::segments(&from.iter().map(range_of).collect::<Vec<_>>(), &[extent]);
        let whole = Replacement { from, to };
        for _ in 0..COMMITS {
            let rows = self.rows_with_data(ino, first.row.start, range_of(&last.row).end).await?;
            let Some(Replacement { from, to }) = whole.unchanged(rows.into_iter().map(|(row, _)| row)) else {
                break;
            };
            let command = Command::Rewrite { ino, from, extents: vec![extent], to };
            let asked = self.table.asked();
            match self
                .volume
                .session
                .call(command)
                .await
                .map_err(|error| self.volume.session_failed(&error))?
            {
                Reply::Attr(attr) => {
                    self.table.store_change(&self.node(ino), asked, attr);
                    return Ok(true);
                }
                Reply::Failed(Errno::EAGAIN) => {}
                _ => return Ok(false),
            }
        }
        Ok(false)
    }
}
