//! An arena: writes are accepted, shown, and freed when they are in the rows.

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
use crate::journal::CommandJournal;
use crate::late_errors::{LateError, LateErrors};
use crate::layout::{self, Geometry, Header, Owner, STATE_TIMES_SET};
use crate::memory::{Memory, MemoryFailed};
use crate::state::State;

/// How many dseqs one write of the header sets aside.
const DSEQ_STEP: u64 = 1 << 16;
/// The most bytes of one record: an extent, so that a whole one can be sealed from it.
pub const RECORD_MAX: usize = EXTENT_MAX as usize;

/// How large an arena is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The most bytes of memory that records may take, their heads included; whole pages, at least two chunks.
    pub capacity: u64,
    /// Bytes of a chunk, the unit in which memory is given back: whole pages, at most 64 MiB. A record is at most as
    /// long, and at most 1 MiB.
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
    /// The write grant that allows it.
    pub grant: Grant,
    /// First byte in the file.
    pub offset: u64,
    /// The kernel's number of the request, without its resend bit; 0 for none. With a number [`Arena::answered`] has
    /// to be called at last, or the record stays for ever.
    pub unique: u64,
    /// Now.
    pub time: Nanos,
    /// The writer may not keep set-id bits and capabilities.
    pub kill_priv: bool,
    /// The bytes, 1 to 1 MiB.
    pub data: &'a [u8],
}

/// Why an arena was not made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CreateError {
    /// The sizes are out of their ranges.
    #[error("arena capacity {} or chunk size {} is out of range (whole pages, two chunks to 1 TiB)", .0.capacity, .0.chunk_bytes)]
    Options(Options),
    /// There is no memory for it.
    #[error(transparent)]
    Memory(#[from] MemoryFailed),
}

/// Why a write was not accepted. Nothing of it shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AcceptError {
    /// There is no room until records are freed (see [`Arena::on_freed`]). At least one record is live.
    #[error("the arena is full")]
    ArenaFull,
    /// A record holds 1 byte to 1 MiB, and no more than a chunk.
    #[error("record length {0} is out of range (1 byte to one chunk)")]
    Length(usize),
    /// It reaches over the largest offset of a file, 2^63 - 1.
    #[error("write offset {0} is out of range (the write must end at or before 2^63 - 1)")]
    Offset(u64),
    /// There is no memory for it, although the arena has room.
    #[error(transparent)]
    Memory(#[from] MemoryFailed),
}

/// The accepted writes of one mount. All methods can be called from any thread and block only on memory copies.
pub struct Arena {
    pub(crate) state: RwLock<State>,
    journal: Arc<CommandJournal>,
    fd: Arc<OwnedFd>,
    owner: Owner,
    geometry: Geometry,
    freed: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Arena {
    /// The memory with which any record finds room as soon as what was accepted before is freed: two chunks of 1 MiB.
    pub const LEAST: u64 = 2 * (RECORD_MAX as u64 + layout::PAGE);

    /// Makes an empty arena. It takes no memory but for its header, the journal's and the slot.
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

    /// Makes an empty arena of the same size for the mount's next session. It counts the same engines, and has the same late errors
    /// if it `keeps_errors`.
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

    /// Whose it is.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// The commands that the mount has run itself.
    pub fn journal(&self) -> &Arc<CommandJournal> {
        &self.journal
    }

    /// How many engines have had it before this one: what each of them alone has numbered can be told apart by it.
    pub fn engines_before(&self) -> u64 {
        self.read().header.engines_before
    }

    /// Raises the format to the version that allows logged writes and grant 0. An engine of release 0.1, which would
    /// mishandle both, refuses the arena from then on.
    pub fn allow_intents(&self) -> Result<(), MemoryFailed> {
        self.raise_version(layout::WITH_INTENTS)
    }

    /// The same for the intents of encrypted volumes and shared mounts, which an engine of release 0.2 would mishandle.
    pub fn allow_extended_intents(&self) -> Result<(), MemoryFailed> {
        self.raise_version(layout::WITH_EXTENDED_INTENTS)
    }

    fn raise_version(&self, version: u32) -> Result<(), MemoryFailed> {
        if self.read().header.version >= version {
            return Ok(());
        }
        let mut state = self.write();
        let header = Header { version: version.max(state.header.version), ..state.header };
        state.set_header(header)
    }

    /// Copies a write into the arena. On return it survives the engine and shows in [`Arena::overlay`].
    pub fn accept(&self, write: Write<'_>) -> Result<Dseq, AcceptError> {
        self.add(write, None)
    }

    /// As [`Arena::accept`], for a write that an earlier session has numbered. Later writes get higher numbers.
    ///
    /// # Panics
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
        if dseq.0 >= state.header.dseq_below {
            let header = Header { dseq_below: dseq.0 + DSEQ_STEP, ..state.header };
            state.set_header(header)?;
        }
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

    /// The live records of an inode up to `through`, in dseq order.
    pub fn records(&self, ino: Ino, through: Dseq) -> Vec<Record> {
        self.read().index.records(ino).take_while(|record| record.dseq <= through).copied().collect()
    }

    /// The first `max` live records of an inode above `after`, in dseq order.
    pub fn records_after(&self, ino: Ino, after: Dseq, max: usize) -> Vec<Record> {
        self.read().index.records_after(ino, after).take(max).copied().collect()
    }

    /// Copies the bytes of a record into `buf`, which is as long. `false` if it is live no more.
    ///
    /// # Panics
    /// If `buf` has another length.
    pub fn read_record(&self, record: &Record, buf: &mut [u8]) -> Result<bool, MemoryFailed> {
        assert_eq!(buf.len(), record.len as usize, "the buffer is as long as the record");
        let state = self.read();
        match state.index.find(record.ino, record.dseq) {
            Some(live) => state.memory.read(live.data_at(), buf).map(|()| true),
            None => Ok(false),
        }
    }

    /// Lays all live records of an inode over `buf`, which holds the file's bytes from `offset` on; a later record
    /// lies on top. Answers how many bytes of `buf` they are.
    pub fn overlay(&self, ino: Ino, offset: u64, buf: &mut [u8]) -> Result<u64, MemoryFailed> {
        self.read().overlay(ino, offset, buf)
    }

    /// As [`Arena::overlay`], with the records up to `through` only.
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

    /// The times of a file are set: its newest record, as it is now, does not move them when it is committed. For the next
    /// engine, which finds it in [`Record::times_set`].
    pub fn times_are_set(&self, ino: Ino) -> Result<(), MemoryFailed> {
        let mut state = self.write();
        let State { memory, index, .. } = &mut *state;
        let newest = index.last(ino).and_then(|last| index.find(ino, last));
        newest.map_or(Ok(()), |record| memory.write(record.at, &STATE_TIMES_SET.to_le_bytes(), &[]))
    }

    /// Whether records hide every byte of the file from `offset` on for `len` bytes: then the map need not be read.
    pub fn covers(&self, ino: Ino, offset: u64, len: u64) -> bool {
        let range = offset..offset.saturating_add(len);
        let shown: u64 = self.read().index.shown(ino, range.clone()).map(|(r, _)| r.end - r.start).sum();
        shown == range.end - range.start
    }

    /// Whether records have any byte of the file in `range`.
    pub fn has_any(&self, ino: Ino, range: Range<u64>) -> bool {
        self.read().index.shown(ino, range).next().is_some()
    }

    /// The records of an inode up to `through` are in the rows, or are not wanted any more: they show no more, and go
    /// unless their request may come again. A chunk without live records gives its memory back, but for the one where
    /// the next record goes. Answers the bytes of data that show no more.
    ///
    /// If the engine dies meanwhile any of them may still be there for the next one, which compares them with the
    /// inode row's `(grant, applied)`. On an error they are gone for this engine all the same.
    pub fn mapped(&self, ino: Ino, through: Dseq) -> Result<u64, MemoryFailed> {
        let (bytes, freed) = self.write().free(ino, through);
        if bytes > 0 {
            self.tell_freed();
        }
        freed.map(|()| bytes)
    }

    /// A request has its reply, or will not come again for another reason: what is kept of it may go.
    pub fn answered(&self, unique: u64) -> Result<(), MemoryFailed> {
        self.end(|evidence| evidence.end(unique))
    }

    /// No request of an earlier engine comes again but for these.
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

    /// `tell` is called each time that records were freed, by the thread that did it, with no lock held. Only the first
    /// call of this counts.
    pub fn on_freed(&self, tell: impl Fn() + Send + Sync + 'static) {
        // A second caller would take the wake-ups of the first.
        drop(self.freed.set(Box::new(tell)));
    }

    /// The last record of a request that is not [`Arena::answered`]: it was accepted and is to be answered, not applied
    /// again.
    pub fn find_unique(&self, unique: u64) -> Option<Record> {
        let state = self.read();
        state.index.find_unique(unique).or_else(|| state.evidence.find(unique))
    }

    /// The live records of an inode in sum, `None` if it has none.
    pub fn summary(&self, ino: Ino) -> Option<Summary> {
        self.read().index.summary(ino)
    }

    /// At most `max` inodes with live records, the one with the oldest record first.
    pub fn dirty(&self, max: usize) -> Vec<Summary> {
        let state = self.read();
        state.index.by_age().take(max).filter_map(|ino| state.index.summary(ino)).collect()
    }

    /// Bytes of data in live records.
    pub fn dirty_bytes(&self) -> u64 {
        self.read().index.bytes()
    }

    /// How many records are live.
    pub fn record_count(&self) -> usize {
        self.read().index.count()
    }

    /// Bytes of memory that records take of [`Arena::capacity`]: their heads, and what is freed but shares a chunk
    /// with live ones, included. Flush before it gets near.
    pub fn used(&self) -> u64 {
        self.read().chunks.used()
    }

    /// Takes memory for records from what all arenas have together, from now on: also for those that are there. Each needs a
    /// part of its own there, of [`Arena::LEAST`] bytes.
    pub fn share(&self, budget: &Arc<Budget>) {
        self.write().chunks.share(budget.join());
    }

    /// The most bytes that [`Arena::used`] may reach now: no more than [`Arena::capacity`], and less while others use much of
    /// what they share with this one.
    pub fn room(&self) -> u64 {
        self.read().chunks.room()
    }

    /// Gives back memory that is kept for later records, if none was accepted since the last call or other arenas need it.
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

    /// The most bytes that [`Arena::used`] may ever reach.
    pub fn capacity(&self) -> u64 {
        self.geometry.capacity
    }

    /// Bytes of memory that the whole takes of the machine, as the kernel counts them.
    pub fn resident(&self) -> Result<u64, MemoryFailed> {
        self.read().memory.resident()
    }

    /// What went wrong with accepted writes of an inode so far.
    pub fn late_error(&self, ino: Ino) -> LateError {
        self.read().errors.get(ino)
    }

    /// An accepted write of an inode was lost: each open handle gets the error once. Survives the engine.
    pub fn raise_late_error(&self, ino: Ino, errno: Errno) -> Result<LateError, MemoryFailed> {
        let mut state = self.write();
        let State { memory, errors, .. } = &mut *state;
        errors.raise(memory, ino, errno)?;
        Ok(errors.get(ino))
    }

    /// Changes the last late error of an inode without raising it again.
    pub fn replace_late_error(&self, ino: Ino, errno: Errno) -> Result<(), MemoryFailed> {
        let State { memory, errors, .. } = &mut *self.write();
        errors.replace(memory, ino, errno)
    }

    /// Takes back the last late error of an inode, which no handle may have seen. `previous` is the error before it.
    pub fn withdraw_late_error(&self, ino: Ino, previous: Errno) -> Result<(), MemoryFailed> {
        let State { memory, errors, .. } = &mut *self.write();
        errors.withdraw(memory, ino, previous)
    }

    /// Notes that the mount has begun to leave this arena for a new one. Returns whether an earlier engine had begun already.
    pub fn abandon(&self) -> Result<bool, MemoryFailed> {
        crate::inherited::abandon(&mut self.write().memory)
    }

    /// Stores the replies of earlier sessions in a new arena.
    ///
    /// # Panics
    /// If they are longer than [`INHERITED_MAX`](crate::INHERITED_MAX).
    pub fn set_inherited_replies(&self, replies: &[u8]) -> Result<(), MemoryFailed> {
        crate::inherited::write(&mut self.write().memory, replies)
    }

    /// What [`Arena::set_inherited_replies`] has stored.
    pub fn inherited_replies(&self) -> Result<Vec<u8>, MemoryFailed> {
        crate::inherited::read(&self.read().memory)
    }

    /// The inodes whose last late error is `errno`.
    pub fn files_with_late_error(&self, errno: Errno) -> Vec<Ino> {
        self.read().errors.with_errno(errno)
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }
}

impl AsFd for Arena {
    /// The memory's descriptor, for keepers: [`Arena::recover`] takes a duplicate of it.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
