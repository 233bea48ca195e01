//! The arena's API: accepts writes, serves them to reads, and frees them once they are committed.
//!
//! # Life of a record
//!
//! Each write becomes a *record* with a data sequence number (*dseq*), which orders it in the session.
//!
//! 1. [`Arena::accept`] writes the record's header and data, and then its state word. That last write is
//!    atomic, so a killed engine leaves the record either complete or invisible.
//! 2. The record is *live*. Reads overlay it on the file's committed data, with later records on top.
//! 3. After the caller has committed the data to the metadata, [`Arena::mapped`] hides the record.
//! 4. The record's memory is freed once its FUSE request has also been answered. Until then the kernel may
//!    resend the request to a new engine, which must recognize it instead of applying it again.
//!
//! # Invariants
//!
//! - One writer appends at a time, so only the last record of the open chunk can be incomplete after a crash.
//! - The arena's header stores an upper bound for all dseqs, which is raised before a dseq is used. A new
//!   engine starts at that bound, so it never reuses the number of a freed record.
//! - The records of an inode are accepted and freed in dseq order.
//!
//! A crash while freeing can bring committed records back. The next engine detects them by comparing their
//! grant and dseq with those in the inode's metadata row.

use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, OnceLock};

use budget::Budget;
use checksum::crc32c;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use types::{Dseq, EXTENT_MAX, Errno, FILE_SIZE_MAX, Grant, Ino, Nanos};

use crate::chunks::Chunks;
use crate::evidence::Evidence;
use crate::index::{Index, Record, Summary};
use crate::inherited::MountSync;
use crate::journal::CommandJournal;
use crate::late_errors::{LateError, LateErrors};
use crate::layout::{self, Geometry, Header, Owner, STATE_TIMES_SET};
use crate::memory::{Memory, MemoryFailed};
use crate::state::State;

/// How many write sequence numbers (dseqs) each update of the arena's header reserves.
const DSEQ_STEP: u64 = 1 << 16;
/// The maximum data length of a record. It equals the extent size, so that one record can fill a whole
/// extent.
pub const RECORD_MAX: usize = EXTENT_MAX as usize;

/// The size parameters of an arena.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The memory limit for records and their headers, in bytes. It must be whole pages and at least two
    /// chunks.
    pub capacity: u64,
    /// The size in bytes of a chunk, the unit in which memory is released: whole pages, at most 64 MiB. A
    /// record's data cannot exceed a chunk or 1 MiB.
    pub chunk_bytes: u32,
}

impl Default for Options {
    fn default() -> Options {
        Options { capacity: 64 << 20, chunk_bytes: 1 << 20 }
    }
}

/// A write to accept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Write<'a> {
    /// The file.
    pub ino: Ino,
    /// The write grant under which the mount may modify the file.
    pub grant: Grant,
    /// The file offset of the write.
    pub offset: u64,
    /// The FUSE request's unique ID without its resend bit, or 0 if there is none. If it is not 0,
    /// [`Arena::answered`] must eventually be called, or the record is never freed.
    pub unique: u64,
    /// The time of the write.
    pub time: Nanos,
    /// Whether the write must clear the file's setuid and setgid bits and its capabilities.
    pub kill_priv: bool,
    /// The data to write, from 1 byte to 1 MiB.
    pub data: &'a [u8],
}

/// Why an arena could not be created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CreateError {
    /// The capacity or chunk size is out of range.
    #[error("arena capacity {} or chunk size {} is out of range (whole pages, two chunks to 1 TiB)", .0.capacity, .0.chunk_bytes)]
    Options(Options),
    /// The shared memory could not be allocated.
    #[error(transparent)]
    Memory(#[from] MemoryFailed),
}

/// Why a write was not accepted. No part of it is visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AcceptError {
    /// The arena is full until records are freed (see [`Arena::on_freed`]). At least one record is live, so a
    /// flush will free space.
    #[error("the arena is full")]
    ArenaFull,
    /// The data is empty, or longer than 1 MiB or a chunk.
    #[error("record length {0} is out of range (1 byte to one chunk)")]
    Length(usize),
    /// The write extends past the maximum file offset, 2^63 - 1.
    #[error("write offset {0} is out of range (the write must end at or before 2^63 - 1)")]
    Offset(u64),
    /// The kernel could not provide memory, although the arena is below its capacity.
    #[error(transparent)]
    Memory(#[from] MemoryFailed),
}

/// A mount's write-back buffer. All methods can be called from any thread, and block only on memory copies.
pub struct Arena {
    pub(crate) state: RwLock<State>,
    journal: Arc<CommandJournal>,
    fd: Arc<OwnedFd>,
    owner: Owner,
    geometry: Geometry,
    freed: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Arena {
    /// The minimum memory that guarantees space for any record once all earlier records are freed: two 1 MiB
    /// chunks.
    pub const LEAST: u64 = 2 * (RECORD_MAX as u64 + layout::PAGE);

    /// Creates an empty arena. It initially uses memory only for its header, the journal's marks and the
    /// command slot.
    pub fn create(owner: Owner, options: Options) -> Result<Arena, CreateError> {
        let geometry = Geometry { capacity: options.capacity, chunk_bytes: options.chunk_bytes };
        if !geometry.is_sound() {
            return Err(CreateError::Options(options));
        }
        let mut memory = Memory::create(geometry.total())?;
        let header = Header {
            version: layout::VERSION,
            owner,
            init_flags: 0,
            dseq_below: 1,
            engines_before: 0,
            geometry,
        };
        let journal = CommandJournal::create(memory.clone())?;
        memory.write(0, &header.to_bytes(), &[])?;
        let (chunks, index) = (Chunks::new(geometry), Index::default());
        let (evidence, errors) = (Evidence::default(), LateErrors::default());
        let (next, rested) = (Dseq(1), Dseq(0));
        let state = State { memory, header, next, chunks, index, evidence, errors, rested };
        Ok(Arena::from_state(state, journal))
    }

    /// Creates an empty arena of the same size for the mount's next session. It inherits the count of
    /// previous engines and, if `keeps_errors` is set, the pending write-back errors.
    pub fn successor(&self, owner: Owner, keeps_errors: bool) -> Result<Arena, CreateError> {
        let Geometry { capacity, chunk_bytes } = self.geometry;
        let next = Arena::create(owner, Options { capacity, chunk_bytes })?;
        {
            let (old, mut new) = (self.read(), next.write());
            let Header { init_flags, engines_before, .. } = old.header;
            let header = Header { init_flags, engines_before, ..new.header };
            new.set_header(header)?;
            if keeps_errors {
                new.errors = old.errors.copy_to(&mut new.memory)?;
                for sync in MountSync::ALL {
                    sync.set_loss(&mut new.memory, sync.has_loss(&old.memory)?)?;
                }
            }
        }
        Ok(next)
    }

    pub(crate) fn from_state(state: State, journal: CommandJournal) -> Arena {
        let Header { owner, geometry, .. } = state.header;
        let fd = state.memory.fd();
        let journal = Arc::new(journal);
        Arena { state: RwLock::new(state), journal, fd, owner, geometry, freed: OnceLock::new() }
    }

    /// Returns the volume and session that the arena belongs to.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Returns the journal of metadata commands that the mount has executed locally.
    pub fn journal(&self) -> &Arc<CommandJournal> {
        &self.journal
    }

    /// Returns how many engine processes have used this arena before. It distinguishes the IDs that each
    /// engine assigns independently.
    pub fn engines_before(&self) -> u64 {
        self.read().header.engines_before
    }

    /// Raises the arena's format version to allow intent-logged writes and records with grant 0. An engine of
    /// release 0.1 would mishandle both, and now rejects the arena.
    pub fn allow_intents(&self) -> Result<(), MemoryFailed> {
        self.raise_version(layout::WITH_INTENTS)
    }

    /// Raises the arena's format version to allow intents on encrypted volumes and shared mounts, which an
    /// engine of release 0.2 would mishandle.
    pub fn allow_extended_intents(&self) -> Result<(), MemoryFailed> {
        self.raise_version(layout::WITH_EXTENDED_INTENTS)
    }

    /// Raises the arena's format version to allow several batches in flight, which an engine of release 0.3 could not repeat.
    pub fn allow_pipelining(&self) -> Result<(), MemoryFailed> {
        self.raise_version(layout::WITH_PIPELINING)
    }

    fn raise_version(&self, version: u32) -> Result<(), MemoryFailed> {
        if self.read().header.version >= version {
            return Ok(());
        }
        let mut state = self.write();
        let header = Header { version: version.max(state.header.version), ..state.header };
        state.set_header(header)
    }

    /// Whether every record was in the intent log before it was added, so that none is lost with the arena.
    pub fn is_logged_first(&self) -> bool {
        self.read().header.init_flags & layout::LOGGED_FIRST != 0
    }

    /// Sets what [`Arena::is_logged_first`] returns, also for later engines.
    pub fn set_logged_first(&self, is_logged_first: bool) -> Result<(), MemoryFailed> {
        if self.is_logged_first() == is_logged_first {
            return Ok(());
        }
        let mut state = self.write();
        let flag = if is_logged_first { layout::LOGGED_FIRST } else { 0 };
        let header =
            Header { init_flags: (state.header.init_flags & !layout::LOGGED_FIRST) | flag, ..state.header };
        state.set_header(header)
    }

    /// Takes a sequence number for a write that is logged first, and then added with [`Arena::restore`].
    pub fn reserve_dseq(&self) -> Result<Dseq, MemoryFailed> {
        let mut state = self.write();
        let dseq = state.next;
        raise_bound(&mut state, dseq)?;
        state.next = Dseq(dseq.0 + 1);
        Ok(dseq)
    }

    /// Copies a write into the arena. On return it survives an engine crash, and is visible through
    /// [`Arena::overlay`].
    pub fn accept(&self, write: Write<'_>) -> Result<Dseq, AcceptError> {
        self.add(write, None)
    }

    /// Like [`Arena::accept`], for a write that has its sequence number already. Later
    /// writes get higher numbers.
    ///
    /// # Panics
    ///
    /// If the file has a live record at or above `dseq`.
    pub fn restore(&self, write: Write<'_>, dseq: Dseq) -> Result<(), AcceptError> {
        self.allow_intents()?;
        self.add(write, Some(dseq)).map(drop)
    }

    fn add(&self, write: Write<'_>, dseq: Option<Dseq>) -> Result<Dseq, AcceptError> {
        let Write { ino, grant, offset, unique, time, kill_priv, data } = write;
        let longest = RECORD_MAX.min(self.geometry.chunk_bytes as usize);
        if !(1..=longest).contains(&data.len()) {
            return Err(AcceptError::Length(data.len()));
        }
        let len = data.len() as u32;
        if offset > FILE_SIZE_MAX - u64::from(len) {
            return Err(AcceptError::Offset(offset));
        }
        let crc = crc32c(data);
        let mut state = self.write();
        let dseq = dseq.unwrap_or(state.next);
        raise_bound(&mut state, dseq)?;
        let size = layout::footprint(len);
        let at = state.place(size)?.ok_or(AcceptError::ArenaFull)?;
        let record = Record { ino, grant, dseq, offset, len, unique, time, kill_priv, times_set: false, at };
        if let Err(failed) = state.lay(&record, crc, data) {
            state.give_up(at, size);
            return Err(failed.into());
        }
        state.next = state.next.max(Dseq(dseq.0 + 1));
        state.chunks.laid(at, size);
        state.index.push(record);
        state.evidence.begin(unique, false);
        Ok(dseq)
    }

    /// Returns an inode's buffered writes with sequence numbers up to `through`, in order.
    pub fn records(&self, ino: Ino, through: Dseq) -> Vec<Record> {
        self.read().index.records(ino).take_while(|record| record.dseq <= through).copied().collect()
    }

    /// Returns an inode's first `max` buffered writes with sequence numbers above `after`, in order.
    pub fn records_after(&self, ino: Ino, after: Dseq, max: usize) -> Vec<Record> {
        self.read().index.records_after(ino, after).take(max).copied().collect()
    }

    /// Copies a record's data into `buf`. Returns `false` if the record has been freed.
    ///
    /// # Panics
    ///
    /// If `buf` is not exactly as long as the record.
    pub fn read_record(&self, record: &Record, buf: &mut [u8]) -> Result<bool, MemoryFailed> {
        assert_eq!(buf.len(), record.len as usize, "the buffer is as long as the record");
        let state = self.read();
        match state.index.find(record.ino, record.dseq) {
            Some(live) => state.memory.read(live.data_at(), buf).map(|()| true),
            None => Ok(false),
        }
    }

    /// Copies an inode's buffered writes over `buf`, which holds the file's content starting at `offset`.
    /// Later writes take precedence. Returns how many bytes of `buf` were overwritten.
    pub fn overlay(&self, ino: Ino, offset: u64, buf: &mut [u8]) -> Result<u64, MemoryFailed> {
        self.read().overlay(ino, offset, buf)
    }

    /// Like [`Arena::overlay`], but applies only the writes with sequence numbers up to `through`.
    pub fn overlay_through(
        &self,
        ino: Ino,
        through: Dseq,
        offset: u64,
        buf: &mut [u8],
    ) -> Result<(), MemoryFailed> {
        let state = self.read();
        if state.index.last(ino).is_none_or(|last| last <= through) {
            return state.overlay(ino, offset, buf).map(drop);
        }
        let end = offset.saturating_add(buf.len() as u64);
        for record in state.index.records(ino).take_while(|record| record.dseq <= through) {
            let range = record.range();
            let (from, to) = (range.start.max(offset), range.end.min(end));
            if from < to {
                let part = &mut buf[(from - offset) as usize..(to - offset) as usize];
                state.memory.read(record.data_at() + (from - range.start), part)?;
            }
        }
        Ok(())
    }

    /// Records that a file's timestamps were set explicitly after its newest buffered write, so that
    /// committing the write must not update them. The next engine finds this in [`Record::times_set`].
    pub fn times_are_set(&self, ino: Ino) -> Result<(), MemoryFailed> {
        let mut state = self.write();
        let State { memory, index, .. } = &mut *state;
        let newest = index.last(ino).and_then(|last| index.find(ino, last));
        newest.map_or(Ok(()), |record| memory.write(record.at, &STATE_TIMES_SET.to_le_bytes(), &[]))
    }

    /// Returns whether buffered writes cover all `len` bytes at `offset`, in which case a read needs no
    /// stored data.
    pub fn covers(&self, ino: Ino, offset: u64, len: u64) -> bool {
        let range = offset..offset.saturating_add(len);
        let shown: u64 = self.read().index.shown(ino, range.clone()).map(|(r, _)| r.end - r.start).sum();
        shown == range.end - range.start
    }

    /// Returns whether any buffered write overlaps `range` of the file.
    pub fn has_any(&self, ino: Ino, range: Range<u64>) -> bool {
        self.read().index.shown(ino, range).next().is_some()
    }

    /// Hides an inode's records up to `through`, because they are committed or no longer wanted. Returns
    /// their bytes of data. Each record is freed, unless the kernel may still resend its request. A chunk
    /// without live records releases its memory, except the one being filled.
    ///
    /// If the engine dies during this call, the next engine may find any of the records again, and must
    /// compare them with `(grant, applied)` in the inode's row. After an error, they are still gone for this
    /// engine.
    pub fn mapped(&self, ino: Ino, through: Dseq) -> Result<u64, MemoryFailed> {
        let (bytes, freed) = self.write().free(ino, through);
        if bytes > 0 {
            self.tell_freed();
        }
        freed.map(|()| bytes)
    }

    /// Records that a FUSE request was answered or cannot be resent, so that its committed records can be
    /// freed.
    pub fn answered(&self, unique: u64) -> Result<(), MemoryFailed> {
        self.end(|evidence| evidence.end(unique))
    }

    /// Records that the kernel will resend no more requests from earlier engines, except those in `running`.
    pub fn resends_ended(&self, running: &[u64]) -> Result<(), MemoryFailed> {
        self.end(|evidence| evidence.end_found(running))
    }

    fn end(&self, end: impl FnOnce(&mut Evidence) -> Vec<Record>) -> Result<(), MemoryFailed> {
        let mut state = self.write();
        let gone = end(&mut state.evidence);
        if gone.is_empty() {
            return Ok(());
        }
        let freed = state.let_go(&gone);
        drop(state);
        self.tell_freed();
        freed
    }

    fn tell_freed(&self) {
        if let Some(tell) = self.freed.get() {
            tell();
        }
    }

    /// Registers a callback for whenever records are freed. It runs on the freeing thread with no lock held.
    /// Only the first registration takes effect.
    pub fn on_freed(&self, tell: impl Fn() + Send + Sync + 'static) {
        // Ignore later registrations, which would take the wake-ups away from the first.
        drop(self.freed.set(Box::new(tell)));
    }

    /// Finds the last record of a FUSE request that is not yet [`Arena::answered`]. If there is one, the
    /// request was already applied and only needs its reply.
    pub fn find_unique(&self, unique: u64) -> Option<Record> {
        let state = self.read();
        state.index.find_unique(unique).or_else(|| state.evidence.find(unique))
    }

    /// Returns the totals of an inode's buffered writes, or `None` if it has none.
    pub fn summary(&self, ino: Ino) -> Option<Summary> {
        self.read().index.summary(ino)
    }

    /// Returns up to `max` inodes with buffered writes, starting with the one that has the oldest write.
    pub fn dirty(&self, max: usize) -> Vec<Summary> {
        let state = self.read();
        state.index.by_age().take(max).filter_map(|ino| state.index.summary(ino)).collect()
    }

    /// Bytes of data in live records.
    pub fn dirty_bytes(&self) -> u64 {
        self.read().index.bytes()
    }

    /// Returns the number of buffered writes that are not yet committed.
    pub fn record_count(&self) -> usize {
        self.read().index.count()
    }

    /// Returns how many bytes of [`Arena::capacity`] are in use, including record headers and freed records
    /// in chunks that still have live ones. Flush before this approaches the capacity.
    pub fn used(&self) -> u64 {
        self.read().chunks.used()
    }

    /// Charges this arena's existing and future records to a memory budget shared with other arenas. The
    /// budget must guarantee each arena [`Arena::LEAST`] bytes.
    pub fn share(&self, budget: &Arc<Budget>) {
        self.write().chunks.share(budget.join());
    }

    /// Returns the current limit for [`Arena::used`]. It is at most [`Arena::capacity`], and lower while
    /// other arenas use much of the shared budget.
    pub fn room(&self) -> u64 {
        self.read().chunks.room()
    }

    /// Releases the memory kept for future records, if no write was accepted since the last call or other
    /// arenas need it.
    pub fn trim(&self) -> Result<(), MemoryFailed> {
        let mut state = self.write();
        let next = state.next;
        let is_idle = std::mem::replace(&mut state.rested, next) == next;
        if is_idle && let Some(dead) = state.chunks.retire() {
            state.punch(dead)?;
        }
        if is_idle || state.chunks.holds_too_much() {
            state.punch_spares()?;
        }
        Ok(())
    }

    /// Returns the fixed upper limit for [`Arena::used`].
    pub fn capacity(&self) -> u64 {
        self.geometry.capacity
    }

    /// Returns the physical memory that the whole arena uses, in bytes, as the kernel reports it.
    pub fn resident(&self) -> Result<u64, MemoryFailed> {
        self.read().memory.resident()
    }

    /// Returns an inode's write-back error count and its most recent error.
    pub fn late_error(&self, ino: Ino) -> LateError {
        self.read().errors.get(ino)
    }

    /// Records that an accepted write to an inode was lost. Each open handle then reports the error once. The
    /// record survives an engine crash.
    pub fn raise_late_error(&self, ino: Ino, errno: Errno) -> Result<LateError, MemoryFailed> {
        let mut state = self.write();
        let State { memory, errors, .. } = &mut *state;
        errors.raise(memory, ino, errno)?;
        Ok(errors.get(ino))
    }

    /// Changes an inode's last write-back error code without counting it as a new error.
    pub fn replace_late_error(&self, ino: Ino, errno: Errno) -> Result<(), MemoryFailed> {
        let State { memory, errors, .. } = &mut *self.write();
        errors.replace(memory, ino, errno)
    }

    /// Undoes an inode's last write-back error, which no handle may have reported yet. `previous` is the
    /// error code before it.
    pub fn withdraw_late_error(&self, ino: Ino, previous: Errno) -> Result<(), MemoryFailed> {
        let State { memory, errors, .. } = &mut *self.write();
        errors.withdraw(memory, ino, previous)
    }

    /// Records that the mount has started moving to a new arena. Returns whether an earlier engine had
    /// already started that.
    pub fn abandon(&self) -> Result<bool, MemoryFailed> {
        crate::inherited::abandon(&mut self.write().memory)
    }

    /// Stores the FUSE replies from earlier sessions in a new arena.
    ///
    /// # Panics
    ///
    /// If they are longer than [`INHERITED_MAX`](crate::INHERITED_MAX).
    pub fn set_inherited_replies(&self, replies: &[u8]) -> Result<(), MemoryFailed> {
        crate::inherited::write(&mut self.write().memory, replies)
    }

    /// What [`Arena::set_inherited_replies`] has stored.
    pub fn inherited_replies(&self) -> Result<Vec<u8>, MemoryFailed> {
        crate::inherited::read(&self.read().memory)
    }

    /// Returns the inodes whose last write-back error is `errno`.
    pub fn files_with_late_error(&self, errno: Errno) -> Vec<Ino> {
        self.read().errors.with_errno(errno)
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }
}

/// Makes the bound in the header cover a sequence number that is about to be used.
fn raise_bound(state: &mut State, dseq: Dseq) -> Result<(), MemoryFailed> {
    if dseq.0 < state.header.dseq_below {
        return Ok(());
    }
    let header = Header { dseq_below: dseq.0 + DSEQ_STEP, ..state.header };
    state.set_header(header)
}

impl AsFd for Arena {
    /// Returns the memfd, for the processes that keep it open across engine restarts. [`Arena::recover`]
    /// takes a duplicate of it.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
