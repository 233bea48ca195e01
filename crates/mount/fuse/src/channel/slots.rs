//! Requests in memory that outlives this process, for kernels that give each request to one reader only (before Linux 6.9).
//!
//! A slot holds one request from before it is read until it has its reply: docs/FORMATS/requests.md draws it. A new engine runs
//! what it finds in slots and the kernel still waits for, before it reads.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::buffer::HEAD;
use crate::prefault;

const MAGIC: [u8; 8] = *b"HFREQS\x01\x00";

/// The largest page that a kernel has. Slots begin at a multiple of it, and so does the first one.
const PAGE: usize = 64 << 10;

/// All slots of a mount.
pub(super) struct RequestSlots {
    memory: OwnedFd,
    slot_len: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The free slots, each with the number of leading bytes that are known to have pages.
    free: Vec<(Mapping, usize)>,
    /// How many the memory has.
    count: u64,
}

/// One slot, in use. It is free again once it is dropped, unless its request has no reply: then it waits for the next engine.
pub(super) struct RequestSlot {
    /// `None` only while it is dropped.
    mapping: Option<Mapping>,
    slots: Arc<RequestSlots>,
    /// So many bytes of it may have pages.
    settled: usize,
    /// So many leading bytes of it do have pages.
    allocated: usize,
    pub(super) purpose: Purpose,
}

/// What a slot is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// Requests are read to it.
    Reading,
    /// A request waits in it, so that the next one can be read.
    Waiting,
    /// An earlier engine had read the request.
    Left,
}

impl RequestSlots {
    /// The slots in `memory`, made now if it is empty, and those that an earlier engine has left. `max_write` is that of the
    /// mount.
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
                // Two hold a request if an engine died while it moved that.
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

    /// An empty slot with memory for so many bytes.
    fn take(self: &Arc<RequestSlots>, bytes: usize, purpose: Purpose) -> io::Result<RequestSlot> {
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
        // Otherwise the first store to it would end this process where there is no memory.
        // The call locks the whole file, so it is avoided when the pages are there.
        if bytes > allocated {
            fallocate(&self.memory, FallocateFlags::KEEP_SIZE, offset, bytes as u64)?;
            slot.allocated = bytes;
        }
        Ok(slot)
    }

    /// A slot that requests are read to, one after the other. All pages of it are there: see [`super::buffer`].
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

    /// Its request needs no reply any more.
    pub(super) fn end(&self) {
        self.mapping().length().store(0, Ordering::Release);
    }

    /// Waits for the next request. See read(2), and fuse(4) for what the errors mean.
    pub(super) fn read(&self, device: BorrowedFd<'_>) -> Result<&[u8], rustix::io::Errno> {
        self.end();
        let Mapping { at, len, .. } = self.mapping();
        // SAFETY: the mapping is this long. Only the thread that reads to a slot looks at its requests, and it has copied the
        // last one.
        #[allow(unsafe_code)]
        let read = unsafe { libc::read(device.as_raw_fd(), at.as_ptr().cast(), *len) };
        if read < 0 {
            let error = io::Error::last_os_error();
            // The kernel may have begun to write one that it took back.
            self.end();
            return Err(rustix::io::Errno::from_io_error(&error).unwrap_or(rustix::io::Errno::IO));
        }
        Ok(self.mapping().bytes(read as usize))
    }

    /// The request; empty if there is none.
    pub(super) fn request(&self) -> &[u8] {
        let mapping = self.mapping();
        mapping.bytes(mapping.length().load(Ordering::Acquire) as usize)
    }

    /// Another slot with the request, so that the next one can be read to this one.
    pub(super) fn move_out(&self) -> io::Result<RequestSlot> {
        let request = self.request();
        let mut slot = self.slots.take(request.len(), Purpose::Waiting)?;
        if let Some(mapping) = &mut slot.mapping {
            // Its length last: until then there is none.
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
            // The rest stays for the next request, which seldom needs more.
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let (at, len) = (mapping.offset + PAGE as u64, mapping.len - PAGE);
            if let Err(error) = fallocate(&self.slots.memory, flags, at, len as u64) {
                tracing::debug!(%error, "cannot release the memory of a free request slot");
            }
        }
        self.slots.state().free.push((mapping, self.allocated.min(PAGE)));
    }
}

/// The memory of one slot.
struct Mapping {
    at: NonNull<u8>,
    len: usize,
    /// Where in the whole it is.
    offset: u64,
}

// SAFETY: it is memory as any other, which no thread owns.
#[allow(unsafe_code)]
unsafe impl Send for Mapping {}
// SAFETY: what several threads look at is the length, which is atomic; the rest is read and written only by the thread that has
// the slot's request in hands.
#[allow(unsafe_code)]
unsafe impl Sync for Mapping {}

impl Mapping {
    fn new(memory: BorrowedFd<'_>, offset: u64, len: usize) -> io::Result<Mapping> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: a new mapping, where the kernel finds room.
        #[allow(unsafe_code)]
        let at = unsafe { mmap(std::ptr::null_mut(), len, access, MapFlags::SHARED, memory, offset)? };
        let at = NonNull::new(at.cast()).ok_or_else(|| io::Error::other("mmap returned a null address"))?;
        Ok(Mapping { at, len, offset })
    }

    /// The request's first word.
    fn length(&self) -> &AtomicU32 {
        // SAFETY: the mapping begins at a page and has at least one.
        #[allow(unsafe_code)]
        unsafe {
            AtomicU32::from_ptr(self.at.as_ptr().cast())
        }
    }

    /// The first `len` bytes, or all.
    fn bytes(&self, len: usize) -> &[u8] {
        // SAFETY: within the mapping, which lives as long as this.
        #[allow(unsafe_code)]
        unsafe {
            std::slice::from_raw_parts(self.at.as_ptr(), len.min(self.len))
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: all of the mapping, which lives as long as this, and which is borrowed mutably.
        #[allow(unsafe_code)]
        unsafe {
            std::slice::from_raw_parts_mut(self.at.as_ptr(), self.len)
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and no reference to it is left.
        #[allow(unsafe_code)]
        let unmapped = unsafe { munmap(self.at.as_ptr().cast(), self.len) };
        debug_assert!(unmapped.is_ok(), "{unmapped:?}");
    }
}
