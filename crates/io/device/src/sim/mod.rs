//! An in-memory disk that simulates real failures, deterministically for a given seed.
//!
//! A write is *in flight* until its future has been polled to completion. It then stays in the volatile cache
//! until a flush, unless it is a durable write. A power cut keeps an arbitrary subset of the blocks that are
//! not durable, and tears some of them. A caller that flushes before a write has completed, or acknowledges
//! before a flush has completed, therefore loses data here as it would on a real disk.

mod cache;
mod fault;
mod pages;

pub use cache::Keep;
pub use fault::Fault;

use crate::file_disk::{MAX_IO, check_fit, check_write};
use crate::oneshot::ready;
use crate::{BlockDev, Durability, Geometry, IoBuf, IoClass, IoError, IoFuture, IoVec};
use cache::Cache;
use fault::Faults;
use parking_lot::{Mutex, MutexGuard};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use types::{BLOCK, ByteOffset, Errno};

/// The kind of a logged operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpKind {
    /// A read.
    Read,
    /// A write.
    Write(Durability),
    /// A flush.
    Flush,
}

/// An entry in a simulated disk's log of operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpRecord {
    /// The kind of operation.
    pub kind: OpKind,
    /// The byte offset, or 0 for a flush.
    pub at: u64,
    /// The length in bytes, or 0 for a flush.
    pub len: u64,
    /// The number of unflushed blocks just after the operation started.
    pub at_risk: usize,
}

/// A simulated disk. Clones share its state; [`SimDisk::after_power_cut`] and [`SimDisk::fork`] create
/// independent disks.
///
/// Like a real disk, it is poisoned by a failed write or flush: all later operations return
/// [`IoError::Gone`].
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    bytes: u64,
    first_writes_cost: bool,
    is_written: bool,
}

struct State {
    cache: Cache,
    faults: Faults,
    log: Vec<OpRecord>,
    /// A snapshot of the cache at the start of each operation, if recording is enabled.
    history: Option<Vec<Cache>>,
    gone: bool,
}

/// A snapshot of a simulated disk's content, which a test can restore later.
#[derive(Clone)]
pub struct SimImage {
    cache: Cache,
    bytes: u64,
}

impl SimDisk {
    /// A disk of zeros, `bytes` rounded down to whole blocks. Memory is taken only for blocks that are not zero.
    pub fn new(bytes: u64) -> SimDisk {
        let bytes = bytes - bytes % BLOCK;
        SimDisk::with(Cache::new(bytes / BLOCK), bytes)
    }

    fn with(cache: Cache, bytes: u64) -> SimDisk {
        let state = State { cache, faults: Faults::default(), log: Vec::new(), history: None, gone: false };
        SimDisk { state: Arc::new(Mutex::new(state)), bytes, first_writes_cost: false, is_written: false }
    }

    /// Makes the disk report that the first write to each block is slow, as a preallocated file does.
    pub fn like_a_file(self) -> SimDisk {
        SimDisk { first_writes_cost: true, ..self }
    }

    /// As [`SimDisk::like_a_file`], for a file whose blocks have all been written before.
    pub fn like_a_written_file(self) -> SimDisk {
        SimDisk { is_written: true, ..self.like_a_file() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Injects a fault, which takes effect immediately or at the operation that it names. Operations count
    /// from 1.
    pub fn inject(&self, fault: Fault) {
        let mut state = self.state();
        let State { cache, faults, .. } = &mut *state;
        faults.add(fault, cache);
    }

    /// Returns the number of operations submitted so far. The next operation has this number plus one.
    pub fn operations(&self) -> u64 {
        self.state().log.len() as u64
    }

    /// Returns all operations so far. Rejected ones (`Gone`, `Misfit`) are omitted, except the one that a
    /// power cut interrupted.
    pub fn op_log(&self) -> Vec<OpRecord> {
        self.state().log.clone()
    }

    /// Returns how many blocks a power cut could lose now. If it is 0, a cut would test nothing.
    pub fn at_risk(&self) -> usize {
        self.state().cache.at_risk()
    }

    /// Starts recording the disk's state at each operation, for [`SimDisk::cut_at`].
    pub fn record_history(&self) {
        let mut state = self.state();
        let now = state.cache.clone();
        // Earlier operations were not recorded, so their entries hold the state at the start of the
        // recording.
        state.history = Some(vec![now; state.log.len()]);
    }

    /// Returns a copy of the disk as it would be after a power cut now. `keep` selects which unflushed blocks
    /// survive. Of the injected faults, only unreadable blocks carry over. The cost is proportional to the
    /// number of unflushed blocks.
    pub fn after_power_cut(&self, seed: u64, keep: Keep) -> SimDisk {
        SimDisk::with(self.state().cache.cut(seed, keep), self.bytes)
    }

    /// Returns a copy of the disk as it would be after a power cut while operation `op` (counted from 1) was
    /// in flight. Everything acknowledged while [`SimDisk::operations`] was below `op` must be present.
    /// Returns `None` if that operation was not recorded.
    pub fn cut_at(&self, op: u64, seed: u64, keep: Keep) -> Option<SimDisk> {
        let state = self.state();
        let cache = state.history.as_ref()?.get(usize::try_from(op.checked_sub(1)?).ok()?)?;
        Some(SimDisk::with(cache.cut(seed, keep), self.bytes))
    }

    /// Returns a copy of the disk as a restarted process would find it after a kill: the volatile cache is
    /// intact, and the disk is not poisoned and has no pending faults.
    pub fn fork(&self) -> SimDisk {
        SimDisk::with(self.state().cache.rebased(), self.bytes)
    }

    /// Takes a snapshot of the content. Restore it with [`SimDisk::from_image`] to simulate a rolled-back
    /// disk.
    pub fn image(&self) -> SimImage {
        SimImage { cache: self.state().cache.rebased(), bytes: self.bytes }
    }

    /// Creates a disk with the content of a snapshot.
    pub fn from_image(image: &SimImage) -> SimDisk {
        SimDisk::with(image.cache.clone(), image.bytes)
    }

    /// Reads `len` bytes at offset `at` for a test, ignoring injected faults. The range must be inside the
    /// disk.
    pub fn peek(&self, at: u64, len: usize) -> Vec<u8> {
        let state = self.state();
        let mut bytes = vec![0; len];
        for (n, byte) in bytes.iter_mut().enumerate() {
            let place = at + n as u64;
            *byte = state.cache.latest(place / BLOCK).map_or(0, |page| page[(place % BLOCK) as usize]);
        }
        bytes
    }

    /// Durably overwrites bytes without an I/O operation, to simulate bit rot or another program's writes.
    pub fn poke(&self, at: u64, bytes: &[u8]) {
        let mut state = self.state();
        for (n, byte) in bytes.iter().enumerate() {
            let place = at + n as u64;
            state.cache.overwrite(place / BLOCK, |page| page[(place % BLOCK) as usize] = *byte);
        }
    }
}

impl State {
    /// Logs a new operation and returns its number. Fails without any effect if the disk is unavailable.
    fn begin(&mut self, kind: OpKind, at: u64, len: u64) -> Result<u64, IoError> {
        if self.gone {
            return Err(IoError::Gone);
        }
        self.log.push(OpRecord { kind, at, len, at_risk: 0 });
        Ok(self.log.len() as u64)
    }

    /// Records the disk's state at the start of operation `op`, then applies any fault injected for it.
    fn under_way(&mut self, op: u64) -> Result<(), IoError> {
        let record = self.log[op as usize - 1];
        self.log[op as usize - 1].at_risk = self.cache.at_risk();
        if let Some(history) = &mut self.history {
            history.push(self.cache.clone());
        }
        if self.faults.power_is_off(op) {
            self.gone = true;
            return Err(IoError::Gone);
        }
        let Some(errno) = self.faults.errno(op) else { return Ok(()) };
        self.gone = record.kind != OpKind::Read;
        let name = match record.kind {
            OpKind::Read => "read",
            OpKind::Write(_) => "write",
            OpKind::Flush => "flush",
        };
        Err(IoError::Failed { op: name, at: record.at, len: record.len, errno })
    }

    fn read(&mut self, at: u64, mut buf: IoBuf) -> Result<IoBuf, IoError> {
        let len = buf.len() as u64;
        let op = self.begin(OpKind::Read, at, len)?;
        self.under_way(op)?;
        for (n, block) in buf.chunks_mut(BLOCK as usize).enumerate() {
            let number = at / BLOCK + n as u64;
            if self.cache.is_unreadable(number) {
                return Err(IoError::Failed { op: "read", at, len, errno: Errno::EIO });
            }
            match self.cache.latest(number) {
                Some(page) => block.copy_from_slice(&page[..]),
                None => block.fill(0),
            }
        }
        Ok(buf)
    }

    fn write(&mut self, at: u64, bufs: &IoVec, sync: Durability) -> Result<u64, IoError> {
        let len = bufs.iter().map(|buf| buf.len() as u64).sum();
        let op = self.begin(OpKind::Write(sync), at, len)?;
        let place = self.faults.place(op, at).filter(|place| place.saturating_add(len) <= self.cache.bytes());
        let blocks = bufs.iter().flat_map(|buf| buf.as_chunks::<{ BLOCK as usize }>().0);
        if let Some(place) = place {
            for (n, block) in blocks.enumerate() {
                self.cache.write(op, place / BLOCK + n as u64, Arc::new(*block));
            }
        }
        self.under_way(op)?;
        Ok(op)
    }

    fn flush(&mut self) -> Result<u64, IoError> {
        let op = self.begin(OpKind::Flush, 0, 0)?;
        self.under_way(op)?;
        self.cache.note_flush(op);
        Ok(op)
    }

    /// Applies the effect of operation `op` completing, which happens when its future is polled.
    fn complete(&mut self, op: u64) -> Result<(), IoError> {
        if self.gone {
            return Err(IoError::Gone);
        }
        match self.log[op as usize - 1].kind {
            OpKind::Read => {}
            OpKind::Write(Durability::Buffered) => self.cache.complete(op),
            OpKind::Write(Durability::Durable) => {
                self.cache.complete(op);
                if !self.faults.cache_lies(op) {
                    self.cache.persist_write(op);
                }
            }
            OpKind::Flush if planted_bugs::is(planted_bugs::Bug::NoFlush) || self.faults.cache_lies(op) => {}
            OpKind::Flush => self.cache.persist_flushed(op),
        }
        Ok(())
    }
}

/// The future of a simulated write or flush. The operation completes at the first poll.
struct Completion<T> {
    disk: SimDisk,
    op: u64,
    answer: Option<T>,
}

impl<T: Unpin> Future for Completion<T> {
    type Output = Result<T, IoError>;

    fn poll(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = self.answer.take().expect("a disk's future was polled after it was ready");
        let op = self.op;
        Poll::Ready(self.disk.state().complete(op).map(|()| answer))
    }
}

impl BlockDev for SimDisk {
    fn geometry(&self) -> Geometry {
        Geometry {
            bytes: self.bytes,
            max_io: MAX_IO,
            volatile_cache: true,
            first_writes_cost: self.first_writes_cost,
        }
    }

    fn is_written(&self, _part: std::ops::Range<u64>) -> bool {
        self.is_written
    }

    fn read(&self, at: ByteOffset, buf: IoBuf, _class: IoClass) -> IoFuture<IoBuf> {
        if let Err(misfit) = check_fit(self.bytes, at.0, buf.len() as u64) {
            return ready(Err(misfit));
        }
        ready(self.state().read(at.0, buf))
    }

    fn write(&self, at: ByteOffset, bufs: IoVec, sync: Durability, _class: IoClass) -> IoFuture<IoVec> {
        if let Err(misfit) = check_write(self.bytes, at.0, &bufs) {
            return ready(Err(misfit));
        }
        let begun = self.state().write(at.0, &bufs, sync);
        match begun {
            Ok(op) => Box::pin(Completion { disk: self.clone(), op, answer: Some(bufs) }),
            Err(error) => ready(Err(error)),
        }
    }

    fn flush(&self) -> IoFuture<()> {
        let begun = self.state().flush();
        match begun {
            Ok(op) => Box::pin(Completion { disk: self.clone(), op, answer: Some(()) }),
            Err(error) => ready(Err(error)),
        }
    }
}

#[cfg(test)]
mod tests;
