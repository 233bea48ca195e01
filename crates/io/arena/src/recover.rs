//! Recovers an arena from its memfd after the engine died.
//!
//! Only the shared memory survives, so all in-memory state is rebuilt from it:
//!
//! 1. Validate the header, and recover the command journal and the write-back errors.
//! 2. Increment the header's count of engines.
//! 3. In each chunk, follow the records from the start up to the first state word of zero. Skip freed
//!    records, and verify the checksums of the others.
//! 4. Zero the rest of the chunk, or all of it if it has no live records. Recovered chunks are not appended
//!    to.
//! 5. Sort the live records by sequence number and index them. Each counts as a request that the kernel may
//!    resend.
//!
//! A record that was being written at the crash has no state word yet. It is ignored, which is safe because
//! its request was never answered.
//!
//! A corrupt record is reported and dropped. If its header is corrupt, its length is unknown, and the rest of
//! its chunk is lost too. A corrupt command journal fails the recovery, because commands cannot be replayed
//! with a gap.

use std::os::fd::OwnedFd;

use checksum::crc32c;
use types::{Dseq, FILE_SIZE_MAX, Ino};

use crate::arena::Arena;
use crate::chunks::Chunks;
use crate::evidence::Evidence;
use crate::index::{Index, Record};
use crate::journal::CommandJournal;
use crate::late_errors::LateErrors;
use crate::layout::{
    self, HEAD, HEADER, Header, LayoutError, PAGE, STATE_ACCEPTED, STATE_FREED, STATE_NONE, STATE_TIMES_SET,
};
use crate::memory::{Memory, MemoryFailed};
use crate::recover_journal::FoundCommandJournal;
use crate::state::State;

/// Why an arena could not be recovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    /// The memory is not an arena of this release.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// A journal entry, a mark or the command slot is corrupt. Later entries cannot be located, and commands
    /// cannot be replayed with a gap.
    #[error("the arena's command journal is corrupt at offset {at:#x}")]
    JournalDamaged {
        /// The byte offset of the corruption in the arena.
        at: u64,
    },
    /// The memory cannot be read.
    #[error(transparent)]
    Memory(#[from] MemoryFailed),
}

/// The result of recovering an arena.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovery {
    /// The number of buffered writes that were recovered.
    pub records: usize,
    /// The accepted writes that are corrupt. They are dropped, and their data is lost.
    pub damaged: Vec<DamagedRecord>,
    /// The locally executed commands that the metadata service may not have yet.
    pub journal: FoundCommandJournal,
}

/// An accepted write that was lost to corruption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DamagedRecord {
    /// The byte offset of the record's header in the arena.
    pub at: u64,
    /// The write's inode and sequence number, if its header is intact. If not, all later records in its chunk
    /// are lost too.
    pub record: Option<(Ino, Dseq)>,
}

/// The records found by scanning one chunk.
#[derive(Default)]
struct Walk {
    tail: u64,
    live: Vec<Record>,
    damaged: Vec<DamagedRecord>,
}

impl Arena {
    /// Rebuilds an arena from its memfd, no matter when its engine died. That engine must no longer be
    /// running.
    ///
    /// Records that were committed just before the crash may reappear. Compare each inode's records with
    /// `(grant, applied)` in its metadata row.
    pub fn recover(fd: OwnedFd) -> Result<(Arena, Recovery), RecoverError> {
        let memory = Memory::from_fd(fd)?;
        if memory.len() < HEADER as u64 {
            return Err(LayoutError::NotAnArena.into());
        }
        let mut bytes = [0; HEADER];
        memory.read(0, &mut bytes)?;
        let header = Header::from_bytes(&bytes, memory.len())?;
        let (journal, found) = CommandJournal::recover(memory.clone())?;
        let mut state = State {
            next: Dseq(header.dseq_below),
            chunks: Chunks::new(header.geometry),
            index: Index::default(),
            evidence: Evidence::default(),
            errors: LateErrors::recover(&memory)?,
            rested: Dseq(0),
            header,
            memory,
        };
        // Increment the engine count first, so that IDs assigned by this engine cannot be confused with those
        // of an earlier one.
        state.set_header(Header { engines_before: header.engines_before + 1, ..header })?;
        let recovery = Recovery { journal: found, ..state.find_records()? };
        Ok((Arena::from_state(state, journal), recovery))
    }
}

impl State {
    fn find_records(&mut self) -> Result<Recovery, MemoryFailed> {
        let mut live = Vec::new();
        let mut recovery = Recovery::default();
        for chunk in 0..self.header.geometry.chunks() {
            let walk = self.walk(chunk)?;
            recovery.damaged.extend(&walk.damaged);
            if walk.live.is_empty() {
                // The chunk has no live records. Zero it before it is reused, in case it contains freed or
                // partial ones.
                self.memory.punch(self.header.geometry.chunk_at(chunk), self.header.geometry.stride())?;
            } else {
                self.clear_behind(chunk, walk.tail)?;
                self.chunks.found(chunk, walk.tail, walk.live.len() as u32);
                live.extend(walk.live);
            }
        }
        live.sort_by_key(|record| record.dseq);
        let mut last = Dseq(0);
        for record in live {
            if record.dseq > last {
                last = record.dseq;
                self.index.push(record);
                self.evidence.begin(record.unique, true);
            } else {
                recovery
                    .damaged
                    .push(DamagedRecord { at: record.at, record: Some((record.ino, record.dseq)) });
                if let Some(chunk) = self.chunks.drop_record(record.at) {
                    self.punch(chunk)?;
                }
            }
        }
        recovery.records = self.index.count();
        Ok(recovery)
    }

    /// Zeroes a chunk after its first `tail` bytes, where an incomplete record or records from an earlier use
    /// may remain. Only the dead engine knew how far they extend, and a recovery after the chunk's next reuse
    /// would run into them.
    fn clear_behind(&mut self, chunk: u32, tail: u64) -> Result<(), MemoryFailed> {
        let (from, stride) = (self.header.geometry.chunk_at(chunk), self.header.geometry.stride());
        let page_end = tail.next_multiple_of(PAGE);
        self.memory.write(from + tail, &[0; PAGE as usize][..(page_end - tail) as usize], &[])?;
        if page_end < stride { self.memory.punch(from + page_end, stride - page_end) } else { Ok(()) }
    }

    /// Scans a chunk's records from the start, up to the first position without a completed record.
    fn walk(&self, chunk: u32) -> Result<Walk, MemoryFailed> {
        let geometry = self.header.geometry;
        let from = geometry.chunk_at(chunk);
        let mut walk = Walk::default();
        while walk.tail + HEAD <= geometry.stride() {
            let at = from + walk.tail;
            let mut head = [0; HEAD as usize];
            self.memory.read(at, &mut head)?;
            let state = layout::state(&head);
            if state == STATE_NONE {
                break;
            }
            let sound = layout::head_from_bytes(&head, at).filter(|(record, _)| {
                let size = layout::footprint(record.len);
                let fits = record.len > 0 && walk.tail + size <= geometry.stride();
                fits && record.dseq.0 < self.header.dseq_below && record.offset <= FILE_SIZE_MAX
            });
            let Some((record, crc)) = sound else {
                walk.damaged.push(DamagedRecord { at, record: None });
                break;
            };
            walk.tail += layout::footprint(record.len);
            if state == STATE_FREED {
                continue;
            }
            let mut data = vec![0; record.len as usize];
            self.memory.read(record.data_at(), &mut data)?;
            if matches!(state, STATE_ACCEPTED | STATE_TIMES_SET) && crc32c(&data) == crc {
                walk.live.push(record);
            } else {
                walk.damaged.push(DamagedRecord { at, record: Some((record.ino, record.dseq)) });
            }
        }
        Ok(walk)
    }
}
