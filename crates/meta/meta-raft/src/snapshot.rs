//! Snapshot transfer: all rows are sent from one replica to another, part by part.

use std::sync::{Arc, Mutex, PoisonError};

use namespace::RowsError;
use openraft::alias::SnapshotMetaOf;
use openraft_rt::AsyncRuntime;
use planted_bugs::Bug;

use crate::members::Members;
use crate::message::{End, Part};
use crate::network::Unreachable;
use crate::raft_types::{Types, members_of};
use crate::record::{Ballot, Position};
use crate::rows::{Applied, Row, RowStore, Stage, SyncError};
use crate::runtime::{Rt, draw};

/// Bytes of rows with which a part is sent. One more row always fits a message.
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
    /// What was not read yet; `None` behind the last part.
    rows: Option<R::Frozen>,
}

/// The members that a snapshot names.
pub(crate) fn members_in(meta: &SnapshotMetaOf<Types>) -> Members {
    let stored = &meta.last_membership;
    members_of(stored.membership(), stored.log_id().map(Into::into))
}

impl<R: RowStore> Sending<R> {
    pub(crate) fn new(
        ballot: Ballot,
        meta: &SnapshotMetaOf<Types>,
        rows: R::Frozen,
        level: u32,
    ) -> Sending<R> {
        let position = meta.last_log_id.map_or(Position { term: 0, index: 0 }, Into::into);
        let members = members_in(meta);
        Sending { ballot, snapshot: draw(), number: 0, position, level, members, count: 0, rows: Some(rows) }
    }

    /// The next part, `None` behind the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Part>, Unreachable> {
        let Some(rows) = self.rows.take() else { return Ok(None) };
        // It reads from the disk.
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

/// Whether a row is that of a command slot (docs/FORMATS/rows.md).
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

/// Receives a snapshot part by part. One at a time.
pub(crate) struct Receiving<R: RowStore> {
    rows: Arc<R>,
    /// Away while a part is being written.
    now: Mutex<Option<Incoming<R>>>,
}

struct Incoming<R: RowStore> {
    snapshot: u64,
    next: u64,
    count: u64,
    staged: R::Staged,
}

/// What becomes of a part.
pub(crate) enum Received<R: RowStore> {
    /// It is kept; others follow.
    More,
    /// All rows are here.
    All(R::Staged, Applied),
}

impl<R: RowStore> Receiving<R> {
    pub(crate) fn new(rows: Arc<R>) -> Receiving<R> {
        Receiving { rows, now: Mutex::new(None) }
    }

    fn take(&self) -> Option<Incoming<R>> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn keep(&self, incoming: Incoming<R>) {
        *self.now.lock().unwrap_or_else(PoisonError::into_inner) = Some(incoming);
    }

    /// Adds a part. An error says why it does not fit; then all have to be sent again.
    pub(crate) async fn add(&self, part: Part) -> Result<Received<R>, String> {
        let before = self.take();
        let mut incoming = match before {
            Some(before) if before.snapshot == part.snapshot && part.number < before.next => {
                // A copy of one that is here.
                self.keep(before);
                return Ok(Received::More);
            }
            Some(before) if before.snapshot == part.snapshot && part.number == before.next => before,
            other if part.number == 0 => {
                // First: both would take their space.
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
        incoming.next += 1;
        incoming.count += part.rows.len() as u64;
        let (position, end) = (part.position, part.end);
        let is_last = end.is_some();
        let written = Rt::spawn_blocking(move || {
            incoming.staged.put(part.rows)?;
            // Before Raft is asked to install them: it neither votes nor answers until that is done.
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
