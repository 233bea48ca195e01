//! The leader's backlog: purged entries that a lagging replica still needs, in temporary files.
//!
//! The log has a fixed size, and under load it covers only seconds. Without the backlog, a replica that was away for
//! longer would need all rows. If that transfer also took longer, the replica would need another, and never catch up.
//!
//! Before each purge, the leader adds the entries that some replica lacks, and it drops them when none does. A replica
//! whose next entry is no longer there counts again once its transfer of the rows begins.
//!
//! The backlog only saves work. It is not durable, and ends with the leadership or at any error.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use checksum::crc32c;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;

use super::recover::{SPAN_BYTES, SPAN_ENTRIES};
use super::{LogShared, Span};
use crate::reader::Reader;
use crate::record::{ENTRY, Payload, Position, Record};
use crate::rows::{FormatError, RowStore, Scratch, ScratchRoom};
use crate::runtime::{Rt, now};

/// A replay takes about as long as a transfer of as many bytes of rows. So the backlog for an absent replica may be
/// twice as large as the rows, within these bounds.
const BYTES_MIN: u64 = 256 << 20;
const BYTES_MAX: u64 = 8 << 30;

/// The limit for a replica that is receiving the rows or catching up, and would otherwise have to start again.
const IN_USE_MAX: u64 = 32 << 30;

/// A replica whose replay has stood still for this long counts as absent.
const REPLAY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The backlog takes at most this fraction of the free space, which the node's other programs need too.
const ROOM_DIVISOR: u64 = 4;

/// The size at which a further file is started. Space is freed by whole files.
const FILE_BYTES: u64 = 128 << 20;

/// Consecutive entries in a file, at most as many as one request carries.
#[derive(Clone)]
struct Chunk {
    before: Option<Position>,
    /// The index after its last entry.
    end: u64,
    file: Arc<dyn Scratch>,
    offset: u64,
    bytes: u64,
    checksum: u32,
}

/// What the leader knows of the other replicas' logs.
pub(crate) struct Followers {
    pub(crate) term: u64,
    /// The index of the next entry that each needs; `None` if it has not answered in this term.
    pub(crate) next: BTreeMap<u64, Option<u64>>,
}

#[derive(Default)]
struct State {
    /// Without a gap. The log continues them, and may overlap them.
    chunks: VecDeque<Chunk>,
    bytes: u64,
    /// The current term, and the first entry in the log when it began. A silent replica may need any entry from there.
    since: Option<(u64, u64)>,
    /// The index after the last entry that each replica has got without openraft's knowledge, and when.
    reached: BTreeMap<u64, (u64, Duration)>,
    /// The index after the snapshot, for each replica that is receiving one.
    transfers: BTreeMap<u64, u64>,
    /// Whether a replica that catches up keeps the backlog, which may then take more room.
    is_in_use: bool,
}

impl State {
    /// The first entry that a replica needs and can still get. The log begins at `log_first`.
    fn wanted(&mut self, followers: &Followers, log_first: u64) -> Option<u64> {
        let since =
            self.since.filter(|(term, _)| *term == followers.term).map_or(log_first, |(_, first)| first);
        self.since = Some((followers.term, since));
        self.reached.retain(|id, _| followers.next.contains_key(id));
        let first =
            self.chunks.front().map_or(log_first, |chunk| Span::index_after(chunk.before).min(log_first));
        let reached = |id: &u64| self.reached.get(id).map(|(next, _)| *next);
        let next = followers.next.iter().map(|(id, next)| reached(id).max(*next).unwrap_or(since));
        let wanted = next.chain(self.transfers.values().copied()).filter(|next| *next >= first).min();
        let replaying = self.reached.values().filter(|(_, at)| now() < *at + REPLAY_PAUSE_MAX);
        self.is_in_use =
            replaying.map(|(next, _)| next).chain(self.transfers.values()).any(|next| Some(*next) == wanted);
        wanted
    }

    fn drop_first(&mut self, dropped: &mut Vec<Chunk>) {
        if let Some(chunk) = self.chunks.pop_front() {
            self.bytes -= chunk.bytes;
            dropped.push(chunk);
        }
    }

    /// The most bytes to keep.
    fn limit(&self, room: ScratchRoom) -> u64 {
        let worthwhile = (2 * room.rows).clamp(BYTES_MIN, BYTES_MAX);
        (if self.is_in_use { IN_USE_MAX } else { worthwhile }).min((room.free + self.bytes) / ROOM_DIVISOR)
    }
}

/// The purged entries that are kept. Only the checkpoint task adds and drops entries.
#[derive(Default)]
pub(crate) struct Backlog(Mutex<State>);

/// Keeps the entries after a snapshot while it is being sent.
pub(crate) struct Transfer<'a>(&'a Backlog, u64, u64);

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let Transfer(backlog, replica, next) = self;
        let transfers = &mut backlog.0.lock().transfers;
        // A later transfer to the same replica may have begun.
        if transfers.get(replica) == Some(next) {
            transfers.remove(replica);
        }
    }
}

impl Backlog {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    /// Notes that `replica` is about to get a snapshot that ends at `last`.
    pub(crate) fn transfer(&self, replica: u64, last: Position) -> Transfer<'_> {
        self.0.lock().transfers.insert(replica, last.index + 1);
        Transfer(self, replica, last.index + 1)
    }

    /// Notes that `replica` durably has all entries up to `last`.
    pub(crate) fn note_reached(&self, replica: u64, last: Position) {
        self.0.lock().reached.insert(replica, (last.index + 1, now()));
    }

    /// The index that [`Backlog::note_reached`] last noted.
    pub(crate) fn reached(&self, replica: u64) -> Option<u64> {
        self.0.lock().reached.get(&replica).map(|(next, _)| next - 1)
    }

    /// The entries after which a replay can begin, in order.
    pub(crate) fn starts(&self) -> Vec<Option<Position>> {
        self.0.lock().chunks.iter().map(|chunk| chunk.before).collect()
    }

    /// Keeps what `followers` need, before the log is purged up to index `upto`. Those entries must be committed.
    /// Without followers, this replica does not lead, and keeps nothing.
    pub(crate) async fn keep<R: RowStore>(
        &self,
        log: &LogShared,
        rows: &Arc<R>,
        followers: Option<&Followers>,
        upto: Option<u64>,
    ) {
        let mut dropped = Vec::new();
        let wanted = self.trim(log, rows.scratch_room(), followers, &mut dropped);
        if let Some((wanted, upto)) = wanted.zip(upto) {
            let added = self.add(log, rows, wanted, upto).await;
            if let Err(error) = &added {
                tracing::warn!(%error, "cannot keep log entries for a lagging replica, which will get all rows");
            }
            self.trim(log, rows.scratch_room(), followers.filter(|_| added.is_ok()), &mut dropped);
        }
        if !dropped.is_empty() {
            // Closing a large file takes a while. Without a thread it is closed here.
            let _ = Rt::spawn_blocking(move || drop(dropped)).await;
        }
    }

    /// Drops what is not needed or does not fit. Returns the first entry to keep, if there is any and room for it.
    fn trim(
        &self,
        log: &LogShared,
        room: ScratchRoom,
        followers: Option<&Followers>,
        dropped: &mut Vec<Chunk>,
    ) -> Option<u64> {
        let log_first = log.contents().first();
        let mut state = self.0.lock();
        let followers = followers.filter(|_| state.chunks.back().is_none_or(|last| last.end >= log_first));
        loop {
            let wanted = followers.and_then(|followers| state.wanted(followers, log_first));
            while state.chunks.front().is_some_and(|first| wanted.is_none_or(|wanted| first.end <= wanted)) {
                state.drop_first(dropped);
            }
            if state.bytes <= state.limit(room) {
                return wanted.filter(|_| state.limit(room) > 0);
            }
            // This gives up on the replica that lags most.
            state.drop_first(dropped);
        }
    }

    /// Adds the entries from index `wanted` up to index `upto` that it does not have yet.
    async fn add<R: RowStore>(
        &self,
        log: &LogShared,
        rows: &Arc<R>,
        wanted: u64,
        upto: u64,
    ) -> io::Result<()> {
        let last = self.0.lock().chunks.back().cloned();
        let spans: Vec<Span> = {
            let contents = log.contents();
            let first = contents.span(last.as_ref().map_or(wanted, |last| last.end), upto);
            std::iter::successors(first, |span| contents.span(span.end(), upto)).collect()
        };
        if spans.is_empty() {
            return Ok(());
        }
        let (rows, group) = (Arc::clone(rows), log.group);
        let chunks = Rt::spawn_blocking(move || write(&*rows, group, spans, last)).await??;
        let mut state = self.0.lock();
        state.bytes += chunks.iter().map(|chunk| chunk.bytes).sum::<u64>();
        state.chunks.extend(chunks);
        Ok(())
    }

    /// Reads the chunk that contains entry `index`, if there is one, and the next ones that fit in the same request.
    pub(crate) async fn read(&self, index: u64) -> io::Result<Option<Span>> {
        let (before, chunks) = {
            let all = &self.0.lock().chunks;
            let mut later = all.range(all.partition_point(|chunk| chunk.end <= index)..);
            let Some(first) = later.next().filter(|first| Span::index_after(first.before) <= index) else {
                return Ok(None);
            };
            let (end, mut bytes) = (Span::index_after(first.before) + SPAN_ENTRIES as u64, first.bytes);
            let more = later.take_while(|chunk| {
                bytes += chunk.bytes;
                chunk.end <= end && bytes <= SPAN_BYTES
            });
            (first.before, std::iter::once(first).chain(more).cloned().collect::<Vec<_>>())
        };
        let read = Rt::spawn_blocking(move || chunks.iter().map(Chunk::read).collect::<io::Result<Vec<_>>>());
        Ok(Some(Span { before, entries: read.await??.concat() }))
    }

    /// Drops all entries after one could not be read, so that the next attempt sends the rows.
    pub(crate) fn discard(&self) {
        let mut state = self.0.lock();
        (state.chunks, state.bytes) = (VecDeque::new(), 0);
    }
}

/// Appends each span to the file of the chunk before it. An entry is the length of its log record, and that record.
fn write(
    rows: &impl RowStore,
    group: u32,
    spans: Vec<Span>,
    mut last: Option<Chunk>,
) -> io::Result<Vec<Chunk>> {
    let mut chunks = Vec::with_capacity(spans.len());
    for span in spans {
        let (file, offset) = match last.filter(|last| last.offset + last.bytes < FILE_BYTES) {
            Some(last) => (last.file, last.offset + last.bytes),
            None => (rows.scratch()?.into(), 0),
        };
        let (before, end, mut bytes) = (span.before, span.end(), Vec::new());
        for (position, payload) in span.entries {
            let (_, body) = Record::Entry { position, payload }.encode(group);
            bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&body);
        }
        file.write(offset, &bytes)?;
        chunks.push(Chunk { before, end, file, offset, bytes: bytes.len() as u64, checksum: crc32c(&bytes) });
        last = chunks.last().cloned();
    }
    Ok(chunks)
}

impl Chunk {
    fn read(&self) -> io::Result<Vec<(Position, Payload)>> {
        const WHAT: &str = "chunk of the backlog";
        let mut bytes = vec![0; self.bytes as usize];
        self.file.read(self.offset, &mut bytes)?;
        if crc32c(&bytes) != self.checksum {
            return Err(io::Error::other("checksum mismatch"));
        }
        let (mut rest, mut entries) = (Reader::new(WHAT, &bytes), Vec::new());
        while !rest.is_empty() {
            let record = rest.number(4).and_then(|len| Record::decode(ENTRY, rest.take(len as usize)?));
            match record.map_err(io::Error::other)? {
                (_, Record::Entry { position, payload }) => entries.push((position, payload)),
                _ => return Err(io::Error::other(FormatError::Unfit { what: WHAT })),
            }
        }
        Ok(entries)
    }
}
