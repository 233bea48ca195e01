//! The intent log, which makes small syncs fast. An *intent* stores a few buffered writes in the metadata, so
//! that a sync needs one metadata commit instead of a flush to the disks followed by a commit.
//!
//! The logged writes stay in the arena and are flushed like any others. Their commit deletes the intents.
//! docs/design/intent-log.md has the invariants; `replay.rs` and `shared/replay.rs` read intents back.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arena::{Arena, Record, Summary};
use meta_client::LogPosition;
use namespace::{Answer, Command, INTENT_MAX, Intent, LOGGED_WRITE_OVERHEAD, LoggedWrite};
use parking_lot::{Mutex, MutexGuard};
use planted_bugs::Bug;
use rustc_hash::FxHashMap;
use types::{Dseq, Errno, Ino};

use crate::layout;
use crate::node::Node;
use crate::vfs::Vfs;

/// The most bytes of intents that a mount has outstanding. Every arena can hold that much, so a replay needs
/// no disk space.
const BYTES_MAX: u64 = 1792 << 10;
const _: () = assert!(BYTES_MAX + INTENT_MAX < Arena::LEAST);

/// The most files with intents, which bounds the round trips of a replay.
const FILES_MAX: usize = 256;

/// At this many bytes or files in the intent log, the logged files are flushed, so that syncs seldom reach
/// the limits.
const FLUSH_BYTES: u64 = 1 << 20;
const FLUSH_FILES: usize = FILES_MAX / 2;

/// From this size on, a sync of whole blocks goes to the disks directly. Logging it would save a round trip, but write its
/// bytes twice.
const BULK_BYTES: u64 = 48 << 10;

/// The most writes in an intent.
const WRITES_MAX: usize = (INTENT_MAX / LOGGED_WRITE_OVERHEAD) as usize;

/// How long a shared mount caches whether its volume has two-way replication.
const TWO_WAY_TTL: Duration = Duration::from_secs(1);

/// Tracks a mount's intents whose writes have not been committed yet.
#[derive(Default)]
pub(crate) struct Intents {
    logged: Mutex<Logged>,
    /// Intents sent since the engine started.
    sent: AtomicU64,
    /// When the mount last asked whether its volume is replicated both ways, and the answer.
    two_way: Mutex<Option<(Duration, bool)>>,
}

#[derive(Default)]
struct Logged {
    files: FxHashMap<Ino, LoggedFile>,
    bytes: u64,
}

#[derive(Default)]
struct LoggedFile {
    /// For each intent in order: its last record, and its size in the log.
    costs: VecDeque<(Dseq, u64)>,
    /// A previous engine or session logged some of the file's records, and it is not known which.
    is_inherited: bool,
    /// A record and a journal position. All records up to that record are in an intent or committed, and are
    /// durable once the journal is durable up to that position.
    through: Option<(Dseq, LogPosition)>,
}

impl Intents {
    fn logged(&self) -> MutexGuard<'_, Logged> {
        self.logged.lock()
    }

    /// The number of intents sent since the engine started, and the bytes of the outstanding intents.
    pub(crate) fn stats(&self) -> (u64, u64) {
        (self.sent.load(Ordering::Relaxed), self.logged().bytes)
    }

    /// Whether no file has intents, so that the mount has had no small sync lately.
    pub(crate) fn is_empty(&self) -> bool {
        self.logged().files.is_empty()
    }

    /// Whether a file may have intents.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        self.logged().files.contains_key(&ino)
    }

    /// Whether a file has an intent that is smaller than [`BULK_BYTES`].
    fn has_small(&self, ino: Ino) -> bool {
        self.logged()
            .files
            .get(&ino)
            .is_some_and(|file| file.costs.iter().any(|(_, cost)| *cost < BULK_BYTES))
    }

    /// The files that should be flushed now to keep room for further intents.
    pub(crate) fn due(&self) -> Vec<Ino> {
        let logged = self.logged();
        if logged.is_filling() { logged.files.keys().copied().collect() } else { Vec::new() }
    }

    /// Counts all recovered records of a file against the intent log's limits. The file gets no new intents
    /// until they are flushed.
    ///
    /// `replayed` is the current journal position if all of the records are known to come from the log.
    pub(crate) fn inherit(&self, dirty: &Summary, replayed: Option<LogPosition>) {
        let cost = dirty.bytes + dirty.records as u64 * LOGGED_WRITE_OVERHEAD;
        let mut logged = self.logged();
        let file = logged.add(dirty.ino, dirty.last, cost);
        file.is_inherited = true;
        file.through = replayed.map(|place| (dirty.last, place));
    }

    /// Stops counting a file's intents up to the record `through`, because their writes are committed or
    /// discarded.
    pub(crate) fn release(&self, ino: Ino, through: Dseq) {
        let Logged { files, bytes } = &mut *self.logged();
        let Some(file) = files.get_mut(&ino) else { return };
        while let Some((_, cost)) = file.costs.pop_front_if(|(last, _)| *last <= through) {
            *bytes -= cost;
        }
        if file.costs.is_empty() {
            files.remove(&ino);
        }
        debug_assert!(!files.is_empty() || *bytes == 0, "all logged bytes belong to some file");
    }

    /// The record after which a file's next intent begins. `None` if the file must be flushed instead.
    fn logged_through(&self, ino: Ino) -> Option<Dseq> {
        match self.logged().files.get(&ino) {
            Some(file) => (!file.is_inherited).then(|| file.through.map_or(Dseq(0), |(last, _)| last)),
            None => Some(Dseq(0)),
        }
    }

    /// Counts an intent that is about to be sent, if there is room for it.
    pub(crate) fn reserve(&self, ino: Ino, last: Dseq, cost: u64) -> bool {
        let mut logged = self.logged();
        let has_room = logged.bytes + cost <= BYTES_MAX
            && (logged.files.len() < FILES_MAX || logged.files.contains_key(&ino));
        if has_room {
            logged.add(ino, last, cost);
        }
        has_room
    }

    /// Undoes the last [`Intents::reserve`] of a file, because the service has not stored that intent.
    pub(crate) fn cancel(&self, ino: Ino, last: Dseq) {
        let Logged { files, bytes } = &mut *self.logged();
        let Some(file) = files.get_mut(&ino) else { return };
        if let Some((_, cost)) = file.costs.pop_back_if(|(reserved, _)| *reserved == last) {
            *bytes -= cost;
        }
        if file.costs.is_empty() {
            files.remove(&ino);
        }
    }

    /// Records that a reserved intent is in the journal at `place`. Returns whether the logged files are due
    /// for a flush.
    pub(crate) fn journaled(&self, ino: Ino, last: Dseq, place: LogPosition) -> bool {
        self.sent.fetch_add(1, Ordering::Relaxed);
        let mut logged = self.logged();
        if let Some(file) = logged.files.get_mut(&ino) {
            file.through = Some((last, place));
        }
        logged.is_filling()
    }
}

impl Logged {
    fn add(&mut self, ino: Ino, last: Dseq, cost: u64) -> &mut LoggedFile {
        self.bytes += cost;
        let file = self.files.entry(ino).or_default();
        file.costs.push_back((last, cost));
        file
    }

    fn is_filling(&self) -> bool {
        self.bytes >= FLUSH_BYTES || self.files.len() >= FLUSH_FILES
    }
}

impl Vfs {
    /// Whether any buffered write exists only in this node's memory.
    pub fn has_unlogged_writes(&self) -> bool {
        self.arena.dirty(usize::MAX).iter().any(|dirty| !self.is_logged(dirty.ino, dirty.last))
    }

    /// Whether the service has a file's records up to `last` in its intent log, so that they survive this mount.
    pub(crate) fn is_logged(&self, ino: Ino, last: Dseq) -> bool {
        let logged = self.intents.logged().files.get(&ino).and_then(|file| file.through);
        logged.is_some_and(|(through, place)| through >= last && self.volume.session.is_durable(place))
            || self.arena.is_logged_first()
    }

    /// Logs or commits every write that was accepted for a file before this call. They are durable once the journal is, up to
    /// the returned position.
    pub(crate) async fn log_or_flush(&self, node: &Node) -> Result<Option<LogPosition>, Errno> {
        self.journal_writes(node, !self.is_bulk(node.ino)).await
    }

    /// As [`Vfs::log_or_flush`]. The writes are logged if the caller allows it and it is possible.
    pub(crate) async fn journal_writes(
        &self,
        node: &Node,
        may_log: bool,
    ) -> Result<Option<LogPosition>, Errno> {
        if may_log && self.arena.summary(node.ino).is_some() && self.log_intent(node).await {
            return Ok(Some(self.volume.session.mark()));
        }
        self.flush_node(node).await?;
        Ok(node.state().committed)
    }

    /// Whether a sync should flush the file even if its writes fit in an intent. Not if the flush would have to read old data,
    /// or to store the writes of many small syncs too.
    fn is_bulk(&self, ino: Ino) -> bool {
        let Some(after) = self.intents.logged_through(ino).filter(|_| !self.intents.has_small(ino)) else {
            return false;
        };
        let dirty = layout::union(self.arena.records_after(ino, after, WRITES_MAX).iter().map(Record::range));
        dirty.iter().all(layout::is_whole_blocks)
            && dirty.iter().map(layout::block_bytes).sum::<u64>() >= BULK_BYTES
    }

    /// Whether this mount should use the intent log at the moment.
    pub(crate) fn logs_intents(&self) -> bool {
        let features = self.volume.extents.metadata_features();
        let is_admitted =
            if self.has_extended_intents() { features.extended_intents } else { features.intents };
        is_admitted && !self.volume.session.pauses_intents()
    }

    /// Whether this mount's intents use a format that release 0.2 does not know.
    fn has_extended_intents(&self) -> bool {
        self.is_shared() || self.is_encrypted()
    }

    /// Whether the volume may have two-way replication, which rules out intents. It sends only committed
    /// data, and cannot replay. If this mount were lost, the other site would get its files without their
    /// logged writes.
    pub(crate) async fn may_be_two_way(&self) -> bool {
        let now = self.volume.clock.elapsed();
        let known = *self.intents.two_way.lock();
        if let Some((_, is_two_way)) = known.filter(|(asked, _)| now < *asked + TWO_WAY_TTL) {
            return is_two_way;
        }
        let query = namespace::two_way::row_of_state(self.volume.id());
        let answer = self.volume.session.session().read(query).await;
        let is_two_way = !matches!(answer, Ok(Answer::Rows(rows)) if rows.is_empty());
        *self.intents.two_way.lock() = Some((now, is_two_way));
        is_two_way
    }

    /// Journals the writes that are not logged yet. Returns `false` if the file must be flushed instead.
    ///
    /// This does not wait for a running flush. The service ignores logged writes that the flush has already
    /// committed.
    async fn log_intent(&self, node: &Node) -> bool {
        if !self.logs_intents() || self.volume.broken().is_some() {
            return false;
        }
        if self.is_shared() && Box::pin(self.may_be_two_way()).await {
            return false;
        }
        if planted_bugs::is(Bug::SyncTrustsFlush) && node.flush.try_lock().is_err() {
            return true;
        }
        let _attributes_stay = node.size.read().await;
        let _in_order = node.logging.lock().await;
        let Some(dirty) = self.arena.summary(node.ino) else { return true };
        let Some(records) = self.unlogged_records(node, &dirty) else { return false };
        let Some(intent) = self.read_intent(node.ino, &dirty, &records) else { return false };
        let Some(last) = intent.writes.last().map(|write| write.dseq) else { return true };
        let allowed = match self.has_extended_intents() {
            true => self.arena.allow_extended_intents(),
            false => self.arena.allow_intents(),
        };
        if allowed.is_err() || !self.intents.reserve(node.ino, last, intent.cost()) {
            return false;
        }
        let is_journaled = self.volume.call(Command::Intent(intent)).await.is_ok();
        if is_journaled && self.intents.journaled(node.ino, last, self.volume.session.mark()) {
            self.volume.work.notify_one();
        }
        // A flush that ended before `reserve` could not release the reservation, so release it here.
        let first_left = self.arena.summary(node.ino).map_or(Dseq(u64::MAX), |dirty| dirty.first);
        self.intents.release(node.ino, Dseq(first_left.0 - 1));
        is_journaled
    }

    /// The records that the file's next intent would contain. `None` if a flush is required, or would be just
    /// as fast.
    fn unlogged_records(&self, node: &Node, dirty: &Summary) -> Option<Vec<Record>> {
        let (needs_flush, mtime) = {
            let state = node.state();
            // The commit of an inline file carries its data anyway, so it is as fast as an intent.
            let is_inline = state.attr().is_some_and(|attr| attr.size.max(dirty.end) <= self.inline_max());
            // A replay would bring an mtime that was set to the future back to the present.
            let mtime = state.attr().map(|attr| attr.mtime).filter(|mtime| *mtime <= self.volume.now());
            let loses_mtime = mtime.is_none() && state.has_times_set_after(dirty.first);
            // After a failed flush, a sync must flush in order to report the failing disks.
            (is_inline || loses_mtime || state.failing.is_some(), mtime)
        };
        let after = self.intents.logged_through(node.ino).filter(|_| !needs_flush)?;
        let mut records = self.arena.records_after(node.ino, after, WRITES_MAX + 1);
        if let Some(mtime) = mtime {
            // A replay raises the mtime to the time of each write, which must not undo a later utimes(2).
            let state = node.state();
            for record in records.iter_mut().filter(|record| state.has_times_set_after(record.dseq)) {
                record.time = record.time.min(mtime);
            }
        }
        let cost: u64 = records.iter().map(|record| u64::from(record.len) + LOGGED_WRITE_OVERHEAD).sum();
        (cost <= INTENT_MAX && records.iter().all(|record| record.grant == dirty.grant)).then_some(records)
    }

    /// Reads the bytes of those records that have not been committed meanwhile, and encrypts them if the volume is encrypted.
    /// `None` if the arena cannot be read, or the key is missing.
    fn read_intent(&self, ino: Ino, dirty: &Summary, records: &[Record]) -> Option<Intent> {
        let mut writes = Vec::with_capacity(records.len());
        for record in records {
            let mut data = vec![0; record.len as usize];
            if self.arena.read_record(record, &mut data).ok()? {
                let Record { dseq, offset, time, kill_priv, .. } = *record;
                writes.push(LoggedWrite { dseq, offset, time, kill_priv, data });
            }
        }
        let cipher = match self.is_encrypted() {
            true => Some(extents::encrypt_writes(self.volume_key()?, ino, &mut writes)),
            false => None,
        };
        Some(Intent { ino, grant: dirty.grant, writes, cipher })
    }
}
