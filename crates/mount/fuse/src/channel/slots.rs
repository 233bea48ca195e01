//! Request slots: shared memory that saves requests for the next engine, on kernels that cannot resend them (before
//! Linux 6.9) or cannot do so safely.
//!
//! Without resending, a request that a dead engine had read would never be answered, and its caller would hang. So
//! the kernel writes each request directly into a slot of a memory file that the holder keeps open. The layout is in
//! docs/FORMATS/requests.md.
//!
//! Each reader thread owns one slot. If a request has to wait, it is copied to another slot, and the reader
//! continues. The first word of a slot is the request's length, and 0 means that the slot is empty.
//!
//! # Invariants
//!
//! - From the moment it is read until it is answered, a request is in at least one slot.
//! - A copy becomes valid only when it is complete, because its length is written last. The original is cleared after
//!   that.
//! - A slot is reused only when it is empty.
//!
//! # Recovery
//!
//! A new engine runs the saved requests before it reads any. A crash during a copy leaves a request in two slots, so
//! duplicates are dropped by request ID. A crash right after a reply leaves an answered request, so the engine first
//! asks the kernel whether it still waits for each one.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FallocateFlags, fallocate};

use super::buffer::HEAD;
use crate::mapping::Mapping;
use crate::prefault;

const MAGIC: [u8; 8] = *b"HFREQS\x01\x00";

/// The largest page size of any supported kernel. Every slot starts at a multiple of it, and the file header takes up
/// one such page.
const PAGE: usize = 64 << 10;

/// All slots of a mount.
pub(super) struct RequestSlots {
    memory: OwnedFd,
    slot_len: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The free slots, each with the number of leading bytes that are known to be backed by memory.
    free: Vec<(Mapping, usize)>,
    /// The total number of slots in the memory file.
    count: u64,
}

/// A slot that is in use. Dropping it frees the slot, unless its request is unanswered and must stay for the next
/// engine.
pub(super) struct RequestSlot {
    /// The slot's memory. It is `None` only during `drop`.
    mapping: Option<Mapping>,
    slots: Arc<RequestSlots>,
    /// An upper bound on the number of leading bytes that are backed by memory.
    settled: usize,
    /// The number of leading bytes that are known to be backed by memory.
    allocated: usize,
    pub(super) purpose: Purpose,
}

/// What a slot is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// A reader thread reads requests into the slot.
    Reading,
    /// The slot holds a waiting request that was moved out of a reader's slot.
    Waiting,
    /// The slot holds a request that an earlier engine had read.
    Left,
}

impl RequestSlots {
    /// Opens the slots in `memory`, and initializes it if it is empty. Also returns the slots in which an earlier
    /// engine left requests. `max_write` is the mount's maximum WRITE size.
    pub(super) fn open(memory: OwnedFd, max_write: u32) -> io::Result<(Arc<RequestSlots>, Vec<RequestSlot>)> {
        let slot_len = (HEAD + max_write as usize).next_multiple_of(PAGE);
        let head = [&MAGIC[..], &(slot_len as u64).to_ne_bytes()].concat();
        let len = rustix::fs::fstat(&memory)?.st_size as u64;
        let mut found = [0; 16];
        if len == 0 {
            rustix::io::pwrite(&memory, &head, 0)?;
        } else if rustix::io::pread(&memory, &mut found, 0)? != head.len() || found[..] != head {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "unsupported format version"));
        }
        let count = len.saturating_sub(PAGE as u64) / slot_len as u64;
        let slots =
            Arc::new(RequestSlots { memory, slot_len, state: Mutex::new(State { free: Vec::new(), count }) });
        let (mut left, mut known) = (Vec::new(), BTreeSet::new());
        for at in 0..count {
            let mapping = Some(slots.map(at)?);
            let slot = RequestSlot {
                mapping,
                slots: Arc::clone(&slots),
                settled: slot_len,
                allocated: 0,
                purpose: Purpose::Left,
            };
            match slot.request().get(8..16) {
                Some(unique) if known.insert(unique.to_vec()) => left.push(slot),
                // The slot is empty or a duplicate. Duplicates occur if an engine died while moving a request.
                _ => slot.end(),
            }
        }
        Ok((slots, left))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn map(&self, at: u64) -> io::Result<Mapping> {
        Mapping::new(self.memory.as_fd(), PAGE as u64 + at * self.slot_len as u64, self.slot_len)
    }

    /// Takes an empty slot, and allocates memory for its first `bytes` bytes.
    fn take(self: &Arc<RequestSlots>, bytes: usize, purpose: Purpose) -> io::Result<RequestSlot> {
        debug_assert!(bytes <= self.slot_len, "every request fits in one slot");
        let mut state = self.state();
        let (mapping, allocated) = match state.free.pop() {
            Some(free) => free,
            None => {
                rustix::fs::ftruncate(&self.memory, PAGE as u64 + (state.count + 1) * self.slot_len as u64)?;
                let mapping = self.map(state.count)?;
                state.count += 1;
                (mapping, 0)
            }
        };
        drop(state);
        let offset = mapping.offset;
        let mut slot = RequestSlot {
            mapping: Some(mapping),
            slots: Arc::clone(self),
            settled: bytes,
            allocated,
            purpose,
        };
        // Allocate now, because a store to a missing page would kill this process if memory is exhausted.
        // fallocate(2) locks the whole file, so skip it if the pages exist.
        if bytes > allocated {
            fallocate(&self.memory, FallocateFlags::KEEP_SIZE, offset, bytes as u64)?;
            slot.allocated = bytes;
        }
        Ok(slot)
    }

    /// Takes a slot for a reader thread to read requests into. All its pages are faulted in, for the reason given in
    /// [`super::buffer`].
    pub(super) fn reading(self: &Arc<RequestSlots>) -> io::Result<Arc<RequestSlot>> {
        let mut slot = self.take(self.slot_len, Purpose::Reading)?;
        if let Some(mapping) = &mut slot.mapping {
            prefault::touch_pages(mapping.bytes_mut());
        }
        Ok(Arc::new(slot))
    }
}

impl RequestSlot {
    fn mapping(&self) -> &Mapping {
        self.mapping.as_ref().expect("only a dropped slot has none")
    }

    /// Marks the slot as empty, because its request needs no reply any more.
    pub(super) fn end(&self) {
        self.mapping().length().store(0, Ordering::Release);
    }

    /// Waits for the next request. See read(2), and fuse(4) for what the errors mean.
    pub(super) fn read(&self, device: BorrowedFd<'_>) -> Result<&[u8], rustix::io::Errno> {
        self.end();
        let Mapping { at, len, .. } = self.mapping();
        // SAFETY: the mapping is `len` bytes long. Only this reader thread accesses the slot's request, and it has
        // already copied the previous one.
        #[allow(unsafe_code)]
        let read = unsafe { libc::read(device.as_raw_fd(), at.as_ptr().cast(), *len) };
        if read < 0 {
            let error = io::Error::last_os_error();
            // The kernel may have written part of a request before withdrawing it.
            self.end();
            return Err(rustix::io::Errno::from_io_error(&error).unwrap_or(rustix::io::Errno::IO));
        }
        Ok(self.mapping().bytes(read as usize))
    }

    /// The saved request, or an empty slice if the slot is empty.
    pub(super) fn request(&self) -> &[u8] {
        let mapping = self.mapping();
        mapping.bytes(mapping.length().load(Ordering::Acquire) as usize)
    }

    /// Moves the request to a new slot, so that the next request can be read into this one.
    pub(super) fn move_out(&self) -> io::Result<RequestSlot> {
        let request = self.request();
        let mut slot = self.slots.take(request.len(), Purpose::Waiting)?;
        if let Some(mapping) = &mut slot.mapping {
            // Write the length last, so that the slot counts as empty until the copy is complete.
            let (length, rest) = request.split_at(4.min(request.len()));
            mapping.bytes_mut()[length.len()..request.len()].copy_from_slice(rest);
            mapping.length().store(request.len() as u32, Ordering::Release);
        }
        self.end();
        Ok(slot)
    }
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        let has_ended = self.request().is_empty();
        let Some(mapping) = self.mapping.take().filter(|_| has_ended) else { return };
        if self.settled > PAGE {
            // Release all memory except the first page, which is enough for most requests.
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let (at, len) = (mapping.offset + PAGE as u64, mapping.len - PAGE);
            if let Err(error) = fallocate(&self.slots.memory, flags, at, len as u64) {
                tracing::debug!(%error, "cannot release the memory of a free request slot");
            }
        }
        self.slots.state().free.push((mapping, self.allocated.min(PAGE)));
    }
}
