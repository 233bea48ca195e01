//! The buffers of a connection, and the limit on the memory that all connections of this process lock.

use std::io;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

use crate::Error;
use crate::flow::BUFFERS;
use crate::sys::failure;

/// The most bytes of buffers in one process. Further connections are refused.
pub const LOCKED_MAX: usize = 128 << 20;

static LOCKED: AtomicUsize = AtomicUsize::new(0);

/// The bytes of buffers that this process has locked or reserved.
pub fn locked_bytes() -> usize {
    LOCKED.load(Ordering::Relaxed)
}

/// How much a connection can have in flight. Both ends must use the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Window {
    /// Buffers of 4 KiB, which lock 128 KiB at each end.
    Small,
    /// Buffers of 16 KiB, which lock 512 KiB at each end.
    Large,
}

impl Window {
    pub(crate) fn buffer_bytes(self) -> usize {
        match self {
            Window::Small => 4 << 10,
            Window::Large => 16 << 10,
        }
    }

    /// The size of all buffers, for receiving and for sending.
    fn bytes(self) -> usize {
        2 * BUFFERS * self.buffer_bytes()
    }
}

/// A connection's share of [`LOCKED_MAX`].
pub struct Reservation(Window);

impl Reservation {
    pub fn new(window: Window) -> Result<Reservation, Error> {
        let add = |locked: usize| Some(locked + window.bytes()).filter(|sum| *sum <= LOCKED_MAX);
        match LOCKED.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add) {
            Ok(_) => Ok(Reservation(window)),
            Err(_) => Err(Error::NoMemory(format!(
                "other RDMA connections use the {} MiB that a process may lock",
                LOCKED_MAX >> 20
            ))),
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        LOCKED.fetch_sub(self.0.bytes(), Ordering::Relaxed);
    }
}

/// A mapping with `2 * BUFFERS` buffers. It is not on the heap: if a device fails to release the pages, it keeps writing
/// only to memory that this process no longer sees.
pub struct Buffers {
    start: NonNull<u8>,
    reservation: Reservation,
}

impl Buffers {
    pub fn new(reservation: Reservation) -> io::Result<Buffers> {
        let (bytes, access) = (reservation.0.bytes(), ProtFlags::READ | ProtFlags::WRITE);
        // SAFETY: a new mapping at an address of the kernel's choice overlaps nothing.
        let start = unsafe { mmap_anonymous(ptr::null_mut(), bytes, access, MapFlags::PRIVATE) };
        let start = start.map_err(|why| failure("allocate buffers", why.into()))?;
        let buffers =
            Buffers { start: NonNull::new(start.cast()).ok_or(io::ErrorKind::OutOfMemory)?, reservation };
        // SAFETY: the range is this mapping. The advice spares a fork from copying locked pages.
        unsafe { madvise(start, bytes, Advice::LinuxDontFork) }?;
        Ok(buffers)
    }

    pub fn bytes(&self) -> usize {
        self.reservation.0.bytes()
    }

    pub fn buffer_bytes(&self) -> usize {
        self.reservation.0.buffer_bytes()
    }

    /// The start of a buffer.
    pub fn at(&self, index: usize) -> *mut u8 {
        assert!(index < 2 * BUFFERS);
        self.start.as_ptr().wrapping_add(index * self.buffer_bytes())
    }
}

impl Drop for Buffers {
    fn drop(&mut self) {
        // SAFETY: the range is this mapping, and references into it borrow the owner of `self`.
        let _ = unsafe { munmap(self.start.as_ptr().cast(), self.bytes()) };
    }
}

#[cfg(test)]
mod tests {
    use super::{LOCKED_MAX, Reservation, Window, locked_bytes};
    use crate::Error;

    #[test]
    fn reservations_end_at_the_limit_and_are_returned() {
        let mut held: Vec<_> =
            std::iter::from_fn(|| Reservation::new(Window::Large).ok()).take(999).collect();
        assert_eq!((held.len(), locked_bytes()), (256, LOCKED_MAX));
        assert!(matches!(Reservation::new(Window::Small), Err(Error::NoMemory(_))));
        held.pop();
        held.extend(std::iter::from_fn(|| Reservation::new(Window::Small).ok()).take(999));
        assert_eq!(held.len(), 255 + 4);
        drop(held);
        assert_eq!(locked_bytes(), 0);
    }
}
