//! The state protected by an arena's lock, and the writes that change its shared memory.

use types::{Dseq, Ino};

use crate::chunks::Chunks;
use crate::evidence::Evidence;
use crate::index::{Index, Record};
use crate::late_errors::LateErrors;
use crate::layout::{self, Header, STATE_ACCEPTED, STATE_FREED, STATE_NONE};
use crate::memory::{Memory, MemoryFailed};

/// The zeros written after a record in a reused chunk: its padding, and the zero state word that ends a
/// recovery scan.
const ZEROS: [u8; 16] = [0; 16];

/// The mutable state of an arena. There is one writer at a time, so after a crash only the last record of the
/// open chunk can be incomplete.
pub(crate) struct State {
    pub(crate) memory: Memory,
    pub(crate) header: Header,
    pub(crate) next: Dseq,
    pub(crate) chunks: Chunks,
    pub(crate) index: Index,
    pub(crate) evidence: Evidence,
    pub(crate) errors: LateErrors,
    /// The value of `next` at the last call of [`Arena::trim`](crate::Arena::trim), used to detect an idle
    /// arena.
    pub(crate) rested: Dseq,
}

impl State {
    pub(crate) fn set_header(&mut self, header: Header) -> Result<(), MemoryFailed> {
        // The header fits in one page, so a kill leaves either the old or the new version.
        self.memory.write(0, &header.to_bytes(), &[])?;
        self.header = header;
        Ok(())
    }

    /// Writes a record, and then commits it by writing its state word. That word lies within one page, so its
    /// write is atomic, and the kernel makes a process's writes visible in order.
    pub(crate) fn lay(&mut self, record: &Record, crc: u32, data: &[u8]) -> Result<(), MemoryFailed> {
        let size = layout::footprint(record.len);
        let stale = self.chunks.stale_bytes_behind(record.at, layout::HEAD + u64::from(record.len));
        let zeros = stale.min(size + 8 - layout::HEAD - u64::from(record.len));
        let head = layout::head_to_bytes(record, crc);
        self.memory.write_parts(record.at, [&head, data, &ZEROS[..zeros as usize]])?;
        self.memory.write(record.at, &STATE_ACCEPTED.to_le_bytes(), &[])
    }

    /// Finds the offset for the next record. Before a new chunk is opened, the current one is released if it
    /// has no live records.
    pub(crate) fn place(&mut self, size: u64) -> Result<Option<u64>, MemoryFailed> {
        let place = self.chunks.place(size);
        if place.is_some_and(|at| self.chunks.is_open(at)) {
            return Ok(place);
        }
        if let Some(dead) = self.chunks.retire() {
            self.release(dead)?;
        }
        let place = self.chunks.place(size);
        if place.is_some() {
            return Ok(place);
        }
        self.punch_spares()?;
        Ok(self.chunks.place(size))
    }

    /// Abandons the space of a record whose write failed.
    pub(crate) fn give_up(&mut self, at: u64, size: u64) {
        if let Some(chunk) = self.chunks.spoilt(at, size) {
            // If releasing the chunk fails too, it stays unused. The caller gets the original error.
            let _ = self.punch(chunk);
        }
    }

    pub(crate) fn free(&mut self, ino: Ino, through: Dseq) -> (u64, Result<(), MemoryFailed>) {
        let gone = self.index.pop_through(ino, through);
        let bytes = gone.iter().map(|record| u64::from(record.len)).sum();
        let gone = self.evidence.keep(gone);
        (bytes, self.let_go(&gone))
    }

    /// Frees the space of records that are no longer needed.
    pub(crate) fn let_go(&mut self, gone: &[Record]) -> Result<(), MemoryFailed> {
        let mut result = Ok(());
        let mut shared = Vec::new();
        for record in gone {
            match self.chunks.drop_record(record.at) {
                Some(chunk) => result = result.and(self.release(chunk)),
                None => shared.push(record.at),
            }
        }
        for at in shared {
            if self.chunks.is_kept(at) {
                result = result.and(self.memory.write(at, &STATE_FREED.to_le_bytes(), &[]));
            }
        }
        if self.index.count() == 0 {
            result = result.and(self.punch_spares());
        }
        result
    }

    /// Frees a chunk without live records. While writes keep coming it keeps its pages, because writing to fresh pages and
    /// punching them takes longer than the copy itself.
    fn release(&mut self, chunk: u32) -> Result<(), MemoryFailed> {
        if self.index.count() == 0 || !self.chunks.wants_spare() {
            return self.punch(chunk);
        }
        self.memory.write(self.header.geometry.chunk_at(chunk), &STATE_NONE.to_le_bytes(), &[])?;
        self.chunks.spared(chunk);
        Ok(())
    }

    /// Gives back the pages of all spare chunks.
    pub(crate) fn punch_spares(&mut self) -> Result<(), MemoryFailed> {
        while let Some(chunk) = self.chunks.take_spare() {
            self.punch(chunk)?;
        }
        Ok(())
    }

    pub(crate) fn punch(&mut self, chunk: u32) -> Result<(), MemoryFailed> {
        let geometry = self.header.geometry;
        self.memory.punch(geometry.chunk_at(chunk), geometry.stride())?;
        self.chunks.punched(chunk);
        Ok(())
    }

    pub(crate) fn overlay(&self, ino: Ino, offset: u64, buf: &mut [u8]) -> Result<u64, MemoryFailed> {
        let mut laid = 0;
        for (range, at) in self.index.shown(ino, offset..offset.saturating_add(buf.len() as u64)) {
            let part = &mut buf[(range.start - offset) as usize..(range.end - offset) as usize];
            self.memory.read(at, part)?;
            laid += range.end - range.start;
        }
        Ok(laid)
    }
}
