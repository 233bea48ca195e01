//! Snapshot transfer: sends all rows to a replica that can no longer catch up from the leader's log or backlog.
//!
//! The sender iterates over a frozen copy of the rows in key order, and sends one part at a time. Every part carries
//! a random transfer ID and a sequence number. The last part adds the membership and the total number of rows.
//!
//! The receiver writes the parts to a staging area next to its current rows, which stay in use meanwhile. It receives
//! one transfer at a time:
//!
//! - A repeated part is acknowledged and ignored, so the sender can retry after a lost response.
//! - Part 0 of another transfer discards the unfinished transfer.
//! - Any other unexpected part is refused, and the sender starts again.
//!
//! After the last part, the receiver syncs the staged rows and checks their count. Only then does Raft install them,
//! which replaces all rows atomically. A crash before that leaves the old rows.

use std::sync::Arc;

use namespace::RowsError;
use openraft::alias::SnapshotMetaOf;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use planted_bugs::Bug;

use crate::members::Members;
use crate::message::{End, Part};
use crate::network::Unreachable;
use crate::raft_types::{Types, members_of};
use crate::record::{Ballot, Position};
use crate::rows::{Applied, Row, RowStore, Stage, SyncError};
use crate::runtime::{Rt, draw};

/// A snapshot part is sent once its rows reach this size. The row that crosses the limit still fits in a message.
const PART_BYTES: usize = 256 << 10;

/// A snapshot that is being sent.
pub(crate) struct Sending<R: RowStore> {
    ballot: Ballot,
    snapshot: u64,
    number: u64,
    position: Position,
    level: u32,
    members: Members,
    count: u64,
    /// The rows that remain to be sent, or `None` after the last part.
    rows: Option<R::Frozen>,
}

/// Extracts the membership from a snapshot's metadata.
pub(crate) fn members_in(meta: &SnapshotMetaOf<Types>) -> Members {
    let stored = &meta.last_membership;
    members_of(stored.membership(), stored.log_id().map(Into::into))
}

/// The last entry that a snapshot covers.
pub(crate) fn last_in(meta: &SnapshotMetaOf<Types>) -> Position {
    meta.last_log_id.map_or(Position { term: 0, index: 0 }, Into::into)
}

impl<R: RowStore> Sending<R> {
    pub(crate) fn new(
        ballot: Ballot,
        meta: &SnapshotMetaOf<Types>,
        rows: R::Frozen,
        level: u32,
    ) -> Sending<R> {
        let (position, members) = (last_in(meta), members_in(meta));
        Sending { ballot, snapshot: draw(), number: 0, position, level, members, count: 0, rows: Some(rows) }
    }

    /// Returns the next part, or `None` after the last part.
    pub(crate) async fn next(&mut self) -> Result<Option<Part>, Unreachable> {
        let Some(rows) = self.rows.take() else { return Ok(None) };
        // Reading the rows blocks on disk I/O.
        let read = Rt::spawn_blocking(move || read_part::<R>(rows)).await;
        let unreadable =
            |error: &dyn std::error::Error| Unreachable(format!("cannot read the local snapshot: {error}"));
        let (part, rows) = read.map_err(|error| unreadable(&error))?.map_err(|error| unreadable(&error))?;
        self.rows = rows;
        self.count += part.len() as u64;
        let end = match &self.rows {
            Some(_) => None,
            None => Some(End { members: self.members.clone(), rows: self.count }),
        };
        let number = self.number;
        self.number += 1;
        let Sending { ballot, snapshot, position, level, .. } = *self;
        Ok(Some(Part { ballot, snapshot, number, position, level, rows: part, end }))
    }
}

/// Whether a row stores a command slot (docs/FORMATS/rows.md).
fn is_slot((key, _): &Row) -> bool {
    key.get(5) == Some(&b'T')
}

type Read<R> = (Vec<Row>, Option<<R as RowStore>::Frozen>);

fn read_part<R: RowStore>(mut rows: R::Frozen) -> Result<Read<R>, RowsError> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    while bytes < PART_BYTES {
        let Some(row) = rows.next().transpose()? else { return Ok((part, None)) };
        if planted_bugs::is(Bug::SnapshotWithoutSlots) && is_slot(&row) {
            continue;
        }
        bytes += row.0.len() + row.1.len();
        part.push(row);
    }
    Ok((part, Some(rows)))
}

/// Receives snapshots part by part, one transfer at a time.
pub(crate) struct Receiving<R: RowStore> {
    rows: Arc<R>,
    /// The transfer in progress. It is taken out while a part is being written.
    now: Mutex<Option<Incoming<R>>>,
}

struct Incoming<R: RowStore> {
    snapshot: u64,
    next: u64,
    count: u64,
    staged: R::Staged,
}

/// The result of receiving a snapshot part.
pub(crate) enum Received<R: RowStore> {
    /// The part is stored, and more parts follow.
    More,
    /// The snapshot is complete and ready to be installed.
    All(R::Staged, Applied),
}

impl<R: RowStore> Receiving<R> {
    pub(crate) fn new(rows: Arc<R>) -> Receiving<R> {
        Receiving { rows, now: Mutex::new(None) }
    }

    fn take(&self) -> Option<Incoming<R>> {
        self.now.lock().take()
    }

    fn keep(&self, incoming: Incoming<R>) {
        *self.now.lock() = Some(incoming);
    }

    /// Stores a snapshot part. After an error, the sender must restart the transfer.
    pub(crate) async fn add(&self, part: Part) -> Result<Received<R>, String> {
        let before = self.take();
        let mut incoming = match before {
            Some(before) if before.snapshot == part.snapshot && part.number < before.next => {
                // This is a retry of a part that is already stored.
                self.keep(before);
                return Ok(Received::More);
            }
            Some(before) if before.snapshot == part.snapshot && part.number == before.next => before,
            other if part.number == 0 => {
                // Delete the abandoned transfer first, so that the two do not use disk space at the same time.
                drop(other);
                let rows = Arc::clone(&self.rows);
                let staged = Rt::spawn_blocking(move || rows.stage()).await;
                let staged = staged.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
                Incoming { snapshot: part.snapshot, next: 0, count: 0, staged }
            }
            other => {
                if let Some(other) = other {
                    self.keep(other);
                }
                return Err("received a snapshot part out of order".into());
            }
        };
        debug_assert_eq!(incoming.next, part.number, "snapshot parts are stored in order, each once");
        incoming.next += 1;
        incoming.count += part.rows.len() as u64;
        let (position, end) = (part.position, part.end);
        let is_last = end.is_some();
        let written = Rt::spawn_blocking(move || {
            incoming.staged.put(part.rows)?;
            // Sync before Raft installs the snapshot, because Raft neither votes nor responds during the
            // installation.
            if is_last {
                incoming.staged.sync()?;
            }
            Ok::<_, SyncError>(incoming)
        });
        let incoming =
            written.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        match end {
            None => {
                self.keep(incoming);
                Ok(Received::More)
            }
            Some(End { mut members, rows }) if rows == incoming.count => {
                if planted_bugs::is(Bug::SnapshotWithoutMembers) {
                    members = Members::default();
                }
                Ok(Received::All(incoming.staged, Applied { position: Some(position), members }))
            }
            Some(_) => Err("the snapshot is incomplete".into()),
        }
    }
}
