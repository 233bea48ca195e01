//! Recovery of the Raft log: rebuilds a group's entries, vote and purge mark by replaying its records.

use std::collections::VecDeque;

use super::{LogError, Recovered};
use crate::raft_types::{EntryT, entry_of, payload_of};
use crate::record::{Ballot, Payload, Position, Record};

/// The most entries that one request for replication carries.
pub(super) const SPAN_ENTRIES: usize = 64;

/// The most bytes of entries in it, unless a single entry is larger.
pub(super) const SPAN_BYTES: u64 = 1 << 20;

/// Consecutive entries for one request, with the position of the entry before them.
pub(crate) struct Span {
    pub(crate) before: Option<Position>,
    pub(crate) entries: Vec<(Position, Payload)>,
}

impl Span {
    pub(crate) fn index_after(position: Option<Position>) -> u64 {
        position.map_or(0, |position| position.index + 1)
    }

    /// The index after its last entry.
    pub(crate) fn end(&self) -> u64 {
        Span::index_after(self.before) + self.entries.len() as u64
    }
}

/// An entry that is in the log.
#[derive(Clone)]
pub(crate) struct Logged {
    pub(crate) entry: EntryT,
    /// The LSN of the entry's batch, or `u64::MAX` until the entry is durable.
    pub(crate) lsn: u64,
    /// The size of the entry's record.
    pub(crate) bytes: u64,
}

/// The in-memory state of one group's log.
#[derive(Clone, Default)]
pub(crate) struct Contents {
    /// The last purged entry. The synced rows contain its effect.
    pub(crate) purged: Option<Position>,
    /// All entries after `purged`, in order and without a gap.
    pub(crate) entries: VecDeque<Logged>,
    pub(crate) vote: Option<Ballot>,
    /// The LSN of the last durable vote.
    pub(crate) vote_lsn: Option<u64>,
    /// The LSN of the purge mark for `purged`. `None` if there is no mark, or if it is not durable yet.
    pub(crate) purge_lsn: Option<u64>,
    /// The number of truncations that are not durable yet. Until they are, recovery needs the entries that they
    /// remove.
    pub(crate) truncations: u32,
}

impl Contents {
    /// The index of the next entry.
    pub(crate) fn next(&self) -> u64 {
        self.first() + self.entries.len() as u64
    }

    /// The index of the first unpurged entry, whether or not that entry exists yet.
    pub(crate) fn first(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }

    /// The last entry, purged ones included.
    pub(crate) fn last(&self) -> Option<Position> {
        self.entries.back().map(|logged| logged.entry.log_id.into()).or(self.purged)
    }

    /// The entries in `from..to` that are in the log: at most `max`, with at most `max_bytes` unless the first is larger.
    pub(crate) fn range(
        &self,
        from: u64,
        to: u64,
        max: usize,
        max_bytes: u64,
    ) -> impl Iterator<Item = &EntryT> {
        let at = |index: u64| index.saturating_sub(self.first()).min(self.entries.len() as u64) as usize;
        let mut bytes = 0;
        let fits = move |(taken, logged): &(usize, &Logged)| {
            bytes += logged.bytes;
            bytes <= max_bytes || *taken == 0
        };
        let entries = self.entries.range(at(from)..at(to.max(from))).take(max);
        entries.enumerate().take_while(fits).map(|(_, logged)| &logged.entry)
    }

    /// The entries from index `from` on, up to index `upto` at most. `None` if that first one is not among them.
    pub(crate) fn span(&self, from: u64, upto: u64) -> Option<Span> {
        let before = match from.checked_sub(self.first())? {
            0 => self.purged,
            at => Some(self.entries.get(at as usize - 1)?.entry.log_id.into()),
        };
        let entries = self.range(from, upto + 1, SPAN_ENTRIES, SPAN_BYTES);
        let entries: Vec<_> = entries.map(|entry| (entry.log_id.into(), payload_of(entry))).collect();
        (!entries.is_empty()).then_some(Span { before, entries })
    }

    /// Removes the entries after `keep`, or all entries if `keep` is `None`.
    pub(crate) fn truncate(&mut self, keep: Option<Position>) {
        let first = self.first();
        let keep = keep.map_or(0, |keep| keep.index + 1);
        self.entries.truncate(keep.saturating_sub(first) as usize);
    }

    /// Removes the entries up to and including `upto`.
    pub(crate) fn purge(&mut self, upto: Position) {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        let gone = (upto.index + 1 - self.first()).min(self.entries.len() as u64);
        self.entries.drain(..gone as usize);
        self.purged = Some(upto);
        debug_assert!(
            self.entries.front().is_none_or(|logged| logged.entry.log_id.index == self.first()),
            "the entries start right after the last purged entry"
        );
    }

    /// The lowest LSN that recovery of this group still needs.
    pub(crate) fn needed_from(&self) -> u64 {
        let entries = self.entries.front().map_or(u64::MAX, |logged| logged.lsn);
        entries.min(self.vote_lsn.unwrap_or(u64::MAX)).min(self.purge_lsn.unwrap_or(u64::MAX))
    }

    /// Rebuilds the state by replaying `records` in order. A record of a group other than `group` is an error.
    pub(crate) fn read(
        group: u32,
        records: impl IntoIterator<Item = Recovered>,
    ) -> Result<Contents, LogError> {
        let mut contents = Contents::default();
        // If the oldest records were overwritten, the entries can start at any index, and the purge mark that allowed
        // this comes later in the log. So gaps at the start are checked only at the end. A mark discards any entries
        // that remain below it.
        let mut early: VecDeque<Logged> = VecDeque::new();
        // Set if a purge mark refers to missing entries. That is no error if a later mark purges them.
        let mut lost = None;
        for Recovered { lsn, kind, body } in records {
            let (of, record) =
                Record::decode(kind, &body).map_err(|source| LogError::Format { lsn, source })?;
            if of != group {
                return Err(LogError::Group { lsn, group: of });
            }
            match record {
                Record::Vote(vote) => {
                    contents.vote = Some(vote);
                    contents.vote_lsn = Some(lsn);
                }
                Record::Entry { position, payload } => {
                    let logged = Logged { entry: entry_of(position, payload), lsn, bytes: body.len() as u64 };
                    put(&mut early, logged, lsn)?;
                }
                Record::Truncate(keep) => {
                    let keep = keep.map_or(0, |keep| keep.index + 1);
                    while early.back().is_some_and(|logged| logged.entry.log_id.index >= keep) {
                        early.pop_back();
                    }
                    // Missing entries do not matter if this truncation removes them.
                    lost = lost.filter(|(_, _, found): &(u64, u64, u64)| found + 1 < keep);
                }
                Record::Purge { upto, last } => {
                    let found = early.back().map_or(upto.index, |logged| logged.entry.log_id.index);
                    if found.max(upto.index) < last {
                        lost = Some((lsn, last, found));
                    }
                    while early.front().is_some_and(|logged| logged.entry.log_id.index <= upto.index) {
                        early.pop_front();
                    }
                    contents.purged = contents.purged.max(Some(upto));
                    contents.purge_lsn = Some(lsn);
                }
            }
        }
        if let Some((lsn, expected, found)) = lost
            && expected >= contents.first()
        {
            return Err(LogError::Lost { lsn, expected, found });
        }
        let lsn = early.front().map_or(0, |logged| logged.lsn);
        let (expected, found) = (contents.first(), early.front().map(|logged| logged.entry.log_id.index));
        if let Some(found) = found
            && found != expected
        {
            return Err(LogError::Gap { lsn, expected, found });
        }
        contents.entries = early;
        Ok(contents)
    }
}

/// Appends an entry, or replaces the entry that has the same index.
fn put(entries: &mut VecDeque<Logged>, logged: Logged, lsn: u64) -> Result<(), LogError> {
    let index = logged.entry.log_id.index;
    let Some(first) = entries.front().map(|first| first.entry.log_id.index) else {
        entries.push_back(logged);
        return Ok(());
    };
    let expected = first + entries.len() as u64;
    match index.checked_sub(first) {
        Some(at) if index < expected => entries[at as usize] = logged,
        Some(_) if index == expected => entries.push_back(logged),
        _ => return Err(LogError::Gap { lsn, expected, found: index }),
    }
    Ok(())
}
