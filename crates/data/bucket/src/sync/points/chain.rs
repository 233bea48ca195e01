//! The objects from which the next root is made: a base, and the pieces of the stream of changes that follow it.

use std::collections::VecDeque;
use std::sync::Arc;

use super::sealed::Piece;
use crate::changes::{self, Located};
use crate::feed::Rows;

/// A new backup is due when the changes exceed both the backup and these minimums, in pieces or in bytes. The backups of a growing
/// cluster thus cost no more than its changes.
const CHANGES_MAX: usize = 2_048;
const CHANGED_BYTES_MIN: u64 = 1 << 20;

/// A backup and changes that apply to it, with their stored sizes.
#[derive(Clone, Default)]
pub(super) struct Pieces {
    pub(super) backup: Vec<Arc<Piece>>,
    pub(super) backup_bytes: u64,
    pub(super) changes: Vec<Arc<Piece>>,
    pub(super) changed_bytes: u64,
}

impl Pieces {
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Piece>> {
        self.backup.iter().chain(&self.changes)
    }

    pub(super) fn are_outgrown(&self) -> bool {
        self.changes.len() > CHANGES_MAX.max(self.backup.len())
            || self.changed_bytes > self.backup_bytes.max(CHANGED_BYTES_MIN)
    }
}

/// What the stream applies to: a new backup, or the recovery point of an earlier leader.
pub(super) struct Base {
    pub(super) pieces: Pieces,
    /// The position of the first piece of the stream that applies to it.
    pub(super) from: u64,
}

#[derive(Default)]
pub(super) struct Chain {
    pub(super) base: Option<Arc<Base>>,
    /// The uploaded pieces of the stream, from position `first` on.
    sent: VecDeque<Arc<Piece>>,
    first: u64,
    pub(super) unsent: VecDeque<Vec<u8>>,
    /// The position after the last piece that was queued.
    pub(super) end: u64,
    /// The stream has every change from before this cut.
    pub(super) complete_to: Option<u64>,
    /// The stream and the feed together have every change, unless the feed has overflowed since.
    pub(super) is_whole: bool,
    /// Counts how often the base and the stream were discarded.
    pub(super) restarts: u64,
    pub(super) wants_backup: bool,
    /// The pieces of the newest root, which must stay open for the next leader.
    pub(super) rooted: Pieces,
    /// The volumes that the earlier leader's root covers, until the stream has caught up with it.
    pub(super) covered_before: Vec<u32>,
}

impl Chain {
    /// Appends rows to the stream.
    pub(super) fn queue(&mut self, rows: Rows) {
        let pieces = changes::encode(rows, &Located::new());
        self.end += pieces.len() as u64;
        self.unsent.extend(pieces);
    }

    pub(super) fn note_sent(&mut self, pieces: Vec<Arc<Piece>>) {
        self.sent.extend(pieces);
    }

    /// The position after the last piece that was uploaded.
    pub(super) fn sent_end(&self) -> u64 {
        self.first + self.sent.len() as u64
    }

    /// Releases the pieces that the base does not need.
    pub(super) fn trim(&mut self) {
        let from = self.base.as_ref().map_or(0, |base| base.from);
        while self.first < from && self.sent.pop_front().is_some() {
            self.first += 1;
        }
    }

    /// `base` with the uploaded pieces of the stream before `end`.
    pub(super) fn pieces(&self, base: &Base, end: u64) -> Pieces {
        let mut pieces = base.pieces.clone();
        for (_, piece) in (self.first..).zip(&self.sent).filter(|(at, _)| (base.from..end).contains(at)) {
            pieces.changes.push(Arc::clone(piece));
            pieces.changed_bytes += piece.bytes;
        }
        pieces
    }

    /// Whether a later root would name this object.
    pub(super) fn needs(&self, object: u64) -> bool {
        let of_base = self.base.iter().flat_map(|base| base.pieces.all());
        of_base.chain(&self.sent).any(|piece| piece.objects().any(|id| id == object))
    }

    /// Discards the base, the stream so far, and any backup that is being uploaded.
    pub(super) fn restart(&mut self) {
        (self.base, self.first, self.restarts) = (None, self.sent_end(), self.restarts + 1);
        self.sent.clear();
    }
}
